"""Types of the documents in ``denials``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TypedDict


class Denial(TypedDict):
    """A denied or allowed service, and its leaves that are still valid."""

    Service: str
    Denied: bool
    Leaves: int
    LastLeafExpiresAt: str | None
