"""Finds the cause of a failed signature in Vault: a deleted issuer, or a replaced engine."""

from __future__ import annotations

from caserver.errors import ProviderRefused
from caserver.health.faults import Fault
from caserver.server.providers.vault.pki_engine import PKIEngine, Presence


async def diagnose(engine: PKIEngine, issuer_id: str) -> list[Fault]:
    """Return nothing if the issuer exists. For ``VaultIssuerMissing``, the authority creates a new intermediate."""
    refusal = ""
    try:
        if await engine.issuer_pem(issuer_id) is not None:
            return []
    except ProviderRefused as exc:
        refusal = exc.detail
    mount = await engine.mount()
    if mount.problem and mount.presence is not Presence.FREE:
        remedy = "free the path, and a new intermediate is created; or set another IntermediatePKIPath"
        return [Fault("VaultMountChanged", f"{mount.problem}, so no leaf can be signed: {remedy}")]
    if refusal and not mount.problem:
        return [Fault("VaultRefused", refusal)]
    problem = mount.problem or f"{mount.path} has no issuer {issuer_id}"
    effect = "no leaf can be signed until a new intermediate is created, which is in progress"
    return [Fault("VaultIssuerMissing", f"{problem}; {effect}")]
