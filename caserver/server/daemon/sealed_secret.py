"""Opens the sealed secret of a server at its start and at a reload, and checks between them that the next start would.

Commands run on threads of their own, so neither the event loop nor the pool of workers waits for a key service. Each verdict
also becomes the status of the unit, which `install` and `secret seal` read: only the service itself proves its sandbox.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path

import structlog
from msgspec.structs import replace

from caserver.common.awaiting import shielded, wait_at_most, within
from caserver.common.backoff import Backoff
from caserver.common.environment import Clock, Workers
from caserver.common.text.fields import FaultyConfig, Secret
from caserver.errors import InvalidConfig
from caserver.health.faults import Fault
from caserver.health.ready_codes import GRACE
from caserver.remedies import outside
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.seal_settings import concerns_secret
from caserver.server.daemon.own_secret import SECRET_FILE
from caserver.server.keys.sealed_secret import rescue
from caserver.server.keys.sealed_secret.lines import is_sealed, key_id
from caserver.server.keys.sealed_secret.sealing import SealFailed, fingerprint, opened
from caserver.server.keys.sealed_secret.verdicts import verdict

START_RETRY = (1.0, 30.0)  # seconds until the first and the latest attempts of a start
CHECK_RETRY = (10.0, 120.0)  # the same after a failed check
_PENDING_RETRY = 4.0  # seconds between the checks that decide whether the fault of a trial lasts
_TRIAL_WAIT = 6.0  # seconds that a caller waits for a check
_TRIAL_PAUSE = 2.0  # seconds for which callers get the result of the former one
_KILLED_WITHIN = 2.0  # seconds
_ORIGINAL, _COPY = Path("/etc/caserver/cluster_secret"), Path("/run/caserver-secret/cluster_secret")

_AT_START = outside("restart no other server, and repair the command that opens the secret").otherwise(
    outside(
        "run `caserver secret seal` on a server that still runs, copy its file to this server, and restart this server"
    ),
    "if the sealing key has changed or is gone",
)

_log = structlog.get_logger("caserver.agent")


class SealedSecret:
    """Turns settings with sealed secrets into settings with plain ones. Without commands in the settings, it does nothing."""

    def __init__(
        self,
        config: AgentConfig,
        *,
        read: Callable[[], AgentConfig],
        clock: Clock,
        threads: Workers,
        tell: Callable[[str], object] = lambda _: None,
        copied: tuple[Path, Path] | None = None,
    ) -> None:
        """``read`` reads the settings again; InvalidConfig. ``tell`` sets the status of the unit.

        ``copied`` has the original of the secret's file, which the server cannot read, and the copy that it reads.
        """
        self._stored, self._read, self._clock, self._threads, self._tell = config, read, clock, threads, tell
        self._node = config.node_name
        self._fault, self._is_plain = "", False
        self._opened: tuple[Secret, ...] = ()  # by the latest command; empty if that has failed
        self._copied, self._untried = copied, ""
        self._stamps: tuple[object, ...] = ()  # of the original and the copy, when that copy was first seen
        self._rescheduled = asyncio.Event()
        self._one_at_a_time = asyncio.Lock()  # so that a slow check cannot replace a later verdict
        self._trial: asyncio.Future[None] | None = None  # a check on request
        self._tried_at = -inf  # monotonic, like the next members
        self._next_trial_at = -inf
        self._pending_since = -inf  # when a trial has found the present fault

    def faults(self) -> list[Fault]:
        """Return the faults. Clients without a token see them, so they lack the command's output.

        A failover of the key service can make one trial fail, so only a fault that lasts gets the code of ``ready``.
        """
        found = []
        waited = self._clock.monotonic() - self._tried_at
        if self._fault and self._pending_for() < GRACE:
            found.append(Fault("SecretTrialFails", self._reason(), lasted=self._pending_for()))
        elif self._trial is not None and not self._trial.done() and waited >= _TRIAL_WAIT:
            reason = f"{self._node} waits for the command that opens its secret"
            found.append(Fault("SecretTrialFails", reason, lasted=waited))
        if self._fault and self._pending_for() >= GRACE:
            found.append(Fault("SecretNotOpened", self._reason()))
        elif self._untried:
            reason = f"{self._node} has not tried the secret of its next start: {self._untried}"
            found.append(Fault("SecretNotOpened", reason, outside(f"on {self._node}, run `systemctl reload caserver`")))
        if self._is_plain:
            found.append(
                Fault("SecretNotSealed", f"{self._node} has commands to seal its secret, but stores a plain one")
            )
        return found

    async def try_now(self, current: Callable[[], AgentConfig]) -> None:
        """Check the next start now, because an operator may restart this server. Callers share one check."""
        if self._stored.sealing is None:
            return
        now = self._clock.monotonic()
        if self._trial is None or (self._trial.done() and now >= self._next_trial_at):
            self._tried_at = now
            self._trial = asyncio.ensure_future(self._try(current))
        await wait_at_most(self._clock, _TRIAL_WAIT, shielded(self._trial))

    async def _try(self, current: Callable[[], AgentConfig]) -> None:
        async with self._one_at_a_time:
            had_fault = bool(self._fault)
            await self._check(current())
            now = self._clock.monotonic()
            is_slow_success = now - self._tried_at >= _TRIAL_WAIT and not self._fault  # its caller has yet to see it
            self._next_trial_at = now + (GRACE if is_slow_success else _TRIAL_PAUSE)
            if self._fault and not had_fault:
                self._pending_since = now
                self._rescheduled.set()

    def _pending_for(self) -> float:
        return self._clock.monotonic() - self._pending_since

    def _reason(self) -> str:
        return f"{self._node} could not open its secret at the next start: {self._fault}"

    async def at_start(self) -> AgentConfig:
        """Return the settings with plain secrets. Keep trying until cancelled, with the settings as they are each time."""
        backoff, config = Backoff(*START_RETRY), self._stored
        while True:
            try:
                return replace(config, cluster_secrets=await self._open(config))
            except SealFailed as exc:
                pause = backoff.next()
                event = "the secret cannot be opened, the server keeps trying"
                _log.error(event, reason=str(exc), retry_after=pause, remedy=str(_AT_START))
            await self._clock.sleep(pause)
            try:
                config = await self._threads.run(self._read)
            except InvalidConfig as exc:
                _log.error("the changed settings are not used", faults=exc.detail.splitlines())

    async def at_reload(self, current: AgentConfig) -> tuple[AgentConfig, str]:
        """Read the settings; return them with plain secrets, and why the next start may fail, if so. InvalidConfig.

        While the key service is down, all settings can change but the secrets: the server has opened those already.
        """
        async with self._one_at_a_time:
            try:
                fresh = await self._fresh()
                await self._rescue(fresh, current.cluster_secrets)
                try:
                    secrets = await self._open(fresh, current.cluster_secrets)
                except SealFailed as exc:
                    if [*map(key_id, fresh.cluster_secrets)] != [*map(key_id, current.cluster_secrets)]:
                        raise InvalidConfig(f"cluster_secret: {exc}") from exc
                    doubt = f"its next start could not open the secret: {exc}"
                    return replace(fresh, cluster_secrets=current.cluster_secrets), doubt
                doubt = (
                    self._untried
                    and f"it has not tried the secret of its next start: {self._untried}; run `systemctl reload caserver`"
                )
                return replace(fresh, cluster_secrets=secrets), doubt
            finally:
                self._pending_since = -inf
                self._rescheduled.set()

    def with_known_secrets(self, fresh: AgentConfig, current: AgentConfig) -> AgentConfig:
        """Return ``fresh`` with plain secrets, without a command; InvalidConfig if a sealed one has not been opened."""
        known = {key_id(secret): secret for secret in (*self._opened, *current.cluster_secrets)}
        secrets = []
        for line in fresh.cluster_secrets:
            if is_sealed(line) and key_id(line) not in known:
                raise InvalidConfig(f"cluster_secret: the sealed key {key_id(line)} is not opened yet")
            secrets.append(known[key_id(line)] if is_sealed(line) else line)
        return replace(fresh, cluster_secrets=tuple(secrets))

    async def _rescue(self, fresh: AgentConfig, in_use: tuple[Secret, ...]) -> None:
        """Seal the secrets in force with the commands in ``fresh``, if `secret seal` has asked for that."""
        if fresh.sealing is None:
            return
        try:
            answer = await self._run(partial(rescue.answer, in_use, fresh.sealing))
        except OSError as exc:
            answer = rescue.Answer(fault=str(exc))
        if answer and answer.fault:
            _log.error("the secret in memory could not be sealed anew", reason=answer.fault)
        elif answer:
            _log.warning("the secret in memory was sealed anew on request", keys=", ".join(map(key_id, in_use)))

    async def watch(self, current: Callable[[], AgentConfig]) -> None:
        """Check the files and the open command from time to time, until cancelled. ``current`` has the settings in force."""
        backoff = Backoff(*CHECK_RETRY)
        while True:
            self._rescheduled.clear()
            sealing = self._stored.sealing
            if not self._fault:
                backoff.reset()
            if sealing is None and not self._fault:
                await self._rescheduled.wait()
                continue
            pause = sealing.check_interval if sealing else CHECK_RETRY[1]
            if self._fault and self._pending_for() < GRACE:
                pause = min(pause, _PENDING_RETRY)
            try:
                await within(self._clock, backoff.next(pause) if self._fault else pause, self._rescheduled.wait())
            except TimeoutError:
                async with self._one_at_a_time:
                    await self._check(current())

    async def _check(self, current: AgentConfig) -> None:
        had_fault = bool(self._fault)
        try:
            config = await self._fresh()
        except InvalidConfig as exc:
            if self._concerns_secret(exc):
                _log.warning("the next start could not open the secret", faults=exc.detail.splitlines())
                return
            config = self._stored
        try:
            await self._open(config, current.cluster_secrets)
        except SealFailed as exc:
            _log.warning("the next start could not open the secret", reason=str(exc))
            return
        if had_fault and not self._fault:
            _log.info("the secret can be opened again")

    async def _fresh(self) -> AgentConfig:
        try:
            return await self._threads.run(self._read)
        except InvalidConfig as exc:
            if self._concerns_secret(exc):
                self._fault = "the settings or the file of the secret have a fault"
            raise

    def _concerns_secret(self, exc: InvalidConfig) -> bool:
        is_sealed = self._stored.sealing is not None
        return isinstance(exc, FaultyConfig) and any(
            concerns_secret(fault, is_sealed=is_sealed) for fault in exc.faults
        )

    async def _open(self, config: AgentConfig, in_use: tuple[Secret, ...] = ()) -> tuple[Secret, ...]:
        """Return the plain secrets of the settings, and note the verdict; SealFailed. ``in_use`` are those in force."""
        lines, sealing, former = config.cluster_secrets, config.sealing, self._stored.sealing
        self._stored = config
        if sealing is None:
            self._fault, self._untried, self._is_plain, self._opened = "", "", False, ()
            if former is not None:
                self._tell("")
            return lines
        self._is_plain = await self._threads.run(_has_plain_secret, config)
        if self._copied:
            await self._compare(*self._copied)
        try:
            secrets = self._opened = await self._run(partial(opened, lines, sealing))
        except SealFailed as exc:
            self._fault, self._opened = exc.cause, ()
            self._tell(verdict(fingerprint(lines, sealing), str(exc)))
            raise
        lacks_key = in_use and in_use[0] not in secrets
        self._fault = f"its settings lack key {key_id(in_use[0])}, which it uses" if lacks_key else ""
        self._tell(verdict(fingerprint(lines, sealing)) if any(map(is_sealed, lines)) else "")
        return secrets

    async def _compare(self, original: Path, copy: Path) -> None:
        """Note whether the original has changed since it was copied. No time is compared, because a clock may be wrong."""
        stamps = await self._threads.run(lambda: (_stamp(original), _stamp(copy)))
        if stamps[1:] != self._stamps[1:]:
            self._stamps = stamps
        self._untried = f"{original} has changed" * (stamps != self._stamps)

    async def _run[T](self, commands: Callable[[Callable[[], bool]], T]) -> T:
        cancelled = asyncio.Event()
        run = asyncio.ensure_future(self._threads.run(commands, cancelled.is_set))
        try:
            return await shielded(run)
        except asyncio.CancelledError:  # the command must not outlive the server
            cancelled.set()
            with suppress(SealFailed, OSError):
                await wait_at_most(self._clock, _KILLED_WITHIN, run)
            raise


def copied_by_unit(environ: Mapping[str, str]) -> tuple[Path, Path] | None:
    """Return the original and the copy of the secret's file if this is the unit caserver, which copies it at each reload."""
    return (_ORIGINAL, _COPY) if environ.get("CASERVER_CLUSTER_SECRET_FILE") == str(_COPY) else None


def _stamp(path: Path) -> tuple[int, ...]:
    try:
        found = path.stat()
    except OSError:
        return ()
    return found.st_ino, found.st_size, found.st_mtime_ns


def _has_plain_secret(config: AgentConfig) -> bool:
    """A server that was single once has generated its secret in its data directory."""
    is_left = config.data_dir is not None and os.path.lexists(config.data_dir / SECRET_FILE)
    return is_left or not all(map(is_sealed, config.cluster_secrets))
