"""Step 1 of a rotation: plan the change. This part forecasts the way from the active root to the next one.

After the rotation, it describes the result in the same terms.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from msgspec.structs import replace

from caserver.operations.ca import RootChange
from caserver.pki.certificates import describe, load_certificate
from caserver.pki.chain import CROSS_SIGNED_MAX, accepts, intermediates_for, same_authority, unexpired
from caserver.pki.keys import key_info, load_private_key
from caserver.pki.sizes import KeyType, ca_bytes, der_bytes, leaf_bytes
from caserver.providers.ports import Inspection
from caserver.state.chains import above_signer, cross_signed, cross_signer, given_chain, issuer_of, usable_until
from caserver.state.configuration import CAConfiguration
from caserver.state.lifecycle import kept_until, reissue_time, reissued_leaves, renew_window
from caserver.state.model import CARoot, CAState

CROSS_SIGNED_TTL_MIN = 7 * 24 * 3600  # seconds; minimum lifetime of a cross-signed certificate (Consul: always)
CROSS_SIGNED_LEAF_LIVES = 2  # minimum lifetime in leaf lifetimes


def cross_signs(active: CARoot | None, root_id: str | None, wanted: CAConfiguration, now: int) -> bool:
    """Return whether the active root must cross-sign the root ``root_id``; None or empty: a root that will be generated."""
    return (
        active is not None
        and active.id != root_id
        and not wanted.force_without_cross_signing
        and usable_until(active) > now
    )


def given_links(active: CARoot | None, root_pem: str | None, others: Sequence[str], now: int) -> tuple[str, ...] | None:
    """Return the operator's certificates that lead from a new root to the active one; None if a cross-signature is needed."""
    if active is None or root_pem is None:
        return None
    if given_chain(active) and same_authority(load_certificate(active.pem), load_certificate(root_pem)):
        return ()
    return intermediates_for(root_pem, [(active.pem, others)], datetime.fromtimestamp(now, UTC)) or None


def planned_signer(active: CARoot | None, wanted: CAConfiguration, inspection: Inspection, now: int) -> str | None:
    """Return the certificate that will cross-sign the root of ``inspection``; None if the cluster signs nothing."""
    if active is None or not cross_signs(active, inspection.root_id, wanted, now):
        return None
    return cross_signer(active) if given_links(active, inspection.root_pem, inspection.others, now) is None else None


def cross_signed_ttl(leaf_ttl: int) -> int:
    """Return the lifetime of cross-signed certificates in seconds: two leaf lifetimes, at least a week."""
    return max(CROSS_SIGNED_TTL_MIN, CROSS_SIGNED_LEAF_LIVES * leaf_ttl)


def cross_signed_until(state: CAState, active: CARoot, wanted: CAConfiguration, now: int) -> int:
    """Return NotAfter of the cross-signed certificate, which never outlives the old root.

    The longest leaf lifetime of all listed roots counts: the paths from older roots lead through this certificate.
    """
    leaf_ttl = max(wanted.effective.leaf_ttl, *(root.leaf_ttl_max for root in state.roots))
    return min(now + cross_signed_ttl(leaf_ttl), usable_until(active))


def expected_root_change(state: CAState, wanted: CAConfiguration, inspection: Inspection, now: int) -> RootChange:
    """Forecast the rotation to the root of ``wanted``, for which the provider found ``inspection``."""
    at, active, root_pem = datetime.fromtimestamp(now, UTC), state.active_root, inspection.root_pem
    crossed = cross_signs(active, inspection.root_id, wanted, now)
    public_key = root_public_key(wanted, root_pem)
    root_key = _key_type(wanted) if public_key is None else key_info(public_key)
    carried = _carried(state, inspection, planned_signer(active, wanted, inspection, now), at)
    cross_signed_bytes = 0 if active is None else ca_bytes(root_key, (active.key_type, active.key_bits))
    sizes = [der_bytes(pem) if pem.strip() else cross_signed_bytes for pem in carried]
    signer, leaves = root_key, reissued_leaves(state)
    if inspection.chain:
        signer = key_info(load_certificate(inspection.chain[0]).public_key())
        sizes += map(der_bytes, inspection.chain)
    if wanted.settings.has_intermediate:
        sizes.append(ca_bytes(_key_type(wanted), signer))
        signer = _key_type(wanted)
    return RootChange(
        from_root_id="" if active is None else active.id,
        to_root_id=inspection.root_id or "",
        cross_signed=crossed or _leads_to(active, root_pem, carried, at),
        chain_certificates=1 + len(sizes),
        chain_bytes=leaf_bytes(signer) + sum(sizes),
        leaves=leaves,
        reissue_seconds=int(reissue_time(leaves, wanted.effective.csr_max_per_second)),
        old_root_removed_at=None
        if active is None or active.id == inspection.root_id
        else kept_until(replace(active, active=False, rotated_out_at=now)),
    )


