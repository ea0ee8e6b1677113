"""Long work lets other tasks run, but not after each small step."""

import asyncio
import gc

import pytest

from caserver.common.long_work import SLICE, at_once, in_turns
from tests.testkit.doubles.fakes import ManualClock


def work(clock, events):
    for _ in range(14):
        clock.jump(0.4 * SLICE)
        events.append("!" if gc.isenabled() else "w")
        yield
    return "result"


@pytest.mark.parametrize(("others", "slices"), [(0, [3, 3, 3, 3, 2]), (1.8 * SLICE, [3, 5, 5, 1]), (1, [3, 7, 4])])
async def test_other_tasks_run_after_each_slice_and_a_busy_loop_makes_it_longer(others, slices):
    clock = ManualClock()
    events = []
    task = asyncio.ensure_future(in_turns(clock, work(clock, events)))

    while not task.done():
        await asyncio.sleep(0)
        events.append(" ")
        clock.jump(others)

    assert ("".join(events).split(), task.result()) == (["w" * steps for steps in slices], "result")
    assert gc.isenabled()


def test_the_same_work_can_run_at_once():
    assert at_once(work(ManualClock(), [])) == "result"
