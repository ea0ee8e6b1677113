"""Runs the children that load the module. A child that hangs is killed, and the next job starts another one.

Each key that signs has a child of its own, and so has every other job. So the problem of one key does not affect
another one, a module that caches the list of its objects sees a new key, and only the device limits what runs at a time.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import signal
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import nullcontext, suppress
from importlib.util import find_spec
from pathlib import Path

import msgspec

from caserver.common.awaiting import wait_at_most
from caserver.common.environment import Clock, Entropy, Workers
from caserver.common.memory_file import file_in_memory
from caserver.errors import ProviderUnavailable
from caserver.remedies import outside
from caserver.server.config.device_settings import DeviceSettings
from caserver.server.providers.pkcs11.jobs import Job, Login, Result, Sign
from caserver.server.providers.pkcs11.output import last_words
from caserver.server.providers.pkcs11.pin import Pin, failure_of
from caserver.server.providers.pkcs11.timeouts import Timeouts
from caserver.server.providers.ports import Sharers

IDLE = 20.0  # seconds without a signature after which a child ends
_LEAVE = 2.0  # seconds in which a child may close its session
_SECRET_VARIABLES = ("CASERVER_", "CONSUL_", "VAULT_", "BAO_")  # the module gets all others, because vendors use some
_decode = msgspec.json.Decoder(Result).decode

_Ask = Callable[[Login], Awaitable[Result]]


class ModuleProcesses:
    """Implements ``Module`` and ``SharedDevice`` with children."""

    def __init__(
        self,
        settings: DeviceSettings,
        *,
        data_dir: Path | None,
        environ: Mapping[str, str],
        clock: Clock,
        entropy: Entropy,
        workers: Workers,
    ) -> None:
        self._pin = Pin(settings, data_dir, entropy)
        self._environ = {name: value for name, value in environ.items() if not name.startswith(_SECRET_VARIABLES)}
        self._environ["PYTHONPATH"] = os.pathsep.join(sys.path)
        self._clock, self._workers = clock, workers
        self._one_login = asyncio.Lock()  # so that a wrong PIN is tried once
        self._signers: dict[tuple[str, bytes], _Child] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._timeouts = Timeouts(settings, clock, self._others_made_key)
        self._login_timeout, self.key_timeout = settings.login_timeout, settings.key_timeout
        self.sharers: Sharers | None = None

    @property
    def key_made_ago(self) -> float:
        """Seconds since this server was last making a key; 0 while it does."""
        return self._timeouts.key_made_ago

    async def refusal(self) -> bytes:
        """Return the record of a PIN that the token has refused to this server; empty if there is none."""
        return await self._workers.run(self._pin.refusal)

    async def run(self, jobs: Sequence[Job]) -> list[Result]:
        """Return the results of jobs for one key; without a job, only log in."""
        child = self._child_for(jobs)
        was_ready = child.is_ready
        try:
            return await child.run(jobs)
        except ProviderUnavailable:
            if child.has_hung or not was_ready:
                raise
        return await self._child_for(jobs).run(jobs)  # the device may have ended the session

    async def close(self) -> None:
        """End all children."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _child_for(self, jobs: Sequence[Job]) -> _Child:
        key = (jobs[0].label, jobs[0].public_key) if jobs and isinstance(jobs[0], Sign) else None
        if key in self._signers and not self._signers[key].has_ended:
            return self._signers[key]
        if find_spec("pkcs11") is None:
            raise ProviderUnavailable("python-pkcs11 is not installed").with_remedy(
                outside("install caserver with its extra: caserver[pkcs11]")
            )
        child = _Child(self._clock, self._timeouts, idle=IDLE if key else 0.0)
        task = asyncio.get_running_loop().create_task(child.serve(self._environ, self._log_in))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if key is not None:
            self._signers = {name: each for name, each in self._signers.items() if not each.has_ended} | {key: child}
        return child

    async def _log_in(self, ask: _Ask) -> None:
        async with self._one_login:
            pin = await self._workers.run(self._pin.read)
            wait, is_new = 2 * self._login_timeout, self._pin.is_new(pin)
            async with (
                self.sharers.login_turn(wait, is_new_pin=is_new) if self.sharers else nullcontext({}) as refusals
            ):
                login = await self._workers.run(self._pin.login, pin, refusals)
                await self._workers.run(self._pin.note, login, await ask(login))

    async def _others_made_key(self, seconds: float) -> bool:
        return self.sharers is not None and await self.sharers.made_key_within(seconds)


