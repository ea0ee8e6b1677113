"""Types of the documents in ``edits``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TypedDict


class LatestEdits(TypedDict):
    """When the objects that give access were last created, changed or deleted."""

    CompleteAfter: str | None
    Edits: dict[str, str]
