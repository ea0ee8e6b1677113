"""Files that are written completely or not at all, and read without blocking.

Where a user chooses the path, another file may be there. It is replaced only if its content shows that caserver wrote it.
Anything else is set aside under a new name.
"""

from __future__ import annotations

import contextlib
import errno
import itertools
import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO

DRAFT = ".caserver-new"  # ends the name of a file until it is complete; no file of a user has it
_SIZE_MAX = 1 << 20  # bytes of a file that another user may have written
_OWN_SIZE_MAX = 64 << 20
KEPT = ".kept-"  # and a number end the name of a file that was set aside

IsOwn = Callable[[bytes], bool]  # whether a file with this content may be replaced; it gets the first MiB
Tell = Callable[[str], object]  # passes a warning on to the operator


def _log_warning(text: str) -> None:
    import logging  # noqa: PLC0415 - loads slowly, and commands print their warnings themselves

    logging.getLogger("caserver.files").warning(text)


def read_regular(path: Path, *, own: bool = False) -> bytes:
    """Read a file; OSError if something that would block has its name, or, with ``own``, a file of another user."""
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK | os.O_NOFOLLOW)) as file:
        found = os.fstat(file.fileno())
        if not stat.S_ISREG(found.st_mode) or (own and found.st_uid != os.geteuid()):
            raise PermissionError(errno.EPERM, "not a file of this user", path)
        return file.read(min(found.st_size, _OWN_SIZE_MAX if own else _SIZE_MAX))


def set_aside(path: Path, tell: Tell = _log_warning, *, name: str = "") -> None:
    """Rename a file, link or directory to an unused name beside it, and say so. Its owner and mode stay.

    ``name`` is the name by which the operator knows it, if that is another one.
    """
    is_directory = stat.S_ISDIR(path.lstat().st_mode)
    for number in itertools.count(1):
        kept = path.with_name(f"{name or path.name}{KEPT}{number}")
        with contextlib.suppress(FileExistsError):  # a rename alone would replace an earlier file
            kept.mkdir(0o700) if is_directory else kept.touch(0o600, exist_ok=False)
            break
    try:
        path.rename(kept)
    except OSError:
        kept.rmdir() if is_directory else kept.unlink()
        raise
    known = path.parent.resolve() / (name or path.name)
    tell(f"set {known} aside as {kept.name}, because it may be yours or still needed; delete that if it is not")


def make_room(path: Path, is_own: IsOwn, tell: Tell = _log_warning) -> None:
    """Set aside what is at ``path``, unless it is an empty file or caserver's own.

    A directory stays, and fails the write. OSError for a device.
    """
    try:
        found = path.lstat()
    except FileNotFoundError:
        return
    if stat.S_ISCHR(found.st_mode) or stat.S_ISBLK(found.st_mode):
        raise OSError(errno.EEXIST, "it is a device; name a file", str(path))
    try:
        data = read_regular(path)
    except OSError:
        data = None
    if not stat.S_ISDIR(found.st_mode) and (data is None or (data and not is_own(data))):
        set_aside(path, tell)


@contextlib.contextmanager
def replacing(
    path: Path, *, mode: int = 0o600, is_own: IsOwn | None = None, tell: Tell = _log_warning
) -> Iterator[BinaryIO]:
    """Open a new file that replaces ``path`` when the block ends; after an error ``path`` is unchanged.

    Leave out ``is_own`` only for a name that no file of a user has, or if the new file contains the former one.
    """
    draft = path.with_name(path.name + DRAFT)
    draft.unlink(missing_ok=True)
    try:
        with os.fdopen(os.open(draft, os.O_RDWR | os.O_CREAT | os.O_EXCL, mode), "w+b") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        if is_own is not None:
            make_room(path, lambda former: is_own(former) or former == read_regular(draft), tell)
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
