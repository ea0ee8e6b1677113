"""Calls and answers between two event loops, at little cost for each.

Waking another thread's loop costs more than the rest of a call, so calls that come together share one wake-up. Thousands
of deadlines that are almost never reached share one timer.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any


class Mailbox:
    """Calls for one loop from any thread, run there in order."""

    def __init__(self, loop: asyncio.AbstractEventLoop, *, after: Callable[[], None] = lambda: None) -> None:
        """``after`` runs behind the calls that came together."""
        self._loop, self._after = loop, after
        self._calls: deque[tuple[Callable[..., None], tuple[object, ...]]] = deque()
        self._woken = False

    def put(self, call: Callable[..., None], *args: object) -> None:
        """Run ``call(*args)`` on the loop, or never if the loop is closed."""
        self._calls.append((call, args))
        if self._woken:
            return
        self._woken = True
        with suppress(RuntimeError):  # closed
            self._loop.call_soon_threadsafe(self._empty)

    def _empty(self) -> None:
        self._woken = False  # first: any later ``put`` wakes the loop again
        try:
            for _ in range(len(self._calls)):
                call, args = self._calls.popleft()
                call(*args)
            self._after()
        finally:
            if self._calls and not self._woken:  # one call has raised; the others still run
                self._woken = True
                self._loop.call_soon(self._empty)


class Answers(Mailbox):
    """Futures of one loop, each with a deadline. Another thread answers with ``put(settle, future, value)``."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self._waiting: dict[asyncio.Future[Any], tuple[float, Callable[[str | None], Any]]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = float("inf")

    def __len__(self) -> int:
        return len(self._waiting)

    def expect[T](self, seconds: float, otherwise: Callable[[str | None], T]) -> asyncio.Future[T]:
        """Return a future; without an answer in time it becomes ``otherwise(None)``, or ``otherwise(reason)`` at the end."""
        future: asyncio.Future[T] = self._loop.create_future()
        at = self._loop.time() + seconds
        self._waiting[future] = at, otherwise
        if at < self._timer_at:
            self._arm(at)
        return future

    def forget(self, future: asyncio.Future[Any]) -> None:
        """The caller waits no more."""
        self._waiting.pop(future, None)

    def give_up_all(self, reason: str) -> None:
        """No answer will come any more."""
        waiting, self._waiting = self._waiting, {}
        for future, (_, otherwise) in waiting.items():
            settle(future, otherwise(reason))

    def _arm(self, at: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_at = self._loop.call_at(at, self._expire), at

    def _expire(self) -> None:
        self._timer, self._timer_at = None, float("inf")
        now = self._loop.time()
        for future in [future for future, (at, _) in self._waiting.items() if at <= now]:
            settle(future, self._waiting.pop(future)[1](None))
        if self._waiting:
            self._arm(min(at for at, _ in self._waiting.values()))


def settle[T](future: asyncio.Future[T], value: T) -> None:
    """Resolve a future unless it is done."""
    if not future.done():
        future.set_result(value)
