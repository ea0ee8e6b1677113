"""Compares the holders of a census with a goal: who has confirmed it, who has not, and why. Pure functions.

Revocations, withdrawals, ``rotate -wait`` and all signals go by this one judgement. Time that has passed confirms nothing.
It only tells a holder that is still moving from one that is silent.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import takewhile
from math import ceil, inf
from operator import attrgetter

from msgspec import Struct, field
from msgspec.structs import replace

from caserver.common.long_work import Steps, at_once
from caserver.common.pod_times import SECRET_DELAY
from caserver.pki.effect_report import PATIENT, Obstacle, tag_of_id
from caserver.server.holders.census import AT_ONCE, Census
from caserver.server.holders.exemptions import is_skipped
from caserver.server.holders.findings import Finding, FullFinding, in_order
from caserver.server.holders.holding import Holding, Process
from caserver.server.holders.identity import UNKNOWN, Holder, read_holder
from caserver.server.holders.pods import PodReceipt
from caserver.server.holders.presence import Presence
from caserver.server.holders.reasons import FAILURES, HANDOVER, USUAL, Reason
from caserver.server.holders.reissue import RENEW_WINDOW_MIN
from caserver.server.holders.reported import GRACE, Goal, KnownRoots, Note, Reported, RevocationStep, note_of, secret_of
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.machine.removals import withdrawn_ids
from caserver.server.state.stored.federation import Partner
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.lifecycle import renew_at
from caserver.server.state.views.partner_views import POLLED_WITHIN, lacks_root, may_poll, may_trust, trusts_withdrawn

ALL_SERVICES = "(all)"  # in the place of the service of a partner

_Lagging = tuple[Process, Reported, RevocationStep]  # with its report, and the first step that it lacks
_Found = list[tuple[Holder, FullFinding]]


class Timing(Struct, frozen=True):
    """How long the holders have had. All but ``now`` are seconds."""

    now: int  # epoch seconds
    window: float  # over which leaves are replaced
    age: float  # of the latest rotation
    waited: float  # for the present step, while the servers could hear of it

    @classmethod
    def of(
        cls, state: CAState, now: int, window: float, *, waited: float | None = None, at_most: float = inf
    ) -> Timing:
        """By default, the present step is the latest rotation. One in the future comes from a wrong clock, and is old."""
        age = now - state.active_root.activated_at if state.active_root else inf
        age = max(0, age) if age > -GRACE else inf
        return cls(now, window, age, min(at_most, age if waited is None else waited))

    @property
    def is_early(self) -> bool:
        """Whether a healthy holder may still lack the present step."""
        return self.waited < self.window + GRACE

    def may_load(self, finding: Finding) -> bool:
        """Return whether a healthy holder may still report ``Loading``: soon after the step, or until its own deadline."""
        return self.is_early or self.now < finding.due_at + GRACE


class Evidence(Struct):
    """The holders of all services, by what is known of them. A holder counts once for each of its services."""

    confirmed: int = 0  # a program has the goal in effect
    written: int = 0  # the goal is in files
    unable: int = 0  # they cannot report, and nothing shows that they are behind
    unchecked: int = 0  # of all three kinds: they have files, and their program may have loaded nothing
    findings: list[FullFinding] = field(default_factory=list)  # behind or failing; all lists are ``in_order``
    moving: int = 0  # behind, but without a failure and still in time
    moving_reporters: int = 0  # those of them that will confirm
    awaited: int = 0  # behind, not skipped, and able to confirm or to be confirmed
    lagging: list[Reported] = field(default_factory=list)  # the reports among them that lack the goal
    undelivered: list[str] = field(default_factory=list)  # trust domains of partners that need a new file
    verified: int = 0  # of the confirmed ones: the roots were seen in each program
    checked: list[FullFinding] = field(default_factory=list)  # those of them that are neither offline nor failing
    unverified: list[FullFinding] = field(default_factory=list)  # nothing waits for them, but nobody has seen that
    cut_off: list[FullFinding] = field(default_factory=list)  # by an earlier withdrawal
    blockers: list[FullFinding] = field(default_factory=list)  # they stop a revocation until an operator acts
    away: list[FullFinding] = field(default_factory=list)
    unsure: int = 0  # their presence is unknown
    single_run_hosts: set[str] = field(default_factory=set)  # IDs of the hosts that have only runs with -once
    overdue_hosts: set[str] = field(default_factory=set)  # an agent would have renewed a leaf of their last run by now
    reporting_hosts: set[str] = field(default_factory=set)  # IDs; "" stands for all reporting holders that are no hosts
    excused: set[FullFinding] = field(default_factory=set)  # unserved, but denied or served by another process
    has_unseen: bool = False  # some holder may follow the change without showing it
    serves_bundle: bool = False
    has_secrets: bool = False  # so each step waits for kubelets

    @property
    def behind(self) -> list[FullFinding]:
        """The findings of holders that lack the goal."""
        return [each for each in self.findings if each.is_behind]

    def due_seconds(self, now: int) -> int:
        """Return the seconds until the last planned move."""
        return max([0, *(each.planned_at - now for each in self.behind)])


def weigh(state: CAState, census: Census, goal: Goal, timing: Timing, *, going: Collection[str] = ()) -> Evidence:
    """Judge all holders. ``going`` are the IDs of the roots that leave now, also if they have just left.

    Without them, the blockers are those of a revocation that would begin now.
    """
    return at_once(weighing(state, census, goal, timing, going=going))


def weighing(
    state: CAState, census: Census, goal: Goal, timing: Timing, *, going: Collection[str] = ()
) -> Steps[Evidence]:
    """Like ``weigh``, but in steps."""
    judge = _Judge(state, census, goal, timing, going)
    for done, holding in enumerate(census.holdings, 1):
        judge.add(holding)
        if done % AT_ONCE == 0:
            yield
    return judge.result()


def finding_of(
    holding: Holding, process: Process, reason: str, *, is_behind: bool = False, due_at: int = 0
) -> FullFinding:
    """Return a finding about one process of a holder."""
    has_presence = not isinstance(holding.leaf, PodReceipt)
    is_skippable = holding.may_be_skipped and process.is_away and not process.last_failure
    secret = secret_of(process.report)
    return FullFinding(
        service=holding.service,
        holder=holding.name,
        reason=reason,
        is_behind=is_behind,
        last_contact=_last_contact(holding, process),
        due_at=holding.pending_until if reason == Obstacle.NO_LEAF else due_at,
        host_id=holding.host_id,
        presence=process.last_seen.presence if has_presence else "",
        last_failure=process.last_failure,
        is_skippable=is_skippable,
        is_vanished=is_skippable and holding.is_ephemeral,
        is_secret=holding.holder.keeps_secrets,
        pod=(secret and secret.pod) or "",
        workload=(secret and secret.workload) or "",
    )


def absence_of(holding: Holding, process: Process) -> Reason:
    """Return why a process is out of contact. ``FullFinding.is_fetched_once`` goes by this reason."""
    if process.has_other_token:
        return Reason.OTHER_TOKEN
    if process.has_ended:
        return Reason.ENDED
    return Reason.AWAY if process.report or holding.holder.host_id else Reason.NO_NEW_LEAF


def _last_contact(holding: Holding, process: Process) -> int:
    """The contact of another process does not show that this one is alive."""
    own = process.last_seen.last_at
    return max(own, holding.last_contact) if holding.serving == [process] else own


def are_confirmed(running: Iterable[Reported]) -> bool:
    """Return whether the programs of a holder use what these reports say. Otherwise it is only in their files."""
    return all(each.confirmed and not each.is_last for each in running)


def add_partners(evidence: Evidence, state: CAState, goal: Goal, timing: Timing, delivered: Collection[str]) -> None:
    """Add the partners that may trust this cluster. The operator has given a new file to the ``delivered`` ones."""
    found = list[FullFinding]()
    for partner in filter(may_trust, partners_of(state)):
        evidence.has_unseen = True  # its hosts report to its own servers
        if (finding := _of_partner(state, partner, goal, timing, delivered)) is None:
            evidence.unable += 1
            continue
        found.append(finding)
        evidence.awaited += 1
        if finding.reason == Reason.PARTNER_FILE:
            evidence.undelivered.append(partner.trust_domain)
        else:
            evidence.moving += timing.waited < RENEW_WINDOW_MIN + GRACE
    failing = [*takewhile(lambda finding: finding.reason in FAILURES, evidence.findings)]
    evidence.findings = [*failing, *found, *evidence.findings[len(failing) :]]


def unable_partners(state: CAState, findings: Iterable[Finding]) -> tuple[str, ...]:
    """Return the trust domains that ``add_partners`` has counted as unable to report: those without a finding."""
    behind = {each.holder for each in findings}
    return tuple(each.trust_domain for each in partners_of(state) if may_trust(each) and _title(each) not in behind)


def _title(partner: Partner) -> str:
    return f"partner {partner.trust_domain}"


def _of_partner(
    state: CAState, partner: Partner, goal: Goal, timing: Timing, delivered: Collection[str]
) -> FullFinding | None:
    name = _title(partner)
    domain = partner.trust_domain
    if partner.endpoint.profile == "file":
        return None if domain in delivered else FullFinding(ALL_SERVICES, name, Reason.PARTNER_FILE, partner=domain)
    if not (lacks_root(state, partner) or (goal.step is RevocationStep.WITHDRAW and trusts_withdrawn(state, partner))):
        return None
    left = ceil(POLLED_WITHIN - timing.waited) if may_poll(partner) else 0
    return FullFinding(ALL_SERVICES, name, Reason.PARTNER, due_at=timing.now + left if left > 0 else 0, partner=domain)


class _Judge:
    """Judges one holder after the other, and counts them."""

    def __init__(self, state: CAState, census: Census, goal: Goal, timing: Timing, going: Collection[str]) -> None:
        self._state = state
        self._goal = goal
        self._timing = timing
        self._is_leaving = bool(going)
        self._has_skips = bool(state.revocation and not set(going).isdisjoint(state.revocation.root_ids))
        self._is_ahead = not going or goal.active in map(tag_of_id, going)  # the rotation has yet to come
        self._may_reconnect = census.coverage.known_in > 0
        self._past = frozenset(map(tag_of_id, withdrawn_ids(state).difference(going)))
        self._roots = KnownRoots(state)
        self._evidence = Evidence(has_unseen=census.has_gaps)
        self._findings: _Found = []
        self._unverified: _Found = [
            (UNKNOWN, FullFinding(holding.service, holding.name, Reason.NO_REPORTS, False, holding.last_contact))
            for holding in census.nameless
        ]
        self._cut_off: _Found = []
        self._blockers: _Found = []
        self._away: _Found = []
        self._single_run_hosts = set[str]()
        self._agent_hosts = {""}  # and "" for all other holders

    def result(self) -> Evidence:
        """Return the evidence about all holders so far."""
        blocking = {(finding.service, finding.holder) for _, finding in self._blockers}
        return replace(
            self._evidence,
            checked=[each for each in self._evidence.checked if (each.service, each.holder) not in blocking],
            findings=in_order(self._findings),
            unverified=in_order(self._unverified),
            cut_off=in_order(self._cut_off),
            blockers=in_order(self._blockers),
            away=in_order(self._away),
            single_run_hosts=self._single_run_hosts - self._agent_hosts,
        )

    def add(self, holding: Holding) -> None:
        """Judge a holder. Its peers refuse a process that has only withdrawn roots, so no change waits for that one."""
        counted = [process for process in holding.processes if self._counts(holding, process)]
        self._note_presence(holding, counted)
        current = [process for process in counted if not self._has_only_past_roots(holding, process)]
        if cut_off := next((process for process in counted if process not in current), None):
            self._cut_off.append((holding.holder, self._of_cut_off(holding, cut_off)))
        judged = current if self._is_leaving else counted
        if not judged:
            self._evidence.unable += bool(counted)
            return
        finding = self._by_reports(holding, judged) if holding.reports else self._by_receipt(holding, judged[0])
        if finding is not None:
            self._findings.append((holding.holder, self._with_cause(finding)))
        if (blocker := self._blocker(holding, current, finding)) is not None:
            self._blockers.append((holding.holder, self._with_cause(blocker)))

    def _with_cause(self, finding: FullFinding) -> FullFinding:
        """Name the denial of a service as the cause of a failed order. The agent reports only the failure."""
        if Obstacle.NO_LEAF in {finding.reason, finding.last_failure} and finding.service in self._state.denied:
            return replace(finding, reason=Reason.DENIED, due_at=0, last_failure="")
        return finding

    def _counts(self, holding: Holding, process: Process) -> bool:
        """Return whether a process serves the service. If it does not, its program may keep the old roots, so name it."""
        if not (process.retired and process.report):
            return True
        step = self._goal.lacking(process.report)
        if step is not None and process.may_run and self._is_in_time(step):
            return True
        if step is not None or (self._is_ahead and process.retired is Reason.REMOVED):
            finding = finding_of(holding, process, process.retired, is_behind=bool(step))
            self._unverified.append((holding.holder, finding))
            if holding.service in self._state.denied or any(not other.is_away for other in holding.serving):
                self._evidence.excused.add(finding)
        return False

    def _note_presence(self, holding: Holding, processes: Sequence[Process]) -> None:
        for process in processes:
            is_single_run = process.is_away and process.has_ended
            (self._single_run_hosts if is_single_run else self._agent_hosts).add(holding.host_id)
            leaf = holding.leaf
            if is_single_run and self._timing.now >= renew_at(
                leaf.not_before, leaf.not_after, 1.0, now=leaf.not_before
            ):
                self._evidence.overdue_hosts.add(holding.host_id)
        absent = [process for process in processes if process.id]
        if away := min((process for process in absent if process.is_away), key=attrgetter("has_ended"), default=None):
            finding = replace(finding_of(holding, away, absence_of(holding, away)), is_skipped=self._is_skipped(away))
            self._away.append((holding.holder, finding))
        elif any(process.last_seen.presence is not Presence.CONNECTED for process in absent):
            self._evidence.unsure += 1

    def _has_only_past_roots(self, holding: Holding, process: Process) -> bool:
        roots = process.report.roots if process.report else (tag_of_id(holding.leaf.root_id),)
        return bool(roots) and self._past.issuperset(roots)

    def _of_cut_off(self, holding: Holding, process: Process) -> FullFinding:
        return self._behind(holding, process, self._failure(process) or _silence_of(process))

    def _by_receipt(self, holding: Holding, process: Process) -> FullFinding | None:
        """Judge a holder by the last leaf that it got. One that holds no query open has fetched it by hand."""
        evidence = self._evidence
        root = tag_of_id(holding.leaf.root_id)
        evidence.has_unseen = True
        if root in self._goal.issuers and holding.has_receipt:
            evidence.unable += 1
            self._unverified.append((holding.holder, finding_of(holding, process, Reason.NO_REPORTS)))
            return None
        if isinstance(leaf := holding.leaf, PodReceipt):
            return self._behind(holding, process, Reason.POD, due_at=leaf.renewed_by if leaf.refresh_at else 0)
        is_by_hand = bool(process.id) and not holding.holder.host_id
        late = Reason.NO_NEW_LEAF if holding.has_receipt or is_by_hand else Reason.SILENT
        if self._is_skipped(process):
            return self._behind(holding, process, late)
        is_in_time = self._is_in_time(RevocationStep.ROTATE) or self._timing.age < RENEW_WINDOW_MIN + GRACE
        is_in_time &= self._goal.step is not RevocationStep.WITHDRAW and root not in self._goal.barred
        evidence.moving += is_in_time and not (is_by_hand and process.is_away)
        evidence.awaited += not holding.has_receipt  # it may be an agent that has not reached the servers yet
        return self._behind(holding, process, Reason.MOVING if is_in_time and not is_by_hand else late)

    def _by_reports(self, holding: Holding, processes: Sequence[Process]) -> FullFinding | None:
        """Judge a holder by its reports. It has moved only when each of its processes says so.

        A leaf that was sent proves nothing: a host with a failing reload or a full disk still accepts a thief.
        """
        evidence = self._evidence
        reports = [process.report for process in processes if process.report]
        evidence.reporting_hosts.add(holding.host_id)
        evidence.has_secrets |= holding.holder.keeps_secrets
        evidence.serves_bundle |= any(report.serves_bundle for report in reports)
        if lagging := [*self._lagging(processes)]:
            finding = min((self._of_lagging(holding, *item) for item in lagging), key=_urgency)
            is_moving = any(self._is_moving(*item) for item in lagging)
            evidence.awaited += not finding.is_skipped
            evidence.lagging += (report for process, report, _ in lagging if not self._is_skipped(process))
            evidence.moving += is_moving
            evidence.moving_reporters += is_moving
            return finding
        self._count_as_moved(holding, processes, reports)
        return self._first_failure(holding, processes)

    def _lagging(self, processes: Iterable[Process]) -> Iterator[_Lagging]:
        for process in processes:
            report = process.report
            if report and (step := self._goal.lacking(report)) and not self._is_single_run_done(report, step):
                yield process, report, step

    def _count_as_moved(self, holding: Holding, processes: Sequence[Process], reports: Sequence[Reported]) -> None:
        """Count a holder that nothing waits for. The weakest evidence among its processes decides how it counts."""
        evidence = self._evidence
        evidence.unchecked += any(report.unchecked for report in reports)
        if are_confirmed(reports):
            evidence.confirmed += 1
        else:
            evidence.written += 1
        unverified = [
            finding_of(holding, process, _unverified(process, report))
            for process, report in zip(processes, reports, strict=True)
            # An agent that has lost its state does not know which roots its program must have dropped.
            if note_of(report) != Note.VERIFIED or (report.unchecked and self._goal.step is RevocationStep.WITHDRAW)
        ]
        if unverified:
            self._unverified.append((holding.holder, min(unverified, key=lambda each: each.reason in USUAL)))
            return
        evidence.verified += 1
        if not any(process.is_away or process.last_failure for process in processes):
            evidence.checked.append(finding_of(holding, processes[0], Reason.VERIFIED))

    def _failure(self, process: Process) -> str:
        """Return the present failure of a process; empty if it reports none."""
        return process.last_failure if process.report and process.report.obstacle_at(self._timing.now) else ""

    def _first_failure(self, holding: Holding, processes: Iterable[Process]) -> FullFinding | None:
        failing = next(filter(self._failure, processes), None)
        return None if failing is None else finding_of(holding, failing, failing.last_failure)

    def _is_single_run_done(self, report: Reported, lacking: RevocationStep) -> bool:
        """Return whether a single run has written the new root and leaf. Only the end of a change waits for a further run."""
        is_under_way = lacking is self._goal.step is RevocationStep.SHORTEN
        return is_under_way and report.is_last and not report.obstacle and self._goal.barred.isdisjoint(report.roots)

    def _is_moving(self, process: Process, report: Reported, lacking: RevocationStep) -> bool:
        """Return whether a process behaves like a healthy one. Even ``-force`` waits for it."""
        excused = self._goal.leaving if lacking is RevocationStep.WITHDRAW else ()
        if process.is_away or self._goal.barred.intersection(report.roots).difference(excused):  # it was left behind
            return False
        obstacle = report.obstacle_at(self._timing.now)
        if obstacle == Obstacle.RESTART_DUE:
            return self._is_in_time(lacking, report.due_at)
        delay = SECRET_DELAY if read_holder(report.holder).keeps_secrets else 0
        if delay and not (report.roots and report.path):  # a new signer does not know the former version of a Secret
            lacking = self._goal.step
        return obstacle in {"", Obstacle.LOADING, Obstacle.NO_LEAF} and self._is_in_time(lacking, delay=delay)

    def _of_lagging(self, holding: Holding, process: Process, report: Reported, lacking: RevocationStep) -> FullFinding:
        obstacle = self._failure(process) if process.is_away else report.obstacle_at(self._timing.now)
        if obstacle:
            return self._behind(holding, process, obstacle, due_at=report.planned_at if obstacle in PATIENT else 0)
        handed_over_at = report.seen_at + HANDOVER
        if self._timing.now < handed_over_at and self._has_lost_root(report):
            return self._behind(holding, process, Reason.LOST_ROOT, due_at=handed_over_at)
        if self._is_moving(process, report, lacking):
            return self._behind(holding, process, Reason.MOVING)
        return self._behind(holding, process, _silence_of(process))

    def _has_lost_root(self, report: Reported) -> bool:
        return not report.is_last and self._roots.has_lost(report.roots)

    def _is_in_time(self, lacking: RevocationStep, at: int = 0, *, delay: int = 0) -> bool:
        """Return whether a healthy holder may lack a step now, or ``at`` a later time.

        One that has missed an earlier step has had its time. ``delay`` are the seconds that its files need to arrive.
        """
        timing = self._timing
        is_latest = lacking in {self._goal.step, RevocationStep.WITHDRAW}
        had = timing.waited if is_latest else timing.age if lacking is RevocationStep.ROTATE else inf
        return had + max(0, at - timing.now) < timing.window + GRACE + delay

    def _is_skipped(self, process: Process) -> bool:
        return self._has_skips and is_skipped(self._state, process)

    def _behind(self, holding: Holding, process: Process, reason: str, *, due_at: int = 0) -> FullFinding:
        return replace(
            finding_of(holding, process, reason, is_behind=True, due_at=due_at),
            is_skipped=self._is_skipped(process),
            is_cut_off=self._has_only_past_roots(holding, process),
        )

    def _blocker(
        self, holding: Holding, processes: Sequence[Process], finding: FullFinding | None
    ) -> FullFinding | None:
        """Return why a revocation stops at a holder, now or at a later step; None if the holder follows by itself."""
        is_behind = finding is not None and finding.is_behind
        needs_leaf = self._is_ahead or (is_behind and self._goal.step is RevocationStep.ROTATE)
        awaited = [process for process in processes if not self._is_skipped(process)]
        if not (awaited and self._has_steps_left(holding, is_behind=is_behind)):
            return None
        found = [
            finding_of(holding, process, why, is_behind=is_behind)
            for process in awaited
            if (why := self._why_stuck(holding, process))
        ]
        if not found and needs_leaf and holding.service in self._state.denied:
            return finding_of(holding, awaited[0], Reason.DENIED, is_behind=is_behind)
        if finding is not None and self._is_overdue(finding):
            found.append(finding)
        return min(found, key=_urgency, default=None)

    def _has_steps_left(self, holding: Holding, *, is_behind: bool) -> bool:
        """Return whether a revocation still needs something from a holder. One that cannot report only fetches a leaf."""
        if self._goal.step is RevocationStep.WITHDRAW:
            return is_behind and bool(holding.reports or not holding.has_receipt)
        return self._is_ahead or is_behind or bool(holding.reports)

    def _why_stuck(self, holding: Holding, process: Process) -> str:
        return self._failure(process) or (absence_of(holding, process) if process.is_away else "")

    def _is_overdue(self, finding: FullFinding) -> bool:
        """Return whether a holder has had its time, although it may be connected and reports no failure."""
        if finding.is_cut_off or finding.presence == Presence.AWAY:
            return False
        if finding.presence == Presence.UNKNOWN and self._may_reconnect:
            return False
        is_hanging = finding.reason == Obstacle.LOADING and not self._timing.may_load(finding)
        return is_hanging or finding.reason in {Reason.SILENT, Reason.NO_NEW_LEAF}


def _urgency(finding: FullFinding) -> tuple[bool, ...]:
    """Order the findings of one holder. The first one stands for the holder, so one that is awaited must win."""
    return (
        finding.is_skipped or finding.is_cut_off,
        finding.reason not in FAILURES,
        finding.is_fetched_once,
        finding.is_skippable,
        finding.reason == Reason.MOVING,
    )


def _silence_of(process: Process) -> Reason:
    if process.report is None:
        return Reason.NO_NEW_LEAF
    if process.has_other_token:
        return Reason.OTHER_TOKEN
    return Reason.ENDED if process.has_ended else Reason.SILENT


def _unverified(process: Process, report: Reported) -> Reason:
    if (secret := secret_of(report)) and secret.is_abandoned:
        return Reason.REMOVED
    if note_of(report) in {Note.PORT_CLOSED, Note.OTHER_PROTOCOL, Note.OTHER_CAS, Note.PODS_UNSEEN}:
        return Reason(note_of(report))
    if not report.confirmed:
        return Reason.DELIVERED if note_of(report) == Note.SELF_RELOAD else Reason.WRITTEN
    return Reason.DELIVERED if process.is_listed or report.unchecked else Reason.OLDER_AGENT
