"""The leader is lost at any step of a restore: the next one continues it, or removes its traces."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from caserver.common.environment import InlineWorkers
from caserver.errors import CaserverError
from caserver.server.acl.permissions import Caller
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node.snapshots import Backups
from caserver.server.state.stored.model import RESTORE_IDLE, CAState
from tests.testkit.api.backups import ANOTHER_ROOT, change
from tests.testkit.api.world import KEYRING, World, running
from tests.testkit.doubles.fakes import FakeLog, settle

PIECE = 4000  # characters of one command: two pieces
STEPS = range(1, 7)  # before and after each of three proposals
HOW: dict[str, Callable[[FakeLog, FakeLog], None]] = {
    "deposed": lambda _, other: other.become_leader(),
    "its command lost": lambda leader, _: leader.lose_next_command(),
    "its reply lost": lambda leader, _: leader.lose_next_reply(),
    "its command failed": lambda leader, _: leader.fail_next(),
}


@dataclass
class Rig:
    """A follower that restores a snapshot, and its leader."""

    world: World
    backups: Backups
    leader: FakeLog
    data: bytes
    saved: CAState  # the state in the snapshot

    async def restore(self) -> int:
        """Restore through the follower, and advance the clock meanwhile."""
        restoring = asyncio.ensure_future(self.backups.restore(Caller(source="test"), self.data))
        while not restoring.done():
            await settle()
            await self.world.clock.advance(0.1)
        return restoring.result()[0]

    @property
    def state(self) -> CAState:
        return self.world.log.state


@asynccontextmanager
async def rig() -> AsyncIterator[Rig]:
    async with running(dev=False, node="n2") as world:
        (leader,) = [view for view in world.log.views if view.node == "n1"]
        backups = Backups(
            world.log,
            world.node.leader,
            keys=SnapshotKeys(KEYRING),
            clock=world.clock,
            entropy=world.node.entropy,
            workers=InlineWorkers(),
            servers=dict,
            datacenter="dc1",
            ca=world.hop.servers["n1"].authority.restored_ca,
            piece=PIECE,
        )
        saved = world.log.state
        data = b"".join(await backups.save(saved))
        await change(world, ANOTHER_ROOT)
        yield Rig(world, backups, leader, data, saved)


@pytest.mark.parametrize("how", HOW)
@pytest.mark.parametrize("step", STEPS)
async def test_a_restore_succeeds_although_the_leader_is_lost_at_any_step(step: int, how: str) -> None:
    async with rig() as found:
        found.leader.tripwire.arm(step, lambda: HOW[how](found.leader, found.world.log))
        index = await found.restore()

        assert found.leader.tripwire.sprung
        assert found.state.restored_index == index
        assert [root.id for root in found.state.roots] == [root.id for root in found.saved.roots]
        assert found.state.restoring is None


@pytest.mark.parametrize("step", STEPS)
async def test_an_abandoned_restore_is_removed(step: int) -> None:
    async with rig() as found:
        before = found.state
        found.leader.tripwire.arm(step, found.leader.step_down)
        try:
            await found.restore()
        except CaserverError:
            assert found.state.restored_index == 0
        else:
            before = found.state  # it was complete before the leader stepped down
        found.world.log.become_leader()
        await settle()
        # A new leader observes its clock before it removes anything.
        await found.world.clock.advance(2 * RESTORE_IDLE + 120)
        await settle()

        assert found.state.restoring is None
        assert [root.id for root in found.state.roots] == [root.id for root in before.roots]
        assert found.state.configuration == before.configuration
