"""Check whether the default issuer at ``RootPKIPath``, a root or an intermediate, can sign for this cluster."""

from __future__ import annotations

from datetime import datetime

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import Fault, format_go_duration, short_duration
from caserver.common.text.times import format_time
from caserver.errors import InvalidConfig
from caserver.pki.certificates import describe, load_certificate
from caserver.pki.given_chain import GivenChain, chain_problems, in_order, is_root, read_chain, with_key
from caserver.server.providers.vault.pki_engine import DEFAULT_MAX_TTL, Mount, PKIEngine
from caserver.server.state.stored.model import Effective

_BACKDATED_MAX = 600  # seconds by which a generated root starts before its creation
_OTHER_ROOT = "set a path with another root, or an empty path to have a root generated"


async def default_chain(
    engine: PKIEngine, pem: str, *, where: str, trust_domain: str, effective: Effective, now: datetime
) -> tuple[GivenChain | None, list[Fault]]:
    """Return the chain of the default issuer ``pem``, or every reason why leaves under it would not verify."""
    try:
        describe(pem)
        chain = GivenChain(pem)
        if not is_root(certificate := load_certificate(pem)):
            above = (
                each
                for each in read_chain(await engine.default_chain())
                if not with_key([each], certificate.public_key())
            )
            chain = in_order([pem, *above], certificate.public_key())
    except InvalidConfig as exc:
        problems = [f"the certificate is not supported ({exc.detail})"]
    except ValueError as exc:
        remedy = (
            f"import every CA above it and the root: vault write {engine.path}/issuers/import/cert pem_bundle=@FILE"
        )
        return None, [Fault("RootPKIPath", f"{where} has an intermediate, but {exc}", remedy)]
    else:
        problems = chain_problems(chain, trust_domain=trust_domain, now=now, leaf_ttl=effective.leaf_ttl, below=1)
    faults = [Fault("RootPKIPath", f"{where} cannot be the root: {problem}", _OTHER_ROOT) for problem in problems]
    return None if faults else chain, faults


def expiry_warnings(
    chain: GivenChain, mount: Mount, *, where: str, effective: Effective, now: datetime
) -> tuple[Note, ...]:
    """Warn if the root expires before an intermediate with the configured validity; name a mount that has shortened it."""
    signer = describe(chain.signer)
    if signer.not_after - now.timestamp() >= effective.intermediate_ttl:
        return ()
    ttl = format_go_duration(effective.intermediate_ttl)
    kind = "CA" if chain.intermediates else "root"
    warning = (
        f"the {kind} at {where} expires at {format_time(signer.not_after)}, so intermediates live shorter than {ttl}"
    )
    limit = mount.max_ttl or DEFAULT_MAX_TTL
    if not chain.intermediates and 0 <= signer.not_after - signer.not_before - limit <= _BACKDATED_MAX:
        warning += (
            f". Its lifetime equals the max_lease_ttl of the engine, {short_duration(limit)}: for a longer root, set "
            "RootPKIPath to a free path, or to an engine with a longer limit"
        )
    return (Note(NoteCode.VAULT_ISSUER_ENDS_SOON, warning, until=format_time(signer.not_after)),)
