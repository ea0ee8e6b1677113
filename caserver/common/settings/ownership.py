"""Users, groups and modes of files and sockets."""

from __future__ import annotations

import grp
import pwd
import re
from collections.abc import Callable

from caserver.common.text.fields import Fields

_MODE = re.compile(r"0?[0-7]{3}")


def read_user(fields: Fields, key: str) -> int | None:
    """Return the ID of a user given by name or number."""
    return _identity(fields, key, lambda name: pwd.getpwnam(name).pw_uid)


def read_group(fields: Fields, key: str) -> int | None:
    """Return the ID of a group given by name or number."""
    return _identity(fields, key, lambda name: grp.getgrnam(name).gr_gid)


def read_mode(fields: Fields, key: str) -> int | None:
    """Return the permission bits of a file."""
    mode = fields.text(key)
    if mode and not _MODE.fullmatch(mode):
        fields.fault(key, f'"{mode}" is not a file mode', 'give three octal digits, such as "0660"')
        return None
    return int(mode, 8) if mode else None


def _identity(fields: Fields, key: str, look_up: Callable[[str], int]) -> int | None:
    text = fields.text(key)
    if not text:
        return None
    if re.fullmatch(r"[0-9]{1,9}", text):
        return int(text)
    try:
        return look_up(text)
    except KeyError:
        fields.fault(key, f'"{text}" is not a {key} of this machine', "give an existing name or a number")
        return None
