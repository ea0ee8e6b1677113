"""Marks on files that a command has written, where the content alone cannot show that."""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress
from pathlib import Path

from caserver.common.files import KEPT, read_regular, replacing

_MARK = "user.caserver.output"  # an extended attribute
FOR_A_CSR = b"signed for a CSR\n"  # marked together with a certificate whose key belongs to the operator


def mark(path: Path, data: bytes) -> None:
    """Note that the file at ``path`` is output, because its content cannot show that.

    An extended attribute may get lost, or not exist. So a second file holds the note once something had to be set aside.
    """
    digest, note = hashlib.sha256(data).digest(), _note(path)
    with suppress(OSError, AttributeError):  # only Linux has the function
        os.setxattr(path, _MARK, digest, follow_symlinks=False)
    with suppress(OSError):
        if os.path.lexists(note) or os.path.lexists(f"{path}{KEPT}1"):
            with replacing(note) as file:
                file.write(digest)


def is_marked(path: Path, data: bytes) -> bool:
    """Whether ``mark`` was last called with this path and ``data``."""
    notes = []
    with suppress(OSError, AttributeError):
        notes.append(os.getxattr(path, _MARK))
    with suppress(OSError):
        notes.append(read_regular(_note(path), own=True))
    return hashlib.sha256(data).digest() in notes


def _note(path: Path) -> Path:
    return path.parent / f".caserver-output.{path.name}"
