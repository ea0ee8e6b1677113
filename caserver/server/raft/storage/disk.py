"""The two disks: a directory, and memory for ``-dev``.

``PosixDisk`` makes directories with mode 0700 and files with 0600. It never hides an error: after a failed write or fsync
the page cache cannot be trusted, so the journal stops the server.

It writes zeros behind appended data. Later appends overwrite them, so their flushes need not store a new file size, which
would cost the file system another write. An appended file may therefore end with zeros.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path

from msgspec import Struct

from caserver.commands import System
from caserver.common.byte_locks import byte_lock, is_locked
from caserver.common.file_remedies import make_directory
from caserver.common.file_types import exists
from caserver.common.systems import runs_on
from caserver.server.raft.storage.file_names import LOCK_FILE

_DIRECTORY_MODE = 0o700
_FILE_MODE = 0o600
_AHEAD = bytes(64 << 10)  # written behind an append that leaves the space allocated before
_NOT_FOUND = {errno.ENOENT, errno.ENOTDIR, errno.EACCES, errno.ESTALE}
_LOCKED_BYTE = 0  # of the directory; a workload agent locks other bytes
_SPARE = 2  # descriptors in reserve: without one the journal could not be rewritten, and the server would stop
_OPEN = os.O_CLOEXEC | os.O_NOFOLLOW  # a symbolic link in the directory must not redirect writes


class _Appended(Struct):
    """A file that is open for appending."""

    descriptor: int
    end: int  # of its content
    size: int  # with the zeros behind it

    def append(self, data: bytes) -> None:
        """Write all of ``data``; if the zeros are used up and the disk has room, write new ones behind it."""
        fits = self.end + len(data) <= self.size
        view, written = memoryview(data if fits else data + _AHEAD), 0
        while written < len(data):
            written += os.pwrite(self.descriptor, view[written:], self.end + written)
        self.size = max(self.size, self.end + written)
        self.end += len(data)

    def is_file(self, found: os.stat_result) -> bool:
        """Return whether ``found`` describes this file, with the size that this process gave it."""
        return os.path.samestat(found, os.fstat(self.descriptor)) and found.st_size == self.size


class PosixDisk:
    """Files of one directory; OSError if others may write into it. With ``create``, a missing directory is made.

    Calls for one file must follow each other; those for different files may come from different threads.
    """

    def __init__(self, directory: Path, *, create: bool = True) -> None:
        if create:
            _make_lasting_directory(directory)
        if stat.S_IMODE(directory.stat().st_mode) & stat.S_IWOTH:
            raise PermissionError(
                errno.EPERM,
                "every user may write into the data directory; use one of its own, made with mode 0700",
                str(directory),
            )
        self._directory = directory
        self._appending: dict[str, _Appended] = {}
        self._unlisted: set[str] = set()  # files whose directory entry is not durable yet
        self._is_gone: dict[str, bool] = {}  # for each file that ``lost`` has ever found
        self._lock: int | None = None
        # Open from the start, so that no write fails because all descriptors are in use.
        self._listing: int | None = self._open_listing()
        self._spare: list[int] = [self._open_listing() for _ in range(_SPARE)]

    def read(self, name: str) -> bytes | None:
        """Return the whole file, or None if there is none."""
        try:
            descriptor = self._open(name, os.O_RDONLY)
        except FileNotFoundError:
            return None
        with os.fdopen(descriptor, "rb") as file:
            content = file.read()
        self._save_spare()
        return content

    def append(self, name: str, data: bytes) -> None:
        """Append all of ``data``, creating the file if needed; after an OSError a part of it may be there."""
        self._appended(name).append(data)

    def datasync(self, name: str) -> None:
        """Return when everything appended to ``name``, and the file's place in the directory, is durable."""
        os.fdatasync(self._appended(name).descriptor)
        if name in self._unlisted:
            self._sync_directory()
            self._unlisted.clear()

    def replace(self, name: str, data: bytes | None) -> None:
        """Make ``data`` the whole content, atomically and durably; None removes the file."""
        path = self._directory / name
        if data is None:
            self._forget(name)
            path.unlink(missing_ok=True)
            self._sync_directory()
            return
        temporary = f"{name}.new"
        descriptor = self._open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        try:
            _write_all(descriptor, data)
            os.fsync(descriptor)
            (self._directory / temporary).rename(path)
        except BaseException:
            os.close(descriptor)
            with suppress(OSError):  # a full disk needs the room
                (self._directory / temporary).unlink()
            raise
        self._take_over(name, _Appended(descriptor, len(data), len(data)))
        self._save_spare()
        self._sync_directory()

    def _take_over(self, name: str, file: _Appended) -> None:
        """Append to the new file from now on."""
        if name not in self._appending:
            os.close(file.descriptor)
            return
        self._forget(name)
        self._appending[name] = file

    def lost(self, names: Iterable[str]) -> tuple[str, ...]:
        """Return the files that an earlier call has found, and that a new process would not find as they were written.

        Appends to a deleted or replaced file succeed, so no error tells of the loss. Call it on the thread that appends.
        """
        return tuple(filter(self._is_lost, names))

    def _is_lost(self, name: str) -> bool:
        try:
            found = (self._directory / name).stat()
            self._is_gone[name] = name in self._appending and not self._appending[name].is_file(found)
        except OSError as exc:
            if exc.errno in _NOT_FOUND and name in self._is_gone:  # another error proves nothing
                self._is_gone[name] = True
        return self._is_gone.get(name, False)

    def lock(self) -> None:
        """Lock the directory until ``close``; BlockingIOError if another process holds it."""
        if self._lock is not None:
            return
        descriptor = os.open(self._directory / LOCK_FILE, os.O_RDWR | os.O_CREAT | _OPEN, _FILE_MODE)
        try:
            # A lock of flock belongs to the open file, so it also excludes another disk in the same process.
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            self._lock_directory()
        except OSError as exc:
            os.close(descriptor)
            if exc.errno != errno.EWOULDBLOCK:
                raise
            raise BlockingIOError(
                errno.EWOULDBLOCK,
                "another caserver process uses the data directory; stop it, or give each process a data_dir of its own",
                str(self._directory),
            ) from exc
        self._lock = descriptor

    def _lock_directory(self) -> None:
        """Lock the directory itself, too. Somebody may delete the lock file as stale, and a second process would rewrite the log."""
        if self._listing is None or not runs_on(System.LINUX):
            return
        if _is_taken(self._listing):
            raise BlockingIOError(errno.EWOULDBLOCK, os.strerror(errno.EWOULDBLOCK))
        with suppress(OSError):
            fcntl.fcntl(self._listing, fcntl.F_OFD_SETLK, byte_lock(fcntl.F_RDLCK, _LOCKED_BYTE))

    def close(self) -> None:
        """Close all files and release the directory."""
        for name in tuple(self._appending):
            self._forget(name)
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None
        if self._listing is not None:
            os.close(self._listing)
            self._listing = None
        while self._spare:
            os.close(self._spare.pop())

    def _appended(self, name: str) -> _Appended:
        held = self._appending.get(name)
        if held is not None:
            return held
        # Also for an existing file: the process that renamed it may have died before the directory was durable.
        self._unlisted.add(name)
        descriptor = self._open(name, os.O_WRONLY | os.O_CREAT)
        size = os.fstat(descriptor).st_size
        file = self._appending[name] = _Appended(descriptor, size, size)
        return file

    def _open(self, name: str, flags: int) -> int:
        """Open a file; if no descriptor is left, close a spare one first."""
        while True:
            try:
                return os.open(self._directory / name, flags | _OPEN, _FILE_MODE)
            except OSError as exc:
                if exc.errno not in {errno.EMFILE, errno.ENFILE} or not self._spare:
                    raise
            os.close(self._spare.pop())

    def _open_listing(self) -> int:
        return os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)

    def _save_spare(self) -> None:
        """Open the spare descriptors again, as far as possible."""
        with suppress(OSError):
            while self._listing is not None and len(self._spare) < _SPARE:
                self._spare.append(self._open_listing())

    def _forget(self, name: str) -> None:
        file = self._appending.pop(name, None)
        if file is not None:
            os.close(file.descriptor)
        self._unlisted.discard(name)

    def _sync_directory(self) -> None:
        if self._listing is None:
            raise OSError(errno.EBADF, "the disk is closed", str(self._directory))
        os.fsync(self._listing)


