"""Reads the configuration of the provider ``vault``, and builds it.

The HTTP libraries for Vault take a third of a second to load, so they are imported when the first configuration needs them.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import TYPE_CHECKING

from caserver.common.environment import Clock, Entropy, Workers
from caserver.common.text.setting import keys_of
from caserver.errors import InvalidConfig
from caserver.server.ca_settings.configuration import CAConfiguration, Reading
from caserver.server.keys.private_keys import SignOnlyKey
from caserver.server.providers.known_keys import VAULT_SETTINGS
from caserver.server.providers.ports import Backend, Leftovers, Provider, ProviderFactory
from caserver.server.providers.vault import config_keys, naming
from caserver.server.providers.vault.settings import VaultConfiguration, VaultLocal
from caserver.server.state.stored.model import CARoot

if TYPE_CHECKING:
    from caserver.server.providers.vault.session import Sessions

POOL_SIZE = 8  # threads, and connections to one server


class VaultFactory(ProviderFactory):
    """The provider ``vault``, and the cleanup after former configurations; all of them share their sessions."""

    keys = keys_of(VAULT_SETTINGS)
    inner_keys = config_keys.AUTH_KEYS

    def __init__(
        self, local: VaultLocal, *, clock: Clock, entropy: Entropy, workers: Workers, pool_size: int = POOL_SIZE
    ) -> None:
        """``workers`` has ``pool_size`` threads that nothing else uses."""
        self.cleanup = self
        self.own_settings = local.own_settings
        self._local = local
        self._clock, self._entropy, self._workers = clock, entropy, workers
        self._pool_size = pool_size

    @cached_property
    def _sessions(self) -> Sessions:
        from caserver.server.providers.vault.session import Sessions  # noqa: PLC0415 - see above

        return Sessions(self._local, clock=self._clock, workers=self._workers, pool_size=self._pool_size)

    def read(self, reading: Reading) -> CAConfiguration:
        """Read the settings, and complete them with the stored secrets."""
        read: list[VaultConfiguration] = []
        effective = reading.reader.decode(lambda fields: read.append(config_keys.read(fields)))
        stored = reading.stored and reading.stored.settings
        former = stored if isinstance(stored, VaultConfiguration) else None
        vault = config_keys.Completion(reading.reader, former, self._local, reading.over_http).complete(read[0])
        return CAConfiguration(reading.provider, config_keys.shown(reading.config, vault), effective, settings=vault)

    def opened(self, given: Mapping[str, object], secrets: Mapping[str, str]) -> VaultConfiguration:
        """Return the stored settings with their secrets."""
        return config_keys.opened(given, secrets)

    def build(
        self,
        configuration: CAConfiguration,
        *,
        trust_domain: str,
        cluster_id: str,
        root: CARoot | None,
        signing_key: SignOnlyKey | None,
    ) -> Provider:
        """Build the provider."""
        from caserver.server.providers.vault.provider import VaultProvider  # noqa: PLC0415 - see above

        return VaultProvider(
            configuration,
            _settings(configuration),
            trust_domain=trust_domain,
            cluster_id=cluster_id,
            sessions=self._sessions,
            clock=self._clock,
            entropy=self._entropy,
            workers=self._workers,
            root=root,
        )

    def leftovers(self, configuration: CAConfiguration, *, cluster_id: str, epoch: int) -> Leftovers:
        """Describe what ``remove`` would delete."""
        return naming.leftovers(self._local, _settings(configuration), cluster_id=cluster_id, epoch=epoch)

    async def is_home_of(
        self, configuration: CAConfiguration, *, cluster_id: str, epoch: int, backend: Backend
    ) -> bool:
        """Return whether the intermediate of ``epoch`` was made at this Vault, under any of its addresses."""
        from caserver.server.providers.vault.cleanup import is_home_of  # noqa: PLC0415 - see above

        vault = _settings(configuration)
        return await is_home_of(self._sessions.get(vault), vault, cluster_id=cluster_id, epoch=epoch, backend=backend)

    async def remove(
        self, configuration: CAConfiguration, *, cluster_id: str, epoch: int, keep: Backend | None
    ) -> None:
        """Delete the intermediate of ``epoch``."""
        from caserver.server.providers.vault.cleanup import remove  # noqa: PLC0415 - see above

        vault = _settings(configuration)
        await remove(self._sessions.get(vault), vault, cluster_id=cluster_id, epoch=epoch, keep=keep)


def _settings(configuration: CAConfiguration) -> VaultConfiguration:
    if not isinstance(configuration.settings, VaultConfiguration):
        raise InvalidConfig("the configuration has no settings for Vault")
    return configuration.settings
