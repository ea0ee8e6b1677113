"""The short forms in which people see and type the name of a holder."""

from __future__ import annotations

import re
from hashlib import sha256

_ID_LENGTH = 8  # hex digits
_UUID = re.compile(r"\b([0-9a-f]{8})(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b")


def short_id(name: str, host_id: str) -> str:
    """Return the ID of a holder, which all its services share. A host has the one that ``caserver hosts`` shows."""
    return (host_id or sha256(name.encode(errors="backslashreplace")).hexdigest())[:_ID_LENGTH]


def short_name(name: str) -> str:
    """Return the name of a holder with only the beginning of each UUID."""
    return _UUID.sub(r"\1", name)
