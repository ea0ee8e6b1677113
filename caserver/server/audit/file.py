"""The file of an audit trail, which is only appended to. All methods block; call one at a time.

After a log rotation, which needs no signal, and after a failed write the file is opened again and the chain continues. A
killed process or a full disk may leave a part of a line. It stays in the file, and the next line ``trail opened`` has the
number of its bytes as ``torn``.
"""

from __future__ import annotations

import errno
import fcntl
import glob
import os
import stat
from pathlib import Path

from caserver.common.environment import Clock
from caserver.common.file_remedies import UnusableFile, write_problem, write_remedy
from caserver.common.file_types import is_dir, is_file
from caserver.remedies import Remedy, outside
from caserver.server.audit.chain import OPENED, End, parse, record, sealed
from caserver.server.config.audit_settings import STDOUT
from caserver.server.keys.audit_keys import AuditKeys

_MODE = 0o600
_BEGINNING = b'{"seq":'  # of every line; the first line may be torn within it
_TAIL = 1024 * 1024  # bytes at the end of a file that are searched for the last line


class AuditFile:
    """Appends records as sealed lines."""

    def __init__(self, path: str, *, server: str, keys: AuditKeys, clock: Clock) -> None:
        """``path`` may be ``stdout``; ``server`` is this server's name."""
        self._path = None if path == STDOUT else Path(path)
        self._server = server
        self._keys = keys
        self._key = keys.current()
        self._clock = clock
        self._descriptor: int | None = None
        self._size = 0  # of the open file, after the last write
        self._end: End | None = None  # of the chain; None before the file was opened
        self._unannounced: bytes | None = None  # bytes after the last line, until ``trail opened`` is written

    @property
    def seq(self) -> int:
        """The sequence number of the last line written."""
        return 0 if self._end is None else self._end.seq

    @property
    def server(self) -> str:
        """The name of the server that writes the file."""
        return self._server

    def explained(self, error: OSError) -> tuple[str, Remedy]:
        """Return the problem and the remedy for an error of ``open`` or ``write``. It does not block."""
        if self._path is None:
            return write_problem(error, STDOUT), outside("repair the program or file that gets the server's output")
        return write_problem(error, self._path), write_remedy(error, self._path)

    def open(self) -> None:
        """Open or create the file and find the end of the chain; OSError."""
        if self._path is None:
            self._descriptor, self._unannounced, self._end = os.dup(1), b"", self._end or End()
            return
        if not is_dir(self._path.parent):
            remedy = outside(f"create the directory {self._path.parent} for the user of the server")
            raise UnusableFile(errno.ENOENT, "this directory does not exist", self._path.parent, remedy)
        self._descriptor = os.open(self._path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, _MODE)
        try:
            found, self._unannounced = self._inspected(self._path, self._descriptor)
            self._size = os.fstat(self._descriptor).st_size
            self._end = self._end or found or _end_of_rotated(self._path) or End()
        except OSError:
            self.close()
            raise

    def close(self) -> None:
        """Close the file; the next write opens it again."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def write(self, records: list[bytes]) -> None:
        """Append records and remove the written ones from the list; OSError if some are left."""
        if self._descriptor is None or self._is_rotated(self._descriptor):
            self.close()
            self.open()
        key = self._keys.current()
        if key.key_id != self._key.key_id:
            self._key, self._unannounced = key, self._unannounced or b""
        if self._unannounced is not None:
            torn = self._unannounced
            ending = b"\n" if torn and not torn.endswith(b"\n") else b""
            self._append([self._opened(len(torn + ending))], ending)
            self._unannounced = None
        self._append(records)

    def _opened(self, torn: int) -> bytes:
        after = "" if self._end is None else self._end.mac
        fields = {"server": self._server, "key": self._key.key_id, "after": after, "torn": torn}
        return record(self._clock.now(), OPENED, fields)

    def _append(self, records: list[bytes], ending: bytes = b"") -> None:
        if self._descriptor is None or self._end is None:
            raise ValueError("the file is not open")
        lines = sealed(self._key, self._end, records)
        data = ending + b"".join(lines)
        written = 0
        try:
            while written < len(data):
                written += os.write(self._descriptor, memoryview(data)[written:])
        except OSError:
            self.close()  # ``open`` finds the part of a line that may be there
            raise
        finally:
            whole = data.count(b"\n", len(ending), written) if written > len(ending) else 0
            if whole and (last := parse(lines[whole - 1][:-1])) is not None:
                self._end = last.end
            del records[:whole]
            self._size += written

    def _is_rotated(self, descriptor: int) -> bool:
        """Return whether the path has another file or none now, or the file was truncated, as by ``copytruncate``."""
        if self._path is None:
            return False
        own = os.fstat(descriptor)
        try:
            return not os.path.samestat(self._path.stat(), own) or (
                stat.S_ISREG(own.st_mode) and own.st_size < self._size
            )
        except FileNotFoundError:
            return True

    @staticmethod
    def _inspected(path: Path, descriptor: int) -> tuple[End | None, bytes]:
        """Return the last line of the file and the bytes after it; OSError if the file is not only for this trail."""
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            return None, b""
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as exc:
            remedy = outside("give each server a file of its own")
            raise UnusableFile(errno.EWOULDBLOCK, "another process writes this file", path, remedy) from exc
        end, rest = _last_line(descriptor)
        if end is None and not _BEGINNING.startswith(rest.lstrip(b"\0").partition(b"\n")[0][: len(_BEGINNING)]):
            remedy = outside("name another one in audit.file, or move this file away")
            raise UnusableFile(errno.EEXIST, "this file is not an audit trail", path, remedy)
        return end, rest


def _last_line(descriptor: int) -> tuple[End | None, bytes]:
    """Return the last line of a trail, and the bytes after it."""
    tail = os.pread(descriptor, _TAIL, max(0, os.fstat(descriptor).st_size - _TAIL))
    end = len(tail)
    while (end := tail.rfind(b"\n", 0, end)) >= 0:
        line = parse(tail[tail.rfind(b"\n", 0, end) + 1 : end])
        if line is not None:
            return line.end, tail[end + 1 :]
    return None, tail


def _end_of_rotated(path: Path) -> End | None:
    """Return the end of the chain in the file that was rotated last, for a new file without lines."""
    rotated = [each for each in path.parent.glob(f"{glob.escape(path.name)}?*") if is_file(each)]
    if not rotated:
        return None
    with max(rotated, key=lambda each: each.stat().st_mtime_ns).open("rb") as file:
        return _last_line(file.fileno())[0]
