"""Progress of a rotation: which services have a leaf under the new root, and when the others are expected to follow."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from msgspec import Struct

from caserver.server.holders.census import Census
from caserver.server.holders.identity import Kind, read_holder
from caserver.server.state.stored.model import CARoot, CAState, LeafBatch
from caserver.server.state.views.lifecycle import renew_at, with_plausible_times

_POINTS = 40  # of the past
_EXPECTED_POINTS = 18

Point = tuple[int, int]  # instant, services that have moved by then


class Progress(Struct, frozen=True):
    """Services move from the former root to the active one.

    A service has moved when each of its holders is known to have received a leaf under the active root.
    """

    former: CARoot
    active: CARoot
    started_at: int
    services: int
    moved: int
    moved_at: int  # when the last service moved, or is expected to
    ends_at: int  # when the last leaf under a former root expires
    points: tuple[Point, ...]  # those after now are expected


def progress(state: CAState, services: Iterable[str], census: Census, now: int, window: float) -> Progress | None:
    """Return the progress of the latest rotation, whose reissue takes ``window`` seconds.

    None after the last leaf under a former root has expired: from then on, no service depends on such a root. Until the
    window for the reissue ends, the servers replace the leaves that they hold. Then only services are left that renew
    their leaves themselves, late in their life. Pods renew when their kubelet asks.
    """
    state = with_plausible_times(state, now)
    former, active = state.former_root, state.active_root
    ends_at = max(_last_expiries(state, census), default=0)
    if former is None or active is None or former.rotated_out_at is None or ends_at <= now:
        return None
    began, waiting = former.rotated_out_at, census.behind.keys() | census.unknown.keys()
    found = waiting.union(services)
    moved = sorted([min(now, census.moved_at.get(name, began)) for name in found - waiting])
    past = [(max(began, at), count) for at, count in _sampled(moved, _POINTS)]
    expected = list[Point]()
    if len(moved) < len(found):
        window_ends = began + int(window)
        due = {name: window_ends if now < window_ends else _own_renewal(census, name, now) for name in waiting}
        for leaf in (each for each in census.pods if each.root_id != active.id):
            due[leaf.service] = max(due[leaf.service], leaf.renewed_by if leaf.renewed_by > now else leaf.not_after)
        most = 1 if {*due.values()} == {window_ends} else _EXPECTED_POINTS
        expected = [(at, len(moved) + count) for at, count in _sampled(sorted(due.values()), most)]
    return Progress(
        former,
        active,
        began,
        services=len(found),
        moved=len(moved),
        moved_at=(expected or past or [(began, 0)])[-1][0],
        ends_at=ends_at,
        points=((began, 0), *past, (max(now, began), len(moved)), *expected),
    )


def _last_expiries(state: CAState, census: Census) -> Iterator[int]:
    """Yield the instants until which leaves under former roots are valid. After a restore, the state lacks some."""
    for root in state.roots:
        if root.rotated_out_at is not None and not root.active:
            yield root.leaf_not_after_max
            if root.id in census.unlisted or root.id in census.restored:
                yield root.rotated_out_at + root.leaf_ttl_max
    yield from (leaf.not_after for leaves in census.behind.values() for leaf in leaves.values())


def _own_renewal(census: Census, service: str, now: int) -> int:
    """Return when the holders of a service that are no pods have renewed their old leaves themselves."""
    behind = census.behind.get(service, {})
    others = [leaf for name, leaf in behind.items() if read_holder(name).kind is not Kind.POD]
    return max((_renews_at(leaf, now) for leaf in (*others, *census.unknown.get(service, {}).values())), default=now)


def _renews_at(leaf: LeafBatch, now: int) -> int:
    """Return when a holder renews its leaf itself, at the latest. One that is late has stopped: then its leaf expires."""
    at = int(renew_at(leaf.not_before, leaf.not_after, 1.0, now=leaf.issued_at))
    return at if at > now else max(now, leaf.not_after)


def _sampled(instants: Sequence[int], most: int) -> list[Point]:
    """Return the number of instants so far at up to ``most`` of them, always at the last one."""
    count = min(len(instants), most)
    places = [(number + 1) * len(instants) // count for number in range(count)]
    return [(instants[place - 1], place) for place in places]
