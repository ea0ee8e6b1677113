"""Start servers by forking a process that has imported caserver: the imports take most of the time of a start.

The fork then runs ``python -m MODULE ARGUMENTS`` with its own session, environment and output, as a new process would.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import importlib
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Any

MODULES = ("caserver.cli", "caserver.config.agent_config", "caserver.agent.daemon", "caserver.node.channel")
PR_SET_PDEATHSIG = 1
MESSAGE_MAX = 1 << 17  # bytes
POLL = 0.01  # seconds between two questions whether a fork has ended


class Template:
    """The process that forks. It ends when this program closes it or dies, and the kernel then kills its forks."""

    def __init__(self, directory: Path, environ: Mapping[str, str]) -> None:
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-m", __name__], stdin=theirs, cwd=directory, env=environ, start_new_session=True
            )

    def start(self, arguments: Sequence[str], environ: Mapping[str, str], log: IO[bytes]) -> Fork:
        """Run a module; ``arguments`` begin with its name."""
        return Fork(self, self._ask({"arguments": arguments, "environ": environ}, log.fileno()))

    def reap(self, pid: int) -> int | None:
        """Return the exit code of a fork; None while it runs."""
        return self._ask({"reap": pid})

    def close(self) -> None:
        self._socket.close()
        self._process.wait()

    def _ask(self, message: Mapping[str, Any], *descriptors: int) -> Any:
        """Each answer has its own socket, so that no interrupted question leaves its answer to the next one."""
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with ours:
            with theirs:
                socket.send_fds(self._socket, [json.dumps(message).encode()], [theirs.fileno(), *descriptors])
            return json.loads(ours.recv(MESSAGE_MAX))


class Fork:
    """A running module, with the methods of ``subprocess.Popen``."""

    def __init__(self, template: Template, pid: int) -> None:
        self._template, self.pid = template, pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        if self.returncode is None:
            self.returncode = self._template.reap(self.pid)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        began = time.monotonic()
        while (code := self.poll()) is None:
            if timeout is not None and time.monotonic() - began > timeout:
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout)
            time.sleep(POLL)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _serve(requests: socket.socket) -> tuple[dict[str, Any], int]:
    """Answer requests, and exit after the last one. Only a fork returns, with its request and its log."""
    codes: dict[int, int] = {}
    while (received := socket.recv_fds(requests, MESSAGE_MAX, 2))[0]:
        request, (reply, *log) = json.loads(received[0]), received[1]
        with socket.socket(fileno=reply) as asking:
            if (pid := request.get("reap")) is not None:
                if pid not in codes and (found := os.waitpid(pid, os.WNOHANG))[0]:
                    codes[pid] = os.waitstatus_to_exitcode(found[1])
                answer = codes.get(pid)
            elif answer := os.fork():
                codes.pop(answer, None)  # the kernel gives a pid out again
                os.close(*log)
            else:
                return request, log[0]
            with contextlib.suppress(BrokenPipeError):
                asking.send(json.dumps(answer).encode())
    raise SystemExit


def _main() -> None:
    gc.disable()
    for module in MODULES:
        importlib.import_module(module)
    gc.freeze()  # a collection in a fork would copy all memory
    gc.enable()
    template = os.getpid()
    with socket.socket(fileno=0) as requests:
        request, log = _serve(requests)
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != template:
        return
    os.setsid()
    os.set_inheritable(os.open(os.devnull, os.O_RDONLY), True)  # the lowest free descriptor is standard input
    for output in (1, 2):
        os.dup2(log, output)
    os.close(log)
    os.environ.clear()
    os.environ.update(request["environ"])
    sys.argv = request["arguments"]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _main()
