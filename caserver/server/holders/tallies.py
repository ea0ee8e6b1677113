"""Tallies: how many leaves have had a receipt, by root and hour of expiry.

The state counts live leaves in the same way. If both agree, no holder is unknown, although a caller in a loop has
filled the ledger, and its replaced receipts are gone. Each process counts for itself, so no leaf counts twice.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from math import inf

import msgspec

from caserver.server.state.machine.ledger import hour_is_over
from caserver.server.state.stored.model import HOUR, CAState


class Tally(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The number of leaves for which a process has written the first receipt."""

    process: str
    root_id: str
    hour: int  # of expiry
    leaves: int
    first: int  # lowest index of these leaves


class Tallies:
    """The tallies of all processes, as far as this server knows them. They are numbered together with the receipts."""

    def __init__(self, process: str) -> None:
        self._process = process
        self._known: dict[tuple[str, str, int], tuple[int, Tally]] = {}  # process, root, hour -> number, tally

    def count(self, root_id: str, not_after: int, index: int) -> Tally:
        """Return the tally of this process with one more leaf."""
        key = self._process, root_id, not_after // HOUR
        known = self._known.get(key)
        return Tally(*key, known[1].leaves + 1, min(index, known[1].first)) if known else Tally(*key, 1, index)

    def add(self, tally: Tally, number: int) -> bool:
        """Keep a tally if it is newer than the known one; return whether it is."""
        key = tally.process, tally.root_id, tally.hour
        if (known := self._known.get(key)) and known[1].leaves >= tally.leaves:
            return False
        self._known.pop(key, None)
        self._known[key] = number, tally
        return True

    def after(self, number: int) -> Iterator[Tally]:
        """Yield the tallies with a higher number."""
        for own, tally in reversed(self._known.values()):
            if own <= number:
                return
            yield tally

    def first_index(self) -> float:
        """Return the lowest index of a leaf that has had a receipt; infinity if none has."""
        return min((each.first for _, each in self._known.values()), default=inf)

    def expire(self, now: int) -> None:
        """Drop the tallies of hours that are over."""
        self._known = {key: each for key, each in self._known.items() if not hour_is_over(each[1].hour, now)}

    def live(self, state: CAState) -> int:
        """Return how many of the live leaves in ``state`` have had a receipt."""
        sums = self._sums(state.restored_index)
        return sum(min(live, sums[root.id, hour]) for root in state.roots for hour, live in root.live_by_hour.items())

    def complete_roots(self, state: CAState, floor: int, now: int) -> set[str]:
        """Return the roots whose live leaves have all had a receipt, and have an index above ``floor``."""
        sums = self._sums(max(floor, state.restored_index))
        return {
            root.id
            for root in state.roots
            if all(live == sums[root.id, hour] or hour_is_over(hour, now) for hour, live in root.live_by_hour.items())
        }

    def _sums(self, above: int) -> Counter[tuple[str, int]]:
        found = Counter[tuple[str, int]]()
        for _, each in self._known.values():
            if each.first > above:
                found[each.root_id, each.hour] += each.leaves
        return found
