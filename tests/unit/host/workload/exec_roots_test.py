from __future__ import annotations

import asyncio
import shutil
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from caserver.common.environment import InlineWorkers
from caserver.host.workload.commands import Commands
from caserver.host.workload.delivery import Delivery
from caserver.host.workload.settings import Workload
from tests.testkit.doubles.fakes import ManualClock, settle
from tests.testkit.doubles.identities import Host

SPREAD = 600


class Rig:
    """A host with one program. Its clock starts at the beginning of a period of the spread."""

    def __init__(self, directory):
        self.host, self.clock = Host("etcd"), ManualClock()
        self.clock.jump(-(self.clock.now().timestamp() % SPREAD))
        self.workload = Workload("etcd", directory=directory, command=("reload",), roots_command=("restart",))
        self.ran, self.failing, self.restart_seconds = [], set(), 0

    async def _execute(self, command):
        self.ran.append((round(self.clock.elapsed), *command))
        await self.clock.sleep(self.restart_seconds if command == ("restart",) else 0)
        return "exit code 1" if command[0] in self.failing else ""

    def configure(self, **settings):
        self.delivery.workloads = (changed := replace(self.workload, **settings),)
        self.commands.keep({changed.command, changed.roots_command})
        self.host.publish(self.host.identities)

    def list_roots(self, which):
        bundle = self.host.identities.bundle
        self.host.publish(replace(self.host.identities, bundle=replace(bundle, roots=bundle.roots[which])))

    @asynccontextmanager
    async def agent(self, *, once=False, **settings):
        """Start an agent, and let ten seconds pass."""
        self.commands = Commands(self.clock, self._execute)
        self.delivery = Delivery(self.host, self.commands, clock=self.clock, workers=InlineWorkers())
        self.configure(**settings)
        tasks = [asyncio.create_task(self.delivery.run())]
        await settle()
        tasks.append(asyncio.create_task(self.commands.run_once() if once else self.commands.run()))
        await self.clock.advance(10)
        try:
            yield tasks[1]
        finally:
            for each in tasks:
                each.cancel()


@pytest.fixture
def rig(tmp_path):
    return Rig(tmp_path / "etcd")


async def test_new_roots_restart_and_new_leaves_reload(rig):
    async with rig.agent():
        for changes in ([rig.host.renew], [rig.host.add_root], [rig.host.add_root, rig.host.renew]):
            for change in changes:
                change()
            await rig.clock.advance(10)
    async with rig.agent():
        assert rig.ran == [(0, "restart"), (10, "reload"), (20, "restart"), (30, "restart")]


async def test_another_order_of_the_roots_restarts_nothing(rig):
    rig.host.add_root()
    async with rig.agent():
        rig.list_roots(slice(None, None, -1))
        await rig.clock.advance(10)
    assert rig.ran[1:] == [(10, "reload")]


async def test_a_withdrawal_restarts_once_with_the_new_leaf(rig):
    rig.host.add_root()
    async with rig.agent():
        rig.list_roots(slice(1, None))
        await settle()
        assert not rig.ran[1:]
        rig.host.renew()
        await rig.clock.advance(60)
    assert rig.ran[1:] == [(10, "restart")]


@pytest.mark.parametrize("rotated", [False, True])
async def test_adding_the_setting_restarts_only_a_program_that_has_missed_roots(rig, rotated):
    async with rig.agent(roots_command=()):
        if rotated:
            rig.host.add_root()
        await settle()
    rig.ran.clear()
    async with rig.agent():
        assert rig.ran == [(10, "restart")] * rotated


async def test_a_failing_restart_stays_pending_and_the_program_still_gets_its_leaf(rig):
    async with rig.agent():
        rig.failing = {"restart"}
        rig.host.add_root()
        rig.host.renew()
        await rig.clock.advance(10)
        assert rig.commands.waiting == (("restart",),)
    rig.failing.clear()
    async with rig.agent():
        assert not rig.commands.waiting
    assert rig.ran[1:] == [(10, "restart"), (10, "reload"), (15, "restart"), (20, "restart")]


@pytest.mark.slow
async def test_nothing_moves_a_planned_restart_and_leaves_do_not_wait_for_it(rig):
    rig.workload = replace(rig.workload, roots_spread=SPREAD, roots_offset=200)
    async with rig.agent():
        for change in (rig.host.add_root, rig.host.renew, rig.configure):
            change()
            await rig.clock.advance(10)
        assert not rig.commands.waiting  # no alert
    async with rig.agent():
        rig.clock.jump(-100)
        rig.host.add_root()
        await rig.clock.advance(2 * SPREAD)
    assert rig.ran == [(0, "restart"), (20, "reload"), (200, "restart")]


@pytest.mark.slow
@pytest.mark.parametrize(("change", "then"), [("renew", (208, "reload")), ("add_root", (800, "restart"))])
async def test_a_change_during_the_restart_is_not_lost(rig, change, then):
    async with rig.agent(roots_spread=SPREAD, roots_offset=200):
        rig.restart_seconds = 8
        rig.host.add_root()
        await rig.clock.advance(194)
        getattr(rig.host, change)()
        await rig.clock.advance(2 * SPREAD)
    assert rig.ran[1:] == [(200, "restart"), then]


async def test_a_corrected_command_takes_over(rig):
    async with rig.agent():
        rig.failing = {"restart"}
        rig.host.add_root()
        await settle()
        rig.configure(roots_command=("corrected",))
        await rig.clock.advance(60)
    assert rig.ran[1:] == [(10, "restart"), (10, "corrected")]


async def test_deleted_files_restart_the_program_only_at_its_own_time(rig):
    async with rig.agent(roots_spread=SPREAD, roots_offset=200):
        shutil.rmtree(rig.workload.directory)
        await rig.clock.advance(SPREAD)
    assert rig.ran[1:] == [(15, "reload"), (200, "restart")]


@pytest.mark.slow
async def test_hosts_without_an_offset_restart_at_different_times_within_the_spread(tmp_path):
    times = set()
    for number in range(5):
        rig = Rig(tmp_path / str(number))
        for _ in range(number):  # the offset comes from the leaf, and fakes of one second begin with the same one
            rig.host.renew()
        async with rig.agent(roots_spread=SPREAD, command=()):
            rig.host.add_root()
        for _ in range(SPREAD // 60):  # an agent that keeps restarting
            async with rig.agent(roots_spread=SPREAD, command=()):
                await rig.clock.advance(50)
                rig.host.renew()
        (only,) = rig.ran[1:]
        times.add(only)
    assert len(times) > 1


@pytest.mark.parametrize("failing", [set(), {"restart"}])
async def test_a_single_run_keeps_the_spread_and_tries_each_command_once(rig, failing):
    async with rig.agent(once=True) as run:
        assert run.result()
    rig.host.add_root()
    rig.host.renew()
    rig.failing = failing
    async with rig.agent(once=True, roots_spread=SPREAD, roots_offset=200) as run:
        await rig.clock.advance(SPREAD)
        assert run.result() == (not failing)
    assert rig.ran == [(0, "restart"), (10, "reload"), (200, "restart")]
