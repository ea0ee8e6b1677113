"""The child process that verifies signatures."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from cryptography import x509
from structlog.testing import capture_logs

from caserver.common.environment import InlineWorkers
from caserver.pki.keys import public_key_der
from caserver.server.authority.leaves.checks import Checks
from caserver.server.daemon.check_process import BUSY, IDLE, PAUSE, CheckProcess
from tests.testkit.doubles.fakes import ManualClock, settle
from tests.testkit.keys import private_key
from tests.testkit.processes.cluster import ROOT
from tests.testkit.rigs.nodes import csr_for
from tests.testkit.waiting import HANG_LIMIT

NAMES = ("ec-256", "ec-384")
CSRS = [x509.load_pem_x509_csr(csr_for("web", key=each).encode()) for each in NAMES]
KEYS = [public_key_der(private_key(each).public_key()) for each in NAMES]
EMPTY_JOB = b"[]"


class Rig:
    def __init__(self, logs):
        self.clock, self.logs = ManualClock(), logs
        self.process = CheckProcess(self.clock)
        self.checks = Checks(self.process, self.clock, InlineWorkers())

    def events(self, word):
        return [each for each in self.logs if word in each["event"]]

    async def start(self):
        """Give it enough work, and return the PID of the child."""
        self.process.takes(BUSY)
        await until(lambda: self.process.takes(0))
        return self.events("started")[-1]["pid"]


async def until(is_true):
    async with asyncio.timeout(HANG_LIMIT):
        while not is_true():  # noqa: ASYNC110 - another process has no event
            await asyncio.sleep(0.005)


def exists(pid):
    return Path(f"/proc/{pid}").exists()


@asynccontextmanager
async def running():
    with capture_logs() as logs:
        rig = Rig(logs)
        task = asyncio.create_task(rig.process.run())
        try:
            yield rig
        finally:
            task.cancel()
            await asyncio.wait([task])


async def test_it_answers_each_job_and_ends_with_the_server():
    async with running() as rig:
        pid = await rig.start()
        assert await rig.process.ask(EMPTY_JOB) == b"[]"
        assert await asyncio.gather(rig.checks.keys(CSRS), rig.checks.keys(CSRS[::-1])) == [KEYS, KEYS[::-1]]

    assert not exists(pid)


@pytest.mark.slow
async def test_it_runs_only_under_load():
    async with running() as rig:
        for _ in range(3):
            assert not rig.process.takes(BUSY - 1)
            await rig.clock.advance(1)
        assert not rig.logs
        pid = await rig.start()

        for _ in range(int(IDLE) + 1):
            assert await rig.checks.keys(CSRS) == KEYS
            await rig.clock.advance(1)
        await until(lambda: not exists(pid))

        assert not rig.process.takes(1)
        assert await rig.start() != pid
        assert not rig.events("failed")


@pytest.mark.slow
async def test_it_gets_no_secret_of_the_environment(monkeypatch):
    monkeypatch.setenv("CASERVER_CLUSTER_SECRET", "do-not-pass")
    async with running() as rig:
        environment = await asyncio.to_thread(Path(f"/proc/{await rig.start()}/environ").read_bytes)

    assert b"do-not-pass" not in environment


@pytest.mark.slow
@pytest.mark.parametrize("end", ["killed", "hangs"])
async def test_the_jobs_of_a_lost_child_are_done_by_the_server(end):
    async with running() as rig:
        pid = await rig.start()
        os.kill(pid, signal.SIGSTOP)
        checking = asyncio.gather(rig.checks.keys(CSRS), rig.checks.keys(CSRS[::-1]))
        await settle()
        assert not checking.done()

        if end == "killed":
            os.kill(pid, signal.SIGKILL)
        else:
            await rig.clock.advance(2 * PAUSE)

        assert await checking == [KEYS, KEYS[::-1]]
        await until(lambda: rig.events("failed"))
        assert rig.events("failed")[0]["error"] == {"killed": "it has ended with status -9"}.get(
            end, "it gave no answer in time"
        )
        assert (exists(pid), rig.process.takes(BUSY)) == (False, False)
        await rig.clock.advance(IDLE)
        assert await rig.start() != pid


@pytest.mark.slow
async def test_a_caller_that_leaves_does_not_shift_the_answers():
    async with running() as rig:
        pid = await rig.start()
        os.kill(pid, signal.SIGSTOP)
        leaving, staying = (asyncio.create_task(rig.checks.keys(each)) for each in (CSRS, CSRS[::-1]))
        await settle()
        leaving.cancel()
        await settle()
        os.kill(pid, signal.SIGCONT)

        assert await staying == KEYS[::-1]


@pytest.mark.slow
async def test_a_child_of_another_release_is_not_used(tmp_path, monkeypatch):
    async with running() as rig:
        await rig.start()  # like a server, this process has read its own release
    (tmp_path / "caserver-99.dist-info").mkdir()
    (tmp_path / "caserver-99.dist-info/METADATA").write_text("Name: caserver\nVersion: 99\n")
    monkeypatch.syspath_prepend(tmp_path)

    async with running() as rig:
        rig.process.takes(BUSY)
        await until(lambda: rig.events("failed"))

        assert "another release" in rig.events("failed")[0]["error"]
        assert await rig.checks.keys(CSRS) == KEYS


@pytest.mark.slow
async def test_it_starts_if_only_the_installation_knows_where_the_package_is(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [each for each in sys.path if Path(each or ROOT) != ROOT])
    async with running() as rig:
        rig.process.takes(BUSY)
        await until(lambda: rig.logs)

        assert not rig.events("failed")
