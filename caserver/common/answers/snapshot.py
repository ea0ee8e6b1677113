"""Types of the documents in ``snapshot``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import ca


class RestoreChange(TypedDict):
    """Effect of a restore on one object."""

    Kind: Literal[
        "CSR",
        "auth method",
        "binding rule",
        "cleanup",
        "denial",
        "grant",
        "host",
        "join token",
        "partner",
        "policy",
        "revocation",
        "root",
        "setting",
        "token",
    ]
    ID: str
    Description: str
    Effect: Literal["becomes active", "changes", "returns", "stays away", "vanishes"]


class RestoreReport(TypedDict):
    """Effects of a restore."""

    Changes: list[RestoreChange]
    Warnings: list[str]
    WarningCodes: list[ca.Coded]
