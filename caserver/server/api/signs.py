"""Sends signs of life to the clients of long blocking queries, and ends these queries.

A sign stands for a whole answer, so it needs the same confirmation by the leader. It costs only one write, because all queries
that are due together share a timer, that confirmation and the bytes. Signs leave on a beat, so that many are due together.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from email.utils import format_datetime
from functools import cache
from operator import call

from caserver.common.environment import Clock
from caserver.common.net.signs_of_life import BEAT
from caserver.server.raft.mailbox import settle

PAUSE_MIN = BEAT  # seconds between two signs; they pass no rate limit
_AT_ONCE = 200  # signs in one turn of the event loop; they take a few milliseconds

Confirm = Callable[[], Awaitable[None]]


@dataclass(slots=True, eq=False)
class Waiter:
    """One query. Times are monotonic."""

    send: Callable[[bytes], None]
    is_same: Callable[[], bool]  # the answer would be the one that the client has; equal ones share a call
    pause: float  # most seconds between two signs
    ends_at: float
    ended: asyncio.Future[Exception | None]
    due_at: float = 0.0  # of its next sign, or of its end


class Signs:
    """The waiters of one server, by the time of their next event."""

    def __init__(self) -> None:
        self._due: dict[float, tuple[dict[Waiter, None], asyncio.Task[None]]] = {}

    @contextmanager
    def sent_to(self, waiter: Waiter, clock: Clock, confirm: Confirm) -> Iterator[None]:
        """Send signs during the block. Settle ``waiter.ended`` after a confirmation, or with its error."""
        self._plan(waiter, clock.monotonic(), clock, confirm)
        try:
            yield
        finally:
            if (found := self._due.get(waiter.due_at)) is not None:
                found[0].pop(waiter, None)
                if not found[0]:
                    del self._due[waiter.due_at]
                    found[1].cancel()

    def _plan(self, waiter: Waiter, now: float, clock: Clock, confirm: Confirm) -> None:
        at = waiter.due_at = min((now + waiter.pause) // BEAT * BEAT, waiter.ends_at)
        if at not in self._due:
            self._due[at] = {}, asyncio.create_task(self._serve(at, clock, confirm))
        self._due[at][0][waiter] = None

    async def _serve(self, at: float, clock: Clock, confirm: Confirm) -> None:
        await clock.sleep(at - clock.monotonic())
        waiters, error = self._due[at][0], None
        try:
            await confirm()
            due = tuple(waiters)
            for start in range(0, len(due), _AT_ONCE):
                if start:
                    await asyncio.sleep(0)
                now, holds = max(at, clock.monotonic()), cache(call)
                sign = f"HTTP/1.1 100 Continue\r\nDate: {format_datetime(clock.now(), usegmt=True)}\r\n\r\n".encode()
                for each in due[start : start + _AT_ONCE]:
                    if now < each.ends_at and not each.ended.done() and holds(each.is_same):
                        each.send(sign)
                        del waiters[each]
                        self._plan(each, now, clock, confirm)
        except Exception as exc:  # noqa: BLE001 the queries raise it
            error = exc
        del self._due[at]
        for each in waiters:
            settle(each.ended, error)
