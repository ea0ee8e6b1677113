"""Finds the cause of a failed signature in Vault: a deleted issuer, or a replaced engine."""

from __future__ import annotations

from caserver.errors import ProviderRefused
from caserver.health.faults import Fault
from caserver.remedies import outside, run, wait
from caserver.server.providers.vault.pki_engine import PKIEngine, Presence

RENEW = run("roots renew-intermediate")
_REPLACED_WITHIN = 30  # seconds; the leader begins at once


async def diagnose(engine: PKIEngine, issuer_id: str) -> list[Fault]:
    """Return nothing if the issuer exists. For ``VaultIssuerMissing``, the authority creates a new intermediate."""
    refusal = None
    try:
        if await engine.issuer_pem(issuer_id) is not None:
            return []
    except ProviderRefused as exc:
        refusal = exc
    mount = await engine.mount()
    if mount.problem and mount.presence is not Presence.FREE:
        repair = f"move the {mount.kind} engine away from {engine.full_path} in Vault"
        if mount.presence is Presence.HIDDEN:
            repair = (
                f"check that Vault has a PKI engine at {engine.full_path}, and that the policy of the token covers it"
            )
        remedy = outside(repair).otherwise(outside("set another IntermediatePKIPath"), "if that is not possible")
        return [Fault("VaultMountChanged", f"{mount.problem}, so no leaf can be signed", remedy)]
    if refusal and not mount.problem:
        return [Fault.of("VaultRefused", refusal)]
    problem = mount.problem or f"{mount.path} has no issuer {issuer_id}"
    remedy = wait(_REPLACED_WITHIN, until="the leader has created a new intermediate").otherwise(RENEW)
    return [Fault("VaultIssuerMissing", f"{problem}, so no leaf can be signed", remedy)]
