"""A share of the worker threads for lists of slow work, such as ML-DSA signatures."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from caserver.common.environment import Workers

SLICE = 8  # items in one call of a worker


class _Slice(NamedTuple):
    function: Callable[[Any], Any]
    items: Sequence[Any]
    results: asyncio.Future[list[Any]]


class Lane:
    """Uses only some of the threads, so that other work finds a free one.

    Long lists are cut, so that a short one does not wait for their end. Short lists share a call, because the way to a
    thread and back costs about as much as a verification.
    """

    def __init__(self, workers: Workers, *, threads: int) -> None:
        self._workers = workers
        self._threads = threads
        self._waiting = deque[_Slice]()
        self._running = set[asyncio.Task[None]]()

    async def map[T, R](self, function: Callable[[T], R], items: Sequence[T]) -> list[R]:
        """Return the result of ``function`` for each item. It should not raise: that fails all lists of the same call."""
        loop, results = asyncio.get_running_loop(), list[R]()
        for start in range(0, len(items), SLICE):
            self._waiting.append(part := _Slice(function, items[start : start + SLICE], loop.create_future()))
            self._running = {each for each in self._running if not each.done()}
            if len(self._running) < self._threads:
                self._running.add(loop.create_task(self._work()))
            results += await part.results
        return results

    async def _work(self) -> None:
        while parts := self._take():
            try:
                for part, results in zip(parts, await self._workers.run(_results, parts), strict=True):
                    if not part.results.done():
                        part.results.set_result(results)
            except Exception as exc:  # noqa: BLE001 - the callers get it
                for part in (each for each in parts if not each.results.done()):
                    part.results.set_exception(exc)
            finally:
                for part in parts:
                    part.results.cancel()  # only if the pool was closed

    def _take(self) -> list[_Slice]:
        parts, room = list[_Slice](), SLICE
        while self._waiting and len(self._waiting[0].items) <= room:
            if not (part := self._waiting.popleft()).results.done():  # otherwise the caller is gone
                parts.append(part)
                room -= len(part.items)
        return parts


def _results(parts: Sequence[_Slice]) -> list[list[Any]]:
    return [[part.function(each) for each in part.items] for part in parts]
