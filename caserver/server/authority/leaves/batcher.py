"""Gathers work into batches.

Step 5 of a leaf: check the request.

A leaf passes two batchers. Each server gathers leaves into messages to the leader (``node/leaf_requests.py``). The leader
gathers the messages of all servers into commits (``issuance.py``).
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any


class Batcher[T]:
    """Runs a task for each batch. A batch takes its items in the next turn of the event loop, so that more can join."""

    def __init__(
        self,
        *,
        delay: Callable[[], float],
        take: Callable[[deque[T]], Sequence[T]],
        work: Callable[[Sequence[T]], Awaitable[None]],
        fail: Callable[[Sequence[T], BaseException], None],
    ) -> None:
        """``delay`` returns how many seconds the next batch waits at most; it is asked again after each change.

        ``take`` removes the items of a batch from the waiting ones. ``fail`` gets the items whose work has raised an
        exception or was cancelled.
        """
        self._delay, self._take, self._work, self._fail = delay, take, work, fail
        self.waiting = deque[T]()
        self.running = set[asyncio.Task[None]]()  # batches
        self._tasks: dict[asyncio.Task[None], Sequence[T]] = {}
        self._is_starting = False  # a batch has not taken its items yet
        self._is_late = False  # the delay is over, for all items that wait
        self._timer: asyncio.TimerHandle | None = None

    def add(self, item: T) -> None:
        """Add an item to the next batch that has room."""
        self.waiting.append(item)
        self._schedule()

    def start(self, items: Sequence[T], work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run work for some items that does not count as a batch."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = items
        task.add_done_callback(self._ended)
        return task

    def cancel(self) -> list[asyncio.Task[None]]:
        """Cancel all items; return the tasks that are ending. New items may follow."""
        for task in self._tasks:
            task.cancel()
        waiting, self.waiting = self.waiting, deque()
        self._reset()
        self._fail(waiting, asyncio.CancelledError())
        return list(self._tasks)

    def _schedule(self) -> None:
        if self._is_starting or not self.waiting or (delay := self._delay()) == math.inf:
            return
        if delay and not self._is_late:
            self._timer = self._timer or asyncio.get_running_loop().call_later(delay, self._end_delay)
            return
        self._is_starting, items = True, list[T]()
        self.running.add(self.start(items, self._run(items)))

    def _end_delay(self) -> None:
        self._is_late = True
        self._schedule()

    async def _run(self, items: list[T]) -> None:
        items += self._take(self.waiting)
        self._reset()
        self._schedule()
        await self._work(items)

    def _reset(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._is_starting = None, False
        self._is_late &= bool(self.waiting)

    def _ended(self, task: asyncio.Task[None]) -> None:
        items, error = self._tasks.pop(task), asyncio.CancelledError() if task.cancelled() else task.exception()
        self.running.discard(task)
        if error is not None:
            self._fail(items, error)
        self._schedule()
