"""Signs of life leave the event loop to other work."""

import asyncio
from contextlib import ExitStack
from math import inf

from caserver.server.api.signs import Signs, Waiter
from tests.testkit.doubles.fakes import ManualClock, settle


async def test_other_work_runs_between_the_signs_of_many_queries():
    signs, clock, loop, sent, seen = Signs(), ManualClock(), asyncio.get_running_loop(), [], []

    async def confirm():
        loop.call_soon(lambda: seen.append(len(sent)))

    with ExitStack() as stack:
        for _ in range(1000):
            stack.enter_context(
                signs.sent_to(Waiter(sent.append, lambda: True, 25, inf, loop.create_future()), clock, confirm)
            )
        await clock.advance(25)
        await settle()

    assert (seen, len(sent)) == ([200], 1000)
