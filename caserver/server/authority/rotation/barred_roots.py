"""Refuses every rotation and restore after which proxies would trust a distrusted or withdrawn key again."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from functools import lru_cache

from cryptography import x509

from caserver.errors import InvalidArchive, InvalidConfig
from caserver.pki.certificates import describe, load_certificate
from caserver.pki.chain import will_accept
from caserver.server.authority.rotation.returning_root import is_barred, way_to_return
from caserver.server.raft.ports import Leadership
from caserver.server.state.machine.given_roots import given_roots
from caserver.server.state.machine.removals import (
    barred_roots,
    known_intermediates,
    merged_removals,
    readmit_roots,
    removals_of,
)
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.level_numbers import REMOVALS_LEVEL
from caserver.server.state.stored.model import BarredRoot, CAState, RootID
from caserver.server.state.views.held_keys import key_of, spent_keys
from caserver.server.state.views.levels import require_level
from caserver.server.state.views.lineage import lineage


def require_not_barred(
    state: CAState,
    root_pem: str | None,
    now: int,
    *,
    key: bytes = b"",
    chain: Sequence[str] = (),
    readmits: Sequence[RootID] = (),
) -> None:
    """Raise InvalidConfig if a root must not become active with this ``chain`` below it.

    ``key`` is the public key (DER) of a root that does not exist yet. The bar of the roots in ``readmits`` ends.
    """
    if readmits:  # the clock of the root's owner must agree that a link has expired
        state, now = readmit_roots(state, readmits), min(now, describe(chain[0]).not_before)
    root_key = key_of(root_pem) if root_pem else key or None
    for fault in _faults(state, tuple(barred_roots(state).values()), root_pem, root_key, chain, now):
        raise InvalidConfig(f"{fault}; {_remedy(state, root_pem, chain)}")
    # A root from a snapshot of Consul waits for its provider. No key here could cross-sign another one.
    for root in (each for each in state.roots if not each.active and each.rotated_out_at is None):
        if root_pem is None or describe((*chain, root_pem)[0]).id != root.id:
            remedy = "set the configuration of the provider that has it with `caserver connect ca set-config`"
            raise InvalidConfig(f"the provider does not have Consul's root {root.id} as its default; {remedy}")
        if not all(state.root(describe(each).id) for each in chain):  # OpenSSL would not get beyond Consul's root
            remedy = "start again from a snapshot of Consul 1.12 or later"
            raise InvalidConfig(
                f"the snapshot lacks a CA between Consul's root {root.id} and the external root; {remedy}"
            )


def checked_restore(state: CAState, snapshot: CAState, leadership: Leadership, now: int) -> CAState:
    """Return the state that a restore leads to; InvalidArchive or Conflict if it would bring a barred root back."""
    require_level(state, leadership, snapshot.level, "this snapshot")
    after = restored_state(state, snapshot, now)
    faults = _bundle_faults(after, merged_removals(state, snapshot, after, now).roots, now)
    for each in (state, snapshot):  # the restore does not cause their own faults
        faults -= _bundle_faults(each, removals_of(each).roots, now)
    if faults:
        require_level(state, leadership, REMOVALS_LEVEL, "a snapshot from before a root was distrusted")
        raise InvalidArchive(f"the snapshot cannot be restored, nothing has changed: {min(faults)}; use a later one")
    return after


def _remedy(state: CAState, root_pem: str | None, chain: Sequence[str]) -> str:
    if not (chain and root_pem):
        return "use another key"
    if is_barred(state, root_pem):
        return f"use a new key below another root. As for this root, {way_to_return(state, root_pem, chain)}"
    return "use a new key" if key_of(chain[0]) in spent_keys(state) else "use a new key below another root"


def _bundle_faults(state: CAState, barred: tuple[BarredRoot, ...], now: int) -> set[str]:
    return {
        fault
        for root in state.roots
        if barred or state.removals
        for fault in _faults(state, barred, root.pem, key_of(root.pem), lineage(root).given, now)
    }


def _faults(
    state: CAState, barred: Sequence[BarredRoot], pem: str | None, key: bytes | None, chain: Sequence[str], now: int
) -> Iterator[str]:
    """Yield each way in which trust in one root means trust in a barred one."""
    if key is None:  # it will be generated
        return
    root_id, keys, given = pem and describe(pem).id, {key, *map(key_of, chain)}, given_roots(state)
    if root_id in (removals_of(state).old_roots or ()):
        yield f"the root {root_id} was withdrawn"
    for root in (root for spent, root in spent_keys(state).items() if spent in keys):
        yield f"a key that was used below the root {root.id} before its withdrawal stays barred"
    former = (one for root in given.values() if key_of(root.pem) == key for one in root.below)
    crossed, at = [*known_intermediates(state), *chain, *former], datetime.fromtimestamp(now, UTC)
    name = load_certificate(pem).subject if pem else None
    for each in barred:
        below, pool = given[each.id].below if each.id in given else each.below, [*each.intermediates, *crossed]
        if each.distrusted and any(key_of(one) in keys for one in (each.pem, *below)):
            yield f"the root {each.id} is distrusted because {'a key below it' if each.below else 'its key'} is compromised"
        elif key_of(each.pem) == key:
            # An operator may withdraw one certificate of a key and keep another one.
            if each.id == root_id or all(key_of(root.pem) != key for root in state.roots):
                yield f"the root {each.id} was withdrawn"
        elif pem and any(_issuer(one) == name for one in pool) and will_accept(pem, each.pem, pool, at):
            kind = "distrusted" if each.distrusted else "withdrawn"
            yield f"the root {root_id} has cross-signed the {kind} root {each.id}, so proxies would accept its leaves"


@lru_cache(maxsize=8192)
def _issuer(pem: str) -> x509.Name:
    """Return the issuer's name, which rules out most barred roots faster than a search for a path."""
    return load_certificate(pem).issuer
