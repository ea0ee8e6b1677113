"""The short form in which people see and type the name of a holder."""

from __future__ import annotations

import re

_UUID = re.compile(r"\b([0-9a-f]{8})(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b")


def short_name(name: str) -> str:
    """Return the name of a holder with only the beginning of each UUID."""
    return _UUID.sub(r"\1", name)
