"""Writes a backup whenever one is due, and reports when that fails. Every server does so on its own.

A backup is due after the interval, and at once after a change of the essentials. Any other decision causes an *interim*
backup. Those are limited in number, and the next backup replaces each, so they push out no history.
A backup counts only while its file exists.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import structlog

from caserver.common.awaiting import first
from caserver.common.backoff import RetryTimer
from caserver.common.environment import Clock, Workers
from caserver.common.file_remedies import write_remedy
from caserver.common.text.times import format_time
from caserver.errors import CaserverError
from caserver.health.faults import Fault
from caserver.health.ready_codes import BACKUP_RETRY_MAX
from caserver.remedies import Remedy, outside, run, wait
from caserver.server.acl.permissions import Caller
from caserver.server.audit.trail import Trail
from caserver.server.config.snapshot_settings import SnapshotSettings
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node.backup_files import Backup, BackupFiles, ca_name, essentials
from caserver.server.operations.cluster import BackupsRead, NewestBackup, ReadBackups
from caserver.server.operations.former_health import as_pairs
from caserver.server.replication.log import Log
from caserver.server.state.stored.level_numbers import INHERITANCE_LEVEL
from caserver.server.state.views.decisions import access_sum, decisions

CHECK = 0.5  # seconds between two checks whether a backup is due
# Seconds between two looks for the last file. Each loss doubles the pause, because a program may move all files away.
LOOK = (5.0, 3600.0)
HANGS_AFTER = (10.0, 120.0)  # seconds; a step may take one interval, within these bounds
INTERIM_EVERY = 60.0  # seconds between two interim backups, on average
INTERIM_BURST = 5  # further interim backups without a pause
SUMMED_PER_SECOND = 5000  # tokens and hosts that are compared with the last backup, on average
LARGE = 0.75  # share of the size limit of a restore from which a warning is shown

_MAJORITY = run("cluster", to="see which servers are missing")
_NEXT_ATTEMPT = wait(BACKUP_RETRY_MAX + 1, until="that server has tried again")
_NOT_THE_DISK = _NEXT_ATTEMPT.otherwise(outside("repair the cause that this finding names"))  # such as a lost leader

_log = structlog.get_logger("caserver.agent")


class BackupSchedule:
    """The automatic backups of one server."""

    def __init__(
        self,
        log: Log,
        save: Callable[[], Awaitable[list[bytes]]],
        *,
        keys: SnapshotKeys,
        clock: Clock,
        disk: Workers,
        trail: Trail | None,
    ) -> None:
        """``save`` returns a snapshot of a state that a quorum confirmed. Calls on ``disk`` may never return."""
        self._log = log
        self._save = save
        self._keys = keys
        self._clock = clock
        self._disk = disk
        self._trail = trail
        self._settings = SnapshotSettings()
        self._moved = asyncio.Event()
        self._retry = RetryTimer(clock, CHECK, BACKUP_RETRY_MAX)
        self._files: BackupFiles | None = None
        self._has_read = False  # ``_last`` is the newest good one of ``_files``
        self._inherited = set[Path]()  # files of the cluster that this one began from
        self._last: Backup | None = None
        self._last_at = 0.0  # monotonic
        self._regular: tuple[Backup, float] | None = None  # the last one that is not interim, with ``_last_at``
        self._interim_at = float("-inf")  # monotonic; from then on, an interim backup is allowed
        self._sum = ((-1, 0), 0)  # version of the ACLs, and their ``access_sum``
        self._sum_at = float("-inf")  # monotonic; from then on, it may be computed again
        self._number = 0  # of the last file, also if that is lost
        self._look_pause = LOOK[0]
        self._look_at = float("-inf")  # monotonic; from then on, the last file is looked for again
        self._fault: Fault | None = None

    def configure(self, settings: SnapshotSettings) -> None:
        """Put ``settings`` into force, and retry a failed backup at once."""
        if settings.dir != self._settings.dir:
            self._moved.set()
        self._settings = settings
        self._retry = RetryTimer(self._clock, CHECK, min(BACKUP_RETRY_MAX, settings.interval))

    def age(self) -> float | None:
        """Return the seconds since the last good backup; None if none is known."""
        return None if self._last is None else self._age(self._last, self._last_at)

    def faults(self) -> tuple[Fault, ...]:
        """Return the faults. Their reasons name the server, because the others show them, too."""
        found, last, server = list[Fault](), self._last, self._log.leadership.node
        if self._fault:
            since = f"its last good one is from {format_time(last.at)}" if last else "it knows no good one"
            reason = f"{server} cannot write a backup, and {since}: {self._fault.reason}"
            found.append(self._fault._replace(reason=reason))
        if last is not None and last.fullness >= LARGE:
            reason = f"the backup of {server} has {last.fullness:.0%} of the size that a restore accepts"
            found.append(Fault("BackupNearLimit", reason))
        return tuple(found)

    def report(self) -> BackupsRead:
        """Return the problems, and the keys that the newest backup needs."""
        if self._settings.dir is None:
            return BackupsRead(as_pairs(self.faults()))
        return BackupsRead(as_pairs(self.faults()), self._last.needs if self._last else NewestBackup())

    async def run(self) -> None:
        """Write backups until cancelled. Another directory starts afresh, also if the former one hangs."""
        while True:
            self._moved.clear()
            self._files, self._last, self._fault = None, None, None
            directory = self._settings.dir
            await (self._moved.wait() if directory is None else first(self._moved.wait(), self._keep(directory)))

    def _age(self, backup: Backup, monotonic: float) -> float:
        # The wall clock may be set back, and the monotonic one stops while the machine is suspended.
        return max(self._clock.monotonic() - monotonic, (self._clock.now() - backup.at).total_seconds())

    async def read(self, _caller: Caller, _request: ReadBackups) -> BackupsRead:
        """Answer another server, with only the members that the cluster level has."""
        return self.report() if self._log.state.level >= INHERITANCE_LEVEL else BackupsRead(as_pairs(self.faults()))

    async def _keep(self, directory: Path) -> None:
        while True:
            if self._log.state.active_root is not None and not self._retry.remaining:
                try:
                    await self._write_if_due(directory)
                except CaserverError as exc:
                    self._fail(exc.bare_detail, exc.remedy or _NOT_THE_DISK)
                except OSError as exc:
                    repair = write_remedy(exc, directory).on(self._log.leadership.node).then(_NEXT_ATTEMPT)
                    self._fail(f"{directory}: {exc.strerror or exc}", repair.otherwise(self._elsewhere()))
                else:
                    self._fault = None
                    self._retry.reset()
            await self._clock.sleep(CHECK)

    async def _write_if_due(self, directory: Path) -> None:
        files = self._files_in(directory)
        if files != self._files:
            self._files, self._number, self._has_read = files, 0, False
        if not self._has_read or await self._is_last_lost(directory):
            self._last, self._regular, self._has_read = None, None, False
            self._note(await self._on_disk(directory, files.newest), is_interim=False)
            self._has_read = True
        current = self._last and self._last.essentials == essentials(self._log.state, self._keys.key_ids[0])
        is_interim = bool(current and self._regular and self._age(*self._regular) < self._settings.interval)
        if is_interim and not self._is_interim_due():
            return
        pieces = await self._watched(self._save(), "a majority to confirm the state, and for its snapshot", _MAJORITY)
        if files != self._files_in(directory):  # a restore has just brought another CA
            return
        replaces = self._regular is not None and self._last is not self._regular[0]
        add = partial(files.add, replaces=replaces, inherited=self._inherited, after=self._number)
        backup = await self._on_disk(directory, add, pieces, self._clock.now(), self._settings.retain, self._last)
        self._note(backup, is_interim=is_interim)
        _log.info("backup written", file=str(backup.path))
        if self._trail is not None:
            self._trail.write("backup written", file=str(backup.path))

    async def _is_last_lost(self, directory: Path) -> bool:
        """Whether the file of the last backup is gone or has another size. Between two looks, the answer is no."""
        regular, interval = self._regular, self._settings.interval
        may_reset = regular and self._look_pause > LOOK[0] and self._age(*regular) >= interval
        if regular and may_reset and await self._is_stored(directory, regular[0]):  # it has lasted a whole interval
            self._look_pause, self._look_at = LOOK[0], float("-inf")
        if self._last is None or self._clock.monotonic() < self._look_at:
            return False
        if is_lost := await self._is_stored(directory, self._last) is False:
            _log.warning("the last backup was removed or changed", file=str(self._last.path))
            self._look_pause = min(2 * self._look_pause, LOOK[1])
        self._look_at = self._clock.monotonic() + min(self._look_pause, interval)
        return is_lost

    async def _is_stored(self, directory: Path, backup: Backup) -> bool | None:
        """Return None if the disk does not tell. That is no fault until a backup is due."""
        try:
            return await self._on_disk(directory, backup.is_stored)
        except OSError:
            return None

    def _is_interim_due(self) -> bool:
        """Whether the state has a decision that the last backup lacks, and the limits allow to save it."""
        state, now = self._log.state, self._clock.monotonic()
        if self._last is None or now < self._interim_at:
            return False
        version = (state.acl.index, len(state.acl.tokens) + len(state.acl.hosts))  # an expiry changes the number
        if version != self._sum[0]:
            if now < self._sum_at:
                return False
            self._sum, self._sum_at = (version, access_sum(state.acl)), now + version[1] / SUMMED_PER_SECOND
        return decisions(state, self._sum[1]) != self._last.decisions

    def _files_in(self, directory: Path) -> BackupFiles:
        ca = ca_name(self._keys, self._log.state)
        return BackupFiles(directory, f"{self._log.leadership.node}-{ca}", self._keys)

    def _note(self, backup: Backup | None, *, is_interim: bool) -> None:
        """Remember the last good backup. One from the future has an unknown age, and does not count."""
        if backup is not None and (age := (self._clock.now() - backup.at).total_seconds()) >= 0:
            self._last, self._last_at = backup, self._clock.monotonic() - age
            self._number = max(self._number, backup.number)
            self._regular = self._regular if is_interim else (backup, self._last_at)
        if is_interim:
            earliest = self._clock.monotonic() - INTERIM_BURST * INTERIM_EVERY
            self._interim_at = max(self._interim_at, earliest) + INTERIM_EVERY

    def _elsewhere(self) -> Remedy:
        return outside(f"set snapshot.dir of {self._log.leadership.node} to another directory, and reload that server")

    async def _on_disk[T](self, directory: Path, function: Callable[..., T], *args: object) -> T:
        repair = outside(f"repair the disk of {directory}").on(self._log.leadership.node).otherwise(self._elsewhere())
        return await self._watched(self._disk.run(function, *args), f"the disk of {directory}, which may hang", repair)

    async def _watched[T](self, step: Awaitable[T], awaited: str, remedy: Remedy) -> T:
        """Await a step, and report if it takes too long. It goes on, because a retry would only block another thread."""
        result: T = (await first(step, self._report_wait(awaited, remedy))).result()
        return result

    async def _report_wait(self, awaited: str, remedy: Remedy) -> None:
        limit = min(max(self._settings.interval, HANGS_AFTER[0]), HANGS_AFTER[1])
        while True:
            await self._clock.sleep(limit)
            self._fail(f"it has waited more than {limit:g} s for {awaited}", remedy)

    def _fail(self, reason: str, remedy: Remedy | None) -> None:
        fault = Fault("BackupOverdue", reason, remedy)
        if fault != self._fault:
            _log.error("backup failed", error=fault.text)
        self._fault = fault
        self._retry.failed(reason)
