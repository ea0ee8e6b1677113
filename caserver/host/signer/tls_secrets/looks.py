"""Limits the looks of all checks together. With thousands of pods, each pod is only checked less often."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

from caserver.common.environment import Clock, Workers
from caserver.host.signer.part import Dependencies

_THREADS = 32
_IN_NAMESPACE = 24  # the silent pods of one namespace must not take all threads
_PAUSE = (
    0.015  # seconds between the beginnings of two looks; busy threads would take the interpreter from the event loop
)


class _FewWorkers:
    """Runs only some functions at a time, and begins them with pauses."""

    def __init__(self, workers: Workers, clock: Clock, most: int, pause: float = 0.0) -> None:
        self._workers = workers
        self._clock = clock
        self._places = asyncio.Semaphore(most)
        self._pause = pause
        self._beginning = asyncio.Lock()

    async def run[T](self, function: Callable[..., T], *args: object) -> T:
        async with self._places:
            async with self._beginning:
                await self._clock.sleep(self._pause)
            return await self._workers.run(function, *args)


def workers_for_checks(dependencies: Dependencies, namespaces: Iterable[str]) -> dict[str, Workers]:
    """Return the workers of each namespace."""
    shared = _FewWorkers(dependencies.workers, dependencies.clock, _THREADS, _PAUSE)
    return {name: _FewWorkers(shared, dependencies.clock, _IN_NAMESPACE) for name in namespaces}
