"""Waits on the event loop: for the first of several events, and with a timeout on a ``Clock``."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any

from caserver.common.environment import Clock


def shielded[T](event: Awaitable[T]) -> asyncio.Future[T]:
    """Return a future that ends like ``event``, and can be cancelled without it.

    ``asyncio.shield`` logs a later exception of ``event`` as an error, even if its owner handles it.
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


async def within[T](clock: Clock, seconds: float, awaitable: Awaitable[T]) -> T:
    """Await with a timeout on ``clock``; TimeoutError once it passes, and ``awaitable`` is cancelled."""
    async with clock.timeout(seconds):
        return await awaitable


async def wait_at_most(clock: Clock, seconds: float, awaitable: Awaitable[object]) -> None:
    """Like ``within``, but return when the time is over."""
    with suppress(TimeoutError):
        await within(clock, seconds, awaitable)
