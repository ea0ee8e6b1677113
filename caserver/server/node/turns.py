"""Tells refused callers when to return, one after the other.

If a fleet returned all at once, most of it would be refused again, and the refusals would take the time of the leaves.
"""

from __future__ import annotations

from collections import OrderedDict

LONGEST = 20.0  # seconds; agents add up to a half, and a revocation stops after 45 s without progress


class Turns:
    """A queue of times; no request waits in it. Times are monotonic."""

    def __init__(self) -> None:
        self._of_caller = OrderedDict[str, float]()  # the earliest first

    def wait_of(self, caller: str, now: float, gap: float) -> float:
        """Return the seconds until the turn of a caller. A new turn comes ``gap`` seconds after the last one.

        A caller keeps its turn however often it asks, so a loop does not delay the others.
        """
        turns = self._of_caller
        while turns and next(iter(turns.values())) <= now:
            turns.popitem(last=False)
        if caller not in turns:
            at = next(reversed(turns.values()), now) + gap
            if at > now + LONGEST:
                return LONGEST
            turns[caller] = at
        return turns[caller] - now
