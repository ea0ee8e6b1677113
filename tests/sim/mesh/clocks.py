"""Virtual time that can skip quiet hours, and the clock of one machine."""

from __future__ import annotations

import asyncio
import heapq
from datetime import UTC, datetime

from tests.sim.loop import VirtualLoop

HOUR, DAY, YEAR = 3600, 86400, 365 * 86400
START = datetime(2026, 3, 1, tzinfo=UTC).timestamp()
_POLL = 60.0  # seconds; shorter timers belong to polls and to requests in progress


class MeshLoop(VirtualLoop):
    """The event loop of all machines."""

    def __init__(self) -> None:
        super().__init__()
        self._clock_resolution = 1e-6  # after months, a float cannot hold nanoseconds
        self._skipped = 0.0
        self.skipped_at = 0.0  # the last skip, as ``lived``

    @property
    def wall(self) -> float:
        """The true time in epoch seconds."""
        return START + self.time()

    @property
    def lived(self) -> float:
        """Seconds that were not skipped. Programs can react only in these."""
        return self.time() - self._skipped

    def skip(self, seconds: float) -> None:
        """Move all clocks on. Long timers become due; short ones continue as if their polls had been repeated meanwhile."""
        for timer in self._scheduled:
            if timer._when <= self.time() + _POLL:
                timer._when += seconds
        heapq.heapify(self._scheduled)
        self.pass_time(seconds)
        self._skipped += seconds
        self.skipped_at = self.lived


class MachineClock:
    """The clocks of one machine."""

    def __init__(self, loop: MeshLoop) -> None:
        self._loop = loop
        self._booted = 0.0
        self.error = 0.0  # seconds by which the wall clock is ahead
        self.set_at = float("-inf")  # as ``MeshLoop.lived``

    def set(self, error: float) -> None:
        self.error, self.set_at = error, self._loop.lived

    def boot(self) -> None:
        self._booted = self._loop.time() - 20

    @property
    def wall(self) -> float:
        return self._loop.wall + self.error

    def now(self) -> datetime:
        return datetime.fromtimestamp(self.wall, UTC)

    def monotonic(self) -> float:
        return self._loop.time() - self._booted

    sleep = staticmethod(asyncio.sleep)
    timeout = staticmethod(asyncio.timeout)
