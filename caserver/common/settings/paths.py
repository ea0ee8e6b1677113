"""Paths below a directory that the agent's user may not enter: ``file_types`` raises there instead of answering."""

from __future__ import annotations

import os
from pathlib import Path

from caserver.common.file_types import is_dir
from caserver.common.text.fields import Fields
from caserver.common.text.quoting import last_argument


def closed_directory(path: Path) -> Path | None:
    """Return the first directory above ``path`` that this process may not enter, or None."""
    above = reversed(path.absolute().parents)
    return next((each for each in above if is_dir(each) and not os.access(each, os.X_OK, effective_ids=True)), None)


def may_reach(fields: Fields, key: str, path: Path) -> bool:
    """Return whether ``path`` can be looked at; if not, note a fault of ``key``."""
    closed = closed_directory(path)
    if closed is not None:
        problem = f"the user of the agent may not enter {closed}"
        fields.fault(key, problem, f"run chmod o+x {last_argument(closed)}, or give a path outside it")
    return closed is None
