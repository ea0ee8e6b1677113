"""Lets blocking queries that wait for the same thing share one task, so that each of them costs only a future."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable

from caserver.server.raft.mailbox import settle

Step = Callable[[], Awaitable[object]]


class _Group:
    """Callers of one task."""

    def __init__(self) -> None:
        self.callers: dict[asyncio.Future[Exception | None], None] = {}
        self.task: asyncio.Task[None]


class SharedWaits:
    """Runs one task for all callers with the same key, while any of them is left."""

    def __init__(self) -> None:
        self._open: dict[Hashable, _Group] = {}

    async def join(
        self, key: Hashable, wait: Step, then: Step, ended: asyncio.Future[Exception | None] | None = None
    ) -> None:
        """Run ``wait`` and after it ``then``, once for all callers with this key; each caller gets their error.

        A caller joins only during ``wait``, so ``then`` always begins after its call. It leaves early if ``ended`` gets a result.
        """
        loop, group = asyncio.get_running_loop(), self._open.get(key)
        if group is None:
            group = self._open[key] = _Group()
            group.task = loop.create_task(self._run(key, group, wait, then))
        ended = loop.create_future() if ended is None else ended
        group.callers[ended] = None
        try:
            if (error := await ended) is not None:
                raise error.with_traceback(None)  # all callers share it
        finally:
            del group.callers[ended], ended
            error = None  # its traceback refers to this frame
            if not group.callers:
                self._close(key, group)
                group.task.cancel()
                del group.task  # the traceback of a cancelled task refers to the group

    async def _run(self, key: Hashable, group: _Group, wait: Step, then: Step) -> None:
        error = None
        try:
            try:
                await wait()
            finally:
                self._close(key, group)
            await then()
        except asyncio.CancelledError:
            for each in group.callers:
                each.cancel()
            raise
        except Exception as exc:  # noqa: BLE001 the callers raise it
            error = exc
        for each in group.callers:
            settle(each, error)

    def _close(self, key: Hashable, group: _Group) -> None:
        if self._open.get(key) is group:
            del self._open[key]
