"""JSON answers about holders: who has confirmed the roots, who has not, and why."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from datetime import datetime
from typing import Annotated

from msgspec import Meta
from msgspec.structs import asdict, replace

from caserver.health.holder_states import HolderState
from caserver.pki.effect_report import Obstacle
from caserver.server.api.documents.ca import Count, Document, instant
from caserver.server.holders.evidence import Evidence
from caserver.server.holders.findings import NAMED_MAX, Finding, FullFinding, Group
from caserver.server.holders.identity import short_id
from caserver.server.holders.presence import Presence
from caserver.server.holders.reasons import FAILURES, Reason
from caserver.server.holders.remedies import dropped_remedy, is_dropped, words_of
from caserver.server.holders.risks import Risk, reload_risks
from caserver.server.node.survey import Survey
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.login import Host
from caserver.server.state.stored.model import CAState

Confirmed = Annotated[Count, Meta(description="Holders whose programs have confirmed it; one for each service.")]
Verified = Annotated[Count, Meta(description="Holders whose programs have shown or acknowledged the roots.")]
Gone = Annotated[Count, Meta(description="Holders that have shut down, or that an operator has dismissed.")]
Written = Annotated[Count, Meta(description="Holders that have only written files.")]
Unable = Annotated[Count, Meta(description="Holders that cannot report, and have received what they need.")]
UnablePartners = Annotated[tuple[str, ...], Meta(description="Trust domains of the partners that count as unable.")]
Moving = Annotated[Count, Meta(description="Holders that have not confirmed, without a failure and still in time.")]
Failing = Annotated[Count, Meta(description="Holders that report a failure, whether they are behind or not.")]
AtRisk = Annotated[Count, Meta(description="Holders whose reports show that they break unless they move.")]
DueSeconds = Annotated[
    int, Meta(description="Until the last planned move: of exec_roots, a pod, or a partner that polls.")
]

_ABSENCES = frozenset({Reason.ENDED, Reason.NO_NEW_LEAF})
_SEEN_BY_CHECK = frozenset({Reason.VERIFIED, Obstacle.NOT_LOADED, Obstacle.SECRET_REJECTED})


def end_of_grace(failing: Iterable[tuple[Finding, Risk | None]]) -> datetime | None:
    """Return until when all these failures are only pending; None if one has no grace. A holder that breaks has no more."""
    ends = (min(found.pending_until, risk.at) if risk else found.pending_until for found, risk in failing)
    return instant(first) if (first := min(ends, default=0)) else None


class Straggler(Document, frozen=True):
    """One holder of one service, with its state and the cause."""

    service: str
    holder: str
    reason: Annotated[str, Meta(description="A code; empty while a server of release 0.3.0 or older runs.")] = ""
    problem: str = ""
    remedy: str = ""
    is_failing: Annotated[bool, Meta(description="Whether it reports a failure.")] = False
    is_behind: bool = True
    last_contact: datetime | None = None
    due_at: Annotated[datetime | None, Meta(description="When it will move by itself, if that is planned.")] = None
    host_id: Annotated[str, Meta(description="If it is a host that has joined.")] = ""
    risk: Annotated[str, Meta(description="What breaks first unless it moves; empty while it is moving.")] = ""
    breaks_at: Annotated[datetime | None, Meta(description="When that happens at the latest.")] = None
    is_at_risk: Annotated[bool, Meta(description="Whether its own reports show that risk.")] = False
    presence: Annotated[str, Meta(description="connected, away or unknown; empty for pods and partners.")] = ""
    away_since: datetime | None = None
    last_failure: Annotated[str, Meta(description="The code in its last report, however old that is.")] = ""
    is_skippable: Annotated[bool, Meta(description="Whether skip-away gets past it.")] = False
    is_skipped: bool = False
    is_vanished: Annotated[bool, Meta(description="Whether it is an ephemeral machine that is away.")] = False
    partner: Annotated[str, Meta(description="The trust domain of a partner; it may be empty below level 5.")] = ""
    pod: Annotated[str, Meta(description="NAMESPACE/NAME of the slowest pod of a Secret.")] = ""
    pending_until: Annotated[
        datetime | None, Meta(description="In Holders: when the grace of a failed order ends; otherwise null.")
    ] = None
    command: Annotated[str, Meta(description="The command with which Remedy ends; otherwise empty.")] = ""
    commands: Annotated[tuple[str, ...], Meta(description="All commands in Remedy that call the servers.")] = ()
    id: Annotated[str, Meta(description="Short; the same for all services of a holder.")] = ""
    state: HolderState = HolderState.UPDATING
    is_checked: Annotated[
        bool, Meta(description="Whether a check has looked for the present roots in its program.")
    ] = False
    is_fetched_once: Annotated[bool, Meta(description="Whether it was fetched by hand, or with -once.")] = False
    lacks_reload: Annotated[bool, Meta(description="Whether nothing tells its program to load new files.")] = False
    lacks_agent: Annotated[
        bool, Meta(description="In Unverified: it is not behind, but no agent renews its leaf, although one could.")
    ] = False
    keeps_working: Annotated[bool, Meta(description="In Holders: it is behind, but no rotation waits for it.")] = False
    is_secret: Annotated[bool, Meta(description="Whether it is a Secret of Kubernetes.")] = False

    @classmethod
    def of(
        cls, found: Finding, risk: Risk | None = None, host: Host | None = None, *, lacks_agent: bool = False
    ) -> Straggler:
        """Build the document."""
        found = found if isinstance(found, FullFinding) else FullFinding(**asdict(found))
        problem, remedy = words_of(found, host)
        remedy = dropped_remedy(found, host) if lacks_agent else remedy
        return cls(
            found.service,
            found.holder,
            found.reason,
            problem,
            str(remedy),
            is_failing=found.reason in FAILURES,
            is_behind=found.is_behind,
            last_contact=instant(found.last_contact) if found.last_contact else None,
            due_at=instant(found.planned_at) if found.planned_at else None,
            host_id=found.host_id,
            risk=risk.text if risk else "",
            breaks_at=instant(risk.at) if risk else None,
            is_at_risk=bool(risk and risk.is_reported),
            presence=found.presence,
            away_since=instant(found.last_contact) if found.presence == Presence.AWAY else None,
            last_failure=found.last_failure,
            is_skippable=found.is_skippable,
            is_skipped=found.is_skipped,
            is_vanished=found.is_vanished,
            partner=found.partner,
            pod=found.pod,
            pending_until=end_of_grace([(found, risk)]),
            command=remedy.ending,
            commands=remedy.commands,
            id=short_id(found.holder, found.host_id),
            state=found.state,
            is_checked=found.reason in _SEEN_BY_CHECK,
            is_fetched_once=found.is_fetched_once,
            lacks_reload=found.lacks_reload,
            lacks_agent=lacks_agent,
            is_secret=found.is_secret,
        )

    @classmethod
    def each_of(cls, acl: ACLState, findings: Iterable[Finding]) -> tuple[Straggler, ...]:
        """Build the documents of these findings, without risks."""
        return tuple(cls.of(each, host=acl.host(each.host_id)) for each in findings)

    @classmethod
    def all_of(cls, survey: Survey, acl: ACLState, findings: Iterable[FullFinding]) -> tuple[Straggler, ...]:
        """Build the documents of these findings, with their risks."""
        return tuple(
            replace(
                cls.of(each, survey.risks.get(each), acl.host(each.host_id)), keeps_working=keeps_working(survey, each)
            )
            for each in findings
        )


def keeps_working(survey: Survey, finding: FullFinding) -> bool:
    """Return whether a leaf that was fetched once works on both sides, as after a cross-signed rotation."""
    risk = survey.risks.get(finding)
    return finding.is_fetched_once and finding.is_skippable and risk is not None and risk.at > survey.timing.now


class HolderGroup(Document, frozen=True):
    """Some holders; one for each service."""

    total: Count
    vanished: Annotated[Count, Meta(description="Those of ephemeral machines that are away. They are not named.")]
    named: Annotated[tuple[Straggler, ...], Meta(description=f"The first {NAMED_MAX}; failing ones come first.")]

    @staticmethod
    def of(group: Group, acl: ACLState) -> HolderGroup:
        """Build the document."""
        return HolderGroup(group.total, group.vanished, Straggler.each_of(acl, group.named))

    @staticmethod
    def of_unverified(evidence: Evidence, state: CAState, now: int) -> HolderGroup:
        """Like ``of``, with the facts that only a look at the present state has."""
        group = Group.of(evidence.unverified)
        risks, named = reload_risks(state, group.named, now), list[Straggler]()
        for each in group.named:
            host = state.acl.host(each.host_id)
            lacks_agent = is_dropped(each, host) and each not in evidence.excused
            named.append(Straggler.of(each, risks.get(each), host, lacks_agent=lacks_agent))
        return HolderGroup(group.total, group.vanished, tuple(named))

    @staticmethod
    def of_absent(group: Group, acl: ACLState) -> HolderGroup:
        """Like ``of``, for the lists in which the released code of each absence is Away."""
        named = tuple(
            replace(each, reason=Reason.AWAY) if each.away_since and each.reason in _ABSENCES else each
            for each in Straggler.each_of(acl, group.named)
        )
        return HolderGroup(group.total, group.vanished, named)


class Blockers(HolderGroup, frozen=True):
    """The holders at which a revocation stops until an operator acts."""

    skippable: Annotated[Count, Meta(description="Those that skip-away gets past.")]
    unknown: Annotated[str, Meta(description="Why unknown holders block, too; only force gets past them.")]
    unsure: Annotated[Count, Meta(description="Holders whose presence is unknown, so that they may block.")]

    @classmethod
    def with_doubts(cls, group: Group, acl: ACLState, unknown: str, unsure: int) -> Blockers:
        """Build the document."""
        return cls(
            **asdict(HolderGroup.of_absent(group, acl)), skippable=group.skippable, unknown=unknown, unsure=unsure
        )


class StateCounts(Document, frozen=True):
    """The holders by their states; one for each service."""

    current: Count
    updating: Count
    failing: Count
    offline: Count

    @classmethod
    def of(cls, evidence: Evidence) -> StateCounts:
        """Build the document. A holder in several lists has the most urgent state."""
        listed = (
            *evidence.findings,
            *evidence.blockers,
            *evidence.away,
            *(each for each in evidence.unverified if each.is_fetched_once),
        )
        by_state = {state: list[FullFinding]() for state in reversed(HolderState)}
        for finding in listed:
            by_state[finding.state].append(finding)
        states = {
            (each.service, each.holder, each.host_id): state for state, found in by_state.items() for each in found
        }
        counts = Counter(states.values())
        behind = {(each.service, each.holder, each.host_id) for each in evidence.behind}
        others = evidence.confirmed + evidence.written + evidence.unable - len(states.keys() - behind)
        counts[HolderState.CURRENT] += max(0, others)
        return cls(**{state.value: counts[state] for state in HolderState})


Unverified = Annotated[HolderGroup, Meta(description="Nothing waits for them, but nobody has seen their roots.")]
CutOff = Annotated[HolderGroup, Meta(description="Earlier withdrawals have taken all their roots.")]
