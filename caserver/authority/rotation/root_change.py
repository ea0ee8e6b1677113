"""Step 1 of a rotation: plan the change. This part forecasts the way from the active root to the next one.

After the rotation, it describes the result in the same terms.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial

from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from msgspec.structs import replace

from caserver.operations.ca import RootChange
from caserver.pki.certificates import describe, load_certificate
from caserver.pki.chain import CROSS_SIGNED_MAX, accepts, intermediates_for, path_between, same_authority
from caserver.pki.keys import key_info, load_private_key
from caserver.pki.sizes import KeyType, ca_bytes, der_bytes, leaf_bytes
from caserver.providers.ports import Inspection
from caserver.state.chains import (
    above_signer,
    cross_signed,
    cross_signer,
    given_chain,
    issuer_of,
    usable_from,
    usable_until,
)
from caserver.state.configuration import CAConfiguration
from caserver.state.lifecycle import (
    kept_until,
    linked_roots,
    listed_until,
    with_plausible_times,
)
from caserver.state.links import NewChains, anchors_until, carried_during, in_one_path, link_ttl, oldest_first
from caserver.state.model import CARoot, CAState
from caserver.state.reissue import reissue_time, renew_window


def cross_signs(active: CARoot | None, root_id: str | None, wanted: CAConfiguration, now: int) -> bool:
    """Return whether the active root must cross-sign the root ``root_id``; None or empty: a root that will be generated."""
    return (
        active is not None
        and active.id != root_id
        and not wanted.force_without_cross_signing
        and usable_from(active) <= now < usable_until(active)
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


def cross_signed_until(state: CAState, active: CARoot, wanted: CAConfiguration, now: int) -> int:
    """Return NotAfter of the cross-signed certificate, which never outlives the old root.

    The longest leaf lifetime of all listed roots counts: the paths from older roots lead through this certificate.
    """
    leaf_ttl = max(wanted.effective.leaf_ttl, *(root.leaf_ttl_max for root in state.roots))
    return min(now + link_ttl(leaf_ttl), usable_until(active))


def expected_root_change(
    state: CAState, wanted: CAConfiguration, inspection: Inspection, now: int, leaves: int
) -> RootChange:
    """Forecast the rotation to the root of ``wanted``, for which the provider found ``inspection``."""
    at, active, root_pem = datetime.fromtimestamp(now, UTC), state.active_root, inspection.root_pem
    crossed = cross_signs(active, inspection.root_id, wanted, now)
    public_key = root_public_key(wanted, root_pem)
    root_key = _key_type(wanted) if public_key is None else key_info(public_key)
    old_signer = planned_signer(active, wanted, inspection, now)
    first = ("",) if old_signer else given_links(active, root_pem, inspection.others, now) or ()
    carried = new_links(state, root_pem, first, old_signer, now)
    cross_signed_bytes = 0 if active is None else ca_bytes(root_key, (active.key_type, active.key_bits))
    sizes = [der_bytes(pem) if pem.strip() else cross_signed_bytes for pem in carried]
    signer = root_key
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
        old_root_removed_at=_removed_at(state, wanted, inspection, carried, now),
    )


def _removed_at(
    state: CAState, wanted: CAConfiguration, inspection: Inspection, carried: Sequence[str], now: int
) -> int | None:
    """Forecast ``listed_until`` of the active root."""
    state = with_plausible_times(state, now)
    active = state.active_root
    if active is None or active.id == inspection.root_id:
        return None
    linked = 0
    if "" in carried:
        linked = cross_signed_until(state, active, wanted, now)
    elif inspection.root_pem is not None:
        path = path_between(inspection.root_pem, active.pem, carried)
        linked = min((describe(pem).not_after for pem in path), default=0)
    ends = (describe(pem).not_after for pem in (active.pem, inspection.root_pem) if pem)
    kept = kept_until(replace(active, active=False, rotated_out_at=now)) or 0
    return max(kept, anchors_until(state, active), min(linked, *ends))


def completed_root_change(state: CAState, planned: RootChange | None, now: int, leaves: int) -> RootChange | None:
    """Describe the latest rotation, which led to the active root; without its plan, from the former root with the last epoch."""
    active = state.active_root
    if active is None:
        return None
    former = state.former_root
    if planned is not None:
        former = state.root(planned.from_root_id)  # the same root if only its provider changed
    at = datetime.fromtimestamp(now, UTC)
    intermediates = NewChains(state, active).at(now)
    signer = describe(issuer_of(active))
    return RootChange(
        from_root_id="" if former is None else former.id,
        to_root_id=active.id,
        cross_signed=_leads_to(former, active.pem, cross_signed(active), at),
        chain_certificates=1 + len(intermediates),
        chain_bytes=leaf_bytes((signer.key_type, signer.key_bits)) + sum(map(der_bytes, intermediates)),
        leaves=leaves,
        reissue_seconds=int(renew_window(state, leaves)),
        old_root_removed_at=None if former is None else listed_until(state, now).get(former.id),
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


def root_public_key(wanted: CAConfiguration, root_pem: str | None) -> CertificatePublicKeyTypes | None:
    """Return the public key of the root of ``wanted``; None if the key will be generated."""
    if root_pem is not None:
        return load_certificate(root_pem).public_key()
    return None if wanted.private_key is None else load_private_key(wanted.private_key, trusted=True).public_key()


def _key_type(wanted: CAConfiguration) -> KeyType:
    return wanted.effective.private_key_type, wanted.effective.private_key_bits


def new_links(
    state: CAState, root_pem: str | None, first: tuple[str, ...], signer: str | None, now: int
) -> tuple[str, ...]:
    """Return the links of leaves under a new root: ``first``, then the path of the active root.

    ``first`` is the certificate of ``signer``, which is blank in a plan. Without a signer, these are the operator's links.
    """
    active, returning = state.active_root, state.root(describe(root_pem).id if root_pem else "")
    start = signer or (active.pem if active and first else root_pem)
    if start is None:
        return ()
    if signer and root_pem and _is_twin(root_pem, signer):
        first = ()  # OpenSSL would take it for a root, and stop there
    known = (*(above_signer(active) if active else ()), *(cross_signed(returning) if returning else ()))
    # Leaves of a returning root keep their paths, also to roots that a new one would leave behind.
    listed = oldest_first(state.roots if returning else linked_roots(state, now))
    path = partial(in_one_path, start, listed=listed, came_from=returning.pem if returning else "")
    rest = path([pem for pem in known if now in carried_during(state, pem)])
    return (*first, *path(rest[: CROSS_SIGNED_MAX - len(first)]))


def _is_twin(one: str, other: str) -> bool:
    same_id = describe(one).signing_key_id == describe(other).signing_key_id
    return same_id and same_authority(load_certificate(one), load_certificate(other))


def _leads_to(former: CARoot | None, root_pem: str | None, carried: Sequence[str], at: datetime) -> bool:
    """Return whether existing certificates lead from a root to the former one."""
    if former is None or root_pem is None:
        return False
    return same_authority(load_certificate(former.pem), load_certificate(root_pem)) or accepts(
        former.pem, root_pem, [pem for pem in carried if pem.strip()], at
    )
