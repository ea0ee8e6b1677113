"""Readiness messages and early reloads of the server and the workload agent under systemd."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.testkit.processes.cluster import LOOPBACK, ROOT, dies_with_us, free_ports, wait_for
from tests.testkit.processes.installed import UNIT
from tests.testkit.waiting import HANG_LIMIT

PROGRAMS = {"script": [str(Path(sys.executable).with_name("caserver"))], "module": [sys.executable, "-m", "caserver"]}


@contextmanager
def reloaded_early(command: list[str], **environ: str) -> Iterator[subprocess.Popen[str]]:
    """Start a program, and send SIGHUP as soon as it has imported the first module of its commands."""
    with subprocess.Popen(
        dies_with_us(command),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        cwd=ROOT,
        env={**os.environ, "PYTHONPROFILEIMPORTTIME": "1", **environ},
    ) as process:
        try:
            await_line(process, " caserver.cli.")
            process.send_signal(signal.SIGHUP)
            yield process
        finally:
            process.kill()


def await_line(process: subprocess.Popen[str], text: str) -> None:
    assert any(text in line for line in process.stdout or ()), f"exit code {process.wait()}"


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_server_reports_its_state_and_follows_an_early_reload(program: str, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    command = [*PROGRAMS[program], "agent", "-dev", f"-client={LOOPBACK}", f"-http-port={port}"]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(HANG_LIMIT)
        with reloaded_early(command, NOTIFY_SOCKET=systemd.getsockname()) as server:
            await_line(server, "settings reloaded")
            assert (UNIT["Type"], systemd.recv(100)) == ("notify", b"READY=1")
            socket.create_connection((LOOPBACK, port)).close()

            server.terminate()

            assert systemd.recv(100) == b"STOPPING=1"
            server.communicate(timeout=HANG_LIMIT)
            assert server.returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_workload_agent_follows_an_early_reload_and_logs_warnings(program: str, tmp_path: Path) -> None:
    (tmp_path / "A.HCL").touch()
    flags = [f"-config-file={tmp_path}", f"-http-addr=unix://{tmp_path}/none", "-service=web", f"-out={tmp_path}/web"]
    with reloaded_early([*PROGRAMS[program], "workload", *flags]) as agent:
        for text in ("A.HCL: skipped", "workload agent started", "A.HCL: skipped", "reloaded:"):
            await_line(agent, text)

        def is_open() -> bool | None:
            masks = re.findall(r"Sig(?:Blk|Ign):\s+(\w+)", Path(f"/proc/{agent.pid}/status").read_text())
            return [int(mask, 16) & 1 << signal.SIGHUP - 1 for mask in masks] == [0, 0] or None

        # Its commands would inherit a blocked or ignored signal. The C library blocks all while it starts a thread.
        wait_for("SIGHUP to be neither blocked nor ignored", is_open)
