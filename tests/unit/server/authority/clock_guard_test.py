from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from structlog.testing import capture_logs

from caserver.errors import CommitUnknown, Unavailable
from caserver.server.acl.permissions import Caller
from caserver.server.authority.clock_guard import CHECK_EVERY, ClockGuard
from caserver.server.operations.cluster import ReadAt, ReadIndex
from caserver.server.state.stored.commands import ActivateRoot, EndCleanup, ExpireLeaves, PruneRoots
from tests.testkit.doubles.fakes import FakeLog, ManualClock, settle
from tests.testkit.judges.faults import degraded
from tests.testkit.rigs.nodes import DAY, build_node, leading_node, operator_root, running


async def test_normal_time_is_no_clock_fault() -> None:
    clock = ManualClock()
    guard = ClockGuard(FakeLog(), clock)
    for seconds in (0, 1, 59, 3600, 86400):
        clock.jump(seconds)
        assert guard.fault() is None


@pytest.mark.parametrize("seconds", [31, -31, 86400])
async def test_a_clock_that_jumped_is_a_fault_for_one_minute(seconds: float) -> None:
    clock = ManualClock()
    guard = ClockGuard(FakeLog(), clock)
    assert guard.fault() is None
    clock.jump(10)
    clock.set_wall(seconds)
    assert f"{seconds:+.0f} s" in (guard.fault() or "")
    clock.jump(59)
    assert guard.fault() is not None
    clock.jump(1)
    assert guard.fault() is None


async def test_small_jumps_within_a_minute_add_up() -> None:
    clock = ManualClock()
    guard = ClockGuard(FakeLog(), clock)
    faults = []
    for _ in range(4):
        faults.append(guard.fault())
        clock.jump(10)
        clock.set_wall(11)
    assert faults[:3] == [None, None, None]
    assert faults[3] is not None


async def test_a_slow_correction_is_no_clock_fault() -> None:
    clock = ManualClock()
    guard = ClockGuard(FakeLog(), clock)
    for _ in range(100):
        clock.jump(30)
        clock.set_wall(1)
        assert guard.fault() is None


async def test_a_clock_that_differs_from_the_majority_is_a_fault_until_it_agreed_for_a_minute() -> None:
    clock, log = ManualClock(), FakeLog()
    guard = ClockGuard(log, clock)
    log.clock_offset = -45.0
    assert "-45 s" in (guard.fault() or "")
    clock.jump(100)
    assert guard.fault() is not None
    log.clock_offset = 2.0
    assert guard.fault() is not None
    clock.jump(60)
    assert guard.fault() is None


async def test_a_wrong_clock_stops_signing_and_changes_but_not_reads() -> None:
    async with leading_node() as node:
        await node.sign("web")
        node.clock.set_wall(3600)
        for attempt in (node.sign("web"), node.configure(operator_root("ec-256"))):
            with pytest.raises(Unavailable, match="jumped"):
                await attempt
        assert ("ClockSkew" in degraded(node.authority)) is True
        assert await node.execute(Caller(), ReadIndex()) == ReadAt(node.state.index)
        await node.clock.advance(61)
        assert degraded(node.authority) == {}
        assert await node.sign("web")


async def test_a_leader_with_a_wrong_clock_prunes_and_expires_nothing() -> None:
    async with leading_node() as node:
        await node.sign("web")
        await node.configure({**operator_root("ec-256"), "CSRMaxPerSecond": 0})
        await node.clock.advance(30)
        node.clock.set_wall(365 * 24 * 3600)
        await node.clock.advance(55)
        assert len(node.state.roots) == 2
        assert node.state.ledger.leaf_count == 1


async def test_a_leader_with_a_wrong_clock_creates_no_root() -> None:
    log = FakeLog()
    log.clock_offset = 500.0
    async with running(build_node(log)) as node:
        await node.clock.advance(30)
        assert node.state.roots == ()
        log.clock_offset = 0.0
        await node.clock.advance(300)
        assert len(node.state.roots) == 1


@asynccontextmanager
async def watched(log: FakeLog, clock: ManualClock) -> AsyncIterator[tuple[ClockGuard, list[str]]]:
    """A guard that watches the clock, and the transfers of leadership that it asked for."""
    guard, asked = ClockGuard(log, clock), list[str]()

    async def hand_over() -> bool:
        asked.append("transfer")
        log.step_down()
        return True

    task = asyncio.get_running_loop().create_task(guard.watch(hand_over))
    await settle()
    try:
        yield guard, asked
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


@pytest.mark.parametrize("seconds", [3600.0, -3600.0])
async def test_a_jump_long_ago_is_no_clock_fault(seconds: float) -> None:
    clock = ManualClock()
    async with watched(FakeLog(), clock) as (guard, asked):
        await clock.advance(100)
        clock.set_wall(seconds)
        await clock.advance(600)
        assert guard.fault() is None
        assert not asked


async def test_the_begin_and_end_of_a_clock_fault_are_logged() -> None:
    clock = ManualClock()
    with capture_logs() as logs:
        async with watched(FakeLog(), clock):
            clock.set_wall(100)
            await clock.advance(300)

    assert [entry["event"] for entry in logs] == ["the clock is wrong", "the clock is correct again"]
    assert "+100 s" in logs[0]["reason"]


