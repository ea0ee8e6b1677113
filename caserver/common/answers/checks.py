"""Types of the documents in ``checks``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import Literal, TypedDict


class CheckDetails(TypedDict):
    """All results, and the facts that ``caserver status`` shows beside them."""

    Checks: list[CheckResult]
    DevMode: bool
    Partners: list[str]
    Health: dict[str, object]
    Forecast: dict[str, object]
    Upgrade: dict[str, object]
    Hosts: dict[str, object]
    Holders: dict[str, object]
    Revocation: dict[str, object]


class CheckResult(TypedDict):
    """The result of one check."""

    Code: str
    Severity: str
    Name: str
    Subject: str
    Result: str
    Remedy: str
    FailsAt: str | None


class Checks(TypedDict):
    """The health of the cluster."""

    Verdict: Literal["healthy", "problem", "unknown", "warning"]
    Headline: str
    Findings: list[CheckResult]
    NotChecked: list[UncheckedPart]
    Details: CheckDetails | None


class UncheckedPart(TypedDict):
    """A part that could not be checked."""

    Subject: str
    Reason: str
