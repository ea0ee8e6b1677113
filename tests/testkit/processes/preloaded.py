"""Start servers, agents and commands by forking a process that has imported caserver: the imports take most of a start.

A fork runs ``python -m MODULE ARGUMENTS`` with its own session, environment and output. Its hash seed, umask and resource
limits are those of its template. Each release has its own templates. A template hides faults of imports, so
``tests/e2e/start_up_test.py`` starts new interpreters.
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
import threading
import time
from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Any

MODULES = (
    "caserver.cli.dispatch",
    "caserver.cli.programs.server_config",
    "caserver.server.daemon.daemon",
    "caserver.server.node.channel",
    *(f"caserver.server.providers.vault.{name}" for name in ("cleanup", "provider", "session")),
    "caserver.host.workload.process",
    "encodings.idna",
)
# Another release has only some of these modules.
OTHER_MODULES = (
    *MODULES,
    "caserver.cli",
    "caserver.agent.daemon",
    "caserver.node.channel",
    "caserver.workload.process",
)
RELEASE = ("PYTHONPATH", "PYTHONSAFEPATH")  # the variables that choose a release
READ_AT_START = ("PYTHON", "LD_", "OPENSSL_", "LANG", "LC_", "TZ")  # by the interpreter and its libraries
PR_SET_PDEATHSIG = 1
MESSAGE_MAX = 1 << 17  # bytes
POLL = 0.01  # seconds between two checks whether a fork has ended; only its template can wait for it
TEMPLATES = 3  # used in turn, so that the servers of a cluster have different hash seeds


class Templates:
    """Starts the templates of a release with its first fork, and replaces those that have ended."""

    def __init__(self) -> None:
        self._waiting = defaultdict[tuple[str | None, ...], deque[Template]](deque)  # by release
        self._lock = threading.Lock()
        self._usual = dict(os.environ)

    def can_fork(self, environ: Mapping[str, str]) -> bool:
        """Return whether a process with these variables would start like a template."""
        changed = {name for name, _ in environ.items() ^ self._usual.items()} - {*RELEASE, "PYTHONUNBUFFERED"}
        return not any(name.startswith(READ_AT_START) for name in changed)

    def start(
        self,
        arguments: Sequence[str],
        directory: Path,
        environ: Mapping[str, str],
        output: IO[bytes],
        errors: IO[bytes],
    ) -> Fork:
        """Run a module; ``arguments`` begin with its name."""
        release = tuple(map(environ.get, RELEASE))
        with self._lock:
            waiting = self._waiting[release] = deque(each for each in self._waiting[release] if not each.has_ended())
            while len(waiting) < (1 if _is_other_release(environ) else TEMPLATES):
                waiting.append(Template(directory, environ))
            waiting.rotate()
            template = waiting[0]
        pid = template.ask({"arguments": arguments, "environ": environ}, output.fileno(), errors.fileno())
        return Fork(template, pid)

    def close(self) -> None:
        for waiting in self._waiting.values():
            for template in waiting:
                template.close()


def _is_other_release(environ: Mapping[str, str]) -> bool:
    return "PYTHONSAFEPATH" in environ


class Template:
    """The process that forks. It ends when this program closes it or dies, and the kernel then kills its forks."""

    def __init__(self, directory: Path, environ: Mapping[str, str]) -> None:
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-u", __file__], stdin=theirs, cwd=directory, env=environ, start_new_session=True
            )

    def has_ended(self) -> bool:
        return self._process.returncode is not None

    def close(self) -> int:
        """End the process, and return its exit code."""
        self._socket.close()
        return self._process.wait()

    def ask(self, request: Mapping[str, Any], *descriptors: int) -> Any:
        """Send a request and return its answer; ChildProcessError if the template has ended."""
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)  # an interrupted request leaves no stale answer
        with ours, contextlib.suppress(OSError):
            with theirs:
                socket.send_fds(self._socket, [json.dumps(request).encode()], [theirs.fileno(), *descriptors])
            if answer := ours.recv(MESSAGE_MAX):
                return json.loads(answer)
        raise ChildProcessError(f"the template ended with exit code {self.close()}; see standard error")


class Fork:
    """A running module, with some methods of ``subprocess.Popen``."""

    def __init__(self, template: Template, pid: int) -> None:
        self._template, self.pid = template, pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        if self.returncode is None:
            try:
                self.returncode = self._template.ask({"reap": self.pid})
            except ChildProcessError:
                self.returncode = -signal.SIGKILL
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


def _serve(requests: socket.socket) -> tuple[dict[str, Any], list[int]]:
    """Answer requests, and exit after the last one. Only a fork returns, with its request and its two outputs."""
    codes: dict[int, int] = {}
    while (received := socket.recv_fds(requests, MESSAGE_MAX, 3))[0]:
        request, (reply, *outputs) = json.loads(received[0]), received[1]
        with socket.socket(fileno=reply) as asking:
            if (pid := request.get("reap")) is not None:
                if pid not in codes and (found := os.waitpid(pid, os.WNOHANG))[0]:
                    codes[pid] = os.waitstatus_to_exitcode(found[1])
                answer = codes.get(pid)
            elif answer := os.fork():
                codes.pop(answer, None)  # the kernel reuses pids
                for output in outputs:
                    os.close(output)
            else:
                return request, outputs
            with contextlib.suppress(BrokenPipeError):
                asking.send(json.dumps(answer).encode())
    raise SystemExit


def _preload() -> None:
    """Import the modules, and fill the caches that are equal in all servers."""
    from caserver.common.environment import release
    from caserver.errors import InvalidRequest
    from caserver.server.node.frames import decode_answer, decode_request

    for module in MODULES:
        importlib.import_module(module)
    release()
    for decode in (decode_request, decode_answer):
        with contextlib.suppress(InvalidRequest):
            decode(b"")  # the first call builds the decoder


def _preload_other_release() -> None:
    for module in OTHER_MODULES:
        # Look at the files: the import of a missing module would find that of this release.
        path = Path(os.environ["PYTHONPATH"], *module.split("."))
        if path.is_dir() or path.with_suffix(".py").exists():
            importlib.import_module(module)


def _main() -> None:
    gc.disable()
    if _is_other_release(os.environ):
        _preload_other_release()
    else:
        sys.path.insert(0, str(Path.cwd()))  # as with ``python -m``
        _preload()
    gc.freeze()  # a collection in a fork would copy all memory
    gc.enable()
    template = os.getpid()
    with socket.socket(fileno=0) as requests:
        request, outputs = _serve(requests)
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != template:
        return
    os.setsid()
    os.set_inheritable(os.open(os.devnull, os.O_RDONLY), True)  # the lowest free descriptor is standard input
    for standard, output in enumerate(outputs, 1):
        os.dup2(output, standard)
        os.close(output)
    os.environ.clear()
    os.environ.update(request["environ"])
    sys.argv = request["arguments"]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _main()
