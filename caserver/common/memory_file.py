"""Files that exist only in memory."""

from __future__ import annotations

import os


def file_in_memory(label: str) -> int:
    """Open a new file without a name, which never reaches a disk. The Python of the packages lacks ``memfd_create``."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(label, os.MFD_CLOEXEC)
    return os.open("/dev/shm", os.O_TMPFILE | os.O_RDWR, 0o600)  # noqa: S108 - nobody else can open it
