"""Files that are written completely or not at all, and read without blocking."""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

DRAFT = ".caserver-new"  # ends the name of a file until it is complete; no file of a user has it
_SIZE_MAX = 1 << 20  # bytes of a file that another user may have written
_OWN_SIZE_MAX = 64 << 20


def read_regular(path: Path, *, own: bool = False) -> bytes:
    """Read a file; OSError if something that would block has its name, or, with ``own``, a file of another user."""
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK | os.O_NOFOLLOW)) as file:
        found = os.fstat(file.fileno())
        if not stat.S_ISREG(found.st_mode) or (own and found.st_uid != os.geteuid()):
            raise PermissionError(errno.EPERM, "not a file of this user", path)
        return file.read(min(found.st_size, _OWN_SIZE_MAX if own else _SIZE_MAX))


@contextlib.contextmanager
def replacing(path: Path, *, mode: int = 0o600) -> Iterator[BinaryIO]:
    """Open a new file that replaces ``path`` when the block ends; after an error ``path`` is unchanged."""
    draft = path.with_name(path.name + DRAFT)
    draft.unlink(missing_ok=True)
    try:
        with os.fdopen(os.open(draft, os.O_RDWR | os.O_CREAT | os.O_EXCL, mode), "w+b") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        draft.replace(path)
        _sync_directory(path.parent)
    finally:
        with contextlib.suppress(OSError):
            draft.unlink(missing_ok=True)


def _sync_directory(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
