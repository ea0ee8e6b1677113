"""The names of holders that servers and commands share, and their short form."""

from __future__ import annotations

import re

UNKNOWN_HOLDERS = "unknown holders"  # stands for all who have a leaf without a record; it is stored
_UUID = re.compile(r"\b([0-9a-f]{8})(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b")


def short_name(name: str) -> str:
    """Return the name of a holder with only the beginning of each UUID."""
    return _UUID.sub(r"\1", name)
