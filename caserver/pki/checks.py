"""The result of a check, and the checks that read no certificate. Unlike ``diagnosis``, this module loads fast."""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import datetime, timedelta
from enum import StrEnum
from typing import NamedTuple, TypedDict

from caserver.remedies import Remedy

SKEW_MAX = timedelta(seconds=30)  # the servers of the CA tolerate as much between them

PORTABLE_NAME = re.compile(r"[A-Za-z0-9._-]+")  # SPIFFE-ID 2.2; Consul allows more

_NAMES_SHOWN = 5


class Severity(StrEnum):
    """How bad the result of a check is."""

    OK = "ok"
    WARNING = "warning"
    PENDING = "pending"  # a fault that routine work also causes; it becomes a failure unless it ends within seconds
    FAILURE = "failure"


class Check(NamedTuple):
    """Result of one check."""

    name: str
    result: str  # a fact, or the problem
    remedy: str = ""  # what to do; empty if nothing is wrong
    fails_at: datetime | None = None  # when the problem makes something fail; it may be past
    is_warning: bool = False  # the problem concerns only some programs, and fails no check
    code: str = ""  # of a finding of the servers
    is_pending: bool = False
    subject: str = ""  # if a finding concerns one server, holder, certificate or folder
    command: str = ""  # the command that completes the repair
    commands: tuple[str, ...] = ()  # all commands in the remedy that call the servers
    needs_reload: bool = False  # the problem ends when the program loads a leaf and the roots of the present CA

    def with_remedy(self, remedy: Remedy) -> Check:
        """Return the check with this remedy."""
        return self._replace(remedy=str(remedy), command=remedy.command, commands=remedy.commands)

    @property
    def severity(self) -> Severity:
        """How bad the result is."""
        if self.is_warning:
            return Severity.WARNING
        if self.is_pending:
            return Severity.PENDING
        return Severity.FAILURE if self.remedy else Severity.OK


class CheckDocument(TypedDict):
    """A check in the JSON that commands print."""

    Name: str
    Result: str
    Remedy: str
    FailsAt: str | None
    IsWarning: bool
    Code: str
    Subject: str
    Severity: str


def as_documents(checks: Iterable[Check]) -> list[CheckDocument]:
    """Return checks as JSON values."""
    return [
        {
            "Name": each.name,
            "Result": each.result,
            "Remedy": each.remedy,
            "FailsAt": each.fails_at.isoformat().replace("+00:00", "Z") if each.fails_at else None,
            "IsWarning": each.is_warning,
            "Code": each.code,
            "Subject": each.subject,
            "Severity": str(each.severity),
        }
        for each in checks
    ]


def fault_of_own_leaf(problem: str, fault: Check, now: datetime) -> Check:
    """Return the failure of a connection to a peer, with the remedy for a fault in the leaf that we have presented."""
    result = f"{problem}, and the fault is in -cert: {fault.result}"
    return fault._replace(name="peer", result=result, fails_at=now, needs_reload=False)


def check_clock(here: datetime, server: datetime) -> Check:
    """Compare the clock of this machine with that of the CA."""
    skew = here - server
    if abs(skew) <= SKEW_MAX:
        return Check("clock", "this machine and the CA have the same time")
    difference = f"{abs(skew).total_seconds():.0f} s {'ahead of' if skew > timedelta() else 'behind'}"
    problem = f"the clock of this machine is {difference} the CA: good certificates look invalid here"
    return Check("clock", problem, "run NTP on this machine; if its time is right, correct the CA servers", server)


def check_service_names(services: Iterable[str]) -> list[Check]:
    """Return a warning if SPIFFE does not allow some of these names."""
    odd = [f'"{each}"' for each in services if not PORTABLE_NAME.fullmatch(each)]
    shown = ", ".join(odd[:_NAMES_SHOWN]) + (f" and {len(odd) - _NAMES_SHOWN} more" if odd[_NAMES_SHOWN:] else "")
    problem = f"strict SPIFFE libraries reject the leaves of these services: {shown}"
    remedy = "use only letters, digits, dots, hyphens and underscores in names"
    return [Check("names", problem, remedy, is_warning=True)] if odd else []
