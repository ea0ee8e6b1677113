"""Types of the documents in ``upgrade``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import ca


class ServerRelease(TypedDict):
    """Release of one server."""

    Name: str
    Release: str
    MaxLevel: int
    Problem: str


class UpgradeStatus(TypedDict):
    """Cluster level and releases."""

    Level: int
    MaxLevel: int
    Hint: str
    Servers: list[ServerRelease]
    HintCode: ca.Coded | None