class _Child:
    """One process. It gets jobs as they come, and answers them in order."""

    def __init__(self, clock: Clock, timeouts: Timeouts, *, idle: float) -> None:
        self._clock, self._timeouts, self._idle = clock, timeouts, idle
        self._process: asyncio.subprocess.Process | None = None
        self._waiting: deque[tuple[Sequence[Job], asyncio.Future[list[Result]]]] = deque()
        self._has_work = asyncio.Event()
        self._output: int | None = None  # the file into which it prints
        self._pin = ""
        self.is_ready = False  # it has logged in
        self.has_hung = False  # another attempt would take as long
        self.has_ended = False

    async def run(self, jobs: Sequence[Job]) -> list[Result]:
        answer = asyncio.Future[list[Result]]()
        self._waiting.append((jobs, answer))
        self._has_work.set()
        if self.is_ready:
            self._send(jobs)
        return await answer

    async def serve(self, environ: Mapping[str, str], log_in: Callable[[_Ask], Awaitable[None]]) -> None:
        """Start the process, and pass its answers on, until it fails or is idle."""
        failure, pipe = ProviderUnavailable("this server stops"), asyncio.subprocess.PIPE
        try:
            command = (sys.executable, "-P", "-m", f"{__package__}.module")
            self._output = file_in_memory("output of the module")
            fcntl.fcntl(self._output, fcntl.F_SETFL, os.O_APPEND)
            # In its own session, it does not get the signals of the server's terminal.
            self._process = await asyncio.create_subprocess_exec(
                *command, stdin=pipe, stdout=pipe, stderr=self._output, env=environ, start_new_session=True
            )
            await log_in(self._ask)
            self.is_ready = True
            self._send([job for jobs, _ in self._waiting for job in jobs])
            await self._pass_answers()
        except OSError as exc:
            failure = ProviderUnavailable(f"the process for the module does not start: {exc}")
        except ProviderUnavailable as exc:
            failure = exc
        finally:
            self.has_ended = True
            for _, answer in self._waiting:
                if not answer.done():
                    answer.set_exception(failure)
            if self._output is not None:
                os.close(self._output)
            await self._end()

    async def _pass_answers(self) -> None:
        while self._waiting:
            jobs, answer = self._waiting[0]
            results = []
            for job in jobs:
                results.append(result := await self._result(job))
                if result.problem:
                    raise failure_of(result)
            self._waiting.popleft()
            if not answer.done():
                answer.set_result(results)
            if not self._waiting:
                self._has_work.clear()
                await wait_at_most(self._clock, self._idle, self._has_work.wait())

    async def _ask(self, job: Login) -> Result:
        self._pin = job.pin
        self._send([job])
        return await self._result(job)

    def _send(self, jobs: Sequence[Job]) -> None:
        if self._process is not None and self._process.stdin is not None and not self._process.stdin.is_closing():
            self._process.stdin.write(b"".join(msgspec.json.encode(job) + b"\n" for job in jobs))

    async def _result(self, job: Job) -> Result:
        process = self._process
        try:
            return _decode(
                await self._timeouts.answer(job, process.stdout.readline) if process and process.stdout else b""
            )
        except ProviderUnavailable as exc:
            self.has_hung = True
            raise ProviderUnavailable(f"{exc.detail}{self._last_words()}") from None
        except ValueError:
            if process is not None:
                await wait_at_most(self._clock, _LEAVE, process.wait())
            status = None if process is None else process.returncode
            how = signal.strsignal(-status) if status and status < 0 else f"status {status}"
            raise ProviderUnavailable(f"the module has crashed ({how}){self._last_words()}") from None

    def _last_words(self) -> str:
        return "" if self._output is None else last_words(self._output, self._pin)

    async def _end(self) -> None:
        process = self._process
        if process is None or process.stdin is None:
            return
        process.stdin.close()
        try:
            await wait_at_most(self._clock, 0.0 if self.has_hung else _LEAVE, process.wait())
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)  # with the helpers of the module, which hold the pipes
            await wait_at_most(self._clock, _LEAVE, process.wait())  # a call in the kernel may never return
