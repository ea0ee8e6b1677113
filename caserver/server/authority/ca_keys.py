"""The open CA keys of the leader.

Keys are always opened from the replicated state. So the leader signs only with a key that the next leader can open, too.
"""

from __future__ import annotations

from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_der_private_key
from msgspec import Struct

from caserver.common.text.fields import Secret
from caserver.errors import Corrupt, NotInitialized, ProviderUnavailable
from caserver.pki.certificates import describe
from caserver.pki.keys import load_private_key
from caserver.server.keys.keyring import Keyring
from caserver.server.providers.ports import Cleanup, KeyDevice, Provider, Providers
from caserver.server.state.machine.sealing import PENDING_KEY_PURPOSE
from caserver.server.state.settings.configuration import CAConfiguration, open_stored
from caserver.server.state.stored.model import CARoot, CAState, Effective, KeyName, RootID, StoredConfiguration
from caserver.server.state.stored.sealed import Sealed
from caserver.server.state.views.lineage import lineage
from caserver.server.state.views.links import NewChains

NONCE_BYTES = 12


def root_key_purpose(root_id: str) -> str:
    """Return the associated data of a sealed root key; with it, the key opens only as the key of this root."""
    return f"ca-root/{root_id}"


def seal_root_key(key: Secret, keyring: Keyring, *, root_id: RootID, nonce: bytes) -> Sealed:
    """Seal a CA key (PKCS#8 PEM) for the replicated state, as PKCS#8 DER."""
    der = load_private_key(key, trusted=True).private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    return keyring.seal(der, purpose=root_key_purpose(root_id), nonce=nonce)


def open_root_key(root: CARoot, keyring: Keyring) -> Secret | None:
    """Open the key that signs the leaves of ``root``, as PKCS#8 PEM; None if the state lacks it. Corrupt if no cluster secret opens it."""
    if root.sealed_key is None:
        return None
    der = keyring.open(root.sealed_key, purpose=root_key_purpose(root.id))
    private = load_der_private_key(der, password=None, unsafe_skip_rsa_key_validation=True)  # checked before sealing
    return Secret(private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode())


def open_pending_key(state: CAState, keyring: Keyring) -> Secret | None:
    """Open the key of the CSR, as PKCS#8 PEM; None if there is no CSR, or a device has the key."""
    if not state.pending_key or state.pending_key.key_name:
        return None
    return Secret(keyring.open(state.pending_key.sealed_key, purpose=PENDING_KEY_PURPOSE).decode())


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

    def __init__(self, providers: Providers, keyring: Keyring) -> None:
        self.keyring = keyring
        self.providers = providers
        self._cached: tuple[tuple[RootID, int, int], Issuer] | None = None
        self._chains: tuple[tuple[int, int], NewChains] | None = None

    def issuer(self, state: CAState) -> Issuer:
        """Return the issuer in use. NotInitialized without a root; ProviderUnavailable if its key does not open."""
        root, configuration, trust_domain = state.active_root, state.configuration, state.trust_domain
        if root is None or configuration is None or trust_domain is None:
            raise NotInitialized("the CA has no active root yet; try again in a moment")
        version = (root.id, state.ca_epoch, configuration.modify_index)
        if self._cached is not None and self._cached[0] == version:
            return self._cached[1]
        try:
            issuer = self._open(state, root, configuration.stored, trust_domain)
        except Corrupt as exc:
            raise ProviderUnavailable(f"the key of the active root {root.id} cannot be used: {exc}") from exc
        self._cached = (version, issuer)
        return issuer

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
        return open_stored(stored, self.keyring, self.providers)

    def provider(self, configuration: CAConfiguration, root: CARoot | None, state: CAState) -> Provider:
        """Build a provider of the CA in ``state``: for a new configuration, or for ``root``."""
        key = None if root is None else open_root_key(root, self.keyring)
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
