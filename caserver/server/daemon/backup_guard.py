"""Stops a server whose own backups contradict its data directory, because that was lost or replaced by an older copy.

Only backups with the name of this server count, and only those that a restore accepts. Indexes decide, never a clock.

There are three contradictions. The directory has no CA, and the server neither joins a cluster nor restores a backup. Or a
backup has a higher index than the cluster, and no restore or import explains that. Or a folder of ``init -restore`` is used
again after later changes. A new, restored or imported directory lists the backups that it found in its file
``earlier-backups``; those backups do not count.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import structlog

from caserver.common.awaiting import first, within
from caserver.common.environment import Clock, Workers
from caserver.common.file_remedies import make_directory
from caserver.common.file_types import exists
from caserver.common.files import replacing
from caserver.errors import CaserverError, Corrupt, NotLeader, Unavailable
from caserver.server.acl.permissions import Caller
from caserver.server.audit.audit import Execute
from caserver.server.config.agent_config import AgentConfig
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node.backup_files import Backup, BackupFiles, ca_name, content, series_in
from caserver.server.operations.request import Answer, Request
from caserver.server.raft.storage.data_dir import marker_hint
from caserver.server.raft.storage.file_names import DATA_FILES, FIRST_STATE
from caserver.server.replication.log import Log
from caserver.server.state.stored.model import CAState

EARLIER_FILE = "earlier-backups"  # in data_dir: names of the newest backups when it began
READ_WITHIN = 5.0  # seconds; a hanging disk must not stop a start
RETRY = 0.25  # seconds between two attempts to confirm the state
_TRIED = 3  # newest files of a series; that of another cluster has none that counts
_PATH_FIRST = "If data_dir was changed or its disk is not mounted, correct the path or mount the disk"
_REMEDY = (
    "If a majority of the servers has the current data, move data_dir away and start with -rejoin. If fewer have it, "
    "follow `caserver help lost-majority`. Only if none has it, move data_dir away on all servers, and restore the newest "
    "backup: `caserver help restore`"
)

OwnBackups = Mapping[str, Backup]  # the newest one by ``ca_name``

_log = structlog.get_logger("caserver.agent")


class Contradicted(Corrupt):
    """The backups of this server show that its data is lost or outdated."""


async def own_backups(config: AgentConfig, keys: SnapshotKeys, *, clock: Clock, disk: Workers) -> OwnBackups:
    """Read the newest backups of this server; none if their disk fails.

    Contradicted if the server would initialize a CA beside files with its name, unless a restore would refuse them.
    """
    directory, node = config.snapshot.dir, config.node_name
    if directory is None or config.data_dir is None:
        return {}

    def listed() -> list[tuple[str, BackupFiles, Path]]:
        series = {ca: BackupFiles(directory, f"{node}-{ca}", keys) for ca in series_in(directory, node)}
        return [(ca, files, path) for ca, files in series.items() for path in files.paths()[:_TRIED]]

    found, backups, refused = [], dict[str, Backup](), 0
    with _warning_of(directory):
        found = await within(clock, READ_WITHIN, disk.run(listed))
    for ca, files, path in found:
        if ca in backups:
            continue
        with _warning_of(path):
            data = await within(clock, READ_WITHIN, disk.run(content, path))
            if backup := await disk.run(files.accepted, path, data):  # may take long, but cannot hang
                backups[ca] = backup
            elif config.cluster_secrets:  # a generated secret is lost with data_dir, so it proves nothing
                refused += 1
    if refused < len(found) and _is_founding(config, config.data_dir):
        raise Contradicted(
            f"{config.data_dir} has no CA, but {directory} has backups of {node}, so a start would create a second CA. "
            f"{_PATH_FIRST}. {_REMEDY}. For a new CA, move the backups away"
        )
    return backups


@contextmanager
def _warning_of(path: Path) -> Iterator[None]:
    """Turn a failure or timeout of the disk into a warning."""
    try:
        yield
    except OSError as exc:
        reason = exc.strerror or f"no answer within {READ_WITHIN:g} s"
        _log.warning("cannot compare data_dir with the backups", path=str(path), error=reason)


def _is_founding(config: AgentConfig, data_dir: Path) -> bool:
    marker = marker_hint(data_dir)
    if not marker and any(exists(data_dir / name) for name in DATA_FILES):
        return False  # ``DataDir.open`` reports the damage
    joins = config.rejoin or config.join_existing or marker.get("rejoining")
    return not (marker.get("cluster_id") or joins or exists(data_dir / FIRST_STATE))


def refuse_used_folder(state: CAState, backups: OwnBackups, keys: SnapshotKeys) -> None:
    """Raise Contradicted if a cluster has begun with this restored state before, and has changed it since."""
    backup = backups.get(ca_name(keys, state))
    if backup is not None and backup.restored_index == state.restored_index and backup.index > state.index:
        raise Contradicted(
            f"the backup from `init -restore` was restored before, and {backup.path} has later changes. {_REMEDY}. "
            "To drop these changes, move the backups away"
        )


def since_beginning(data_dir: Path | None, backups: OwnBackups) -> OwnBackups:
    """Return the backups that were written from this data directory. Call it before the log starts.

    A directory without a vote is new, restored or imported, so the present backups say nothing about it. It notes their
    names for later starts. An older copy of the directory has an older note.
    """
    if data_dir is None or not backups:
        return {}
    note = data_dir / EARLIER_FILE
    if not marker_hint(data_dir).get("initialised"):
        make_directory(data_dir, 0o700)
        with replacing(note) as file:
            file.writelines(f"{each.path.name}\n".encode() for each in backups.values())
        return {}
    earlier = note.read_bytes().split() if exists(note) else []
    return {ca: each for ca, each in backups.items() if each.path.name.encode() not in earlier}


class BackupGuard:
    """Holds the work of a leader back until a confirmed state has reached the backups of this server."""

    def __init__(
        self, log: Log, backups: OwnBackups, *, confirm: Callable[[], Awaitable[None]], keys: SnapshotKeys, clock: Clock
    ) -> None:
        """``confirm`` returns when the local state is as new as that of the leader."""
        self._log = log
        self._backups = backups
        self._confirm = confirm
        self._keys = keys
        self._clock = clock
        self._fault = ""
        self._judged = asyncio.Event()
        self._has_passed = False
        if all(each.index <= log.state.index for each in backups.values()):
            self._judge()

    async def verdict(self) -> None:
        """Wait for a leader and compare; Contradicted if the cluster has lost changes that a backup has."""
        if not self._judged.is_set():
            await first(self._judged.wait(), self._ask())
        if self._fault:
            raise Contradicted(self._fault)

    async def watch(self) -> None:
        """Raise Contradicted, or wait until cancelled."""
        await self.verdict()
        await asyncio.Event().wait()

    def before(self, work: Callable[[], Awaitable[None]]) -> Callable[[], Awaitable[None]]:
        """Return background work that begins after a good verdict."""

        async def held() -> None:
            await self._judged.wait()
            await (work() if self._has_passed else asyncio.Event().wait())

        return held

    def of_leader(self, execute: Execute) -> Execute:
        """Return ``execute``, which compares before the first request to this server as the leader."""

        async def held(caller: Caller, request: Request[Any]) -> Answer:
            if not self._has_passed and self._log.leadership.is_leader:
                await self._log.barrier()
                self.require()
            return await execute(caller, request)

        return execute if self._has_passed else held

    def require(self) -> None:
        """Compare now that the local state is confirmed; NotLeader if the server must stop."""
        self._judge()
        if self._fault:
            raise NotLeader("this server stops, because its backups are ahead of the state")

    async def _ask(self) -> None:
        while not self._judged.is_set():
            try:
                await self._confirm()
            except CaserverError:
                await self._clock.sleep(RETRY)
            else:
                self._judge()

    def _judge(self) -> None:
        if self._judged.is_set():
            return
        state, backup = self._log.state, None
        with suppress(Unavailable):  # ``KeyNotHeld`` reports that
            backup = self._backups.get(ca_name(self._keys, state))
        if backup is not None and backup.is_ahead_of(state):
            self._fault = (
                f"{backup.path} has index {backup.index}, but the cluster has only {state.index}: data_dir is an older "
                f"copy, in which deleted tokens and withdrawn roots work again. {_PATH_FIRST}. {_REMEDY}. "
                "To drop the later changes, move the backups away"
            )
        self._has_passed = not self._fault
        self._judged.set()
