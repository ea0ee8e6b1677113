"""Rate limit for unauthenticated requests, so that a flood of them does not slow callers with a valid token.

Requests above the limit wait; they are not refused. Each client address gets its turn. A connection has one request at a
time, so the number of connections bounds the queue.

A new host needs several requests in a row, and begins again if one of them times out. In a long queue no host would get
through. So an address that has waited long goes first with its next few requests.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque

from caserver.environment import Clock

BURST = 20  # requests that start at once after a pause
LONG_WAIT = 5.0  # seconds after which an address earns further requests, and for which they last
FOLLOW_UPS = 5  # requests; enough to join and log in
_WHOLE = 1.0 - 1e-6  # one request; tolerates rounding errors


class Pace:
    """Fair queue for unauthenticated requests, one for each event loop."""

    def __init__(self, clock: Clock, *, rate: float) -> None:
        """``rate`` is requests per second; 0 means no limit."""
        self._clock = clock
        self._rate = rate
        self._spare = float(BURST)  # requests that may start at once
        self._counted = clock.monotonic()
        self._waiting: OrderedDict[str, deque[asyncio.Future[None]]] = OrderedDict()  # by address, the next one first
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
        self._waiting.setdefault(address, deque()).append(mine)
        began = self._clock.monotonic()
        left, until = self._earned.get(address, (0, 0.0))
        if left and began < until:
            self._earned[address] = left - 1, until
            self._waiting.move_to_end(address, last=False)
        if self._runner is None or self._runner.done():
            self._runner = asyncio.get_running_loop().create_task(self._run())
        await mine
        if (now := self._clock.monotonic()) - began >= LONG_WAIT and address not in self._waiting:
            self._earned[address] = FOLLOW_UPS, now + LONG_WAIT
            self._earned.move_to_end(address)
            while next(iter(self._earned.values()))[1] <= now:
                self._earned.popitem(last=False)

    def close(self) -> None:
        """Cancel all waiting requests."""
        if self._runner is not None:
            self._runner.cancel()
        for each in (future for line in self._waiting.values() for future in line):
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
            while line:
                first = line.popleft()
                if first.done():
                    continue
                first.set_result(None)
                if line:
                    self._waiting[address] = line  # behind the other addresses
                return
