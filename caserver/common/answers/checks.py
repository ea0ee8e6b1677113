"""Types of the documents in ``checks``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import ca, holders, hosts, revocation, servers, upgrade


class CheckDetails(TypedDict):
    """All results, and the facts that ``caserver status`` shows beside them."""

    Checks: list[CheckResult]
    DevMode: bool
    Partners: list[str]
    Health: servers.Health | None
    Forecast: ca.Forecast | None
    Upgrade: upgrade.UpgradeStatus | None
    Hosts: hosts.HostsStatus | None
    Holders: holders.Holders | None
    Revocation: revocation.RevocationStatus | None


class CheckResult(TypedDict):
    """The result of one check."""

    Code: str
    Severity: str
    Name: str
    Subject: str
    Result: str
    Remedy: str
    FailsAt: str | None
    Command: str
    Commands: list[str]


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
    Code: str
