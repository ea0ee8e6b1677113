"""Assesses the holders during a revocation: which step is next, and what operators see.

The timers here are in the memory of the leader. So a new leader starts them again, and never shortens a wait.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from msgspec import UNSET, Struct
from msgspec.structs import replace

from caserver.common.environment import Clock, epoch_seconds
from caserver.common.long_work import in_turns
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.server.acl.gate import Gate
from caserver.server.authority.machines.revoking import departure_warnings
from caserver.server.authority.rotation import revocation_plan as plans
from caserver.server.authority.rotation.former_roots import pods_ending_with
from caserver.server.authority.rotation.revocation_progress import Move, StepStatus, is_too_early, judge, next_move
from caserver.server.holders.census import PAUSE_MAX, Census, TakeCensus
from caserver.server.holders.census_keeper import CensusKeeper, KeptCensus
from caserver.server.holders.evidence import Evidence, Timing, weighing
from caserver.server.holders.findings import NAMED_MAX, Group
from caserver.server.holders.pods import OLD_ROOTS, PodLeaves
from caserver.server.holders.reissue import urgent_window
from caserver.server.holders.reported import Goal, records_presence, takes_reports
from caserver.server.operations.ca import Confirmations, RevocationReport
from caserver.server.operations.revocation import Details, Wait
from caserver.server.replication.log import Log
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.machine.revocation import deliveries, is_held, job_of
from caserver.server.state.stored.model import CAState, Revocation, RootID, Stolen

# While reports are awaited, a census only shows the progress, and delays the reports. The last report ends the pause.
_PAUSES_FOR_PROGRESS = 4


def state_key(state: CAState) -> object:
    """Select the parts of the state whose change outdates an assessment."""
    return state.roots_index, state.revocation, state.dismissed


class _Weighed(Struct, frozen=True):
    """A census, and its evidence for the present step."""

    census: Census
    evidence: Evidence
    is_fresh: bool  # the census began after the request for it
    pause: float  # seconds until the next census is due


class _Judged(Struct, frozen=True):
    """The evidence of a kept census, without that census."""

    key: object  # the census and the step
    evidence: Evidence
    goal: Goal
    number: int  # of the latest record in the census


class Assessment(Struct, frozen=True):
    """How far the holders are at one moment, and the move that this permits."""

    report: RevocationReport
    move: Move
    pause: float  # least seconds until the next one
    key: object  # ``state_key`` its state
    at: float  # monotonic


class Assessor:
    """Judges the holders of the latest revocation."""

    def __init__(
        self,
        log: Log,
        *,
        census: TakeCensus,
        censuses: CensusKeeper,
        reissued: Callable[[CAState], int],
        pod_leaves: PodLeaves,
        gate: Gate,
        clock: Clock,
    ) -> None:
        """``census`` counts for a plan. ``reissued`` is the number of leaves that a rotation replaces."""
        self._log = log
        self._census = census
        self._censuses = censuses
        self._reissued = reissued
        self._pod_leaves = pod_leaves
        self._gate = gate
        self._clock = clock
        self.ended: Revocation | None = None  # below level 4, only the leader remembers an end
        self._step_seen: tuple[object, float] = None, 0.0  # the present step, and since when (monotonic)
        self._settling_since: dict[bool, float] = {}  # with and without force: since when no holder is awaited in it
        self._leaves: tuple[object, int] = None, 0  # see ``_window``
        self._judged: _Judged | None = None
        self._weighing = asyncio.Lock()

    async def assess(
        self, state: CAState, *, force: bool = False, delivered: Sequence[str] = (), is_for_display: bool = False
    ) -> Assessment:
        """Return how far the holders are. After the withdrawal, the report has the withdrawn roots until the end.

        ``state`` may be that of a plan. ``delivered`` are partners with the present bundle, beside the stored ones.
        ``is_for_display``: no step will rest on this assessment.
        """
        now = epoch_seconds(self._clock)
        gone = plans.roots_to_go(state, now)
        going = tuple(root.id for root in gone) or (state.revocation.root_ids if state.revocation else ())
        has_ended = not gone and self._is_closed(state)
        report = self._bare_report(state, () if has_ended else going)
        if not going:
            return Assessment(report, Move.WAIT, 0, state_key(state), self._clock.monotonic())

        timing = Timing.of(state, now, self._window(state), waited=self.waited())

        def suffices(evidence: Evidence) -> bool:
            return is_for_display or has_ended or is_too_early(evidence, force=force)

        weighed = await self._weigh(state, going, timing, suffices=suffices)
        if has_ended:
            self._judged = None  # frees its memory
        census = weighed.census
        has_reports = takes_reports(state, self._log.leadership)
        status = judge(
            state,
            census,
            weighed.evidence,
            going,
            timing,
            delivered=_delivered(state, delivered, is_moot=has_ended or not has_reports),
        )
        settled_for = self._settled_for(state, status, force=force, may_start=weighed.is_fresh)
        move, waits = next_move(status, job_of(state), settled_for, force=force)
        # Holders cannot move to a new root before it exists, and an unmarked stolen key could return after its withdrawal.
        is_ahead = bool(plans.root_changes(state, gone))
        if is_ahead or has_ended:
            waits = []
        if is_ahead or has_ended or not weighed.is_fresh:  # a kept census may have missed a holder
            move = Move.WAIT

        report = _with_holders(report, status, waits, now, has_reports=has_reports)
        report = replace(
            self._with_warnings(report, state, status, census, going),
            may_withdraw=has_ended or move is not Move.WAIT,
            details=report.details and _details(report.details, status, census, waits, is_ahead=is_ahead),
        )
        return Assessment(report, move, weighed.pause, state_key(state), self._clock.monotonic())

    async def _weigh(
        self, state: CAState, going: Sequence[RootID], timing: Timing, *, suffices: Callable[[Evidence], bool]
    ) -> _Weighed:
        """Judge the holders by the kept census if its evidence ``suffices``, and otherwise by a fresh one."""
        if state_key(state) != state_key(self._log.state):  # a plan
            census = await self._census(state, always=True)
            steps = weighing(state, census, Goal.without(state, going), timing, going=going)
            return _Weighed(census, await in_turns(self._clock, steps), True, census.pause)
        since = self._censuses.taken
        weighed = await self._weigh_kept(state, await self._censuses.for_revocation(since), since, going, timing)
        if weighed.is_fresh or suffices(weighed.evidence):
            return weighed
        del weighed  # its census would stay in memory beside the next one
        return await self._weigh_kept(state, await self._censuses.fresh(since), since, going, timing)

    async def _weigh_kept(
        self, state: CAState, kept: KeptCensus, since: int, going: Sequence[RootID], timing: Timing
    ) -> _Weighed:
        """Judge each census only once for each step, because that takes long, too."""
        key = kept.serial, state_key(state), going
        async with self._weighing:
            if self._judged is None or self._judged.key != key:
                goal = Goal.without(state, going)
                evidence = await in_turns(self._clock, weighing(state, kept.census, goal, timing, going=going))
                self._judged = _Judged(key, evidence, goal, kept.census.number)
            evidence = self._judged.evidence
        pause = min(_PAUSES_FOR_PROGRESS * kept.census.pause, PAUSE_MAX) if evidence.lagging else kept.census.pause
        pause += kept.ended_at - self._clock.monotonic()
        return _Weighed(kept.census, evidence, kept.serial > since, max(0.0, pause))

    async def confirmation(self) -> None:
        """Wait until each process that the latest assessment awaits has reported the present step."""
        judged = self._judged
        if judged is None or not judged.evidence.lagging:
            await asyncio.Future()  # for ever
        else:
            await self._censuses.confirmation(judged.evidence.lagging, judged.goal, after=judged.number)
            self._judged = None  # it would stay in memory beside the next census

    def waited(self) -> float:
        """Return the seconds that holders have had for the present step under this leader."""
        state = self._log.state
        now = self._clock.monotonic()
        roots = [(root.id, root.active, root.intermediates) for root in state.roots]
        # The leader assesses the holders only rarely during a hold, so its end begins the timers again.
        if (step := (self._log.leadership.term, state.restored_index, roots, is_held(state))) != self._step_seen[0]:
            self._step_seen = step, now
            self._settling_since.clear()
        return now - self._step_seen[1]

    def restart_settle_time(self) -> None:
        """Forget since when no holder is awaited. With a wrong clock, a census may take live leaves for expired ones."""
        self._settling_since.clear()

    def _settled_for(self, state: CAState, status: StepStatus, *, force: bool, may_start: bool) -> float:
        """Return the seconds since a holder was last awaited.

        Only a fresh census starts that time. The census of a plan does not, nor do the rare ones before the leader has a job.
        Example: the last agent confirms, and another agent reports a failure 2 seconds later. After the repair, the time starts again.
        """
        if job_of(state) is None or state_key(state) != state_key(self._log.state):
            return 0.0
        now = self._clock.monotonic()
        ways = [is_forced for is_forced in (False, True) if not status.is_held_up(force=is_forced)]
        self._settling_since = {
            way: self._settling_since.get(way, now) for way in ways if may_start or way in self._settling_since
        }
        return now - self._settling_since.get(force, now)

    def _is_closed(self, state: CAState) -> bool:
        """Whether the state, or below level 4 this leader, has recorded the end of the revocation."""
        revocation = state.revocation
        return bool(revocation and (revocation.is_open is False or revocation == self.ended))

    def _window(self, state: CAState) -> float:
        """Return the reissue window. A count of all receipts is too slow for each assessment, so it lasts for a rotation."""
        key = state.active_root and state.active_root.id, state.revocation and state.revocation.stolen
        if self._leaves[0] != key:
            self._leaves = key, self._reissued(state)
        return urgent_window(state, self._leaves[1])

    def _bare_report(self, state: CAState, root_ids: tuple[RootID, ...]) -> RevocationReport:
        """Return a report without evidence about holders."""
        revocation = state.revocation or Revocation((), (), (), 0)
        job = revocation.job
        details = Details(finishes=True, is_held=job.is_held, settle=job.settle) if job else Details()
        return RevocationReport(
            stolen=tuple(map(_identity, revocation.stolen)),
            root_ids=root_ids,
            steps=(),
            warnings=tuple(plans.limits(state, self._gate.mode)),
            valid_until=revocation.valid_until or None,
            details=details if records_presence(state, self._log.leadership) else UNSET,
        )

    def _with_warnings(
        self, report: RevocationReport, state: CAState, status: StepStatus, census: Census, going: Sequence[RootID]
    ) -> RevocationReport:
        pod_leaves = self._pod_leaves(state)
        pods = pods_ending_with(state, pod_leaves, going, epoch_seconds(self._clock))
        unseen = plans.blind_spots(state, status, census, going, has_details=job_of(state) is not None)
        warnings = [*report.warnings, *plans.later_deletions(state, census), *unseen, *departure_warnings(state)]
        if pod_leaves:
            warnings.append(OLD_ROOTS)
        pod_seconds = pods.seconds if any(map(state.root, going)) else 0
        return replace(report, warnings=tuple(warnings), pod_seconds=pod_seconds, pod_advice=pods.lines())


def _delivered(state: CAState, given: Sequence[str], *, is_moot: bool) -> list[str]:
    """Return the partners that need no new file. A server of an earlier release cannot pass on that a file was delivered."""
    if is_moot:
        return [partner.trust_domain for partner in partners_of(state)]
    return [*given, *deliveries(state, job_of(state))]


def _identity(stolen: Stolen) -> Note:
    return Note(NoteCode.STOLEN, str(stolen), kind=stolen.kind, id=stolen.id, name=stolen.name)


def _with_holders(
    report: RevocationReport, status: StepStatus, waits: Sequence[Wait], now: int, *, has_reports: bool
) -> RevocationReport:
    evidence = status.evidence
    behind = evidence.behind
    confirmations = Confirmations(
        step=status.step,
        confirmed=evidence.confirmed,
        unchecked=evidence.unchecked,
        written=evidence.written,
        unable=evidence.unable,
        moving=evidence.moving,
        due_seconds=evidence.due_seconds(now),
        undelivered=tuple(evidence.undelivered),
        findings=tuple(finding.released for finding in behind[:NAMED_MAX]),
    )
    return replace(
        report,
        reissue_left=max((wait.seconds for wait in waits), default=0),
        holders_behind=len(behind),
        behind=tuple((finding.service, finding.holder) for finding in behind[:NAMED_MAX]),
        unknown=status.unknown,
        confirmations=confirmations if has_reports else UNSET,
    )


def _details(job: Details, status: StepStatus, census: Census, waits: Sequence[Wait], *, is_ahead: bool) -> Details:
    evidence = status.evidence
    return replace(
        job,
        waits=tuple(sorted(waits, key=lambda wait: -wait.seconds)),
        behind=tuple(finding.sent for finding in evidence.behind[:NAMED_MAX]),
        blockers=Group.of(evidence.blockers),
        unknown=census.next_doubt() if is_ahead else status.unknown,
        unsure=evidence.unsure,
        skipped=Group.of([found for found in (evidence.away if is_ahead else evidence.behind) if found.is_skipped]),
        unverified=Group.of(evidence.unverified),
        cut_off=Group.of(evidence.cut_off),
        verified=evidence.verified,
        gone=len(census.gone),
    )
