"""Runs the tasks that must not overlap: changes of the CA, cleanups at a provider, and the commit of a restore."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any

from caserver.common.awaiting import first, shielded, within
from caserver.common.environment import Clock
from caserver.errors import CommitFailed, ProviderUnavailable
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log
from caserver.server.state.stored.model import CAState

PROVIDER_TIMEOUT = 45.0  # seconds for all provider calls of one task
_BESIDE_KEY = 5.0  # seconds for the calls that follow a new key


class ExclusiveTasks:
    """Runs one task at a time, on the leader."""

    def __init__(self, log: Log, clock: Clock, *, key_timeout: float = 0.0) -> None:
        """``key_timeout`` is how many seconds a device may need for a key."""
        self._timeout = max(PROVIDER_TIMEOUT, key_timeout + _BESIDE_KEY)
        self._log = log
        self._clock = clock
        self._lock = asyncio.Lock()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._deadline = 0.0  # monotonic; for the provider calls of the running task

    @property
    def busy(self) -> bool:
        """Whether a task is running or waiting."""
        return bool(self._tasks)

    async def run[T](self, work: Callable[[], Coroutine[Any, Any, T]], *, provider_timeout: float | None = None) -> T:
        """Wait for earlier tasks and a barrier, then call ``work``. It runs to its end even if the caller is cancelled."""
        return await self.in_turn(partial(self._after_barrier, work, provider_timeout or self._timeout))

    async def in_turn[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Like ``run``, for ``writes``, whose work begins with the barrier."""
        task = asyncio.get_running_loop().create_task(self._run(work))
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return await shielded(task)

    async def at_provider[T](self, call: Awaitable[T]) -> T:
        """Await a provider call of the running task.

        ProviderUnavailable after the timeout; CommitFailed once this server stops leading, because the next leader may
        already have cleaned up at the provider.
        """
        try:
            return await within(self._clock, max(0.0, self._deadline - self._clock.monotonic()), self._leading(call))
        except TimeoutError:
            raise ProviderUnavailable(
                "the CA provider did not answer in time; /v1/status/ready shows its problems"
            ) from None

    async def close(self) -> None:
        """Cancel all tasks. The next leader completes a change of the CA."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _run[T](self, work: Callable[[], Awaitable[T]]) -> T:
        async with self._lock:
            self._deadline = self._clock.monotonic() + self._timeout
            return await work()

    async def _after_barrier[T](self, work: Callable[[], Awaitable[T]], provider_timeout: float) -> T:
        await self._log.barrier()
        self._deadline = self._clock.monotonic() + provider_timeout
        return await work()

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.exception()  # marks it as seen if the caller is gone

    async def _leading[T](self, call: Awaitable[T]) -> T:
        term = _term_led(self._log.state, self._log.leadership)
        answer = asyncio.ensure_future(call)
        if term is None:
            answer.cancel()
        if term is None or await first(answer, self._log.changed(_term_led, term)) is not answer:
            raise CommitFailed("this server stopped leading before the CA provider answered")
        return answer.result()


def _term_led(_state: CAState, leadership: Leadership) -> int | None:
    """Select the term in which this server leads; None while it does not."""
    return leadership.term if leadership.is_leader else None
