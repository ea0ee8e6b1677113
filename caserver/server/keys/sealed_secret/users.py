"""Decides as which user root runs a command, and refuses a command that another user could have put into the settings."""

from __future__ import annotations

import os
import pwd
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from caserver.common.text.quoting import last_argument


def service_user(data_dir: Path | None) -> pwd.struct_passwd | None:
    """Return the user who runs the server, if this process is root and the server is not; otherwise None.

    A command that works only for root would fail at the next start, and it needs no privilege of root.
    """
    if data_dir is None or os.geteuid() != 0:
        return None
    try:
        owner = data_dir.stat()
    except OSError:
        return None
    if owner.st_uid == 0:
        return None
    with suppress(KeyError):
        return pwd.getpwuid(owner.st_uid)
    return pwd.struct_passwd((str(owner.st_uid), "", owner.st_uid, owner.st_gid, "", "/", ""))  # as in a container


def foreign_writer(files: Iterable[Path], user: int) -> str:
    """Return who but root and ``user`` can change one of these files, with the remedy; empty if nobody can.

    This prevents that root runs the command of a third user, or hands the secret to that command. ``user`` owns the
    ``data_dir`` that these files name, so the operator must still trust the settings that root is given.
    """
    for file in files:
        real = Path(os.path.realpath(file))
        for place in dict.fromkeys((file, *file.parents, real, *real.parents)):
            try:
                found = place.lstat()
            except OSError as exc:
                return f"{place} cannot be checked ({exc.strerror}); put the settings into a file"
            if found.st_uid not in (0, user):
                return f"{place} belongs to another user; check the commands, and copy them to a place of root"
            if _is_open(found):
                return (
                    f"other users can write to {place}; check the commands, and run chmod go-w {last_argument(place)}"
                )
    return ""


def _is_open(found: os.stat_result) -> bool:
    is_sticky = stat.S_ISDIR(found.st_mode) and found.st_mode & stat.S_ISVTX  # only its owner replaces a file there
    others = stat.S_IWOTH | (stat.S_IWGRP if found.st_gid else 0)
    return bool(found.st_mode & others) and not (is_sticky or stat.S_ISLNK(found.st_mode))
