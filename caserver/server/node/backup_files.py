"""The files of automatic backups: ``<time>-<server>-<CA>-<number>.snap``. Every call may block on the disk.

A restored cluster continues the numbers of its backup. The last file from before the restore gets the suffix
``-before-restore``, and is never removed. An empty cluster counts as another CA, even with the same trust domain, so that
its files cannot push out those of the real CA.
"""

from __future__ import annotations

import errno
import os
import re
import shutil
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import structlog
from msgspec import Struct
from msgspec.structs import replace

from caserver.common.file_remedies import make_directory
from caserver.common.files import DRAFT, replacing
from caserver.errors import InvalidArchive
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node import archive
from caserver.server.node.snapshot_checks import verify
from caserver.server.operations.cluster import NewestBackup
from caserver.server.state.machine.device_keys import keys_in_use
from caserver.server.state.machine.inheritance import author
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.sealed import sealed_key_id
from caserver.server.state.views.decisions import AccessSum, Decisions, decisions

RESERVE = 2 * archive.STATE_MAX  # bytes that stay free, because the journal or the audit trail may use the same disk
_READ_MAX = archive.ARCHIVE_MAX + 1  # bytes; the last one shows that a file is too large

_log = structlog.get_logger("caserver.node.backup_files")


def essentials(state: CAState, key_id: str) -> tuple[object, ...]:
    """Return the facts whose change outdates a backup at once; ``key_id`` names the key that seals the file."""
    distrusted = tuple(root.distrusted_at for root in state.roots)  # that of a former root raises no index
    # Not ``roots_index``: a partner can raise that at will.
    changed = max((each.modify_index for each in (*state.roots, state.configuration) if each), default=0)
    return changed, distrusted, state.restored_index, state.acl.bootstrap_index, state.sealed_hmac_key, key_id


def ca_name(keys: SnapshotKeys, state: CAState) -> str:
    """Return the part of a file's name that tells CAs apart; Unavailable without the key of the state."""
    return keys.origin(state)[:8]


def series_in(directory: Path, server: str) -> set[str]:
    """Return the ``ca_name`` of each CA of which a server has backups; OSError if the directory cannot be read."""
    name = re.compile(rf"\d{{8}}T\d{{6}}Z-{re.escape(server)}-([0-9a-f]{{8}})-\d+\.snap")
    try:
        return {match[1] for path in directory.iterdir() if (match := name.fullmatch(path.name))}
    except FileNotFoundError:
        return set()


def content(path: Path) -> bytes:
    """Read a file, up to the limit of a restore."""
    with path.open("rb") as file:
        return file.read(_READ_MAX)


class Backup(Struct, frozen=True):
    """A file that a restore accepts."""

    path: Path
    size: int  # bytes
    at: datetime
    essentials: tuple[object, ...]
    decisions: Decisions
    fullness: float  # share of the largest size that a restore accepts
    index: int
    restored_index: int
    first_cluster_id: str | None
    author: tuple[str | None, int]  # see ``state.machine.inheritance``
    needs: NewestBackup

    @property
    def number(self) -> int:
        """The running number in the name of the file."""
        return int(self.path.stem.rpartition("-")[2])

    def is_stored(self) -> bool:
        """Whether the file still exists with its size; OSError if the disk does not tell."""
        try:
            return self.path.stat().st_size == self.size
        except FileNotFoundError, NotADirectoryError:
            return False

    def is_ahead_of(self, state: CAState) -> bool:
        """Whether a state of the same CA lacks changes of this backup, and no later restore explains that."""
        is_same_log = self.first_cluster_id == state.first_cluster_id and self.restored_index >= state.restored_index
        return is_same_log and self.index > state.index

    def continues(self, earlier: Backup) -> bool:
        """Whether no restore lies between an earlier backup and this one."""
        return self.restored_index == earlier.restored_index and self.index >= earlier.index


