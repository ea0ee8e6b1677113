"""The ``Workers`` that run functions in real threads."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor


class ThreadWorkers:
    """A pool of threads."""

    def __init__(self, count: int) -> None:
        self._pool = ThreadPoolExecutor(max_workers=count, thread_name_prefix="worker")

    async def run[T](self, function: Callable[..., T], *args: object) -> T:
        """Run ``function(*args)`` in a thread."""
        return await asyncio.get_running_loop().run_in_executor(self._pool, function, *args)

    def close(self) -> None:
        """Close the pool without waiting for running calls."""
        self._pool.shutdown(wait=False, cancel_futures=True)


class DetachedWorkers:
    """Runs each function in a thread of its own. Unlike with a pool, the process ends even if a call hangs."""

    async def run[T](self, function: Callable[..., T], *args: object) -> T:
        """Run ``function(*args)`` in a new thread."""
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        def call() -> None:
            try:
                future.set_result(function(*args))
            except Exception as exc:  # noqa: BLE001 - the caller gets it
                future.set_exception(exc)

        threading.Thread(target=call, name="detached", daemon=True).start()
        return await asyncio.wrap_future(future)
