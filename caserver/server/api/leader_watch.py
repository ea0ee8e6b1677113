"""Ends the blocking queries of a server that the leader no longer confirms, so that clients ask another server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from caserver.common.environment import Clock

PAUSE = 1.0  # seconds between two confirmations


class LeaderWatch:
    """One task asks for confirmations while any query waits."""

    def __init__(self) -> None:
        self._waiting: dict[asyncio.Timeout, Exception | None] = {}
        self._asking: asyncio.Task[None]

    @asynccontextmanager
    async def guard(self, clock: Clock, confirm: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
        """Interrupt the block with the error of ``confirm`` when that fails."""
        if not self._waiting:
            self._asking = asyncio.create_task(self._ask(clock, confirm))
        limit = asyncio.timeout(None)
        self._waiting[limit] = None
        try:
            async with limit:
                yield
        except TimeoutError as exc:
            raise (self._waiting[limit] or exc).with_traceback(None) from None  # all queries share the error
        finally:
            del self._waiting[limit]
            if not self._waiting:
                self._asking.cancel()

    async def _ask(self, clock: Clock, confirm: Callable[[], Awaitable[None]]) -> None:
        while True:
            await clock.sleep(PAUSE)
            try:
                await confirm()
            except Exception as exc:  # noqa: BLE001 the queries raise it
                for limit in self._waiting:
                    if not limit.expired():
                        self._waiting[limit] = exc
                        limit.reschedule(0)
