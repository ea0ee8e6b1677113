"""When a batch begins, and what becomes of its items."""

from __future__ import annotations

import asyncio
import math

from caserver.server.authority.leaves.batcher import Batcher
from tests.testkit.doubles.fakes import settle


class Pairs:
    """Batches of two items. While one runs, the next has the delay ``busy``."""

    def __init__(self, busy=math.inf):
        self.busy, self.begun, self.failed = busy, [], {}
        self.has_begun, self.may_end = asyncio.Event(), asyncio.Event()
        self.batcher = Batcher(
            delay=lambda: self.busy if self.batcher.running else 0.0,
            take=lambda waiting: [waiting.popleft() for _ in range(min(2, len(waiting)))],
            work=self._work,
            fail=lambda items, error: self.failed.update(dict.fromkeys(items, type(error))),
        )

    async def _work(self, items):
        self.begun.append("".join(items))
        self.has_begun.set()
        await self.may_end.wait()
        if "!" in items:
            raise ValueError("a bug")

    async def add(self, items):
        for each in items:
            self.batcher.add(each)
        await settle()


async def test_a_batch_that_fails_makes_room_for_the_next():
    pairs = Pairs()
    await pairs.add("a!bc")
    assert pairs.begun == ["a!"]
    pairs.may_end.set()
    await settle()

    assert (pairs.begun, pairs.failed) == (["a!", "bc"], dict.fromkeys("a!", ValueError))


async def test_the_end_of_a_delay_frees_all_waiting_items_but_no_later_one():
    pairs = Pairs(busy=0.001)
    await pairs.add("a")
    pairs.has_begun.clear()
    pairs.batcher.add("b")
    pairs.busy = 3600
    await pairs.add("cdef")
    await pairs.has_begun.wait()
    await settle()
    await pairs.add("g")

    assert pairs.begun == ["a", "bc", "de", "f"]


async def test_cancelling_fails_running_and_waiting_items():
    pairs = Pairs()
    await pairs.add("abc")
    await asyncio.wait(pairs.batcher.cancel())

    assert pairs.failed == dict.fromkeys("abc", asyncio.CancelledError)


async def test_items_may_follow_a_batch_that_was_cancelled_before_it_began():
    pairs = Pairs()
    pairs.batcher.add("a")
    pairs.batcher.cancel()
    await pairs.add("b")

    assert (pairs.begun, pairs.failed) == (["b"], {"a": asyncio.CancelledError})
