"""All that the rules of health read."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from caserver.health.faults import Fault
from caserver.health.links import LinkFault, LinkKind
from caserver.pki.checks import Check

if TYPE_CHECKING:
    from caserver.common.answers.algorithms import AlgorithmsInForce
    from caserver.common.answers.ca import Cleanup, Forecast, Roots
    from caserver.common.answers.holders import Holders
    from caserver.common.answers.hosts import HostsStatus
    from caserver.common.answers.jwts import Issuer
    from caserver.common.answers.revocation import RevocationStatus
    from caserver.common.answers.servers import Degradation, Health, Keyring, ServerHealth
    from caserver.common.answers.upgrade import UpgradeStatus
    from caserver.health.lost_hosts import LostHost

REPORTS_LEVEL = 4  # the cluster takes no reports while the release of one of its servers does not know this level
HOSTS = "the hosts"
REPORTS = "the reports of workload agents"


class Gap(NamedTuple):
    """Why a part could not be checked."""

    reason: str
    code: str = "Failed"


TOO_OLD = Gap("a server runs release 0.3.0 or older", "TooOld")
NO_ACL_READ = Gap("the token lacks acl:read", "NoACLRead")


class SharedValue(NamedTuple):
    """The value of one server for a setting that must be equal on all."""

    key: str
    value: str
    harm: str  # of a difference


class EmptyStart(StrEnum):
    """The start of a pod whose volume is lost. On a host, a person decides that; Kubernetes just starts the server."""

    NEW_CA = "new CA"
    BACKUP = "backup"
    JOIN = "join"


class Condition(NamedTuple):
    """One server by its own account, with the results of its trials."""

    server: str
    is_leader: bool
    faults: tuple[Fault, ...]  # without those of the replicated state, and those that the list of servers shows
    untried: str  # why it is unknown whether it can sign
    serves_https: bool
    writes_backups: bool
    is_trial_due: bool = False  # it is untried only for the moment
    seals_secret: bool | None = None  # it has the setting cluster_secret_seal; None: unknown
    is_complete: bool = True  # release 0.5.0 tells most faults only in the released routes
    blocked_paths: tuple[str, ...] = ()  # http_config.block_endpoints
    write_from: tuple[str, ...] = ()  # http_config.allow_write_http_from
    shared: tuple[SharedValue, ...] = ()  # release 0.5.0 tells none
    datacenter: str = ""  # the same
    former_datacenter: str = ""  # while leaves from before a change of its datacenter can be valid
    link_faults: tuple[LinkFault, ...] = ()  # release 0.5.0 tells none
    hosts_of_servers: tuple[tuple[str, str], ...] = ()  # name and host, as it tells them to hosts; the same
    unstable: tuple[str, ...] = ()  # peers whose links keep breaking; the same
    empty_start: EmptyStart | None = None  # only in Kubernetes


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
    """One look at a cluster. The documents are those of the released routes, so older servers can supply them.

    A member stays empty if it could not be read.
    """

    now: datetime
    level: int
    bundle: Roots
    of_state: Sequence[Fault] = ()  # the faults that are the same on every server
    of_leader: Sequence[Fault] = ()  # those that only the leader's refusal of a request has shown
    problems: Sequence[Degradation] = ()  # the Degraded of /v1/status/ready; only ``former_reported`` needs them
    is_led: bool = True  # health and forecast are those of the leader
    leader_fault: str = ""  # why the requests to a known leader have failed
    is_cut_off: bool = False  # no change of the leader can explain ``leader_fault``
    lag: str = ""  # why the state of the server that answers is outdated
    health: Health | None = None
    forecast: Forecast | None = None
    notices: dict[str, int] = field(default_factory=dict)  # subject -> days within which a person must act
    upgrade: UpgradeStatus | None = None
    keyring: Keyring | None = None
    settings: Mapping[str, object] = field(default_factory=dict)  # DebugConfig and Backups of the server that answers
    hosts: HostsStatus | None = None
    lost_hosts: Sequence[LostHost] = ()  # no released route has them
    holders: Holders | None = None
    uncounted_on: str = ""  # the server that answers, if its latest census is older than the present roots
    revocation: RevocationStatus | None = None  # while one is unfinished
    algorithms: AlgorithmsInForce | None = None
    cleanups: Sequence[Cleanup] = ()
    chains: Check | None = None  # the result of an older server, which saves loading the certificate library
    services: Sequence[str] = ()  # with live leaves
    issuer: Issuer | None = None
    signs_for_anybody: bool = False  # a caller without a token gets the leaves of some service
    login_risks: Sequence[LoginRisk] = ()
    tokens: Sequence[ManagementToken] = ()  # only after a restore
    conditions: Sequence[Condition] = ()  # that of the server that answers is the first
    clocks: Mapping[str, float] = field(default_factory=dict)  # server -> seconds ahead of the one that answers
    restricted: Mapping[str, Fault] = field(default_factory=dict)  # server -> why it would not sign for the caller
    heard: Sequence[str] = ()  # servers that are healthy in the view of the one that answers
    silent: Sequence[str] = ()  # servers that seem healthy, but have not told their condition
    unasked: Sequence[str] = ()  # the same below cluster level 5, if their credentials can differ
    unread: dict[str, Gap] = field(default_factory=dict)  # by subject

    @property
    def servers(self) -> Sequence[ServerHealth]:
        """The servers; none if their health is unknown."""
        return self.health["Servers"] if self.health else ()

    @property
    def leader(self) -> str:
        """The server whose condition says that it leads; empty if there is none."""
        return next((condition.server for condition in self.conditions if condition.is_leader), "")

    @property
    def link_faults(self) -> dict[str, LinkFault]:
        """By peer, as the server sees them whose view ``health`` is: the leader, or otherwise the server that answers."""
        leader = next((each["Name"] for each in self.servers if each["Leader"] and self.is_led), "")
        witnesses = [each for each in self.conditions if each.server == leader and each.is_complete]
        # Without the leader's evidence, the server that answers still knows which servers run.
        running = self.heard if leader and not witnesses else ()
        faults = [LinkFault(LinkKind.ELSEWHERE, leader, name) for name in running if name != leader]
        faults += (fault for each in witnesses or self.conditions[:1] for fault in each.link_faults)
        return {fault.peer: fault for fault in faults}

    @property
    def problems_of_ca(self) -> Sequence[Degradation]:
        """The problems that the leader and the other servers report."""
        return self.health.get("Degraded", ()) if self.health else ()
