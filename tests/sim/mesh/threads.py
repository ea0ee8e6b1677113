"""Threads on virtual time. Each is a greenlet inside a task, and gives way only where it blocks."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from contextvars import copy_context
from typing import Any

from greenlet import getcurrent, greenlet

Around = Callable[[], AbstractContextManager[Any]]


async def in_thread(function: Callable[..., Any], *args: object, around: Around = nullcontext) -> Any:
    """Run a function that may call ``block``. ``around`` is in force while this thread runs, and for no other."""
    thread = greenlet(function)
    thread.gr_context = copy_context()
    with around():
        result = thread.switch(*args)
    while not thread.dead:
        try:
            value = await result
        except (Exception, asyncio.CancelledError) as exc:  # noqa: BLE001 - the thread gets it
            resume, value = thread.throw, exc
        else:
            resume = thread.switch
        with around():
            result = resume(value)
    return result


def block(awaitable: Awaitable[Any]) -> Any:
    """Wait in a thread."""
    loop = getcurrent().parent
    assert loop is not None, "a call blocks the event loop"
    return loop.switch(awaitable)


class Workers:
    def __init__(self, around: Around = nullcontext) -> None:
        self._around = around

    async def run(self, function: Callable[..., Any], *args: object) -> Any:
        await asyncio.sleep(0)
        return await in_thread(function, *args, around=self._around)


class Condition:
    """Like ``threading.Condition``. It needs no lock, because only one thread runs at a time."""

    def __init__(self) -> None:
        self._waiting: list[asyncio.Future[None]] = []
        self._notified = 0

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        pass

    def notify_all(self) -> None:
        self._notified += 1
        for each in self._waiting:
            _wake(each)

    def wait(self, timeout: float | None = None) -> bool:
        seen = self._notified
        return self.wait_for(lambda: self._notified > seen, timeout)

    def wait_for(self, predicate: Callable[[], Any], timeout: float | None = None) -> Any:
        if result := predicate():
            return result
        loop, is_over = asyncio.get_running_loop(), False
        woken = loop.create_future()

        def end() -> None:
            nonlocal is_over
            is_over = True
            _wake(woken)

        timer = None if timeout is None else loop.call_later(timeout, end)
        try:
            while not (result or is_over):
                self._waiting.append(woken)
                try:
                    block(woken)
                finally:
                    self._waiting.remove(woken)
                result, woken = predicate(), loop.create_future()
        finally:
            if timer is not None:
                timer.cancel()
        return result


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


class Lock:
    """Like ``threading.Lock``."""

    def __init__(self) -> None:
        self._is_held, self._released = False, Condition()

    def acquire(self, blocking: bool = True) -> bool:
        if self._is_held and not blocking:
            return False
        self._released.wait_for(lambda: not self._is_held)
        self._is_held = True
        return True

    def release(self, *_: object) -> None:
        self._is_held = False
        self._released.notify_all()

    __enter__, __exit__ = acquire, release