def replace_file(directory: Path, name: str, data: bytes) -> None:
    """Replace one file in the data directory of a running server; OSError if that directory is gone.

    A new directory would let the log go on without its other files, perhaps below a mount point that has lost its disk.
    """
    with closing(PosixDisk(directory, create=False)) as disk:
        disk.replace(name, data)


def _make_lasting_directory(directory: Path) -> None:
    missing = [each for each in (directory, *directory.parents) if not exists(each)]
    make_directory(directory, _DIRECTORY_MODE)
    for each in missing:
        with suppress(PermissionError):  # this user may write to the parent but not read it
            _sync_directory(each.parent)


def _sync_directory(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _write_all(descriptor: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(descriptor, view) :]


class MemoryDisk:
    """A disk that ends with the process, for ``-dev``."""

    def __init__(self) -> None:
        self._files: dict[str, bytearray] = {}
        self._locked = False

    def read(self, name: str) -> bytes | None:
        """Return the whole file, or None if there is none."""
        content = self._files.get(name)
        return None if content is None else bytes(content)

    def append(self, name: str, data: bytes) -> None:
        """Append ``data``."""
        self._files.setdefault(name, bytearray()).extend(data)

    def datasync(self, name: str) -> None:
        """Do nothing: memory is as durable as the process."""

    def replace(self, name: str, data: bytes | None) -> None:
        """Make ``data`` the whole content; None removes the file."""
        self._files.pop(name, None)
        if data is not None:
            self._files[name] = bytearray(data)

    def lost(self, names: Iterable[str]) -> tuple[str, ...]:
        """Return no file: no other program can change this disk."""
        return ()

    def lock(self) -> None:
        """Lock the disk; BlockingIOError if it is locked."""
        if self._locked:
            raise BlockingIOError(errno.EWOULDBLOCK, "the disk is in use")
        self._locked = True

    def close(self) -> None:
        """Release the disk."""
        self._locked = False


def is_in_use(directory: Path) -> bool:
    """Return whether a process has locked a data directory. Unlike ``PosixDisk.lock``, this creates nothing."""
    try:
        with (directory / LOCK_FILE).open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except FileNotFoundError, NotADirectoryError:
        pass
    except BlockingIOError:
        return True
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    except FileNotFoundError, NotADirectoryError:
        return False
    try:
        return _is_taken(descriptor)
    finally:
        os.close(descriptor)


def _is_taken(directory: int) -> bool:
    try:
        return runs_on(System.LINUX) and is_locked(directory, _LOCKED_BYTE)
    except OSError:  # NFS cannot lock a directory
        return False
