"""Runs long work on the event loop without holding it. Such work is a generator that yields about every millisecond."""

from __future__ import annotations

import gc
from collections.abc import Generator

from caserver.common.environment import Clock

type Steps[T] = Generator[None, None, T]

# Least and most seconds of a slice. A request needs several turns of the loop, so longer slices would delay clients.
SLICE = 0.008
SLICE_MAX = 0.02


async def in_turns[T](clock: Clock, steps: Steps[T]) -> T:
    """Return the result of the work, and let other tasks run after each slice.

    A slice lasts as long as the other tasks have just run, so that a busy loop does not starve the work. The garbage collector
    rests meanwhile: the many temporary objects would start a full collection, which holds a large server for 0.2 s.
    """
    was_collecting = gc.isenabled()
    gc.disable()
    began = clock.monotonic()
    try:
        result = await _sliced(clock, steps)
        if clock.monotonic() - began >= SLICE:  # otherwise the next work of the caller would add to the last slice
            await clock.sleep(0)
        return result
    finally:
        if was_collecting:
            gc.enable()


async def _sliced[T](clock: Clock, steps: Steps[T]) -> T:
    ends_at = clock.monotonic() + SLICE
    try:
        while True:
            next(steps)
            if (paused_at := clock.monotonic()) >= ends_at:
                await clock.sleep(0)
                now = clock.monotonic()
                ends_at = now + min(max(now - paused_at, SLICE), SLICE_MAX)
    except StopIteration as end:
        result: T = end.value
        return result


def at_once[T](steps: Steps[T]) -> T:
    """Return the result of the work without a pause."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: T = end.value
        return result
