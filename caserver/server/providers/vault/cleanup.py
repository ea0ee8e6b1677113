"""Remove what a former configuration created at a Vault server."""

from __future__ import annotations

from collections.abc import Sequence

import structlog

from caserver.server.providers.ports import Backend
from caserver.server.providers.vault import permissions
from caserver.server.providers.vault.naming import engine_description, epoch_name
from caserver.server.providers.vault.pki_engine import (
    PKIEngine,
    Presence,
    VaultIssuer,
    intermediate_engine,
    root_engine,
)
from caserver.server.providers.vault.session import VaultSession
from caserver.server.providers.vault.settings import VaultConfiguration

_log = structlog.get_logger("caserver.providers.vault.cleanup")


async def is_home_of(
    session: VaultSession, vault: VaultConfiguration, *, cluster_id: str, epoch: int, backend: Backend
) -> bool:
    """Return whether this Vault has the key of ``epoch``, or the issuer that has signed it. No other Vault has that ID."""
    engine = intermediate_engine(session, vault)
    if (await engine.mount()).is_pki and epoch_name(cluster_id, epoch) in await engine.keys():
        return True
    root = root_engine(session, vault)
    return (await root.mount()).is_pki and backend.get("root_issuer") in {each.id for each in await root.issuers()}


async def remove(
    session: VaultSession, vault: VaultConfiguration, *, cluster_id: str, epoch: int, keep: Backend | None
) -> None:
    """Delete the issuers, the key and the role of ``epoch``, and the engine if caserver mounted it and it is empty.

    Nothing of ``keep``, the backend of the active root, is deleted.
    """
    engine, name = intermediate_engine(session, vault), epoch_name(cluster_id, epoch)
    mount = await engine.mount()
    if mount.presence is Presence.HIDDEN:
        # Only a token with these permissions proves that nothing is left.
        await permissions.check_token(session)
        await permissions.require(session, permissions.for_cleanup(engine.namespace, engine.path))
    if not mount.is_pki:
        return
    issuers = await engine.issuers()
    active = _active_in(engine, issuers, keep)
    key_id = (await engine.keys()).get(name)
    if key_id is not None:
        obsolete = [each for each in issuers if each.key_id == key_id and each.id != active.get("issuer")]
        await _replace_default(engine, obsolete, active)
        for each in obsolete:
            await engine.delete_issuer(each.id)
        if key_id != active.get("key"):
            await engine.delete_key(key_id)
    if name != active.get("role"):
        await engine.delete_role(name)
    if active or mount.description != engine_description(cluster_id):
        return
    if not await engine.issuers() and not await engine.keys():
        await engine.unmount()
        _log.info("unmounted the intermediate PKI engine of this cluster", path=engine.path)


def _active_in(engine: PKIEngine, issuers: Sequence[VaultIssuer], keep: Backend | None) -> Backend:
    """Return ``keep`` if its issuer is in this engine. The same path can belong to another server."""
    if keep is None or (keep.get("namespace"), keep.get("path")) != (engine.namespace, engine.path):
        return {}
    return keep if keep.get("issuer") in {each.id for each in issuers} else {}


async def _replace_default(engine: PKIEngine, obsolete: Sequence[VaultIssuer], active: Backend) -> None:
    """Make the active issuer the default if an obsolete one is."""
    if not active or not obsolete:
        return
    default = await engine.default_pem()
    if default is not None and await engine.issuer_of(default) in obsolete:
        await engine.make_default(active["issuer"])
