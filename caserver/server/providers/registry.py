"""The list of all providers."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.common.environment import Clock, Entropy, InlineWorkers, SystemClock, SystemEntropy, Workers
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.providers.pkcs11.factory import Pkcs11Factory
from caserver.server.providers.ports import Providers
from caserver.server.providers.vault.factory import POOL_SIZE, VaultFactory
from caserver.server.providers.vault.settings import VaultConfiguration, VaultLocal

if TYPE_CHECKING:
    from caserver.server.providers.pkcs11.process import ModuleProcesses


def all_providers(
    environ: Mapping[str, str],
    file_dir: Path | None,
    *,
    clock: Clock,
    entropy: Entropy,
    workers: Workers,
    new_workers: Callable[[int], Workers],
    module: ModuleProcesses | None = None,
    server: str = "",
    initial: CAConfiguration | None = None,
) -> Providers:
    """Return every provider. One that waits for a server takes threads of its own from ``new_workers``.

    ``initial`` is the CA configuration in the settings of this server.
    """
    own = initial.settings if initial and isinstance(initial.settings, VaultConfiguration) else None
    vault = VaultLocal.from_environ(environ, file_dir=file_dir, own_settings=own)
    return {
        "consul": BuiltinFactory(clock, entropy, workers),
        "vault": VaultFactory(vault, clock=clock, entropy=entropy, workers=new_workers(POOL_SIZE)),
        "pkcs11": Pkcs11Factory(module, clock=clock, entropy=entropy, workers=workers, shared=module, server=server),
    }


def config_formats(environ: Mapping[str, str], file_dir: Path | None) -> Providers:
    """Return every provider, only to read configurations."""
    inline = InlineWorkers()
    return all_providers(
        environ, file_dir, clock=SystemClock(), entropy=SystemEntropy(), workers=inline, new_workers=lambda _: inline
    )
