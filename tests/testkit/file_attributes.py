"""Finds out whether a file system keeps extended attributes."""

from __future__ import annotations

import os


def has_attributes(directory):
    try:
        os.setxattr(directory, "user.test", b"")
    except OSError:
        return False
    return True
