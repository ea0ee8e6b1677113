"""The open CA keys of the leader.

Keys are always opened from the replicated state. So the leader signs only with a key that the next leader can open, too.
"""

from __future__ import annotations

from msgspec import Struct

from caserver.common.environment import Entropy
from caserver.errors import Corrupt, NotInitialized, ProviderUnavailable
from caserver.pki.certificates import describe
from caserver.server.ca_settings.configuration import CAConfiguration, open_stored, seal
from caserver.server.ca_settings.provider_settings import ProviderSettings
from caserver.server.keys.bundles import LeaderKeys
from caserver.server.providers.ports import Cleanup, KeyDevice, Provider, Providers
from caserver.server.state.stored.model import CARoot, CAState, Effective, KeyName, RootID, StoredConfiguration
from caserver.server.state.stored.sealed import NONCE_BYTES
from caserver.server.state.views.lineage import lineage
from caserver.server.state.views.links import NewChains

_NO_ROOT = "the CA has no active root yet"


class Issuer(Struct, frozen=True):
    """The issuing certificate of one CA epoch, with its open key."""

    root: CARoot
    epoch: int
    trust_domain: str
    effective: Effective
    provider: Provider
    pem: str
    not_before: int
    not_after: int
    signs_here: bool  # otherwise the provider signs only CSRs, and chooses serial numbers and validity


class CAKeys:
    """Opens the CA key in force, and builds providers for other configurations."""

    def __init__(self, providers: Providers, keys: LeaderKeys) -> None:
        self.seals = keys.ca
        self.token_key = keys.tokens
        self._configuration_seals = keys.configuration
        self.providers = providers
        self._cached: tuple[tuple[RootID, int, int], Issuer] | None = None
        self._chains: tuple[tuple[int, int], NewChains] | None = None

    def issuer(self, state: CAState) -> Issuer:
        """Return the issuer in use. NotInitialized without a root; ProviderUnavailable if its key does not open."""
        root = state.active_root
        if root is None or state.configuration is None:
            raise NotInitialized.yet(_NO_ROOT)
        version = (root.id, state.ca_epoch, state.configuration.modify_index)
        if self._cached is None or self._cached[0] != version:
            self._cached = (version, self.open_issuer(state))
        return self._cached[1]

    def open_issuer(self, state: CAState) -> Issuer:
        """Like ``issuer``, but open the key anew and do not keep it. A follower proves with this that it could sign."""
        root = state.active_root
        if root is None or state.configuration is None or state.trust_domain is None:
            raise NotInitialized.yet(_NO_ROOT)
        try:
            return self._open(state, root, state.configuration.stored, state.trust_domain)
        except Corrupt as exc:
            raise ProviderUnavailable(f"the key of the active root {root.id} cannot be used: {exc}") from exc

    def chain(self, state: CAState, issuer: Issuer, now: int) -> tuple[str, ...]:
        """Return the certificates (PEM) that follow a leaf. A removed root changes them, but not the issuer."""
        version = issuer.epoch, state.roots_index
        if self._chains is None or self._chains[0] != version:
            root = state.root(issuer.root.id)
            self._chains = version, NewChains(state, root if root and root.epoch == issuer.root.epoch else issuer.root)
        return self._chains[1].at(now)

    def forget(self) -> None:
        """Drop the open key."""
        self._cached = None

    def configuration(self, stored: StoredConfiguration) -> CAConfiguration:
        """Return a stored configuration with its secrets; InvalidConfig if its provider is unknown."""
        return open_stored(stored, self._configuration_seals, self.providers)

    def settings_in_force(self, state: CAState, provider: str) -> ProviderSettings | None:
        """Return the present settings of a provider; None if the CA uses another one."""
        held = state.configuration
        return self.configuration(held.stored).settings if held and held.stored.provider == provider else None

    def would_leak(self, former: CAConfiguration, present: ProviderSettings | None) -> bool:
        """Return whether a former configuration names a file whose credential now belongs to another address.

        The ``present`` settings decide before this server's own file, which may be outdated.
        """
        users = (present, self.providers[former.provider].own_settings) if former.settings.credential_files else ()
        return former.settings.would_leak([each for each in users if each is not None])

    def sealed(self, configuration: CAConfiguration, entropy: Entropy) -> StoredConfiguration:
        """Return the stored form of a configuration."""
        return seal(configuration, self._configuration_seals, entropy.bytes(NONCE_BYTES))

    def provider(self, configuration: CAConfiguration, root: CARoot | None, state: CAState) -> Provider:
        """Build a provider of the CA in ``state``: for a new configuration, or for ``root``."""
        key = None if root is None else self.seals.open_root_key(root)
        trust_domain, cluster_id = state.trust_domain or "", state.cluster_id or ""
        build = self.providers[configuration.provider].build
        return build(configuration, trust_domain=trust_domain, cluster_id=cluster_id, root=root, signing_key=key)

    def cleanup(self, stored: StoredConfiguration) -> Cleanup | None:
        """Return the cleanup of a configuration's provider, if it has one."""
        factory = self.providers.get(stored.provider)
        return None if factory is None else factory.cleanup

    def device(self, name: KeyName) -> KeyDevice:
        """Return the device that has a key."""
        factory = self.providers.get(name.provider)
        if factory is None or factory.device is None:
            raise ProviderUnavailable(f"this server has no provider {name.provider} for the key {name.label}")
        return factory.device

    def _open(self, state: CAState, root: CARoot, stored: StoredConfiguration, trust_domain: str) -> Issuer:
        pem = lineage(root).issuer
        facts, configuration = describe(pem), self.configuration(stored)
        return Issuer(
            root=root,
            epoch=state.ca_epoch,
            trust_domain=trust_domain,
            effective=stored.effective,
            provider=self.provider(configuration, root, state),
            pem=pem,
            not_before=facts.not_before,
            not_after=lineage(root).issues_until,
            signs_here=configuration.custody.signs_here,
        )
