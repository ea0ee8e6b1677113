"""Runs one command of the operator, with limits for its time and its output. Input and output pass only through pipes.

The output is a secret, such as an opened cluster secret or a JWT.
"""

from __future__ import annotations

import os
import pwd
import resource
import selectors
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from io import FileIO
from typing import Any

from caserver.common.environment import SystemClock
from caserver.common.programs import directory_problem, missing_problem, start_problem
from caserver.common.text.complaints import complaint

OUTPUT_MAX = 64 << 10  # bytes; a secret that a TPM has sealed takes about 1 KiB
_POLL = 0.02  # seconds
_KILLED_WITHIN = 1.0  # seconds; a process that waits for a dead disk takes longer
_ENDING = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)  # SIGINT raises KeyboardInterrupt instead
_SERVICE_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"  # as systemd sets it
_WITHHELD = ("CASERVER_", "CONSUL_", "NOTIFY_SOCKET")  # variables with our secrets, or with the way to systemd


class NoOutput(Exception):
    """A command has failed. ``said`` is its standard error, without secrets."""

    def __init__(self, cause: str, said: str = "") -> None:
        super().__init__(cause)
        self.said = said


def run(
    command: Sequence[str],
    given: bytes,
    *,
    timeout: float,
    user: pwd.struct_passwd | None = None,
    is_cancelled: Callable[[], bool] = bool,
    is_secret: Callable[[str], bool] = lambda _: False,
) -> bytes:
    """Return the output of a command for the input ``given``; NoOutput. It blocks for at most ``timeout`` seconds.

    The command has no terminal. The programs that it has started end with it. ``complaint`` explains ``is_secret``.
    """
    _forbid_core_dumps()
    with _ending_later() as signals, ExitStack() as stack:
        (its_input, stdin), (stdout, its_output), (stderr, its_errors) = (_pipe(stack, user) for _ in range(3))
        try:
            process = subprocess.Popen(  # noqa: S603 - the operator's own command
                command, stdin=its_input, stdout=its_output, stderr=its_errors, start_new_session=True, **_as(user)
            )
        except OSError as exc:
            reason = (
                missing_problem(command[0]) or directory_problem(command[:1]) or start_problem(command[0], exc.errno)
            )
            raise NoOutput(f"cannot start: {reason or exc.strerror}") from None
        try:
            for each in (its_input, its_output, its_errors):
                each.close()
            received = {stdout: bytearray(), stderr: bytearray()}
            cause = _exchange(process, stdin, given, received, timeout, lambda: bool(signals) or is_cancelled())
        finally:
            _end(process)
    if code := 0 if cause else process.returncode:
        cause = f"failed with exit code {code}" if code > 0 else f"was ended by signal {-code}"
        if hint := directory_problem(command):
            cause += f" ({hint})"
    if cause or not received[stdout].strip():
        raise NoOutput(cause or "printed nothing", complaint(bytes(received[stderr]), is_secret))
    return bytes(received[stdout])


@contextmanager
def _ending_later() -> Iterator[list[int]]:
    """Collect the signals that would end this process, and raise them after the block.

    The command has its own session, so it would otherwise outlive us, with the secret and without a timeout.
    """
    caught: list[int] = []
    fatal = [each for each in _ENDING if signal.getsignal(each) == signal.SIG_DFL]
    try:
        for each in fatal:
            signal.signal(each, lambda number, _: caught.append(number))
    except ValueError:  # on another thread; its program handles the signals
        fatal = []
    try:
        yield caught
    finally:
        for each in fatal:
            signal.signal(each, signal.SIG_DFL)
        for number in caught:
            signal.raise_signal(number)


def _forbid_core_dumps() -> None:
    """Keep the secret in this process, and in the command, from reaching a disk after a crash."""
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))


def _pipe(stack: ExitStack, user: pwd.struct_passwd | None) -> tuple[FileIO, FileIO]:
    reading, writing = os.pipe()
    ends = stack.enter_context(FileIO(reading, "r")), stack.enter_context(FileIO(writing, "w"))
    if user is not None:
        os.fchown(reading, user.pw_uid, user.pw_gid)  # otherwise the command cannot open /dev/stdin
    return ends


def _as(user: pwd.struct_passwd | None) -> dict[str, Any]:
    """Return the arguments of ``Popen`` for a user. Another user gets none of our variables, which may be credentials."""
    if user is None:
        return {"cwd": "/", "env": {name: each for name, each in os.environ.items() if not name.startswith(_WITHHELD)}}
    return {
        "cwd": "/",
        "env": {"PATH": _SERVICE_PATH, "HOME": user.pw_dir, "USER": user.pw_name, "LOGNAME": user.pw_name},
        "user": user.pw_uid,
        "group": user.pw_gid,
        "extra_groups": os.getgrouplist(user.pw_name, user.pw_gid),
    }


def _exchange(
    process: subprocess.Popen[bytes],
    stdin: FileIO,
    given: bytes,
    received: dict[FileIO, bytearray],
    timeout: float,
    is_cancelled: Callable[[], bool],
) -> str:
    """Write the input and read the output until the process has ended; return why it was not awaited, if so."""
    clock, unsent = SystemClock(), bytearray(given)
    deadline = clock.monotonic() + timeout
    with selectors.DefaultSelector() as selector:
        os.set_blocking(stdin.fileno(), False)
        selector.register(stdin, selectors.EVENT_WRITE, stdin)
        for each in received:
            selector.register(each, selectors.EVENT_READ, each)
        while clock.monotonic() < deadline and not is_cancelled():
            # The end of the output proves nothing: a program in the background may keep the pipe open.
            has_ended = _has_ended(process)
            ready = [key.data for key, _ in selector.select(0 if has_ended else _POLL)]
            if has_ended and not ready:
                return ""
            for pipe in ready:
                if not (_send(pipe, unsent) if pipe is stdin else _receive(pipe, received[pipe])):
                    selector.unregister(pipe)
                    pipe.close()
            if max(map(len, received.values())) > OUTPUT_MAX:
                return f"printed more than {OUTPUT_MAX >> 10} KiB"
    return f"did not end within {timeout:g} s"


def _has_ended(process: subprocess.Popen[bytes]) -> bool:
    """Return whether the process has ended. It stays a zombie, so that its group keeps its number until ``_end``."""
    return os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None


def _send(pipe: FileIO, unsent: bytearray) -> bool:
    try:
        del unsent[: pipe.write(unsent) or 0]
    except BrokenPipeError:
        return False
    return bool(unsent)


def _receive(pipe: FileIO, received: bytearray) -> bool:
    piece = pipe.read(OUTPUT_MAX)
    received += piece
    return bool(piece)


def _end(process: subprocess.Popen[bytes]) -> None:
    with suppress(OSError):  # such as sudo, which only root can kill
        os.killpg(process.pid, signal.SIGKILL)
    with suppress(subprocess.TimeoutExpired):
        process.wait(_KILLED_WITHIN)
