"""A running server reads its settings as its next start would."""

import asyncio
import os
import threading

from caserver.common.environment import InlineWorkers
from caserver.common.workers import DetachedWorkers
from caserver.server.config.agent_config import AgentConfig
from caserver.server.daemon.start_check import PAUSE, PAUSE_AFTER_FAULT, StartCheck
from tests.testkit.doubles.fakes import ManualClock, settle


def check_of(file, clock):
    def read():
        return AgentConfig.load([str(file)], flags={"dev": True}, environ={}, hostname="ca1")

    return StartCheck("ca1", read=read, clock=clock, threads=InlineWorkers())


async def test_a_fault_shows_within_the_pause_and_ends_soon_after_its_repair(tmp_path):
    clock, file = ManualClock(), tmp_path / "agent.hcl"
    check = check_of(file, clock)
    watch = asyncio.ensure_future(check.watch())
    await settle()

    await clock.advance(PAUSE - 1)
    assert check.faults() == []
    await clock.advance(1)
    assert [str(file) in fault.reason for fault in check.faults()] == [True]

    file.write_text('log_level = "warn"')
    await clock.advance(PAUSE_AFTER_FAULT)
    assert check.faults() == []
    watch.cancel()


async def test_a_pipe_is_not_opened_again(tmp_path):
    os.mkfifo(pipe := tmp_path / "agent.hcl")
    check = check_of(pipe, ManualClock())

    await check.check()

    assert check.faults() == []


async def test_a_directory_in_place_of_the_secret_is_no_pipe(tmp_path):
    (tmp_path / "secret").mkdir()
    (file := tmp_path / "agent.hcl").write_text(f'cluster_secret_file = "{tmp_path}/secret"')
    check = check_of(file, ManualClock())

    await check.check()

    assert [fault.code for fault in check.faults()] == ["StartWouldFail"]


async def test_a_disk_that_hangs_holds_up_no_caller_and_takes_one_thread():
    clock, reads, repaired = ManualClock(), [], threading.Event()
    check = StartCheck("ca1", read=lambda: (reads.append(1), repaired.wait()), clock=clock, threads=DetachedWorkers())

    for _ in range(3):
        checking = asyncio.ensure_future(check.check())
        await settle()
        await clock.advance(2)
        await checking
    repaired.set()
    await check.check()

    assert len(reads) <= 2
