"""Under load, leaves wait briefly for others, so that they share a commit."""

from __future__ import annotations

import asyncio

from caserver.server.authority.leaves.issuance import GATHER_FROM, GATHER_SECONDS
from tests.testkit.doubles.fakes import settle
from tests.testkit.rigs.nodes import batches, csr_for, leading_node, results_of


class StillLoop(asyncio.SelectorEventLoop):
    """Its timers wait for the test."""

    seconds = 0.0

    def time(self):
        return self.seconds


def sizes(first, singles):
    """Sign a list, then single CSRs one after the other. Return the sizes of the batches before and after the wait."""

    async def run():
        async with leading_node() as node:
            await results_of(node, *[csr_for("web")] * first)
            signing = []
            for _ in range(singles):
                signing.append(asyncio.ensure_future(results_of(node, csr_for("web"))))
                await settle()
            before = batches(node)
            asyncio.get_running_loop().seconds += GATHER_SECONDS
            await asyncio.gather(*signing)
            return before, batches(node)

    with asyncio.Runner(loop_factory=StillLoop) as runner:
        return runner.run(run())


def test_without_load_no_leaf_waits():
    assert sizes(GATHER_FROM - 1, 2) == ([GATHER_FROM - 1, 1, 1],) * 2


def test_a_batch_begins_when_it_is_as_large_as_the_last():
    assert sizes(6, 6) == ([6, 6],) * 2


def test_a_smaller_batch_begins_after_a_short_wait():
    assert sizes(6, 2) == ([6], [6, 2])
