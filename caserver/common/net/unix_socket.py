"""Listening Unix sockets. Owner and mode are set before the first client can connect."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import stat
import struct
from dataclasses import dataclass
from pathlib import Path

SCHEME = "unix://"
PATH_MAX = 107  # bytes, of sockaddr_un
_BACKLOG = 1024
_CREDENTIALS = struct.Struct("3i")  # struct ucred: process, user, group


@dataclass(frozen=True, slots=True)
class UnixSocket:
    """Path, owner and mode of a socket; None keeps the default of the process."""

    path: Path
    mode: int | None = None
    user: int | None = None
    group: int | None = None

    def __str__(self) -> str:
        return f"{SCHEME}{self.path}"


Inode = tuple[int, int]  # device and inode number


def bound(where: UnixSocket) -> tuple[socket.socket, Inode]:
    """Listen at ``where``, and return the socket with its inode for ``remove``; OSError if that is not possible.

    A socket of a process that has ended is replaced.
    """
    _clear(where.path)
    listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    made = False
    try:
        listening.bind(os.fspath(where.path))
        made = True
        inode = _own(where)
        listening.listen(_BACKLOG)  # before this call, connections are refused
    except OSError:
        listening.close()
        if made and where.path.is_socket():  # not a file that has replaced it
            where.path.unlink(missing_ok=True)
        raise
    return listening, inode


def _own(where: UnixSocket) -> Inode:
    """Set owner and mode of a socket. A descriptor keeps them off other files: the user may own the directory, and set a link."""
    descriptor = os.open(where.path, os.O_PATH | os.O_NOFOLLOW)
    try:
        found, path = os.fstat(descriptor), f"/proc/self/fd/{descriptor}"
        if not stat.S_ISSOCK(found.st_mode):
            raise FileExistsError(errno.EEXIST, f"another process has replaced {where.path}")
        if where.user is not None or where.group is not None:
            os.chown(path, _id_or_unchanged(where.user), _id_or_unchanged(where.group))
        if where.mode is not None:
            os.chmod(path, where.mode)  # noqa: PTH101
    finally:
        os.close(descriptor)
    return found.st_dev, found.st_ino


def remove(path: Path, inode: Inode) -> None:
    """Remove the socket, unless another file has replaced it."""
    with contextlib.suppress(OSError):
        if _inode(path) == inode:
            path.unlink()


def user_of(connection: socket.socket) -> int:
    """Return the user ID of the connected process."""
    raw = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(raw)[1])


def _clear(path: Path) -> None:
    """Remove the socket of a process that has ended; OSError if it is in use or another kind of file."""
    try:
        found = path.lstat()
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(found.st_mode):
        raise FileExistsError(errno.EEXIST, f"{path} exists and is not a socket; remove it, or use another path")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)  # do not wait if the backlog is full
        if probe.connect_ex(os.fspath(path)) != errno.ECONNREFUSED:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
    path.unlink()


def _inode(path: Path) -> Inode:
    found = path.lstat()
    return found.st_dev, found.st_ino


def _id_or_unchanged(identity: int | None) -> int:
    return -1 if identity is None else identity
