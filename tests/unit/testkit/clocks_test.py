"""The fake clocks count a wait from its call. Otherwise a wait would miss a step that comes before its task starts."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest

from tests.testkit.doubles.fakes import ManualClock, SkewedClock, settle
from tests.testkit.rigs.in_process import SteppedClock

HOUR = 3600.0
wrappers = pytest.mark.parametrize("wrap", [lambda clock: clock, SkewedClock], ids=["plain", "skewed"])


@wrappers
async def test_a_timeout_notices_a_step_directly_after_its_start(wrap) -> None:
    clock = SteppedClock()
    with pytest.raises(TimeoutError):  # noqa: PT012 - the step must be within the block
        async with wrap(clock).timeout(HOUR):
            clock.step(timedelta(seconds=HOUR))
            await settle()


@wrappers
async def test_a_timeout_notices_a_jump_directly_after_its_start(wrap) -> None:
    clock = ManualClock()
    with pytest.raises(TimeoutError):  # noqa: PT012 - the jump must be within the block
        async with wrap(clock).timeout(HOUR):
            clock.jump(HOUR)
            await settle()


@wrappers
async def test_a_sleep_counts_a_step_before_its_task_starts(wrap) -> None:
    clock = SteppedClock()
    sleeping = asyncio.ensure_future(wrap(clock).sleep(2 * HOUR))
    for over in (False, True):
        clock.step(timedelta(seconds=HOUR))
        await settle()
        assert sleeping.done() == over


@wrappers
async def test_a_sleep_counts_a_jump_before_its_task_starts(wrap) -> None:
    clock = ManualClock()
    sleeping = asyncio.ensure_future(wrap(clock).sleep(HOUR))
    clock.jump(HOUR)
    await clock.advance(0)
    assert sleeping.done()