def completed_root_change(state: CAState, planned: RootChange | None, now: int) -> RootChange | None:
    """Describe the latest rotation, which led to the active root; without its plan, from the former root with the last epoch."""
    active = state.active_root
    if active is None:
        return None
    former, leaves = state.former_root, reissued_leaves(state)
    if planned is not None:
        former = state.root(planned.from_root_id)  # the same root if only its provider changed
    at = datetime.fromtimestamp(now, UTC)
    intermediates = unexpired(active.intermediates, at)
    signer = describe(issuer_of(active))
    return RootChange(
        from_root_id="" if former is None else former.id,
        to_root_id=active.id,
        cross_signed=_leads_to(former, active.pem, cross_signed(active), at),
        chain_certificates=1 + len(intermediates),
        chain_bytes=leaf_bytes((signer.key_type, signer.key_bits)) + sum(map(der_bytes, intermediates)),
        leaves=leaves,
        reissue_seconds=int(renew_window(state, leaves)),
        old_root_removed_at=None if former is None else kept_until(former),
    )


def planned_path(
    former: CARoot, state: CAState, inspection: Inspection, signer: str | None, now: int
) -> tuple[str, ...]:
    """Forecast the certificates that lead from the new root to a listed one. The one that ``signer`` makes is blank."""
    at, active = datetime.fromtimestamp(now, UTC), state.active_root
    anchor = [(former.pem, [*inspection.others, *(pem for root in state.roots for pem in above_signer(root))])]
    if inspection.root_pem is not None:
        return intermediates_for(inspection.root_pem, anchor, at, planned_issuer=signer)
    if active is None or signer is None:
        return ()
    rest = intermediates_for(active.pem, anchor, at)
    return ("", *given_chain(active), *rest) if rest or former is active else ()


def with_effective(state: CAState, wanted: CAConfiguration) -> CAState:
    """Return the state with the shared settings of ``wanted``."""
    if state.configuration is None:
        return state
    stored = replace(state.configuration.stored, effective=wanted.effective)
    return replace(state, configuration=replace(state.configuration, stored=stored))


def root_public_key(wanted: CAConfiguration, root_pem: str | None) -> object | None:
    """Return the public key of the root of ``wanted``; None if the key will be generated."""
    if root_pem is not None:
        return load_certificate(root_pem).public_key()
    return None if wanted.private_key is None else load_private_key(wanted.private_key, trusted=True).public_key()


def _key_type(wanted: CAConfiguration) -> KeyType:
    return wanted.effective.private_key_type, wanted.effective.private_key_bits


def _carried(state: CAState, inspection: Inspection, signer: str | None, at: datetime) -> tuple[str, ...]:
    """Return the cross-signed certificates that leaves will carry; the one that does not exist yet is blank."""
    active, paths = state.active_root, [(root.pem, (*inspection.others, *above_signer(root))) for root in state.roots]
    if inspection.root_pem is not None:
        return intermediates_for(inspection.root_pem, paths, at, planned_issuer=signer)
    if active is None or signer is None:
        return ()
    # All paths from a root that is still to be generated begin at the active one.
    first = ("", *given_chain(active))
    return (*first, *intermediates_for(active.pem, paths, at, at_most=CROSS_SIGNED_MAX - len(first)))


def _leads_to(former: CARoot | None, root_pem: str | None, carried: Sequence[str], at: datetime) -> bool:
    """Return whether existing certificates lead from a root to the former one."""
    if former is None or root_pem is None:
        return False
    return same_authority(load_certificate(former.pem), load_certificate(root_pem)) or accepts(
        former.pem, root_pem, [pem for pem in carried if pem.strip()], at
    )
