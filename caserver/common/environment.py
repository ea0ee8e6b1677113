"""Clock, randomness and worker threads: the only sources of time, random numbers and threads in the program.

``server.daemon`` creates them and passes them down. Tests and the simulator pass their own, and so run the real code in virtual
time. ``tests/unit/architecture_test.py`` refuses other uses of these modules.
"""

from __future__ import annotations

import asyncio
import random
import secrets
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, suppress
from datetime import UTC, datetime
from functools import cache
from typing import Any, Protocol, TypeVar

from cryptography.hazmat.primitives.asymmetric import ec, rsa

from caserver.common.key_types import CURVES, PrivateKey

T = TypeVar("T")


class Clock(Protocol):
    """Reads time and waits."""

    def now(self) -> datetime:
        """Return the current time in UTC."""
        ...

    def monotonic(self) -> float:
        """Return seconds that never jump, for deadlines and ages."""
        ...

    async def sleep(self, seconds: float) -> None:
        """Wait; zero lets other tasks run once."""
        ...

    def timeout(self, seconds: float) -> AbstractAsyncContextManager[object]:
        """Limit the time of an ``async with`` block, like ``asyncio.timeout``."""
        ...


class Entropy(Protocol):
    """Draws randomness."""

    def bytes(self, count: int) -> bytes:
        """Return random bytes for keys, serial numbers and IDs."""
        ...

    def uniform(self, low: float, high: float) -> float:
        """Return a random number between ``low`` and ``high``, for jitter only."""
        ...

    def private_key(self, kind: str, bits: int) -> PrivateKey:
        """Create an ``ec`` (224, 256, 384, 521) or ``rsa`` (2048, 4096) key; RSA may take seconds."""
        ...


class Workers(Protocol):
    """Runs blocking functions off the event loop."""

    async def run(self, function: Callable[..., T], *args: object) -> T:
        """Run ``function(*args)`` and return its result."""
        ...


class SystemClock:
    """The clocks of the machine."""

    def now(self) -> datetime:
        """Return the current time in UTC."""
        return datetime.now(UTC)

    def monotonic(self) -> float:
        """Return the seconds of the monotonic clock."""
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        """Wait."""
        await asyncio.sleep(seconds)

    def timeout(self, seconds: float) -> AbstractAsyncContextManager[object]:
        """Return ``asyncio.timeout``."""
        return asyncio.timeout(seconds)


class SystemEntropy:
    """The random generator of the operating system."""

    def bytes(self, count: int) -> bytes:
        """Return random bytes."""
        return secrets.token_bytes(count)

    def uniform(self, low: float, high: float) -> float:
        """Return a random number for jitter."""
        return random.uniform(low, high)

    def private_key(self, kind: str, bits: int) -> PrivateKey:
        """Create an EC or RSA key."""
        if kind == "rsa":
            return rsa.generate_private_key(public_exponent=65537, key_size=bits)
        return ec.generate_private_key(CURVES[bits])


class ThreadWorkers:
    """A pool of threads."""

    def __init__(self, count: int) -> None:
        self._pool = ThreadPoolExecutor(max_workers=count, thread_name_prefix="worker")

    async def run(self, function: Callable[..., T], *args: object) -> T:
        """Run ``function(*args)`` in a thread."""
        return await asyncio.get_running_loop().run_in_executor(self._pool, function, *args)

    def close(self) -> None:
        """Close the pool without waiting for running calls."""
        self._pool.shutdown(wait=False, cancel_futures=True)


class DetachedWorkers:
    """Runs each function in a thread of its own. Unlike with a pool, the process ends even if a call hangs."""

    async def run(self, function: Callable[..., T], *args: object) -> T:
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


class InlineWorkers:
    """Runs functions at once in the event loop, for tests and the simulator."""

    async def run(self, function: Callable[..., T], *args: object) -> T:
        """Run ``function(*args)``."""
        return function(*args)


@cache  # an upgrade may replace the installed files while this process runs
def release() -> str:
    """Return the installed version of caserver; ``unknown`` if it runs from source without installation."""
    from importlib.metadata import PackageNotFoundError, version  # noqa: PLC0415 - loads slowly, and seldom needed

    try:
        return version("caserver")
    except PackageNotFoundError:
        return "unknown"


def shielded(event: Awaitable[T]) -> asyncio.Future[T]:
    """Return a future that ends like ``event``, and can be cancelled without it.

    From Python 3.14 on, ``asyncio.shield`` logs a later exception of ``event`` as an error, even if its owner handles it.
    """
    inner = asyncio.ensure_future(event)
    if inner.done():
        return inner
    outer: asyncio.Future[T] = inner.get_loop().create_future()

    def pass_on(_: object) -> None:
        error = None if inner.cancelled() else inner.exception()
        if inner.cancelled() or outer.cancelled():
            outer.cancel()
        elif error is not None:
            outer.set_exception(error)
        else:
            outer.set_result(inner.result())

    inner.add_done_callback(pass_on)
    outer.add_done_callback(lambda _: inner.remove_done_callback(pass_on))
    return outer


async def first(*awaitables: Awaitable[object]) -> asyncio.Future[Any]:
    """Wait for the first of several events and return its future; the others are cancelled and awaited.

    If several end at once, the earliest argument wins. Raises the exception of any that failed. An argument that must
    survive needs ``shielded``.
    """
    futures = [asyncio.ensure_future(each) for each in awaitables]
    try:
        ended, _ = await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for future in futures:
            future.cancel()
        await asyncio.wait(futures)
    failures = [failure for each in futures if not each.cancelled() and (failure := each.exception()) is not None]
    if failures:
        for other in failures[1:]:
            failures[0].add_note(f"at the same time: {other!r}")
        raise failures[0]
    winner = next(each for each in futures if each in ended)
    winner.result()  # raises if somebody else cancelled it
    return winner


async def within(clock: Clock, seconds: float, awaitable: Awaitable[T]) -> T:
    """Await with a timeout on ``clock``; TimeoutError once it passes, and ``awaitable`` is cancelled."""
    async with clock.timeout(seconds):
        return await awaitable


async def wait_at_most(clock: Clock, seconds: float, awaitable: Awaitable[object]) -> None:
    """Like ``within``, but return when the time is over."""
    with suppress(TimeoutError):
        await within(clock, seconds, awaitable)


def epoch_seconds(clock: Clock) -> int:
    """Return the present time as the state and certificates have it: in whole seconds since 1970."""
    return int(clock.now().timestamp())
