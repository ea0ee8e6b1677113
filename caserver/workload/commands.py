"""Run the commands that let services read their new files, such as ``nginx -s reload``.

One command runs at a time. Equal commands of several services run once. A command that fails is repeated until it succeeds.
Two runs of a command are some seconds apart: HAProxy, for one, ignores a signal that comes while it still follows the last.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field

import structlog

from caserver.backoff import Backoff
from caserver.environment import Clock, SystemClock, wait_at_most, within

Command = tuple[str, ...]

TIMEOUT = 30.0  # seconds for one run
_PAUSE = 5.0  # seconds between the end of a run and the next one
_RETRY = (5.0, 300.0)  # seconds until the first and the last repetition; doubled each time

_log = structlog.get_logger("caserver.workload")


@dataclass(slots=True)
class _Waiting:
    at: float = 0.0  # monotonic
    delays: dict[str, float] = field(default_factory=dict)  # service -> monotonic end of its delay
    backoff: Backoff = field(default_factory=lambda: Backoff(*_RETRY))
    done: list[Callable[[], None]] = field(default_factory=list)


class Commands:
    """The commands that have to run."""

    def __init__(self, clock: Clock, execute: Callable[[Command], Awaitable[str]]) -> None:
        """``execute`` runs a command and returns why it failed, or an empty text."""
        self._clock = clock
        self._execute = execute
        self._waiting: dict[Command, _Waiting] = {}
        self._free: dict[Command, float] = {}  # monotonic; when a command may run again
        self._added = asyncio.Event()

    @property
    def waiting(self) -> tuple[Command, ...]:
        """The commands that have not succeeded yet."""
        return tuple(self._waiting)

    def keep(self, commands: Collection[Command]) -> None:
        """Drop the commands that the settings do not have any more."""
        self._waiting = {each: waiting for each, waiting in self._waiting.items() if each in commands}

    def add(self, command: Command, done: Callable[[], None], *, service: str = "", delay: float = 0.0) -> None:
        """Run a command when the latest ``delay`` of each service is over, and call ``done`` when it has succeeded."""
        waiting = self._waiting.setdefault(command, _Waiting())
        waiting.delays[service] = self._clock.monotonic() + delay
        waiting.at = max(waiting.delays.values())
        waiting.done.append(done)
        self._added.set()

    async def run(self) -> None:
        """Run the commands when they are due, until cancelled."""
        while True:
            self._added.clear()
            command = min(self._waiting, key=self._due, default=None)
            if command is None:
                await self._added.wait()
            elif (pause := self._due(command) - self._clock.monotonic()) > 0:
                await wait_at_most(self._clock, pause, self._added.wait())
            else:
                await self.run_one(command)

    def _due(self, command: Command) -> float:
        return max(self._waiting[command].at, self._free.get(command, 0.0))

    async def run_one(self, command: Command) -> bool:
        """Run a waiting command; return whether it succeeded."""
        waiting = self._waiting[command]
        done, waiting.done = waiting.done, []  # the files may change again in the meantime
        problem = await self._execute(command)
        self._free[command] = self._clock.monotonic() + _PAUSE
        if not problem:
            _log.info("command succeeded", command=shlex.join(command))
            for each in done:
                each()
            waiting.backoff.reset()
            if command in self._waiting and not self._waiting[command].done:
                del self._waiting[command]
            return True
        pause = waiting.backoff.next()
        waiting.done[:0] = done
        waiting.at = self._clock.monotonic() + pause
        _log.warning("command failed", command=shlex.join(command), problem=problem, retry_after=pause)
        return False


async def execute(command: Command, limit: float = TIMEOUT) -> str:
    """Run a program without a shell and without input; return why it failed, or an empty text.

    Its output goes to standard error. After the timeout, or if this call is cancelled, it is killed together with the programs
    that it has started.
    """
    try:
        process = await asyncio.create_subprocess_exec(
            *command, stdin=subprocess.DEVNULL, stdout=sys.stderr, start_new_session=True
        )
    except (OSError, ValueError) as exc:
        return str(exc)
    try:
        code = await within(SystemClock(), limit, process.wait())
    except TimeoutError:
        return f"it did not end within {limit:g} s"
    finally:
        if process.returncode is None:
            with contextlib.suppress(OSError):  # such as sudo, which only root can kill
                os.killpg(process.pid, signal.SIGKILL)
                await process.wait()
    return f"exit code {code}" if code else ""
