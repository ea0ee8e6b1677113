"""Refuses every rotation and restore after which proxies would trust a distrusted or withdrawn key again."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime

from caserver.errors import InvalidArchive, InvalidConfig
from caserver.pki.certificates import describe, load_certificate
from caserver.pki.chain import will_accept
from caserver.raft.ports import Leadership
from caserver.state.chains import given_chain
from caserver.state.levels import require_level
from caserver.state.model import BarredRoot, CAState
from caserver.state.removals import REMOVALS_LEVEL, barred_roots, known_intermediates, merged_removals, removals_of
from caserver.state.restore_apply import restored_state


def require_not_barred(
    state: CAState, root_pem: str | None, now: int, *, key: object = None, chain: Sequence[str] = ()
) -> None:
    """Raise InvalidConfig if a root must not become active with this ``chain`` below it.

    ``key`` is the public key of a root that does not exist yet.
    """
    for fault in _faults(state, barred_roots(state).values(), root_pem, key, chain, now):
        raise InvalidConfig(f"{fault}; use {'a new key below another root' if chain else 'another key'}")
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


def _bundle_faults(state: CAState, barred: tuple[BarredRoot, ...], now: int) -> set[str]:
    return {
        fault
        for root in state.roots
        if barred
        for fault in _faults(state, barred, root.pem, None, given_chain(root), now)
    }


def _faults(
    state: CAState, barred: Iterable[BarredRoot], pem: str | None, key: object, chain: Sequence[str], now: int
) -> Iterator[str]:
    """Yield each way in which trust in one root means trust in a barred one."""
    root_id, key = (None, key) if pem is None else (describe(pem).id, _key(pem))
    crossed, at = known_intermediates(state), datetime.fromtimestamp(now, UTC)
    for each in barred:
        has_key = _key(each.pem) == key
        if each.distrusted and any(_key(one) in (key, *map(_key, chain)) for one in (each.pem, *each.below)):
            yield f"the root {each.id} is distrusted because {'a key below it' if each.below else 'its key'} is compromised"
        elif has_key:
            # An operator may withdraw one certificate of a key and keep another one.
            if each.id == root_id or all(_key(root.pem) != key for root in state.roots):
                yield f"the root {each.id} was withdrawn"
        elif pem is not None and will_accept(pem, each.pem, [*each.intermediates, *crossed, *chain], at):
            kind = "distrusted" if each.distrusted else "withdrawn"
            yield f"the root {root_id} has cross-signed the {kind} root {each.id}, so proxies would accept its leaves"


def _key(pem: str) -> object:
    return load_certificate(pem).public_key()
