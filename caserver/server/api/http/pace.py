"""Rate limit for unauthenticated requests, so that a flood of them does not slow callers with a valid token.

Requests above the limit wait; they are not refused. Each client address gets its turn. A connection has one request at a
time, so the number of connections bounds the queue.

A new host needs several requests in a row, and begins again if one of them times out. In a long queue no host would get
through. So an address that has waited long goes first with its next few requests.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque

from caserver.common.environment import Clock

BURST = 20  # requests that start at once after a pause
LONG_WAIT = 20.0  # seconds, close to the timeout of a client; if it were shorter, a flood could earn requests
FOLLOW_UPS, FOLLOW_UP_SECONDS = 5, 5.0  # enough to join and log in
_Waiter = tuple[asyncio.Future[None], float]  # and since when
_WHOLE = 1.0 - 1e-6  # one request; tolerates rounding errors


class Pace:
    """Fair queue for unauthenticated requests, one for each event loop."""

    def __init__(self, clock: Clock, *, rate: float) -> None:
        """``rate`` is requests per second; 0 means no limit."""
        self._clock = clock
        self._rate = rate
        self._spare = float(BURST)  # requests that may start at once
        self._counted = clock.monotonic()
        self._waiting: OrderedDict[str, deque[_Waiter]] = OrderedDict()  # by address, the next one first
        self._earned = OrderedDict[str, tuple[int, float]]()  # by address: requests that go first, and until when
        self._runner: asyncio.Task[None] | None = None

    @property
    def waiting(self) -> int:
        """Number of waiting requests."""
        return sum(map(len, self._waiting.values()))

    def renew(self, rate: float) -> None:
        """Change the rate."""
        self._rate = rate

    def starts_now(self) -> bool:
        """Count a request and return True, unless it has to wait with ``turn``."""
        return not self._rate or (not self._waiting and self._take())

    async def turn(self, address: str) -> None:
        """Wait until a request from this address may start."""
        if self.starts_now():
            return
        mine: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        now = self._clock.monotonic()
        self._waiting.setdefault(address, deque()).append((mine, now))
        left, until = self._earned.get(address, (0, 0.0))
        if left and now < until:
            self._earned[address] = left - 1, until
            self._waiting.move_to_end(address, last=False)
        if self._runner is None or self._runner.done():
            self._runner = asyncio.get_running_loop().create_task(self._run())
        await mine

    def close(self) -> None:
        """Cancel all waiting requests."""
        if self._runner is not None:
            self._runner.cancel()
        for each in (future for line in self._waiting.values() for future, _ in line):
            each.cancel()
        self._waiting.clear()

    def _take(self) -> bool:
        now = self._clock.monotonic()
        self._spare = min(float(BURST), self._spare + (now - self._counted) * self._rate)
        self._counted = now
        if self._spare < _WHOLE:
            return False
        self._spare = max(0.0, self._spare - 1.0)
        return True

    async def _run(self) -> None:
        while self._waiting:
            while self._rate and not self._take():
                await self._clock.sleep((1.0 - self._spare) / self._rate)
            self._begin_next()

    def _begin_next(self) -> None:
        """Start the next request whose client is still connected."""
        while self._waiting:
            address, line = self._waiting.popitem(last=False)
            since = line[0][1]  # an address keeps its place if its client gives up and asks again
            while line:
                first, _ = line.popleft()
                if first.done():
                    continue
                first.set_result(None)
                if line:
                    self._waiting[address] = line  # behind the other addresses
                elif (now := self._clock.monotonic()) - since >= LONG_WAIT:
                    self._reward(address, now)
                return

    def _reward(self, address: str, now: float) -> None:
        self._earned[address] = FOLLOW_UPS, now + FOLLOW_UP_SECONDS
        self._earned.move_to_end(address)
        while next(iter(self._earned.values()))[1] <= now:
            self._earned.popitem(last=False)
