"""Types of the documents in ``trial``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TypedDict


class Trial(TypedDict):
    """Chains like those after a change, and one like those before it."""

    Root: str
    Leaves: list[TrialLeaf]
    Control: TrialLeaf


class TrialAnswer(TypedDict):
    """The answer of the servers."""

    Trial: Trial | None


class TrialLeaf(TypedDict):
    """An expired leaf with its key."""

    KeyType: str
    Chain: str
    Key: str