async def test_a_leader_whose_clock_the_majority_contradicts_transfers_leadership() -> None:
    log, clock = FakeLog(), ManualClock()
    async with watched(log, clock) as (guard, asked):
        log.clock_offset = 40.0
        await clock.advance(10 * CHECK_EVERY)
        assert asked == ["transfer"]
        assert guard.fault() is not None


async def test_leadership_stays_if_only_one_other_clock_differs() -> None:
    log, clock = FakeLog(), ManualClock()
    log.clock_offset, log.outvoted = 40.0, False
    async with watched(log, clock) as (guard, asked):
        await clock.advance(10 * CHECK_EVERY)
        assert not asked
        assert guard.fault() is not None


async def test_a_leader_keeps_its_leadership_if_all_clocks_jumped() -> None:
    log, clock = FakeLog(), ManualClock()
    async with watched(log, clock) as (guard, asked):
        clock.set_wall(500)
        await clock.advance(CHECK_EVERY)
        assert guard.fault() is not None
        await clock.advance(120)
        assert guard.fault() is None
        assert not asked


async def test_a_leader_with_a_wrong_clock_does_not_complete_a_former_change() -> None:
    clock = ManualClock()
    former = build_node(FakeLog("a"), clock=clock)
    ahead = ManualClock()
    ahead.set_wall(30 * DAY)
    wrong = build_node(former.log.elsewhere("b"), clock=ahead, seed=2)
    wrong.log.clock_offset = 30.0 * DAY
    async with running(former), running(wrong):
        former.log.hold(ActivateRoot)
        change = asyncio.ensure_future(former.configure({**operator_root("ec-256"), "CSRMaxPerSecond": 0}))
        await settle()
        wrong.log.become_leader()
        await settle()
        assert former.state.change is not None
        assert len(former.state.roots) == 1
        assert "from the other servers" in degraded(wrong.authority)["CATrouble"]
        former.log.release()
        with pytest.raises(Unavailable):
            await change
        former.log.become_leader()
        await settle()
        assert former.state.change is None
        assert len(former.state.roots) == 2
        assert await former.sign("web")


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize("jump", [30 * DAY, -30 * DAY])
@pytest.mark.parametrize("step", ["committed BeginChange", "provider prepare", "prepared", "cross-signed"])
async def test_a_root_is_not_activated_if_the_clock_jumped_during_its_creation(step: str, jump: float) -> None:
    async with leading_node() as node:
        node.control.tripwire.arm_at(step, lambda: node.clock.set_wall(jump))
        with pytest.raises(CommitUnknown, match="jumped"):
            await node.configure({"PrivateKeyBits": 384, "CSRMaxPerSecond": 0}, request_id="r1")
        assert len(node.state.roots) == 1
        assert node.state.change is not None
        node.clock.set_wall(-jump)
        await node.clock.advance(90)
        root = node.state.active_root
        assert root is not None
        assert root.key_bits == 384
        assert root.not_before <= node.clock.now().timestamp()


async def test_a_new_leader_removes_nothing_before_it_has_watched_its_clock_for_a_minute() -> None:
    former = build_node(FakeLog("a"))
    ahead = ManualClock()
    ahead.set_wall(30 * DAY)
    started = build_node(former.log.elsewhere("b"), clock=ahead, seed=2)
    async with running(former):
        (leaf,) = await former.sign("web")
        await former.configure({**operator_root("ec-256"), "CSRMaxPerSecond": 0})
        async with running(started):
            started.log.become_leader()
            await started.clock.advance(20)
            started.clock.set_wall(-30 * DAY)  # corrected soon after the start, as is usual
            await started.clock.advance(300)
            assert started.state.root(leaf.root_id) is not None
            assert started.state.ledger.leaf_count == 1
            assert started.log.applied(PruneRoots) == started.log.applied(ExpireLeaves) == []
            assert started.log.applied(EndCleanup) != []


async def test_a_new_leader_prunes_after_its_clock_was_steady_for_a_minute() -> None:
    former = build_node(FakeLog("a"))
    later = ManualClock()
    later.set_wall(30 * DAY)
    started = build_node(former.log.elsewhere("b"), clock=later, seed=2)
    async with running(former):
        await former.configure({**operator_root("ec-256"), "CSRMaxPerSecond": 0})
        async with running(started):
            started.log.become_leader()
            await started.clock.advance(59)
            assert len(started.state.roots) == 2
            assert started.log.applied(EndCleanup) == []
            await started.clock.advance(10)
            assert len(started.state.roots) == 1


@pytest.mark.parametrize("wrong_for", range(300, 360, 15))
async def test_the_ca_starts_as_soon_as_the_clock_has_been_steady(wrong_for: int) -> None:
    log = FakeLog()
    log.clock_offset = 500.0
    async with running(build_node(log)) as node:
        await node.clock.advance(wrong_for)
        assert node.authority.clock_guard.fault()
        log.clock_offset = 0.0
        await node.clock.advance(70)
        assert len(node.state.roots) == 1


async def test_maintenance_plans_anew_after_a_jump() -> None:
    async with leading_node() as node:
        await node.sign("web")
        await node.clock.advance(100)
        node.clock.set_wall(4 * DAY)
        assert node.authority.clock_guard.fault()
        await node.clock.advance(70)
        assert node.state.ledger.leaf_count == 0
