"""A real ``caserver workload`` process, which says through ``NOTIFY_SOCKET`` when it is ready."""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.testkit.processes.cluster import WITHOUT_RICH, Process, agent_command, dies_with_us, spawn
from tests.testkit.waiting import HANG_LIMIT


class WorkloadAgent:
    """The process, its log and its messages to the service manager. As a context manager it ends the process."""

    def __init__(
        self, directory: Path, *arguments: str, environ: Mapping[str, str] | None = None, program: Path | None = None
    ) -> None:
        """``program`` is an installed caserver that runs instead."""
        self._command = [str(program)] if program else agent_command()
        self.arguments = arguments
        given = {**os.environ, **WITHOUT_RICH, "INVOCATION_ID": None, **(environ or {})}  # no systemd runs this process
        self._environ = {name: value for name, value in given.items() if value is not None}
        self.log_file = directory / "workload.log"
        self._notices = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._notices.bind(os.fspath(directory / "notify"))
        self._notices.settimeout(HANG_LIMIT)
        self._process: Process | None = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill()
        self._notices.close()
        if error is not None:
            error.add_note(self.log)

    @property
    def log(self) -> str:
        return self.log_file.read_text(errors="replace")

    @property
    def process(self) -> Process:
        assert self._process is not None
        return self._process

    def start(self) -> None:
        """Start the process, and wait until it is ready."""
        self.launch()
        self.await_notice("READY=1")

    def launch(self) -> None:
        with self.log_file.open("ab") as log:
            command = dies_with_us([*self._command, "workload", *self.arguments])
            self._process = spawn(command, {**self._environ, "NOTIFY_SOCKET": self._notices.getsockname()}, log, log)

    def await_notice(self, notice: str) -> None:
        while self._notices.recv(4096).decode() != notice:
            pass

    def reload(self) -> None:
        self.process.send_signal(signal.SIGHUP)

    def kill(self) -> None:
        """Send SIGKILL."""
        self.process.kill()
        self.process.wait()

    def stop(self) -> int:
        """Send SIGTERM and return the exit code."""
        self.process.terminate()
        return self.process.wait(timeout=HANG_LIMIT)


def host(directory, *flags):
    directory.mkdir(exist_ok=True)
    (directory / "notify").unlink(missing_ok=True)
    flags = flags or (f"-join-file={directory}.join", f"-state-dir={directory}/state")
    return WorkloadAgent(directory, *flags, "-service=web", f"-out={directory}/web")
