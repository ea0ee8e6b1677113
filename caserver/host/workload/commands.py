"""Run the commands that let services read their new files, such as ``nginx -s reload``.

One command runs at a time. Equal commands of several services run once. A command that fails is repeated until it succeeds.
Two runs of a command are some seconds apart: HAProxy, for one, ignores a signal that comes while it still follows the last.
A check ends that pause if it has verified the program since the last run, and would notice the loss of the next signal.

A restart is the command for changed roots. The program then reads all its files, so it needs no reload for earlier changes.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import re
import signal
import subprocess
import sys
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass

import structlog

from caserver.common.awaiting import shielded, wait_at_most, within
from caserver.common.backoff import Backoff
from caserver.common.environment import Clock, SystemClock
from caserver.common.holder_times import COMMAND_TIMEOUT, PAUSE
from caserver.common.programs import shown_command, start_problem

Command = tuple[str, ...]

RETRY = (5.0, 15.0)  # seconds until the first and the last repetition; doubled each time
# A command runs at most BURST times in BURST_TIME seconds. It may be a restart, and systemd refuses a sixth start in that time.
BURST, BURST_TIME = 4, 10.0
# Commands for one unit of systemd, or for one process. Any other command may also reload a program that no check sees.
_OF_ONE_PROGRAM = re.compile(
    r"""(\S*/)?(
        systemctl\ (reload|(try-)?reload-or-restart)\ [\w@:.-]+(?<!\.target)
        | nginx(\ \S+)*\ -s\ reload(\ \S+)*
        | pkill\ -\w+\ -F\ \S+
    )""",
    re.VERBOSE,
)

_log = structlog.get_logger("caserver.workload")


@dataclass(slots=True, eq=False)
class _Reload:
    command: Command
    service: str
    at: float  # monotonic; the earliest time
    turn: float  # monotonic; of this host within the spread, or minus infinity
    done: Callable[[], None]
    has_failed: bool = False


@dataclass(slots=True)
class _Restart:
    command: Command
    change: str
    at: float  # monotonic; the latest time, or infinity while it runs
    done: Callable[[], None]
    has_failed: bool = False


@dataclass(slots=True)
class Progress:
    """The state of the commands for which one service waits. Times are monotonic."""

    busy_since: float | None  # of the command that runs now; all others wait for it
    has_failed: bool = False
    restart_at: float | None = None


class Commands:
    """The commands that have to run."""

    def __init__(
        self, clock: Clock, execute: Callable[[Command], Awaitable[str]], on_change: Callable[[], object] = lambda: None
    ) -> None:
        """``execute`` runs a command and returns why it failed, or an empty text. ``on_change`` concerns ``progress``."""
        self._clock, self._on_change = clock, on_change
        self._busy_since: float | None = None
        self._execute = execute
        self._reloads: list[_Reload] = []
        self._restarts: dict[str, _Restart] = {}  # by service
        self._tried: dict[Command, Backoff] = {}  # those that run or have failed
        self._ready_since: Mapping[Command, float] = {}  # see ``note_ready``
        self._ends = defaultdict[Command, deque[float]](lambda: deque([-math.inf] * BURST, BURST))  # of the last runs
        self._added = asyncio.Event()
        # The restarts, and the commands with a turn, that ``run_once`` has run.
        self.restarted_once: set[Command] = set()

    @property
    def waiting(self) -> tuple[Command, ...]:
        """The commands that have not succeeded yet, without those that wait for their turn."""
        now = self._clock.monotonic()
        restarts = [each.command for each in self._restarts.values() if each.at <= now or each.command in self._tried]
        return tuple(dict.fromkeys(restarts + [command for command, turn in self._turns().items() if turn <= now]))

    def progress(self) -> dict[str, Progress]:
        """Return the services that wait for a command."""
        found = {
            service: Progress(self._busy_since, each.has_failed, None if each.at == math.inf else each.at)
            for service, each in self._restarts.items()
        }
        turns = {command: turn for command, turn in self._turns().items() if turn > -math.inf}
        for reload in self._reloads:
            own = Progress(self._busy_since, restart_at=turns.get(reload.command))
            found.setdefault(reload.service, own).has_failed |= reload.has_failed
        return found

    def _turns(self) -> dict[Command, float]:
        """Return the earliest turn of each reload. No later change, and no other service, may delay it until a leaf expires."""
        turns: dict[Command, float] = {}
        for reload in self._reloads:
            turns[reload.command] = min(reload.turn, turns.get(reload.command, math.inf))
        return turns

    def keep(self, commands: Collection[Command]) -> None:
        """Drop the commands that the settings do not have any more."""
        self._reloads = [each for each in self._reloads if each.command in commands]
        self._restarts = {service: each for service, each in self._restarts.items() if each.command in commands}
        self._tried = {each: backoff for each, backoff in self._tried.items() if each in commands}

    def add(
        self, command: Command, done: Callable[[], None], *, service: str = "", delay: float = 0.0, turn_in: float = 0.0
    ) -> None:
        """Run a command when the latest ``delay`` of each service is over, and call ``done`` when it has succeeded.

        It also waits ``turn_in`` seconds for the turn of this host, unless an earlier turn is planned.
        """
        turn = self._clock.monotonic() + turn_in if turn_in else -math.inf
        if turn_in and turn + 1 < self._turns().get(command, math.inf):
            _log.info(
                "command waits for its turn", service=service, command=shown_command(command), run_after=round(turn_in)
            )
        at = self._clock.monotonic() + delay
        for each in self._reloads:
            if each.command == command and (each.service == service or command in self._tried):
                each.at = at
        self._reloads.append(_Reload(command, service, at, turn, done))
        self._added.set()
        self._on_change()

    def restart(self, command: Command, done: Callable[[], None], *, service: str, change: str, delay: float) -> None:
        """Run a command once for a ``change`` of the roots: after ``delay``, unless an earlier run is planned."""
        now, before = self._clock.monotonic(), self._restarts.get(service)
        at = min(now + delay, before.at if before else math.inf)
        if before is None or before.change != change:
            _log.info(
                "roots changed", service=service, command=shown_command(command), run_after=max(0, round(at - now))
            )
        self._restarts[service] = _Restart(command, change, at, done, before is not None and before.has_failed)
        self._added.set()
        self._on_change()

    def note_ready(self, since: Mapping[Command, float]) -> None:
        """Note since when the programs of each command are ready for a run; monotonic. A time after its last run ends its pause.

        A script keeps its pause. For example, it reloads nginx and HAProxy, and the check sees only nginx. HAProxy would lose
        the next signal unnoticed, and keep a withdrawn root.
        """
        ready = {command: at for command, at in since.items() if _OF_ONE_PROGRAM.fullmatch(" ".join(command))}
        if ready != self._ready_since:
            self._ready_since = ready
            self._added.set()

    def _free_at(self, command: Command) -> float:
        """Return when a command may run again; monotonic."""
        ends = self._ends[command]
        is_ready = self._ready_since.get(command, -math.inf) >= ends[-1]
        return max(ends[0] + BURST_TIME, -math.inf if is_ready else ends[-1] + PAUSE)

    async def run(self) -> None:
        """Run the commands when they are due, until cancelled."""
        while True:
            if command := await self._next():
                await self.run_one(command)
            else:
                await self._added.wait()

    async def run_once(self) -> bool:
        """Run the commands when they are due, but repeat none that fails; return whether all succeeded."""
        failed: list[Command] = []
        while command := await self._next(without=failed):
            self.restarted_once |= {each.command for each in self._restarts.values() if each.command == command}
            if self._turns().get(command, -math.inf) > -math.inf:
                self.restarted_once.add(command)
            if not await self.run_one(command):
                failed.append(command)
        return not failed

    async def _next(self, without: Collection[Command] = ()) -> Command | None:
        """Wait until a command is due, and prefer a restart; None if no command is left."""
        while True:
            self._added.clear()
            now = self._clock.monotonic()
            reloads = self._turns()
            for reload in self._reloads:
                reloads[reload.command] = max(reload.at, reloads[reload.command])
            wanted = [*((each.command, each.at) for each in self._restarts.values()), *reloads.items()]
            due = [(each, max(at, now, self._free_at(each))) for each, at in wanted if each not in without]
            if not due:
                return None
            command, at = min(due, key=lambda each: each[1])
            if at <= now:
                return command
            await wait_at_most(self._clock, at - now, self._added.wait())

    async def run_one(self, command: Command) -> bool:
        """Run a waiting command; return whether it succeeded."""
        # The files may change again in the meantime; this run counts only for what is known now.
        restarts = {service: each for service, each in self._restarts.items() if each.command == command}
        reloads = [each for each in self._reloads if each.command == command or each.service in restarts]
        for restart in restarts.values():
            restart.at = math.inf
        backoff = self._tried.setdefault(command, Backoff(*RETRY))
        self._busy_since = self._clock.monotonic()
        self._on_change()
        problem = await self._execute(command)
        self._busy_since = None
        self._on_change()  # its readers run after this call has ended
        self._ends[command].append(self._clock.monotonic())
        if problem:
            self._postpone(command, pause := backoff.next())
            _log.warning("command failed", command=shown_command(command), problem=problem, retry_after=pause)
            return False
        _log.info("command succeeded", command=shown_command(command))
        self._tried.pop(command, None)
        for reload in reloads:
            reload.done()
        self._reloads = [each for each in self._reloads if each not in reloads]
        for service, restart in restarts.items():
            restart.done()
            if self._restarts.get(service, restart).change == restart.change:
                self._restarts.pop(service, None)
        return True

    def _postpone(self, command: Command, pause: float) -> None:
        pending: list[_Reload | _Restart] = [*self._reloads, *self._restarts.values()]
        for each in pending:
            if each.command == command:
                each.at, each.has_failed = self._clock.monotonic() + pause, True


async def execute(command: Command, limit: float = COMMAND_TIMEOUT) -> str:
    """Run a program without a shell and without input; return why it failed, or an empty text.

    Its output goes to standard error. After the timeout, or if this call is cancelled, it is killed together with the programs
    that it has started.
    """
    starting = asyncio.ensure_future(
        asyncio.create_subprocess_exec(*command, stdin=subprocess.DEVNULL, stdout=sys.stderr, start_new_session=True)
    )
    try:
        process = await shielded(starting)
    except asyncio.CancelledError:  # if the start were cancelled, asyncio would kill the program without its children
        with contextlib.suppress(OSError, ValueError):
            await _kill(await starting)
        raise
    except OSError as exc:
        return start_problem(command[0], exc.errno) or str(exc)
    except ValueError as exc:
        return str(exc)
    try:
        code = await within(SystemClock(), limit, process.wait())
    except TimeoutError:
        return f"it did not end within {limit:g} s"
    finally:
        await _kill(process)
    if not code:
        return ""
    cause = start_problem(command[0])  # env starts, and only then misses the interpreter
    return f"exit code {code}" + (cause and f": {cause}")


async def _kill(process: asyncio.subprocess.Process) -> None:
    """Kill a program that still runs, together with the programs that it has started."""
    if process.returncode is None:
        with contextlib.suppress(OSError):  # such as sudo, which only root can kill
            os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
