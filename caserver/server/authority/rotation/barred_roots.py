"""Refuses every rotation and restore after which proxies would trust a distrusted or withdrawn key again."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from functools import cached_property, lru_cache

from cryptography import x509

from caserver.errors import InvalidArchive, InvalidConfig
from caserver.pki.certificates import describe, load_certificate
from caserver.pki.chain import will_accept
from caserver.server.authority.rotation.returning_root import is_barred, way_to_return
from caserver.server.raft.ports import Leadership
from caserver.server.replication.levels import require_level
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
            remedy = "set the configuration of the provider that has it with `caserver config replace`"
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
    """Yield each way in which trust in one root, with ``chain`` below it, means trust in a barred root.

    Any of them would let proxies accept the leaves of a thief again.
    """
    if key is None:  # it will be generated
        return
    candidate = _Candidate(state, pem, key, chain, now)
    yield from candidate.past_faults()
    yield from filter(None, map(candidate.fault_with, barred))


class _Candidate:
    """A root that proxies would trust. ``pem`` is None if only its key exists yet."""

    def __init__(self, state: CAState, pem: str | None, key: bytes, chain: Sequence[str], now: int) -> None:
        self._state, self._pem, self._key, self._chain, self._now = state, pem, key, chain, now
        self._id = pem and describe(pem).id
        self._keys = {key, *map(key_of, chain)}
        self._given = given_roots(state)

    def past_faults(self) -> Iterator[str]:
        """Yield the faults that remain after a root has left the list of barred roots."""
        # That list has a limit. Beyond it, the state remembers only the ID of a withdrawn root.
        if self._id in (removals_of(self._state).old_roots or ()):
            yield f"the root {self._id} was withdrawn"
        # A root may return, but the keys that the cluster held below it may be stolen.
        for spent, root in spent_keys(self._state).items():
            if spent in self._keys:
                yield f"a key that was used below the root {root.id} before its withdrawal stays barred"

    def fault_with(self, barred: BarredRoot) -> str | None:
        """Return why this root would bring one barred root back."""
        if barred.distrusted and self._shares_key_with(barred):
            stolen = "a key below it" if barred.below else "its key"
            return f"the root {barred.id} is distrusted because {stolen} is compromised"
        if key_of(barred.pem) == self._key:
            return None if self._is_kept_twin_of(barred) else f"the root {barred.id} was withdrawn"
        if self._accepts_leaves_of(barred):
            kind = "distrusted" if barred.distrusted else "withdrawn"
            return (
                f"the root {self._id} has cross-signed the {kind} root {barred.id}, so proxies would accept its leaves"
            )
        return None

    def _shares_key_with(self, barred: BarredRoot) -> bool:
        """Compare keys, and those of both chains: a new certificate does not make a stolen key safe."""
        below = self._given[barred.id].below if barred.id in self._given else barred.below
        return any(key_of(pem) in self._keys for pem in (barred.pem, *below))

    def _is_kept_twin_of(self, barred: BarredRoot) -> bool:
        """An operator may withdraw one certificate of a key, and keep another certificate of it in the trust bundle."""
        return barred.id != self._id and any(key_of(root.pem) == self._key for root in self._state.roots)

    def _accepts_leaves_of(self, barred: BarredRoot) -> bool:
        """Search for a path from the barred root to this root. A thief can present any certificate that was ever published."""
        if not self._pem:
            return False
        pool = [*barred.intermediates, *self._links]
        if not any(_issuer(pem) == self._subject for pem in pool):
            return False
        return will_accept(self._pem, barred.pem, pool, datetime.fromtimestamp(self._now, UTC))

    @cached_property
    def _links(self) -> list[str]:
        """The certificates that may lead to this root, also those of former chains below its key."""
        former = (pem for root in self._given.values() if key_of(root.pem) == self._key for pem in root.below)
        return [*known_intermediates(self._state), *self._chain, *former]

    @cached_property
    def _subject(self) -> x509.Name | None:
        return load_certificate(self._pem).subject if self._pem else None


@lru_cache(maxsize=8192)
def _issuer(pem: str) -> x509.Name:
    """Return the issuer's name, which rules out most barred roots faster than a search for a path."""
    return load_certificate(pem).issuer
