"""A child process that verifies signatures for a busy leader, on another core.

It runs only under load, and gets no secret: neither a key nor the environment. Each job and each answer is one line that
begins with its number. The child ends with its input, so it never outlives the server.
"""

from __future__ import annotations

import asyncio
import os
import sys
from contextlib import suppress

import structlog

from caserver.common.awaiting import first, within
from caserver.common.environment import Clock, release
from caserver.server.authority.leaves.checks import answer

BUSY = 400  # checks within a second that start the child
IDLE = 60.0  # seconds below BUSY that end it, and seconds between a failure and the next start
PAUSE = 0.5  # seconds between two looks at the jobs; a hanging child delays a leaf by at most two
START_DEADLINE = 30.0  # seconds
_PASSED = ("LD_LIBRARY_PATH", "PYTHONHOME", "OPENSSL_CONF", "OPENSSL_MODULES")  # variables that the child may need

_log = structlog.get_logger("caserver.agent")


class CheckProcess:
    """Implements ``Checker``; ``run`` starts and ends the child."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._is_busy = asyncio.Event()
        self._checks, self._second = 0, 0
        self._child: asyncio.subprocess.Process | None = None  # while it takes jobs
        self._asked: dict[bytes, asyncio.Future[bytes | None]] = {}
        self._jobs = 0

    def takes(self, checks: int) -> bool:
        """Count the checks, and return whether the child runs."""
        second = int(self._clock.monotonic())
        self._checks, self._second = checks + (self._checks if second == self._second else 0), second
        if self._checks >= BUSY:
            self._is_busy.set()
        return self._child is not None

    async def ask(self, job: bytes) -> bytes | None:
        """Return the answer of the child; None if it has ended, or hangs."""
        child = self._child
        if child is None or child.stdin is None or child.stdin.is_closing():
            return None
        self._jobs += 1
        number = b"%d" % self._jobs
        answered = self._asked[number] = asyncio.Future[bytes | None]()
        child.stdin.write(b"%b %b\n" % (number, job))
        try:
            return await answered
        finally:
            del self._asked[number]

    async def run(self) -> None:
        """Run a child whenever there is enough work for it, until cancelled."""
        while True:
            await self._is_busy.wait()
            try:
                await self._run_child()
            except (OSError, EOFError, ValueError) as exc:  # TimeoutError is an OSError
                _log.warning(
                    "the check process failed; the server checks signatures itself", error=str(exc) or "timeout"
                )
                await self._clock.sleep(IDLE)
            self._is_busy.clear()

    async def _run_child(self) -> None:
        pipe, environment = asyncio.subprocess.PIPE, {name: os.environ[name] for name in _PASSED if name in os.environ}
        environment["PYTHONPATH"] = os.pathsep.join(sys.path)
        command = (sys.executable, "-P", "-m", __name__)
        # In its own session, it does not get the signals of the server's terminal.
        child = await asyncio.create_subprocess_exec(
            *command, stdin=pipe, stdout=pipe, env=environment, start_new_session=True
        )
        try:
            if (await within(self._clock, START_DEADLINE, _line(child))).decode() != release():
                raise ValueError("another release is installed now; restart this server")
            _log.info("started the check process", pid=child.pid)
            self._child = child
            await first(self._take_answers(child), self._until_idle())
        finally:
            self._child = None
            for answered in self._asked.values():
                if not answered.done():
                    answered.set_result(None)
            with suppress(ProcessLookupError):
                child.kill()
            await child.wait()

    async def _take_answers(self, child: asyncio.subprocess.Process) -> None:
        while True:
            number, _, result = (await _line(child)).partition(b" ")
            if (answered := self._asked.get(number)) is not None and not answered.done():
                answered.set_result(result)

    async def _until_idle(self) -> None:
        """Return when the load has been low for a long time; TimeoutError if a job waits during a whole pause."""
        idle = 0.0
        while idle < IDLE:
            waiting = set(self._asked)
            self._is_busy.clear()
            await self._clock.sleep(PAUSE)
            if not waiting.isdisjoint(self._asked):
                raise TimeoutError("it gave no answer in time")
            idle = 0.0 if self._is_busy.is_set() else idle + PAUSE


async def _line(child: asyncio.subprocess.Process) -> bytes:
    line = b"" if child.stdout is None else await child.stdout.readline()
    if not line.endswith(b"\n"):
        raise EOFError(f"it has ended with status {await child.wait()}")
    return line[:-1]


def serve() -> None:
    """Answer jobs until the input ends. This is the child."""
    output = sys.stdout.buffer
    with suppress(BrokenPipeError):
        output.write(release().encode() + b"\n")
        output.flush()
        for line in sys.stdin.buffer:
            number, _, job = line.partition(b" ")
            output.write(b"%b %b\n" % (number, answer(job)))
            output.flush()
    os._exit(0)  # without a further flush, which fails if the server is gone


if __name__ == "__main__":
    serve()
