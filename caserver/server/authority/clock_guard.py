"""Detects a wrong wall clock, because a certificate with a wrong validity cannot be taken back.

The guard compares the wall clock with the monotonic clock of the same machine and with the clocks of the majority of
servers. If one of them differs by more than ``LIMIT`` seconds, the CA stops issuing, rotating, renewing and pruning. It
resumes when the clocks have agreed for ``STEADY`` seconds. Raft does not use the wall clock and continues.

A machine may start with a wrong clock that is corrected a moment later. So the CA removes nothing before the clock has been
watched for ``STEADY`` seconds.

A follower with a wrong clock keeps serving, because tokens expire by the clock of the majority. With only two servers in
reach, each goes by its own clock, so a server that is ahead refuses valid tokens.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable

import structlog

from caserver.common.environment import Clock
from caserver.errors import Unavailable
from caserver.health.faults import Fault
from caserver.remedies import outside, wait
from caserver.server.raft.ports import CLOCK_SKEW_MAX
from caserver.server.replication.log import Log

LIMIT = CLOCK_SKEW_MAX
STEADY = 60.0  # seconds
CHECK_EVERY = 5.0  # seconds
_SAMPLE_EVERY = 1.0  # seconds; minimum between two samples
_log = structlog.get_logger("caserver.authority.clock_guard")


class ClockGuard:
    """Checks the clock of this server."""

    def __init__(self, log: Log, clock: Clock) -> None:
        self._log = log
        self._clock = clock
        self._samples: deque[tuple[float, float]] = deque()  # (monotonic, wall minus monotonic), oldest first
        self._watched_from: float | None = None  # monotonic time of the first check
        self._faulty_at: float | None = None  # monotonic time of the latest difference
        self._reason = ""
        self.was_wrong = asyncio.Event()  # maintenance clears it when it has planned anew

    def fault(self) -> str | None:
        """Return why the clock cannot be trusted now; None if it can."""
        now = self._clock.monotonic()
        self._check(now, self._clock.now().timestamp() - now)
        if self._faulty_at is None or now - self._faulty_at >= STEADY:
            self._faulty_at = None
            return None
        return f"{self._reason}: correct it; signing and rotations resume after it has been steady for {STEADY:g} s"

    def as_fault(self) -> Fault | None:
        """Return ``fault`` with its remedy."""
        if self.fault() is None:
            return None
        steady = wait(STEADY + CHECK_EVERY, until="the server trusts its clock again")
        remedy = outside(f"check the clock of {self._log.leadership.node}, and correct it with NTP").then(steady)
        return Fault("ClockSkew", self._reason, remedy)

    def require(self) -> None:
        """Raise Unavailable while the clock cannot be trusted."""
        fault = self.fault()
        if fault is not None:
            raise Unavailable(fault)

    def is_proven(self) -> bool:
        """Return whether the clock is good enough for steps that cannot be undone: it was also watched long enough."""
        trusted = self.fault() is None
        return trusted and self._watched_from is not None and self._clock.monotonic() - self._watched_from >= STEADY

    async def watch(self, hand_over: Callable[[], Awaitable[bool]]) -> None:
        """Check the clock regularly and log changes, until cancelled.

        ``hand_over`` transfers the leadership if the majority contradicts the leader's clock. If only one other clock
        differs, the next leader would see the same fault.
        """
        faulty = False
        while True:
            fault = self.fault()
            if (fault is not None) != faulty:
                faulty = fault is not None
                _log.warning("the clock is wrong" if faulty else "the clock is correct again", reason=fault or "")
            elif self._log.leadership.is_leader and abs(self._log.leadership.clock_outvoted) > LIMIT:
                _log.warning("transferring leadership because of the wrong clock", transferred=await hand_over())
            await self._clock.sleep(CHECK_EVERY)

    def _check(self, now: float, offset: float) -> None:
        if self._watched_from is None:
            self._watched_from = now
        # Keep one sample older than STEADY: the clock may have jumped between two checks.
        while len(self._samples) > 1 and self._samples[1][0] <= now - STEADY:
            self._samples.popleft()
        jump = max((offset - former for _, former in self._samples), key=abs, default=0.0)
        server, difference = self._log.leadership.node, self._log.leadership.clock_offset
        if abs(jump) > LIMIT:
            self._samples.clear()
            self._distrust(now, f"the wall clock of {server} jumped by {jump:+.0f} s")
        elif abs(difference) > LIMIT:
            self._distrust(now, f"the wall clock of {server} differs by {difference:+.0f} s from the other servers")
        if not self._samples or now - self._samples[-1][0] >= _SAMPLE_EVERY:
            self._samples.append((now, offset))

    def _distrust(self, now: float, reason: str) -> None:
        self._faulty_at = now
        self.was_wrong.set()
        self._reason = reason
