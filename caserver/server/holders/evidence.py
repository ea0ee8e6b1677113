"""Compares the holders of a census with a goal: who has confirmed it, who has not, and why. Pure functions.

Revocations, withdrawals, ``rotate -wait`` and all signals go by this one judgement. Time that has passed confirms nothing.
It only tells a holder that is still moving from one that is silent.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from math import ceil, inf

from msgspec import Struct, field
from msgspec.structs import replace

from caserver.pki.effect_report import Obstacle, tag_of_id
from caserver.server.holders.census import Census, Holding
from caserver.server.holders.identity import Holder
from caserver.server.holders.pods import PodReceipt
from caserver.server.holders.reasons import FAILURES, Reason
from caserver.server.holders.reissue import RENEW_WINDOW_MIN
from caserver.server.holders.reported import GRACE, Goal, Reported, RevocationStep
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.machine.removals import withdrawn_ids
from caserver.server.state.stored.federation import Partner
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.value import Value
from caserver.server.state.views.partner_views import POLLED_WITHIN, lacks_root, may_poll, may_trust, trusts_withdrawn

_HANDOVER = 180  # seconds after its last report in which a running agent drops a root that a restore has lost
ALL_SERVICES = "(all)"  # in the place of the service of a partner

_Lagging = tuple[Reported, RevocationStep]  # a report, and the first step that it lacks


class Finding(Value, frozen=True, array_like=True):
    """A holder that is behind, or that reports a failure."""

    service: str
    holder: str
    reason: str  # a key of ``reasons.WORDS``
    is_behind: bool = True
    last_contact: int = 0  # epoch seconds; 0: unknown
    due_at: int = 0  # when it will move by itself, if that is planned
    host_id: str = ""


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


class Evidence(Struct):
    """The holders of all services, by what is known of them. A holder counts once for each of its services."""

    confirmed: int = 0  # a program has the goal in effect
    written: int = 0  # the goal is in files
    unable: int = 0  # they cannot report, and nothing shows that they are behind
    unchecked: int = 0  # of all three kinds: they have files, and their program may have loaded nothing
    findings: list[Finding] = field(default_factory=list)  # callers take turns, so that none displaces the others
    moving: int = 0  # behind, but without a failure and still in time
    moving_reporters: int = 0  # those of them that will confirm
    awaited: int = 0  # behind, and able to confirm or to be confirmed
    undelivered: list[str] = field(default_factory=list)  # trust domains of partners that need a new file
    cut_off: list[str] = field(default_factory=list)  # holders that an earlier withdrawal has left behind
    taken_over: list[str] = field(default_factory=list)  # holders with an agent that is behind, and has a successor
    unattended: list[str] = field(default_factory=list)  # those of them whose successor is at another place
    reporting_hosts: set[str] = field(default_factory=set)  # IDs; "" stands for all reporting holders that are no hosts
    has_unseen: bool = False  # some holder may follow the change without showing it
    serves_bundle: bool = False

    @property
    def behind(self) -> list[Finding]:
        """The findings of holders that lack the goal."""
        return [each for each in self.findings if each.is_behind]

    def due_seconds(self, now: int) -> int:
        """Return the seconds until the last planned move."""
        return max([0, *(each.due_at - now for each in self.behind)])


def weigh(state: CAState, census: Census, goal: Goal, timing: Timing, *, going: Collection[str] = ()) -> Evidence:
    """Judge all holders. ``going`` are the IDs of the roots that leave now, also if they have just left."""
    scale, found = _Scale(state, goal, timing, going), list[tuple[Holder, Finding]]()
    for holding in census.holdings:
        finding = scale.by_reports(holding) if holding.reports else scale.by_receipt(holding)
        if finding is not None:
            found.append((holding.holder.owner, finding))
    scale.evidence.findings = _in_turns(found)
    scale.evidence.has_unseen |= census.has_gaps
    return scale.evidence


def are_confirmed(running: Iterable[Reported]) -> bool:
    """Return whether the programs of a holder use what these reports say. Otherwise it is only in their files."""
    return all(each.confirmed and not each.is_last for each in running)


def add_partners(evidence: Evidence, state: CAState, goal: Goal, timing: Timing, delivered: Collection[str]) -> None:
    """Add the partners that may trust this cluster. The operator has given a new file to the ``delivered`` ones."""
    found = list[Finding]()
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
    evidence.findings = [*found, *evidence.findings]


def unable_partners(state: CAState, findings: Iterable[Finding]) -> tuple[str, ...]:
    """Return the trust domains that ``add_partners`` has counted as unable to report: those without a finding."""
    behind = {each.holder for each in findings}
    return tuple(each.trust_domain for each in partners_of(state) if may_trust(each) and _title(each) not in behind)


def _title(partner: Partner) -> str:
    return f"partner {partner.trust_domain}"


def _of_partner(
    state: CAState, partner: Partner, goal: Goal, timing: Timing, delivered: Collection[str]
) -> Finding | None:
    name = _title(partner)
    if partner.endpoint.profile == "file":
        return None if partner.trust_domain in delivered else Finding(ALL_SERVICES, name, Reason.PARTNER_FILE)
    if not (lacks_root(state, partner) or (goal.step is RevocationStep.WITHDRAW and trusts_withdrawn(state, partner))):
        return None
    left = ceil(POLLED_WITHIN - timing.waited) if may_poll(partner) else 0
    return Finding(ALL_SERVICES, name, Reason.PARTNER, due_at=timing.now + left if left > 0 else 0)


class _Scale:
    """Judges one holder after the other, and counts them."""

    def __init__(self, state: CAState, goal: Goal, timing: Timing, going: Collection[str]) -> None:
        self._goal, self._timing = goal, timing
        self._past = frozenset(map(tag_of_id, withdrawn_ids(state).difference(going) if going else ()))
        known = withdrawn_ids(state).union(root.id for root in state.roots)
        self._known = frozenset(map(tag_of_id, known)) if state.restored_index else None
        self.evidence = Evidence()

    def by_receipt(self, holding: Holding) -> Finding | None:
        """Judge a holder by the last leaf that it got."""
        evidence, timing, root = self.evidence, self._timing, tag_of_id(holding.leaf.root_id)
        if root in self._past:
            self._cut_off(holding)
            return None
        evidence.has_unseen = True
        if root in self._goal.issuers and holding.has_receipt:
            evidence.unable += 1
            return None
        if isinstance(leaf := holding.leaf, PodReceipt):
            return self._finding(holding, Reason.POD, due_at=leaf.renewed_by if leaf.refresh_at else 0)
        is_in_time = self._is_in_time(RevocationStep.ROTATE) or timing.age < RENEW_WINDOW_MIN + GRACE
        is_in_time &= self._goal.step is not RevocationStep.WITHDRAW and root not in self._goal.barred
        evidence.moving += is_in_time
        evidence.awaited += not holding.has_receipt  # it may be an agent that has not reached the servers yet
        late = Reason.NO_NEW_LEAF if holding.has_receipt else Reason.SILENT
        return self._finding(holding, Reason.MOVING if is_in_time else late)

    def by_reports(self, holding: Holding) -> Finding | None:
        """Judge a holder by its reports. It has moved only when each of its running processes says so.

        A leaf that was sent proves nothing: a host with a failing reload or a full disk still accepts a thief.
        """
        evidence, goal = self.evidence, self._goal
        running = goal.running(holding.reports, self._timing.now, is_step_new=self._is_in_time(goal.step))
        silent = self._silent_and_behind(holding, running)
        evidence.has_unseen |= bool(silent)
        self._note_takeover(holding, running, silent)
        if not running:  # its programs have ended
            return None
        if all(map(self._has_only_past_roots, running)):
            self._cut_off(holding)
            return None
        evidence.reporting_hosts.add(holding.host_id)
        evidence.serves_bundle |= any(each.serves_bundle for each in running)
        if awaited := self._awaited(running):
            evidence.awaited += 1
            return self._most_urgent(holding, awaited, has_several_processes=len(running) > 1)
        self._count_as_moved(running, has_silent=bool(silent))
        return self._failure(holding, running)

    def _silent_and_behind(self, holding: Holding, running: Sequence[Reported]) -> list[Reported]:
        """Return the reports that lack the goal and no longer count, although their process never said that it ends."""
        counted = {each.reporter for each in running}
        silent = (each for each in holding.reports if each.reporter not in counted and not each.is_last)
        return [each for each in silent if self._goal.lacking(each)]

    def _note_takeover(self, holding: Holding, running: Sequence[Reported], silent: Sequence[Reported]) -> None:
        """Name a holder whose silent agent is taken to have a successor.

        That is an assumption, so the operator must see it: programs outlast their agent, and may keep the old roots.
        """
        abandoned = {each.place for each in silent if not each.is_transient}
        if not abandoned:
            return
        title = f"{holding.service} on {holding.name}"
        self.evidence.taken_over.append(title)
        if abandoned - self._attended_places(holding, running):
            self.evidence.unattended.append(title)

    def _attended_places(self, holding: Holding, running: Sequence[Reported]) -> set[str]:
        """Return the places with a process that runs, or that has confirmed the goal and has been quiet since."""
        counted = {each.reporter for each in running}
        return {each.place for each in holding.reports if each.reporter in counted or not self._goal.lacking(each)}

    def _has_only_past_roots(self, report: Reported) -> bool:
        """Return whether earlier withdrawals have taken every root that a process trusts."""
        return bool(report.roots) and self._past.issuperset(report.roots)

    def _awaited(self, running: Sequence[Reported]) -> list[_Lagging]:
        """Return the reports that the change must wait for."""
        found = list[_Lagging]()
        for report in running:
            step = self._goal.lacking(report)
            if step is not None and not self._is_excused(report, step):
                found.append((report, step))
        return found

    def _most_urgent(self, holding: Holding, awaited: Sequence[_Lagging], *, has_several_processes: bool) -> Finding:
        """Return the finding of one awaited process. A failure comes first, because it needs an operator."""
        report, step = max(awaited, key=lambda each: each[0].obstacle_at(self._timing.now) in FAILURES)
        if has_several_processes:  # a contact of another process does not show that this process is alive
            holding = replace(holding, last_contact=min(holding.last_contact, report.seen_at))
        return self._behind(holding, report, step)

    def _count_as_moved(self, running: Sequence[Reported], *, has_silent: bool) -> None:
        """Count a holder that nothing waits for. The weakest evidence among its processes decides how it counts."""
        evidence = self.evidence
        evidence.unchecked += any(each.unchecked for each in running)
        if has_silent:
            evidence.unable += 1
        elif are_confirmed(running):
            evidence.confirmed += 1
        else:
            evidence.written += 1

    def _failure(self, holding: Holding, running: Sequence[Reported]) -> Finding | None:
        """Return the present failure of a holder that is not behind, if it reports any."""
        for report in running:
            if report.obstacle_at(self._timing.now) in FAILURES:
                return self._finding(holding, report.obstacle, is_behind=False)
        return None

    def _is_excused(self, report: Reported, lacking: RevocationStep) -> bool:
        """Return whether a single run has written the new root and leaf. Only the end of a change waits for a further run."""
        is_under_way = lacking is self._goal.step is RevocationStep.SHORTEN
        return is_under_way and report.is_last and not report.obstacle and self._goal.barred.isdisjoint(report.roots)

    def _cut_off(self, holding: Holding) -> None:
        """Count a holder that has only withdrawn roots. Its peers refuse it already, so no change waits for it."""
        self.evidence.unable += 1
        self.evidence.cut_off.append(f"{holding.service} on {holding.name}")

    def _behind(self, holding: Holding, report: Reported, lacking: RevocationStep) -> Finding:
        obstacle, is_in_time = report.obstacle_at(self._timing.now), self._is_in_time(lacking) and not report.is_last
        is_in_time &= self._goal.barred.isdisjoint(report.roots)  # a withdrawal has not waited for it
        restarts_in_time = obstacle == Obstacle.RESTART_DUE and self._is_in_time(lacking, report.due_at)
        if is_in_time and (obstacle in {"", Obstacle.LOADING, Obstacle.NO_LEAF} or restarts_in_time):
            self.evidence.moving += 1
            self.evidence.moving_reporters += 1
        handed_over_at = report.seen_at + _HANDOVER
        if not obstacle and self._timing.now < handed_over_at and self._has_lost_root(report):
            return self._finding(holding, Reason.LOST_ROOT, due_at=handed_over_at)
        reason = obstacle or (Reason.ENDED if report.is_last else Reason.MOVING if is_in_time else Reason.SILENT)
        return self._finding(holding, reason, due_at=report.due_at if obstacle == Obstacle.RESTART_DUE else 0)

    def _has_lost_root(self, report: Reported) -> bool:
        return self._known is not None and not report.is_last and not self._known.issuperset(report.roots)

    def _is_in_time(self, lacking: RevocationStep, at: int = 0) -> bool:
        """Return whether a healthy holder may lack a step now, or ``at`` a later time.

        One that has missed an earlier step has had its time.
        """
        timing = self._timing
        had = timing.waited if lacking is self._goal.step else timing.age if lacking is RevocationStep.ROTATE else inf
        return had + max(0, at - timing.now) < timing.window + GRACE

    def _finding(self, holding: Holding, reason: str, *, is_behind: bool = True, due_at: int = 0) -> Finding:
        return Finding(holding.service, holding.name, reason, is_behind, holding.last_contact, due_at, holding.host_id)


def _in_turns(found: Iterable[tuple[Holder, Finding]]) -> list[Finding]:
    """Return the first finding of each account, then the second one, and so on. Those that need an operator come first."""
    places, ranked = Counter[Holder](), list[tuple[int, bool, str, str, Finding]]()
    for account, each in sorted(found, key=lambda pair: pair[1].reason == Reason.MOVING):
        places[account] += 1
        ranked.append((places[account], each.reason == Reason.MOVING, each.service, each.holder, each))
    return [each[-1] for each in sorted(ranked, key=lambda each: each[:-1])]
