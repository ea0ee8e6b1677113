"""All that the rules of health read."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, NamedTuple

from caserver.pki.checks import Check

TOO_OLD = "a server runs release 0.3.0 or older"
NO_ACL_READ = "the token lacks acl:read"
NOT_TRIED = "not tried yet"
HOSTS = "the hosts"
REPORTS = "the reports of workload agents"


class Fault(NamedTuple):
    """A problem whose age is known."""

    code: str
    reason: str
    lasted: float  # seconds


class Condition(NamedTuple):
    """One server by its own account, with the results of its trials."""

    server: str
    is_leader: bool
    faults: tuple[Fault, ...]
    untried: str  # why it is unknown whether it can sign
    serves_https: bool
    writes_backups: bool


class ManagementToken(NamedTuple):
    """A token with the policy global-management."""

    accessor_id: str
    is_restored: bool  # it is older than the latest restore
    is_initial: bool


class LoginRisk(NamedTuple):
    """A binding rule or an auth method that is unsafe with its issuer."""

    code: str
    subject: str = ""  # ID of the rule, or name of the method; like the texts, empty for a caller without acl:read
    problem: str = ""
    remedy: str = ""

    @property
    def text(self) -> str:
        """The problem with its remedy."""
        return f"{self.problem}; {self.remedy}"


@dataclass
class Facts:
    """One look at a cluster. Members of the type ``Any`` have the form of the released routes, so older servers can supply them.

    A member stays empty if it could not be read.
    """

    now: datetime
    level: int
    bundle: Any  # /v1/connect/ca/roots
    problems: Any = ()  # the Degraded of /v1/status/ready
    is_led: bool = True  # health and forecast are those of the leader
    leader_fault: str = ""  # why the requests to a known leader have failed
    is_cut_off: bool = False  # no change of the leader can explain ``leader_fault``
    lag: str = ""  # why the state of the server that answers is outdated
    health: Any = field(default_factory=dict)
    forecast: Any = field(default_factory=dict)
    notices: dict[str, int] = field(default_factory=dict)  # subject -> days within which a person must act
    upgrade: Any = field(default_factory=dict)
    keyring: Any = field(default_factory=dict)
    settings: Any = field(default_factory=dict)  # of the server that answers: its DebugConfig, and Backups
    hosts: Any = field(default_factory=dict)
    holders: Any = field(default_factory=dict)
    uncounted_on: str = ""  # the server that answers, if its latest census is older than the present roots
    revocation: Any = field(default_factory=dict)  # while one is unfinished
    algorithms: Any = field(default_factory=dict)
    cleanups: Any = ()
    chains: Check | None = None  # the result of an older server, which saves loading the certificate library
    services: Sequence[str] = ()  # with live leaves
    issuer_warnings: Sequence[str] = ()
    login_risks: Sequence[LoginRisk] = ()
    tokens: Sequence[ManagementToken] = ()  # only after a restore
    conditions: Sequence[Condition] = ()  # that of the server that answers is the first
    silent: Sequence[str] = ()  # servers that seem healthy, but have not told their condition
    unasked: Sequence[str] = ()  # the same below cluster level 5, if their credentials can differ
    unread: dict[str, str] = field(default_factory=dict)  # subject -> why it could not be checked
