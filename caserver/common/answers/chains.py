"""Types of the documents in ``chains``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TypedDict


class ChainCheck(TypedDict):
    """Whether services accept new leaves."""

    Result: str
    Remedy: str
    FailsAt: str | None
    IsWarning: bool
    Code: str
