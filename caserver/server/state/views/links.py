"""Links: the certificates that lead from one root to another. Which ones are served, and for how long. Pure functions.

Leaves carry a link for the overlap after a rotation. It lives one leaf lifetime longer, and its issuer stays listed as long.
So a chain is one valid path to a listed root until its leaf expires. A link that is too short for both keeps the overlap;
its holders renew just before it ends.

``apply`` must not use this module: certificates are parsed here.

New leaves come without a link in its last ten minutes. Caches renew their leaves then, and ``X-Caserver-Renew-After`` tells
clients that time. A link is too short if Consul or an earlier release made it, if its issuer expires, or if ``LeafCertTTL``
was raised after the rotation.

A link that an operator supplies keeps the old root listed until the link expires or the root is withdrawn.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache

from caserver.pki.carried_path import certifies, in_one_path, signed_by
from caserver.pki.certificates import describe, read_all
from caserver.pki.chain import OVERLAP_MIN
from caserver.server.state.machine.removals import removals_of
from caserver.server.state.stored.model import HOUR, CARoot, CAState
from caserver.server.state.views.held_keys import key_of, spent_keys
from caserver.server.state.views.lineage import lineage

LAST_MINUTES = 600  # seconds before the end of a link in which its holders get a chain without it
_BACKDATED_MAX = 600  # seconds by which a provider may lengthen a link at its beginning
_END = "-----END CERTIFICATE-----\n"


def overlap(leaf_ttl: int) -> int:
    """Return the seconds after a rotation in which new leaves carry its link: two leaf lifetimes, at least a week."""
    return max(int(OVERLAP_MIN.total_seconds()), 2 * leaf_ttl)


def link_ttl(leaf_ttl: int) -> int:
    """Return the lifetime of a new link in seconds."""
    return overlap(leaf_ttl) + leaf_ttl


def offered(state: CAState, root: CARoot) -> tuple[str, ...]:
    """Return the intermediates of a root, without links that certify a withdrawn key or lead to no other listed root."""
    if not root.intermediates:
        return ()
    links = lineage(root).links
    reached = _valid_until(root.pem, tuple(pem for pem in links if not _is_withdrawn(state, pem)))
    others = [each.pem for each in state.roots if each.id != root.id]
    useful = [
        pem
        for pem in reached
        if any(signed_by(pem, each) or (certifies(pem, each) and signed_by(pem, root.pem)) for each in others)
    ]
    for above in useful:  # grows
        useful += [pem for pem in reached if pem not in useful and signed_by(pem, above)]
    # After a return to an external root, its intermediate is stored twice: it also follows the link of the other root.
    return tuple(pem for pem in dict.fromkeys(root.intermediates) if pem in useful or pem not in links)


def oldest_first(roots: Sequence[CARoot]) -> list[str]:
    """Return the certificates of roots in the order in which they entered the trust bundle."""
    return [each.pem for each in sorted(roots, key=lambda each: (each.create_index, each.epoch))]


class NewChains:
    """The chains of new leaves under a root, as long as roots and configuration stay."""

    def __init__(self, state: CAState, root: CARoot) -> None:
        links = lineage(root).links
        self._root, self._listed = root.pem, oldest_first(state.roots)
        self._own = [pem for pem in dict.fromkeys(root.intermediates) if pem not in links]
        self._times = {pem: carried_during(state, pem) for pem in offered(state, root) if pem in links}
        self._latest: tuple[range, tuple[str, ...]] = range(0), ()

    def at(self, now: int) -> tuple[str, ...]:
        """Return the certificates (PEM) that follow a leaf which is signed now."""
        if now not in self._latest[0]:
            changes = [each for times in self._times.values() for each in (times.start, times.stop) if each > now]
            chain = tuple(f"{pem.rstrip()}\n" for pem in (*self._own, *self._links(now)))
            self._latest = range(now, min([now + HOUR, *changes])), chain
        return self._latest[1]

    def carried_until(self, now: int) -> dict[str, int]:
        """Return when new leaves lose each link that they carry now."""
        ends = sorted(times.stop for times in self._times.values() if times.stop > now)
        return {pem: next(at for at in ends if pem not in self._links(at)) for pem in self._links(now)}

    def _links(self, now: int) -> tuple[str, ...]:
        return in_one_path(self._root, [pem for pem, times in self._times.items() if now in times], self._listed)


def anchors_until(state: CAState, anchor: CARoot) -> int:
    """Return until when the valid chain of a leaf under another root can end at ``anchor``; 0 if none does."""
    # A holder may not know that these were dropped.
    dropped = (*removals_of(state).intermediates, *(pem for root in state.roots for pem in root.dropped or ()))
    found = [0]
    for root in state.roots:
        if root.id == anchor.id or not (root.intermediates or dropped):
            continue
        last_leaf = root.not_after
        if root.rotated_out_at is not None:  # after a restore, the state lacks some leaves
            last_leaf = max(root.leaf_not_after_max, root.rotated_out_at + root.leaf_ttl_max)
        reached = _valid_until(root.pem, (*lineage(root).links, *dropped))
        found += [min(ends, last_leaf) for pem, ends in reached.items() if signed_by(pem, anchor.pem)]
    return min(max(found), anchor.not_after)


def after_leaf(chain_pem: str) -> str:
    """Return a delivered chain without its leaf. Many leaves share the result."""
    return chain_pem.partition(_END)[2]


def early_end(chain_pem: str, not_after: int) -> int | None:
    """Return when a certificate of a delivered chain expires, if that is before ``not_after`` of its leaf."""
    rest = after_leaf(chain_pem)
    return ends if rest and (ends := _first_end(rest)) < not_after else None


@lru_cache(maxsize=16)
def _first_end(pems: str) -> int:
    return int(min(each.not_valid_after_utc for each in read_all(pems)).timestamp())


def carried_during(state: CAState, pem: str) -> range:
    """Return the instants at which a new leaf gets this link."""
    facts = describe(pem)
    ends = min(facts.not_after, max((each.not_after for each in _issuers(state, pem)), default=facts.not_after))
    leaf_ttl = state.configuration.stored.effective.leaf_ttl if state.configuration else 0
    promised = min(facts.not_before + _overlap_of(state, pem), ends - LAST_MINUTES)
    return range(facts.not_before, max(promised, ends - leaf_ttl))


def _overlap_of(state: CAState, pem: str) -> int:
    """Return the overlap that a link was made for. The state does not record it, and ``LeafCertTTL`` may have changed."""
    facts, leaf_ttls = describe(pem), [each.leaf_ttl_max for each in state.roots]
    lifetime = facts.not_after - facts.not_before
    fitting = [each for each in leaf_ttls if abs(lifetime - link_ttl(each)) <= _BACKDATED_MAX]
    rotations = (at for each in state.roots for at in (each.activated_at, each.rotated_out_at) if at)
    if fitting or any(0 <= at - facts.not_before <= _BACKDATED_MAX for at in rotations):  # a rotation has made it
        return overlap(max(fitting or leaf_ttls))
    return lifetime  # an operator may have chosen it


@lru_cache(maxsize=256)
def _valid_until(root_pem: str, links: tuple[str, ...]) -> Mapping[str, int]:
    """Return the links that a path from the root can have, each with the end of its most durable path."""
    found = {pem: describe(pem).not_after for pem in links if certifies(pem, root_pem)}
    changed = list(found)
    for below in changed:  # grows
        for pem in (each for each in links if signed_by(below, each)):
            if (ends := min(found[below], describe(pem).not_after)) > found.get(pem, 0):
                found[pem] = ends
                changed.append(pem)
    return found


def _is_withdrawn(state: CAState, pem: str) -> bool:
    if any(certifies(pem, each.pem) for each in state.roots):
        return False
    key, barred = key_of(pem), (each for root in removals_of(state).roots for each in (root.pem, *root.below))
    return key in spent_keys(state) or any(key_of(each) == key and certifies(pem, each) for each in barred)


def _issuers(state: CAState, pem: str) -> list[CARoot]:
    return [each for each in state.roots if signed_by(pem, each.pem)]
