"""The files that flags such as ``-out`` name. A command replaces only its own kind of output, and sets anything else aside."""

from __future__ import annotations

import errno
import io
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from caserver.cli.printers.output import complain
from caserver.common.file_types import is_dir
from caserver.common.files import IsOwn, replacing

_LINKS_MAX = 40  # as the kernel
_DESCRIPTORS = ("/dev/fd", "/proc/self/fd")  # macOS has only the first, and a container may have only the second


def warn_of_file(text: str) -> None:
    """Print that a file was set aside."""
    complain(f"Warning: {text}")


@contextmanager
def output_file(path: Path, is_own: IsOwn, *, mode: int = 0o600) -> Iterator[BinaryIO]:
    """Open a file that replaces ``path`` when the block ends. /dev/stdout, a device or a pipe gets the output instead."""
    if is_dir(path) and not path.is_symlink():  # before a command changes anything
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), str(path))
    if not is_stream(path):
        with replacing(path, mode=mode, is_own=is_own, tell=warn_of_file) as file:
            yield file
        return
    with io.BytesIO() as file:  # nothing is sent after an error
        yield file
        file.seek(0)
        number = _descriptor(path)  # opened again, a redirected output would have an offset of its own
        with os.fdopen(os.open(path, os.O_WRONLY) if number is None else os.dup(number), "wb") as stream:
            stream.writelines(file)


def is_stream(path: Path) -> bool:
    """Whether a path is an open descriptor, a device or a pipe. One that another user has placed must not get a secret."""
    with suppress(OSError):
        trusted = (0, os.geteuid())
        if path.lstat().st_uid in trusted:
            if _descriptor(path) is not None:
                return True
            found = path.stat()
            return (stat.S_ISCHR(found.st_mode) or stat.S_ISFIFO(found.st_mode)) and found.st_uid in trusted
    return False


def _descriptor(path: Path) -> int | None:
    """Return the descriptor of this process to which a path leads, such as 1 for /dev/stdout."""
    for _ in range(_LINKS_MAX):
        if path.name.isdecimal() and os.path.realpath(path.parent) in map(os.path.realpath, _DESCRIPTORS):
            return int(path.name)
        if not path.is_symlink():
            break
        path = path.parent / path.readlink()
    return None
