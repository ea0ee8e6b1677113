"""Check whether a history of reads, writes and compare-and-sets is possible for one register (linearizability).

The search is by Wing and Gong, with Lowe's memoization: find an order of the operations that respects real time and explains
every answer. All written values are unique. Three rules keep long histories fast:

* A read, or a refused compare-and-set, that fits the current value is taken immediately.
* A write of unknown outcome whose value was read took effect before that read returned.
* A write of unknown outcome whose value was never read matters only if it explains a refusal.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

FOREVER = math.inf


class Kind(enum.Enum):
    READ = "read"
    WRITE = "write"
    CAS = "cas"  # a write that requires the value ``expected``
    REFUSED = "refused"  # a compare-and-set that failed because the value was not ``expected``


@dataclass(frozen=True, slots=True)
class Operation:
    """One call that returned a value, or may have changed it."""

    kind: Kind
    invoked: float
    returned: float = FOREVER  # FOREVER: the outcome is unknown
    value: str | None = None  # read or written
    expected: str | None = None
    client: str = ""

    def fits(self, current: str | None) -> bool:
        match self.kind:
            case Kind.READ:
                return self.value == current
            case Kind.WRITE:
                return True
            case Kind.CAS:
                return self.expected == current
            case Kind.REFUSED:
                return self.expected != current

    @property
    def changes(self) -> bool:
        return self.kind in {Kind.WRITE, Kind.CAS}


@dataclass(frozen=True, slots=True)
class Verdict:
    """Result of the search."""

    linearizable: bool
    complete: bool = True  # False: the search ended after too many states
    reason: str = ""
    states: int = 0


@dataclass(frozen=True, slots=True)
class _Place:
    """A node of the search. The first ``low`` operations are done, and those in ``beyond``."""

    low: int
    beyond: int  # bit n: operation low + n
    maybe: int  # bit n: the n-th unread write of unknown outcome is done
    value: str | None


def check(history: Iterable[Operation], *, initial: str | None, states_max: int = 5_000_000) -> Verdict:
    """Check a history of a register that contained ``initial``."""
    operations = sorted(history, key=lambda each: each.invoked)
    if (why := _impossible(operations, initial)) is not None:
        return Verdict(linearizable=False, reason=why)
    seen = _first_seen(operations)
    settled: list[Operation] = []
    maybe: list[Operation] = []
    for each in operations:
        if each.changes and each.returned == FOREVER and each.value not in seen:
            maybe.append(each)
        elif each.changes:
            settled.append(replace(each, returned=min(each.returned, seen.get(each.value, FOREVER))))
        elif each.returned != FOREVER:
            settled.append(each)
    return _Search(settled, maybe).run(initial, states_max)


def _impossible(operations: Sequence[Operation], initial: str | None) -> str | None:
    """Return a read of a value that was not written, as text."""
    written = {each.value: each.invoked for each in operations if each.changes}
    if len(written) != sum(1 for each in operations if each.changes):
        raise ValueError("a value was written twice: this check needs unique values")
    for each in operations:
        read_value = each.value if each.kind is Kind.READ else each.expected if each.kind is Kind.CAS else None
        if each.returned == FOREVER or read_value is None or read_value == initial:
            continue
        if read_value not in written:
            return f"{each} returned a value that was never written"
        if written[read_value] > each.returned:
            return f"{each} returned a value that was written later"
    return None


def _first_seen(operations: Sequence[Operation]) -> dict[str | None, float]:
    """Return when each value was first seen: by a read, or by a compare-and-set that replaced it."""
    seen: dict[str | None, float] = {}
    for each in operations:
        if each.kind is Kind.READ and each.returned != FOREVER:
            seen[each.value] = min(seen.get(each.value, FOREVER), each.returned)
        if each.kind is Kind.CAS and each.returned != FOREVER:
            seen[each.expected] = min(seen.get(each.expected, FOREVER), each.returned)
    return seen


class _Search:
    def __init__(self, settled: list[Operation], maybe: list[Operation]) -> None:
        self._settled = settled
        self._maybe = maybe
        self._farthest = _Place(0, 0, 0, None)

    def run(self, initial: str | None, states_max: int) -> Verdict:
        first = _Place(0, 0, 0, initial)
        visited = {first}
        stack = [self._next(first)]
        while stack:
            if (place := next(stack[-1], None)) is None:
                stack.pop()
                continue
            if place.low == len(self._settled):
                return Verdict(linearizable=True, states=len(visited))
            if place in visited:
                continue
            visited.add(place)
            if len(visited) > states_max:
                return Verdict(linearizable=False, complete=False, reason="too many states", states=len(visited))
            self._farthest = max(self._farthest, place, key=lambda each: each.low)
            stack.append(self._next(place))
        if not self._settled:
            return Verdict(linearizable=True)
        return Verdict(linearizable=False, reason=self._why(), states=len(visited))

    def _next(self, place: _Place) -> Iterator[_Place]:
        """Return the nodes one operation further, the most promising first."""
        candidates, horizon = self._candidates(place)
        for at in candidates:
            operation = self._settled[at]
            if not operation.changes and operation.fits(place.value):
                yield self._done(place, at)
                return  # a later position cannot be better
        changing = [at for at in candidates if self._settled[at].changes]
        for at in sorted(changing, key=lambda each: self._settled[each].returned):
            if self._settled[at].fits(place.value):
                yield self._done(place, at)
        if any(self._settled[at].kind is Kind.REFUSED for at in candidates):
            yield from self._unseen(place, horizon)

    def _unseen(self, place: _Place, horizon: float) -> Iterator[_Place]:
        """Return the nodes after an unread write. All plain writes are equivalent."""
        plain = False
        for number, operation in enumerate(self._maybe):
            if operation.invoked > horizon:
                return
            if place.maybe >> number & 1 or not operation.fits(place.value) or (plain and operation.kind is Kind.WRITE):
                continue
            plain = plain or operation.kind is Kind.WRITE
            yield replace(place, maybe=place.maybe | 1 << number, value=operation.value)

    def _candidates(self, place: _Place) -> tuple[list[int], float]:
        """Return the operations that may be next: begun before any other open one had ended."""
        horizon = FOREVER
        found: list[int] = []
        for at in range(place.low, len(self._settled)):
            operation = self._settled[at]
            if operation.invoked > horizon:
                break
            if not place.beyond >> (at - place.low) & 1:
                found.append(at)
                horizon = min(horizon, operation.returned)
        return [at for at in found if self._settled[at].invoked <= horizon], horizon

    def _done(self, place: _Place, at: int) -> _Place:
        operation = self._settled[at]
        low, beyond = place.low, place.beyond | 1 << (at - place.low)
        while beyond & 1:
            low, beyond = low + 1, beyond >> 1
        return _Place(low, beyond, place.maybe, operation.value if operation.changes else place.value)

    def _why(self) -> str:
        at = self._farthest
        candidates, _ = self._candidates(at)
        stuck = "; ".join(str(self._settled[each]) for each in candidates[:4])
        return f"with the value {at.value!r}, after {at.low} operations, none of these fits: {stuck}"
