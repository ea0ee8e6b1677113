"""The leaf cache after a wrong clock, and at the end of an intermediate."""

from __future__ import annotations

from caserver.errors import Unavailable
from caserver.server.acl.permissions import Caller
from caserver.server.state.views.lineage import lineage
from tests.testkit.builders.vault_configs import VAULT
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.rigs.leaf_rig import LIFE, new_cache, running
from tests.testkit.rigs.nodes import DAY, active, leading_node


async def test_a_leaf_that_is_not_valid_yet_is_replaced() -> None:
    async with running() as rig:
        rig.clock.set_wall(3 * DAY)
        await rig.get("db")
        waiting = rig.start(after=(await rig.get()).index)
        await rig.clock.advance(1)
        rig.clock.set_wall(-3 * DAY)
        assert (await rig.get("db")).leaf.not_before <= rig.clock.now().timestamp()
        await rig.clock.advance(60)
        assert waiting.result().leaf.not_before <= rig.clock.now().timestamp()


async def test_a_retry_that_was_planned_in_the_future_does_not_end_the_renewals() -> None:
    async with running() as rig:
        await rig.get()
        rig.signer.failure = Unavailable("the clock is wrong")
        rig.clock.set_wall(10 * DAY)
        await rig.clock.advance(35)
        rig.clock.set_wall(-10 * DAY)
        rig.signer.failure = None
        assert (await rig.get()).renew_after < LIFE
        await rig.clock.advance(0.9 * LIFE)
        assert rig.signer.signed == 2


async def test_a_server_behind_the_leader_does_not_ask_at_each_read() -> None:
    async with running() as rig:
        rig.signer.backdated, rig.clock_fault = -600, "it differs from the other servers"
        assert [(await rig.get()).leaf.serial for _ in range(3)] == [1, 1, 1]


async def test_a_leaf_that_ends_with_its_intermediate_is_not_renewed_at_each_read() -> None:
    clock = ManualClock()
    async with leading_node(clock=clock, server=FakeVault(clock)) as node:
        await node.configure(VAULT, provider="vault")
        node.external.failures["prepare"] = Unavailable("no further intermediate")
        clock.jump(lineage(active(node)).issues_until - clock.now().timestamp() - 4)
        cache = new_cache(node.log, node, clock)
        assert len({(await cache.leaf(Caller(), "web")).leaf.serial for _ in range(3)}) == 1