class BackupFiles(Struct, frozen=True):
    """The backups of one server and one CA. Other files in the directory are never touched."""

    directory: Path
    series: str  # names the server and the CA
    keys: SnapshotKeys

    def newest(self) -> Backup | None:
        """Return the newest backup that a restore accepts; OSError if the directory fails."""
        for path in self.paths():
            with suppress(OSError):
                if backup := self.accepted(path, content(path)):
                    return backup
        return None

    def paths(self) -> list[Path]:
        """Return the files, newest first; OSError if the directory fails."""
        return [path for _, path in reversed(self._numbered(".snap"))]

    def accepted(self, path: Path, data: bytes) -> Backup | None:
        """Verify the content of a file, without using the disk; None if a restore refuses it."""
        with suppress(InvalidArchive, OSError, ValueError):
            return self._verified(path, data)
        return None

    def add(
        self,
        pieces: Sequence[bytes],
        at: datetime,
        retain: int,
        last: Backup | None = None,
        *,
        replaces: bool = False,
        inherited: set[Path] | None = None,
        after: int = 0,
    ) -> Backup:
        """Write and verify a backup; only then remove all but ``retain``. OSError or InvalidArchive.

        After a restore, the ``last`` backup gets a name that keeps it: the restored file may be the wrong one. Otherwise,
        with ``replaces``, it is removed instead of an older one.

        A file of the cluster that this one began from is never removed: that cluster may still run, and share the directory.
        ``inherited`` collects such files, so that each is read once.

        The number of the file is above ``after``, too: a file that was moved away may return, and must not look newer.
        """
        former = self._numbered(".snap")
        for _, draft in self._numbered(f".snap{DRAFT}"):  # left by a crash
            draft.unlink()
        disk = shutil.disk_usage(self.directory)
        reserve = min(RESERVE, disk.total // 4)
        if disk.total and disk.free - sum(map(len, pieces)) < reserve:  # some network file systems report no size
            raise OSError(errno.ENOSPC, f"the disk is full: a backup must leave {reserve >> 20} MiB free")
        number = max(former[-1][0] if former else 0, after) + 1
        path = self.directory / f"{at:%Y%m%dT%H%M%SZ}-{self.series}-{number:06}.snap"
        with replacing(path) as file:
            file.writelines(pieces)
            file.flush()
            os.fsync(file.fileno())
            if hasattr(os, "posix_fadvise"):  # read from the disk, not from the cache
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            with open(file.fileno(), "rb", closefd=False) as stored:  # without the buffer of the writer
                stored.seek(0)
                backup = self._verified(path, stored.read(_READ_MAX))
        if last is not None and not backup.continues(last):
            with suppress(FileNotFoundError):
                kept = last.path.rename(last.path.with_stem(f"{last.path.stem}-before-restore"))
                _log.warning("kept the last backup from before a restore", file=str(kept))
        replaced = [last.path] if last is not None and replaces else []
        others = [each for _, each in reversed(former) if each not in replaced]
        for old in (*replaced, *others[retain - 1 :]):
            try:
                self._remove_own(old, backup, set() if inherited is None else inherited)
            except FileNotFoundError:
                pass
            except OSError as exc:
                _log.warning("an old backup cannot be removed", error=str(exc))
        return backup

    def _remove_own(self, path: Path, newest: Backup, inherited: set[Path]) -> None:
        if path in inherited:
            return
        # A file that no longer verifies goes: after a change of the secret, that is every older one.
        if (old := self.accepted(path, content(path))) and old.author != newest.author:
            inherited.add(path)
            _log.info("kept a backup of the cluster that this one began from; delete it yourself", file=str(path))
        else:
            path.unlink()

    def _numbered(self, suffix: str) -> list[tuple[int, Path]]:
        """Return the files, oldest first. The number decides, because the clock may have jumped."""
        make_directory(self.directory, 0o700)
        name = re.compile(rf"\d{{8}}T\d{{6}}Z-{re.escape(self.series)}-(\d+){re.escape(suffix)}")
        return sorted(
            (int(match[1]), path) for path in self.directory.iterdir() if (match := name.fullmatch(path.name))
        )

    def _verified(self, path: Path, data: bytes) -> Backup:
        if len(data) > archive.ARCHIVE_MAX:
            raise InvalidArchive(
                f"a restore accepts only {archive.ARCHIVE_MAX >> 20} MiB; delete unused hosts and tokens"
            )
        access = AccessSum()
        snapshot = verify(data, self.keys, access.add)
        return Backup(
            path,
            size=len(data),
            at=datetime.fromisoformat(path.name.partition("-")[0]),
            essentials=essentials(snapshot.state, sealed_key_id(snapshot.meta.seal)),
            decisions=decisions(snapshot.state, access.value),
            fullness=snapshot.meta.size / archive.STATE_MAX,
            index=snapshot.state.index,
            restored_index=snapshot.state.restored_index,
            first_cluster_id=snapshot.state.first_cluster_id,
            author=author(snapshot.state),
            needs=NewestBackup(snapshot.state.ca_epoch, tuple(keys_in_use(replace(snapshot.state, change=None)))),
        )
