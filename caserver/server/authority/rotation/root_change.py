"""Step 1 of a rotation: plan the change. This part forecasts the way from the active root to the next one.

After the rotation, it describes the result in the same terms.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial

from cryptography.hazmat.primitives.serialization import load_der_public_key
from msgspec.structs import replace

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.pki.carried_path import in_one_path
from caserver.pki.certificates import describe, load_certificate
from caserver.pki.chain import (
    CROSS_SIGNED_BYTES_MAX,
    CROSS_SIGNED_MAX,
    accepts,
    beyond_reach,
    intermediates_for,
    path_between,
    same_authority,
    unexpired,
)
from caserver.pki.keys import key_info
from caserver.pki.post_quantum.parameters import name_of, type_and_bits
from caserver.pki.sizes import KeyType, ca_bytes, der_bytes, leaf_bytes, within_limits
from caserver.pki.strength import key_type_of
from caserver.server.authority.rotation.bridge import Bridge, CrossSign, SameRoot
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.holders.pods import PodWait
from caserver.server.holders.reissue import reissue_time, renew_window
from caserver.server.operations.ca import RootChange
from caserver.server.providers.ports import Inspection
from caserver.server.state.machine.expiry import kept_until
from caserver.server.state.stored.model import CARoot, CAState, Effective
from caserver.server.state.views.algorithms import Algorithms
from caserver.server.state.views.leaf_contents import settings_of
from caserver.server.state.views.lifecycle import linked_roots, listed_until, with_plausible_times
from caserver.server.state.views.lineage import Lineage, lineage
from caserver.server.state.views.links import NewChains, anchors_until, carried_during, oldest_first


def expected_root_change(
    state: CAState, wanted: CAConfiguration, inspection: Inspection, way: Bridge, now: int, leaves: int
) -> RootChange:
    """Forecast the rotation to the root of ``wanted``, for which the provider found ``inspection``."""
    at, active = datetime.fromtimestamp(now, UTC), state.active_root
    new = inspection.lineage(wanted)
    signer = root_key_type(wanted, new, inspection.public_key)
    cross_signed_bytes = _link_bytes(state, signer)
    carried = new_links(state, new.root, way, now, planned_bytes=cross_signed_bytes)
    sizes = [der_bytes(pem) if pem.strip() else cross_signed_bytes for pem in (*new.given, *carried)]
    if new.given:
        signer = key_info(load_certificate(new.signer).public_key())
    if new.made:
        sizes.append(ca_bytes(_key_type(wanted), signer))
        signer = _key_type(wanted)
    return RootChange(
        from_root_id="" if active is None else active.id,
        to_root_id=new.root_id,
        cross_signed=way.is_promised or _leads_to(active, new.root, carried, at),
        chain_certificates=1 + len(sizes),
        chain_bytes=leaf_bytes(signer, _leaf_key(signer, wanted.effective)) + sum(sizes),
        leaves=leaves,
        reissue_seconds=int(reissue_time(leaves, wanted.effective.csr_max_per_second)),
        old_root_removed_at=_removed_at(state, new, way, carried, now),
    )


def _link_bytes(state: CAState, root_key: KeyType) -> int:
    active = state.active_root
    return 0 if active is None else ca_bytes(root_key, (active.key_type, active.key_bits))


def left_behind_warning(
    state: CAState, wanted: CAConfiguration, inspection: Inspection, way: Bridge, now: int
) -> tuple[Note, ...]:
    """Foresee ``unreachable_warning`` for a plan. With ML-DSA, a chain can be full after three rotations."""
    if not way.signer or not state.has_mldsa_root:
        return ()
    new, at = inspection.lineage(wanted), datetime.fromtimestamp(now, UTC)
    planned_bytes = _link_bytes(state, root_key_type(wanted, new, inspection.public_key))
    carried = filter(None, new_links(state, new.root, way, now, planned_bytes=planned_bytes))
    roots = linked_roots(state, now)
    known = unexpired(dict.fromkeys(pem for root in roots for pem in lineage(root).above_signer), at)
    others = unexpired((root.pem for root in roots if root.pem != new.root), at)
    return unreachable_warning(state, beyond_reach(way.signer, carried, known, others))


def unreachable_warning(state: CAState, unreachable: tuple[str, ...]) -> tuple[Note, ...]:
    """Return the warning about listed roots (PEM) for which the chain of new leaves has no room."""
    ids = [root.id for root in state.roots if root.pem in unreachable]
    if not ids:
        return ()
    size = f" with {CROSS_SIGNED_BYTES_MAX} bytes," if state.has_mldsa_root else ""
    warning = Note(
        NoteCode.ROOTS_OUT_OF_REACH,
        f"new leaves carry one path of at most {CROSS_SIGNED_MAX} cross-signed certificates{size} and none for these roots: "
        f"{', '.join(ids)}; proxies that trust only these roots reject new leaves until they have fetched the new root",
        roots=list(ids),
    )
    return (warning,)


def _removed_at(state: CAState, new: Lineage, way: Bridge, carried: Sequence[str], now: int) -> int | None:
    """Forecast ``listed_until`` of the active root."""
    state = with_plausible_times(state, now)
    active = state.active_root
    if active is None or isinstance(way, SameRoot):
        return None
    linked = 0
    if "" in carried and isinstance(way, CrossSign):
        linked = way.until
    elif new.root:
        linked = min((describe(pem).not_after for pem in path_between(new.root, active.pem, carried)), default=0)
    ends = (describe(pem).not_after for pem in (active.pem, new.root) if pem)
    kept = kept_until(replace(active, active=False, rotated_out_at=now)) or 0
    return max(kept, anchors_until(state, active), min(linked, *ends))


def with_pods(change: RootChange, pods: PodWait) -> RootChange:
    """Add the leaves of pods, which are replaced at their own times."""
    return replace(change, leaves=change.leaves + pods.pods, reissue_seconds=max(change.reissue_seconds, pods.seconds))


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
    issuer = describe(lineage(active).issuer)
    signer = issuer.key_type, issuer.key_bits
    return RootChange(
        from_root_id="" if former is None else former.id,
        to_root_id=active.id,
        cross_signed=_leads_to(former, active.pem, lineage(active).links, at),
        chain_certificates=1 + len(intermediates),
        chain_bytes=leaf_bytes(signer, _leaf_key(signer, settings_of(state))) + sum(map(der_bytes, intermediates)),
        leaves=leaves,
        reissue_seconds=int(renew_window(state, leaves)),
        old_root_removed_at=None if former is None else listed_until(state, now).get(former.id),
    )


def with_effective(state: CAState, wanted: CAConfiguration) -> CAState:
    """Return the state with the shared settings of ``wanted``."""
    if state.configuration is None:
        return state
    stored = replace(state.configuration.stored, effective=wanted.effective)
    return replace(state, configuration=replace(state.configuration, stored=stored))


def root_key_type(wanted: CAConfiguration, new: Lineage, public_key: bytes) -> KeyType:
    """Return the key type of the new root, which may not exist yet; ``public_key`` is that of an operator, if any."""
    if new.root:
        return key_type_of(new.root)
    return key_info(load_der_public_key(public_key)) if public_key else _key_type(wanted)


def _leaf_key(signer: KeyType, effective: Effective) -> KeyType:
    return type_and_bits(Algorithms(name_of(*signer), effective.leaf_key_type or "", {}).leaf())


def _key_type(wanted: CAConfiguration) -> KeyType:
    return wanted.effective.private_key_type, wanted.effective.private_key_bits


def new_links(
    state: CAState, root_pem: str, way: Bridge, now: int, crossed: str = "", *, planned_bytes: int = 0
) -> tuple[str, ...]:
    """Return the links of leaves under a new root: those of the bridge, then the path of the active root.

    ``crossed`` is the certificate that the signer of the bridge has made. In a plan it is blank, and has
    ``planned_bytes``. The oldest links give way if the chain is full, so its size never stops a rotation.
    """
    signer, first = way.signer, (crossed,) if way.signer else way.links
    active, returning = state.active_root, state.root(describe(root_pem).id if root_pem else "")
    start = signer or (active.pem if active and first else root_pem)
    if not start:
        return ()
    if signer and root_pem and _is_twin(root_pem, signer):
        first = ()  # OpenSSL would take it for a root, and stop there
    known = (*(lineage(active).above_signer if active else ()), *(lineage(returning).links if returning else ()))
    # Leaves of a returning root keep their paths, also to roots that a new one would leave behind.
    listed = oldest_first(state.roots if returning else linked_roots(state, now))
    path = partial(in_one_path, start, listed=listed, came_from=returning.pem if returning else "")
    rest = path([pem for pem in known if now in carried_during(state, pem)])
    return (*first, *path(within_limits(rest, after=[der_bytes(pem) if pem else planned_bytes for pem in first])))


def earlier_links(state: CAState, root_pem: str, links: tuple[str, ...], now: datetime) -> tuple[str, ...]:
    """Return the paths of a returning root that ``links`` lack. Its leaves still carry them, so their roots must stay."""
    root = state.root(describe(root_pem).id)
    earlier = () if root is None else lineage(root).links
    lost = beyond_reach(root_pem, links, earlier, (each.pem for each in state.roots))
    paths = intermediates_for(root_pem, [(pem, earlier) for pem in lost], now, at_most=CROSS_SIGNED_MAX - len(links))
    return tuple(pem for pem in paths if pem not in links)


def _is_twin(one: str, other: str) -> bool:
    same_id = describe(one).signing_key_id == describe(other).signing_key_id
    return same_id and same_authority(load_certificate(one), load_certificate(other))


def _leads_to(former: CARoot | None, root_pem: str, carried: Sequence[str], at: datetime) -> bool:
    """Return whether existing certificates lead from a root to the former one."""
    if former is None or not root_pem:
        return False
    return same_authority(load_certificate(former.pem), load_certificate(root_pem)) or accepts(
        former.pem, root_pem, [pem for pem in carried if pem.strip()], at
    )
