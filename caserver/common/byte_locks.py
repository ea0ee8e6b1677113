"""Locks on single bytes, which also work on a directory. They belong to the open file, and need Linux."""

from __future__ import annotations

import fcntl
import os
import struct

_FLOCK = struct.Struct("hhqqi4x")  # struct flock: type, whence, start, length, process


def is_locked(descriptor: int, start: int, length: int = 1) -> bool:
    """Return whether another descriptor has a lock on one of these bytes; OSError."""
    found = fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, byte_lock(fcntl.F_WRLCK, start, length))
    return bool(_FLOCK.unpack(found)[0] != fcntl.F_UNLCK)


def byte_lock(kind: int, start: int, length: int = 1) -> bytes:
    """Return the argument of ``fcntl`` for a lock."""
    return _FLOCK.pack(kind, os.SEEK_SET, start, length, 0)
