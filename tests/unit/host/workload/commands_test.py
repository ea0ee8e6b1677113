from __future__ import annotations

import asyncio
import fcntl
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from caserver.host.workload.commands import Command, Commands, execute
from tests.testkit.doubles.fakes import ManualClock, settle

RELOAD = ("nginx", "-s", "reload")


class Programs:
    """Runs commands that end when the test says so."""

    def __init__(self) -> None:
        self.begun: list[tuple[float, Command]] = []
        self.problems: list[str] = []  # of the next runs
        self.gate = asyncio.Event()
        self.gate.set()
        self.clock = ManualClock()

    async def execute(self, command: Command) -> str:
        self.begun.append((self.clock.elapsed, command))
        await self.gate.wait()
        return self.problems.pop(0) if self.problems else ""


@asynccontextmanager
async def running(programs: Programs) -> AsyncIterator[Commands]:
    commands = Commands(programs.clock, programs.execute)
    task = asyncio.create_task(commands.run())
    try:
        yield commands
    finally:
        task.cancel()


async def test_equal_commands_run_once() -> None:
    programs, done = Programs(), list[str]()
    async with running(programs) as commands:
        commands.add(RELOAD, lambda: done.append("web"))
        commands.add(RELOAD, lambda: done.append("api"))
        await settle()

        assert programs.begun == [(0, RELOAD)]
        assert done == ["web", "api"]
        assert not commands.waiting


async def test_a_delayed_command_runs_once_when_the_next_change_comes_or_its_time_is_over():
    programs = Programs()
    async with running(programs) as commands:
        commands.add(RELOAD, lambda: None, delay=1)
        commands.add(("true",), lambda: None, delay=1)
        await programs.clock.advance(0.5)
        commands.add(RELOAD, lambda: None)
        await programs.clock.advance(10)

    assert programs.begun == [(0.5, RELOAD), (1, ("true",))]


async def test_one_command_runs_at_a_time_and_again_after_a_further_change() -> None:
    programs, done = Programs(), list[str]()
    programs.gate.clear()
    async with running(programs) as commands:
        commands.add(RELOAD, lambda: done.append("old"))
        await settle()
        commands.add(("true",), lambda: done.append("other"))
        commands.add(RELOAD, lambda: done.append("new"))
        await settle()
        assert programs.begun == [(0, RELOAD)]
        programs.gate.set()
        await programs.clock.advance(10)

    assert programs.begun == [(0, RELOAD), (0, ("true",)), (5, RELOAD)]
    assert done == ["old", "other", "new"]


async def test_a_failed_command_is_repeated_ever_more_rarely_until_it_succeeds() -> None:
    programs, done = Programs(), list[str]()
    programs.problems = ["exit code 1"] * 8
    async with running(programs) as commands:
        commands.add(RELOAD, lambda: done.append("web"))
        await programs.clock.advance(100)
        assert not done
        await programs.clock.advance(5)

    assert done == ["web"]
    assert [at for at, _ in programs.begun] == [0, 5, 15, 30, 45, 60, 75, 90, 105]


async def test_a_command_that_was_removed_from_the_settings_is_not_repeated() -> None:
    programs = Programs()
    programs.problems = ["exit code 1"] * 2
    async with running(programs) as commands:
        commands.add(("typo",), lambda: None)
        await programs.clock.advance(1)
        commands.keep({RELOAD})
        commands.add(RELOAD, lambda: None)
        programs.gate.clear()
        await settle()
        commands.keep(())  # while it runs
        programs.gate.set()
        await programs.clock.advance(1000)

        assert not commands.waiting
    assert programs.begun == [(0, ("typo",)), (1, RELOAD)]


async def test_a_program_gets_its_arguments_without_a_shell(tmp_path: Path) -> None:
    script = "import sys; open(sys.argv[1], 'w').write(sys.argv[2])"

    assert not await execute((sys.executable, "-c", script, str(tmp_path / "out"), "$HOME; ls"))
    assert (tmp_path / "out").read_text() == "$HOME; ls"


@pytest.mark.parametrize(
    ("command", "problem"),
    [
        ((sys.executable, "-c", "raise SystemExit(3)"), "exit code 3"),
        (("/no/such/program",), "[Errno 2] No such file or directory: '/no/such/program'"),
    ],
)
async def test_a_failure_is_explained(command: Command, problem: str) -> None:
    assert await execute(command) == problem


async def test_a_hanging_program_is_killed_with_its_children(tmp_path: Path) -> None:
    lock = tmp_path / "lock"
    program = ("sh", "-c", f"exec 9>{lock}; flock 9; sleep 1000 & wait")  # both processes have the lock

    assert await execute(program, 0.5) == "it did not end within 0.5 s"
    with lock.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)  # waits as long as one of them lives


async def test_a_program_does_not_delay_the_end_of_the_agent(tmp_path: Path) -> None:
    lock, started = tmp_path / "lock", tmp_path / "started"
    os.mkfifo(started)
    task = asyncio.create_task(execute(("sh", "-c", f"exec 9>{lock}; flock 9; echo > {started}; sleep 1000")))
    await asyncio.to_thread(started.read_text)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task

    with lock.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)  # the killed child of the shell may hold it for another moment


async def test_a_program_that_is_cancelled_during_its_start_ends_with_its_children(tmp_path: Path) -> None:
    lock, started = tmp_path / "lock", tmp_path / "started"
    os.mkfifo(started)
    task = asyncio.create_task(execute(("sh", "-c", f"exec 9>{lock}; flock 9; sleep 1000 & echo > {started}; wait")))
    for _ in range(2):  # the program runs then, but asyncio has not returned it yet
        await asyncio.sleep(0)
    started.read_text()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task

    with lock.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)  # waits as long as one of them lives


async def test_a_command_can_fail_for_days() -> None:
    programs = Programs()
    programs.problems = ["exit code 1"] * 1100
    commands = Commands(programs.clock, programs.execute)
    commands.add(RELOAD, lambda: None)
    while not await commands.run_one(RELOAD):
        pass

    assert not commands.waiting
