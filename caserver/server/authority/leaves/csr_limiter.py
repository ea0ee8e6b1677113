"""Limits the rate of new leaves, with max-min fairness between callers.

A single caller may use the whole limit. If several callers exceed it together, each gets an equal share. The unused part of
a share goes to the other callers.
"""

from __future__ import annotations

import heapq

from caserver.common.environment import Clock
from caserver.errors import RateLimited
from caserver.server.authority.leaves.places import Places
from caserver.server.authority.leaves.runaways import Runaways
from caserver.server.state.stored.model import Effective


class Backlogs:
    """The number of leaves that each caller is ahead of the rate.

    All backlogs together drain at the rate, each equally fast. They are only numbers: no request waits. A caller without a
    backlog needs no memory.
    """

    def __init__(self) -> None:
        self.total = 0.0  # leaves
        self._drained = 0.0  # leaves taken off each backlog since the start
        self._ends: dict[str, float] = {}  # by caller: value of ``_drained`` at which its backlog is empty
        self._next: list[tuple[float, str]] = []  # heap of the same; an end may be outdated

    def __len__(self) -> int:
        return len(self._ends)

    def of(self, caller: str) -> float:
        """Return the backlog of a caller in leaves."""
        return self._ends.get(caller, self._drained) - self._drained

    def add(self, caller: str) -> None:
        """Count one leaf."""
        end = self._drained + self.of(caller) + 1.0
        if caller not in self._ends:
            heapq.heappush(self._next, (end, caller))
        self._ends[caller] = end
        self.total += 1.0

    def drain(self, leaves: float) -> None:
        """Take ``leaves`` off the backlogs, in equal parts."""
        while self._next:
            end, caller = self._next[0]
            if end < self._ends[caller]:
                heapq.heapreplace(self._next, (self._ends[caller], caller))
                continue
            needed = (end - self._drained) * len(self._ends)
            if leaves < needed:
                self._drained += leaves / len(self._ends)
                self.total -= leaves
                return
            leaves -= needed
            self.total -= needed
            self._drained = end
            heapq.heappop(self._next)
            del self._ends[caller]
        self.total = self._drained = 0.0


class CSRLimiter:
    """Refuses CSRs above the rate or, without a rate, above the number in progress."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._rate = 0.0
        self.backlogs = Backlogs()
        self._drained_at = clock.monotonic()
        self._in_progress = Places()
        self.runaways = Runaways()

    @property
    def in_progress(self) -> int:
        """Number of admitted CSRs that are not done."""
        return self._in_progress.taken

    def admit(self, caller: str, effective: Effective, *, part: float = 1.0, places: int = 0) -> None:
        """Count a CSR, or raise RateLimited. Call ``release`` after an admitted CSR is done.

        A request that may fill only a ``part`` of the caller's backlog leaves room for its more urgent ones.
        ``places`` limits the number in progress, whatever the settings allow.
        """
        if places and self._in_progress.refuses(caller, places):
            raise RateLimited("the server is overloaded, try again later", retry_after=1)
        if effective.csr_max_per_second > 0:
            self._take(caller, effective.csr_max_per_second, part)
        elif effective.csr_max_concurrent > 0 and self._in_progress.refuses(caller, effective.csr_max_concurrent):
            self.runaways.refused(caller, self._clock.monotonic())
            raise RateLimited("Rate limit reached, try again later")
        self.runaways.admitted(caller)
        self._in_progress.enter(caller)

    def release(self, caller: str) -> None:
        """End one CSR of a caller."""
        self._in_progress.leave(caller)

    def _take(self, caller: str, rate: float, part: float) -> None:
        """Add a leaf to the caller's backlog, or raise RateLimited.

        One caller may be one second ahead of the rate, all callers together two seconds. A backlog may not be larger than
        the room that is left, so that some room always remains for callers with few requests.
        """
        now = self._clock.monotonic()
        if rate != self._rate:
            self._rate, self.backlogs = rate, Backlogs()
        self.backlogs.drain((now - self._drained_at) * rate)
        self._drained_at = now
        burst = max(1.0, rate)
        room = min(burst, 2 * burst - self.backlogs.total)
        allowed = min(room, max(1.0, part * room))
        excess = self.backlogs.of(caller) + 1.0 - allowed
        if excess > 0:
            self.runaways.refused(caller, now)
            raise RateLimited("Rate limit reached, try again later", retry_after=excess * len(self.backlogs) / rate)
        self.backlogs.add(caller)
