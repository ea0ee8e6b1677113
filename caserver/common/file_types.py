"""Says what is at a path. Unlike ``pathlib``, it does not take a path that it may not look at for a missing one."""

from __future__ import annotations

import errno
import stat
from pathlib import Path

_MISSING = {errno.ENOENT, errno.ENOTDIR, errno.ELOOP}


def exists(path: Path) -> bool:
    """Return whether the path leads to anything; OSError if that is unknown."""
    return _mode(path) is not None


def is_file(path: Path) -> bool:
    """Return whether the path leads to a regular file; OSError if that is unknown."""
    return stat.S_ISREG(_mode(path) or 0)


def is_dir(path: Path) -> bool:
    """Return whether the path leads to a directory; OSError if that is unknown."""
    return stat.S_ISDIR(_mode(path) or 0)


def _mode(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except ValueError:  # no file can have this name
        return None
    except OSError as exc:
        if exc.errno not in _MISSING:
            raise
        return None
