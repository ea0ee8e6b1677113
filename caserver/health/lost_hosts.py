"""The warning for agents that call as hosts which a restore has lost."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from caserver.common.joining_again import join_lost_host
from caserver.health.codes import finding
from caserver.pki.checks import Check
from caserver.remedies import runbook

_NAMED_MAX = 10


class LostHost(NamedTuple):
    """A machine with valid leaves, whose host key the cluster does not know."""

    services: tuple[str, ...]  # it has proven the key of a leaf of each
    address: str
    label: str = ""  # the host name that the machine claims

    @property
    def title(self) -> str:
        """Its services and its place."""
        claim = f" (calls itself {self.label})" if self.label else ""
        return f"{' and '.join(self.services)} at {self.address}{claim}"


def check_lost_hosts(hosts: Sequence[LostHost]) -> list[Check]:
    """Name the first hosts, each with its own remedy, and count the others."""
    checks = [
        finding(
            "HostsMissing",
            "hosts",
            f"the agent of {host.title} calls as a host that the restored backup lacks, so it gets no new leaves",
            join_lost_host(host.services),
            subject=host.title,
        )
        for host in hosts[:_NAMED_MAX]
    ]
    if more := len(hosts[_NAMED_MAX:]):
        text = f"{more} more agents call as hosts that the restored backup lacks"
        checks.append(finding("HostsMissing", "hosts", text, runbook("restore", to="join them again")))
    return checks
