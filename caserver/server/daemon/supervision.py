"""Runs background work that must not end while the agent runs."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import structlog

_log = structlog.get_logger("caserver.agent")


class Supervisor:
    """Reports the first background task that ends too early."""

    def __init__(self) -> None:
        self.failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()  # carries the exception

    @asynccontextmanager
    async def running(self, name: str, work: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
        """Run ``work`` until the context ends. ``failed`` gets an exception if it ends before, for whatever reason."""
        leaving = False

        async def run() -> None:
            try:
                await work()
                failure: Exception = RuntimeError(f"the {name} ended")
            except asyncio.CancelledError:
                if leaving:
                    raise
                failure = RuntimeError(f"the {name} was cancelled")
            except Exception as exc:  # noqa: BLE001 - the agent must stop and report any exception
                failure = exc
            if leaving:
                _log.error("background work failed while the agent stopped", work=name, exc_info=failure)
                return
            _log.error("background work failed, the agent stops", work=name, exc_info=failure)
            if not self.failed.done():
                self.failed.set_exception(failure)

        task = asyncio.get_running_loop().create_task(run())
        try:
            yield
        finally:
            leaving = True
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
