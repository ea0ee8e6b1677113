"""Ends stolen leaves, on the leader: stop new leaves for the thief, rotate, shorten the chains, withdraw the old roots.

The state says what is left, so any leader continues, and a repeated request has no second effect. A step needs the evidence
that the holders have followed the former one, and so does the end. If the revocation has a job, the leader takes each step
as soon as ``revocation_progress.next_move`` allows it. Otherwise, as below level 5, a caller requests each step.

A second revocation joins an unfinished revocation, and rotates again. A request for the same host or token only continues
the unfinished revocation. After the end, that request starts a new revocation only if another host or token was deleted
since the beginning. A revocation is refused while the leader reports ``ClockSkew``, because the clock decides which leaves
are still valid.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from math import ceil, inf

import structlog
from msgspec import UNSET, Struct
from msgspec.structs import asdict, replace

from caserver.common.awaiting import first, wait_at_most
from caserver.common.environment import Clock, epoch_seconds
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.quoting import first_few
from caserver.errors import (
    CaserverError,
    Conflict,
    InvalidRequest,
    NotFound,
    NotInitialized,
    PermissionDenied,
    Unavailable,
)
from caserver.remedies import run
from caserver.server.acl.gate import Gate, admit
from caserver.server.acl.permissions import MANAGEMENT, Caller
from caserver.server.authority.access.tokens import Tokens
from caserver.server.authority.clock_guard import ClockGuard
from caserver.server.authority.machines.revoking import bar_steps
from caserver.server.authority.rotation import revocation_plan as plans
from caserver.server.authority.rotation.former_roots import keep_stranded, removal_step
from caserver.server.authority.rotation.repetitions import as_repetition, expectation, is_repetition
from caserver.server.authority.rotation.revocation_progress import Move
from caserver.server.authority.rotation.revocation_reports import Assessment, Assessor, state_key
from caserver.server.authority.rotation.rotation import Rotation
from caserver.server.authority.writes import Attempt, OwnWrite, Write
from caserver.server.holders.census import TakeCensus
from caserver.server.holders.census_keeper import CensusKeeper
from caserver.server.holders.exemptions import to_skip
from caserver.server.holders.pods import PodLeaves
from caserver.server.holders.reissue import urgent_window
from caserver.server.holders.reported import RevocationStep
from caserver.server.operations.ca import (
    DistrustRoot,
    Plan,
    ReadRevocation,
    RevocationReport,
    Revoke,
    RotateRoot,
    ShortenChains,
    WithdrawRoot,
)
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.machine.revocation import BEGUN, deliveries, is_held, is_unfinished, job_of, revoked_roots
from caserver.server.state.stored.commands import BeginRevocation, EndRevocation
from caserver.server.state.stored.holders import Exemption, JobUpdate
from caserver.server.state.stored.model import CARoot, CAState, RootID, Stolen
from caserver.server.state.stored.results import Refused
from caserver.server.state.stored.revocation_commands import (
    BeginSteeredRevocation,
    ExpectRepetition,
    KeepStranded,
    SteerRevocation,
)

_SHOWN_MAX = 64  # characters of an unknown name
# Seconds between two assessments of the leader, unless the awaited holders confirm earlier.
# They grow with the time that a step has taken, and with the cost of a census.
_PAUSE_MIN = 0.25
_PAUSE_BLOCKED = 4.0
_PAUSE_IDLE = 10.0  # after a failed step, and while only a caller can continue the revocation
_PAUSE_SHARE = 0.04
_ASSESSMENT_WAIT = 3.0  # seconds that a reader waits for the first assessment of a step
_GO_ON = run("revoke -continue", to="go on with a command of release 0.5.0 or later")
_ALLOWED = {  # by the last step of a request
    RevocationStep.ROTATE: {Move.END},
    RevocationStep.SHORTEN: {Move.SHORTEN, Move.END},
    RevocationStep.WITHDRAW: {Move.SHORTEN, Move.WITHDRAW, Move.END},
}

Step = RotateRoot | DistrustRoot | ShortenChains | WithdrawRoot
_Decision = BeginRevocation | SteerRevocation | ExpectRepetition
TakeStep = Callable[[Write, Step], Awaitable[Plan]]

_log = structlog.get_logger("caserver.authority.revocation")


class _Intent(Struct, frozen=True):
    """The commands that a request stores before its first step, and the state before them."""

    before: CAState
    beginning: BeginRevocation | None  # None if the request continues a revocation
    command: _Decision | None  # the beginning, the orders, or both
    has_begun: bool  # this request begins a revocation, or an earlier attempt of it has


class Revocations:
    """Begins and continues revocations."""

    def __init__(
        self,
        log: Log,
        *,
        take: TakeStep,
        rotation: Rotation,
        census: TakeCensus,
        censuses: CensusKeeper,
        reissued: Callable[[CAState], int],
        pod_leaves: PodLeaves,
        gate: Gate,
        tokens: Tokens,
        guard: ClockGuard,
        clock: Clock,
    ) -> None:
        """``take`` executes a step as if the caller had sent it. ``reissued`` is the number of leaves that a rotation replaces."""
        self._log = log
        self._take = take
        self._rotation = rotation
        self._census = census
        self._censuses = censuses
        self._assessor = Assessor(
            log, census=census, censuses=censuses, reissued=reissued, pod_leaves=pod_leaves, gate=gate, clock=clock
        )
        self._gate = gate
        self._tokens = tokens
        self._guard = guard
        self._clock = clock
        self._turn = asyncio.Lock()  # two callers must not both find that the root needs a rotation
        self._latest: Assessment | None = None  # all who watch share it
        self._assessed = asyncio.Event()
        self._fault = ""  # why the last attempt of the leader has failed

    async def run(self) -> None:
        """Finish each revocation that needs no caller, and watch the holders of any other; until cancelled."""
        self._latest = None
        while True:
            await self._log.changed(_is_watched, False)
            if _needs_no_caller(self._log.state, self._log.leadership) and await self.take_due_steps():
                change = self._log.changed(_select_key, state_key(self._log.state))
                await first(change, self._assessor.confirmation(), self._clock.sleep(self._pause()))
            else:
                with suppress(CaserverError):  # it would stop this server, and then each next leader; readers get it
                    await self._recent_assessment()
                seen = state_key(self._log.state)
                await wait_at_most(self._clock, _PAUSE_IDLE, self._log.changed(_select_key, seen))

    async def take_due_steps(self) -> bool:
        """Take the steps that the leader may take by itself now; return False if that has failed."""
        request = Revoke(None, RevocationStep.WITHDRAW)
        caller = Caller(source=self._log.leadership.node, request_id=f"revocation {self._log.state.index}")
        write = OwnWrite(caller, request, log=self._log, gate=self._gate, clock=self._clock)

        async def advance(attempt: Attempt) -> None:
            if _needs_no_caller(attempt.state, self._log.leadership):
                await self._continue(write, attempt, request)

        try:
            await write.each_time(advance, turn=self._turn, prepare=partial(self._prepare, request))
        except CaserverError as exc:
            if exc.detail != self._fault:
                _log.warning("the revocation cannot go on; retrying", error=exc.detail)
            self._fault = exc.detail
        else:
            self._fault = ""
        return not self._fault

    def _pause(self) -> float:
        """Return the seconds until the next assessment. The end of the last timer may permit a step, so it ends the pause."""
        pause = min(_PAUSE_SHARE * self._assessor.waited(), _PAUSE_BLOCKED)
        if self._latest:
            pause = min(max(pause, self._latest.pause), self._latest.report.reissue_left or inf)
        return max(_PAUSE_MIN, pause)

    async def read(self, _caller: Caller, request: ReadRevocation) -> RevocationReport:
        """Return how far the latest revocation is; NotFound if there was none."""
        await self._log.barrier()  # a deposed leader could show the end of the former revocation
        state = self._log.state
        if not state.revocation:
            raise NotFound("this cluster has had no revocation")
        report = (await (self._recent_assessment() if request.counts else self._awaited_assessment())).report
        fault = self._fault if _needs_no_caller(state, self._log.leadership) else ""
        going = plans.roots_to_go(self._log.state, epoch_seconds(self._clock))
        if conflict := plans.obstacle(self._log.state, going):
            fault = conflict.detail
        return replace(report, details=report.details and replace(report.details, fault=fault))

    def _kept_assessment(self) -> Assessment | None:
        return self._latest if self._latest and self._latest.key == state_key(self._log.state) else None

    async def _awaited_assessment(self) -> Assessment:
        """Return the assessment that ``run`` makes of the present step; Unavailable if that takes long."""
        if self._kept_assessment() is None and is_unfinished(self._log.state):
            self._assessed.clear()
            await wait_at_most(self._clock, _ASSESSMENT_WAIT, self._assessed.wait())
        if assessment := self._kept_assessment():
            return assessment
        raise Unavailable("the leader has not counted the holders for this step yet; try again")

    async def _recent_assessment(self) -> Assessment:
        assessment = self._kept_assessment()
        # A caller that takes the steps waits for ``may_withdraw``, which needs a fresh census.
        is_for_display = _needs_no_caller(self._log.state, self._log.leadership)
        if (
            assessment and is_for_display and self._censuses.is_counting
        ):  # on a busy leader, a census takes many seconds
            return assessment
        if assessment is None or self._clock.monotonic() - assessment.at > 2 * self._pause():
            return await self._assess(Revoke(None), is_for_display=is_for_display)
        return assessment

    async def revoke(self, write: Write, request: Revoke) -> RevocationReport:
        """Take the steps up to ``request.step`` that are left; InvalidRequest for an unknown name, which changes nothing."""
        handle = partial(self._plan if request.dry_run else self._execute, write, request)
        return await write.each_time(handle, turn=self._turn, prepare=partial(self._prepare, request))

    async def _prepare(self, request: Revoke) -> None:
        if request.orders and (request.orders.hold or request.orders.is_blocked) and not request.stolen:
            return
        # The time decides which leaves are live. Not Unavailable: a caller would retry until the guard accepts the jump.
        if fault := self._guard.fault():
            afterwards = "repeat the command" if request.stolen else _afterwards(self._log.state)
            raise Conflict(f"{fault}\nServices may still accept stolen leaves; when the clock is right, {afterwards}")
        if self._log.state.change is not None and not request.dry_run:
            await self._rotation.resume()

    async def _plan(self, write: Write, request: Revoke, attempt: Attempt) -> RevocationReport:
        """Return what the request would do, and change nothing."""
        intent = await self._intent(write, request, attempt)
        planned = apply(intent.before, intent.command)[0] if intent.command else intent.before
        return _with_intent(await self._planned_steps(write, planned, request), request, intent)

    async def _execute(self, write: Write, request: Revoke, attempt: Attempt) -> RevocationReport:
        """Store the beginning and the orders, and take the steps that the holders allow."""
        intent = await self._intent(write, request, attempt)
        await _store(attempt, intent.command)
        # Orders store their deliveries. A manual step has no orders, and names its deliveries in each request.
        steps = replace(request, delivered=UNSET) if request.orders else request
        return _with_intent(await self._continue(write, attempt, steps), request, intent)

    async def _intent(self, write: Write, request: Revoke, attempt: Attempt) -> _Intent:
        before = attempt.state
        record = write.record_in(before)
        _require_files(before, request.delivered or ())
        wants_result = (
            request.orders and request.stolen and is_repetition(before, request.stolen, epoch_seconds(self._clock))
        )
        beginning = self._beginning(before, attempt.caller, request, is_repeated=bool(record or wants_result))
        command = beginning if record else await self._with_orders(attempt, request, beginning)
        return _Intent(before, beginning, command, has_begun=bool(beginning or (record and record.result == BEGUN)))

    def _beginning(
        self, state: CAState, caller: Caller, request: Revoke, *, is_repeated: bool
    ) -> BeginRevocation | None:
        """Return the command that begins the revocation; None if the request continues one."""
        if state.active_root is None:
            raise NotInitialized.yet()
        if request.stolen is None or is_repeated:
            if not state.revocation:
                raise InvalidRequest("there is no revocation to continue; name a host, a token or a service")
            return None
        if request.stolen.kind in {"host", "token"}:  # the command deletes it
            admit(self._gate, caller, MANAGEMENT, operation="Revoke")
        now = epoch_seconds(self._clock)
        if (stolen := plans.newly_stolen(state, request.stolen, now)) is None:
            return None
        if stolen.kind == "token":
            self._tokens.require_removable(state, caller, stolen.id)
        root_ids = plans.roots_to_revoke(state, stolen, now, leave_root=request.leave_root)
        return BeginRevocation(caller.request_id, now, state.roots_index, stolen, root_ids)

    async def _with_orders(
        self, attempt: Attempt, request: Revoke, beginning: BeginRevocation | None
    ) -> _Decision | None:
        """Return one command with the beginning and the orders, so that a lost leader cannot separate them."""
        state = attempt.state
        is_blocked = bool(request.orders and request.orders.is_blocked)
        if is_blocked or not (request.orders and (beginning or is_unfinished(state))):
            now = epoch_seconds(self._clock)
            return beginning or expectation(state, attempt.caller.request_id, now, is_blocked=is_blocked)
        skip = Exemption()
        if request.orders.skip_away:
            after = apply(state, beginning)[0] if beginning else state
            skip = to_skip(after, await self._census(after, always=True), self._clock.now().timestamp())
        # A beginning replaces the root, so no file has the bundle yet.
        delivered = set(() if beginning else request.delivered or ()).difference(_outdated_files(state, request))
        update = JobUpdate(request.orders.hold, request.orders.settle, skip, tuple(sorted(delivered)))
        if beginning:
            return BeginSteeredRevocation(**asdict(beginning), update=update)
        return SteerRevocation(attempt.caller.request_id, epoch_seconds(self._clock), update)

    async def _planned_steps(self, write: Write, state: CAState, request: Revoke) -> RevocationReport:
        """Return all steps that are left in ``state``, which may be that after a beginning."""
        gone = plans.roots_to_remove(state, epoch_seconds(self._clock))
        changes, steps, warnings = plans.root_changes(state, gone), list[Note](), list[Note]()
        for change in changes:
            dry_run = replace(change, dry_run=True)
            plan = await self._take(write.step(dry_run, write.caller.request_id), dry_run)
            if plan.faults and change is changes[0]:  # a later change may need this one
                raise InvalidRequest(f"the revocation would stop before its end: {'; '.join(plan.faults)}")
            steps.append(_described(state, change, plan))
            warnings += _warnings(change, plan)
        steps += (
            [Note(NoteCode.SHORTEN_CHAINS, "Wait until the honest holders have new leaves, then shorten the chains.")]
            if gone
            else []
        )
        steps += [removal_step(root.id) for root in gone]
        report = (await self._assessor.assess(state, delivered=request.delivered or ())).report
        return replace(report, steps=tuple(steps), warnings=(*warnings, *report.warnings))

    async def _continue(self, write: Write, attempt: Attempt, request: Revoke) -> RevocationReport:
        """Take the steps up to that of the request, as far as the holders allow."""
        if request.orders and request.orders.is_blocked:  # it has not passed the clock guard
            return (await self._assess(request)).report
        before = attempt.state
        may_step = not is_held(self._log.state)
        if not may_step and request.step is not RevocationStep.ROTATE:
            raise Conflict("the revocation is on hold").with_remedy(_GO_ON)
        steps = list[Note]()
        warnings = list[Note]()
        while (may_step or request.stolen) and (changes := plans.root_changes(self._log.state, self._gone())):
            warnings += _warnings(changes[0], await self._step(write, changes[0], steps))
        # The delivered file is outdated after a change of the roots, also after that by an earlier attempt.
        is_late = request.step is not RevocationStep.ROTATE and not revoked_roots(before)
        if is_late or _root_ids(self._log.state) != _root_ids(before):
            request = replace(request, delivered=UNSET)
        report = await self._advance(write, attempt, request, steps)
        return replace(report, steps=tuple(steps), warnings=(*warnings, *report.warnings))

    async def _advance(self, write: Write, attempt: Attempt, request: Revoke, steps: list[Note]) -> RevocationReport:
        """Carry out the moves after the rotation."""
        assessment = await self._assess(request)
        unknown = assessment.report.unknown  # a withdrawal drops those leaves from the ledger
        while assessment.move in _ALLOWED[request.step]:
            if assessment.move is Move.END:
                return replace(await self._end(attempt, assessment.report), unknown=unknown)
            for root in self._gone():
                await self._step(write, ShortenChains(root.id), [])
            if assessment.key != state_key(self._log.state):  # the holders must follow first
                assessment = await self._assess(request)
                unknown = assessment.report.unknown
            elif Move.WITHDRAW in _ALLOWED[request.step]:
                while gone := self._gone():
                    await self._step(write, WithdrawRoot(gone[0].id), [])
                steps += map(removal_step, assessment.report.root_ids)
                assessment = await self._assess(replace(request, delivered=UNSET))
            else:
                break
        return replace(assessment.report, unknown=unknown)

    async def _assess(self, request: Revoke, *, is_for_display: bool = False) -> Assessment:
        """Judge the present state. A census takes time, and no step may rest on the evidence for other roots.

        Example: an operator rotates during the census. The holders have confirmed only the former root, so assess them again.
        """
        assess = partial(self._assessor.assess, force=request.force, is_for_display=is_for_display)
        assessment = await assess(self._log.state, delivered=request.delivered or ())
        while assessment.key != state_key(self._log.state):
            assessment = await assess(self._log.state)
        if self._guard.fault():
            self._assessor.restart_settle_time()
        if not (request.force or request.delivered):
            self._latest = assessment
            self._assessed.set()
        return assessment

    async def _end(self, attempt: Attempt, report: RevocationReport) -> RevocationReport:
        state = self._log.state
        if report.holders_behind and state.level >= KeepStranded.level:  # some may have failed only at the last step
            await keep_stranded(
                attempt, await self._census(state, always=True), report.root_ids, epoch_seconds(self._clock)
            )
        if state.level >= EndRevocation.level:
            await attempt.submit(EndRevocation(epoch_seconds(self._clock)))
        else:
            self._assessor.ended = state.revocation or None
        log = _log.warning if report.holders_behind else _log.info
        log("revocation finished", roots=report.root_ids, holders_cut_off=report.holders_behind)
        return replace(report, root_ids=())

    def _gone(self) -> list[CARoot]:
        return plans.roots_to_remove(self._log.state, epoch_seconds(self._clock))

    async def _step(self, write: Write, step: Step, steps: list[Note]) -> Plan:
        """Take a step under a request ID of its own, and add its description to ``steps``."""
        state = self._log.state
        try:
            plan = await self._take(write.step(step, f"{write.caller.request_id} {state.index}"), step)
        except Unavailable, PermissionDenied:
            raise
        except CaserverError as exc:
            raise Conflict(f"{exc.detail}\nThe revocation is unfinished; afterwards, {_afterwards(state)}") from exc
        steps.append(_described(state, step, plan))
        return plan


async def _store(attempt: Attempt, command: _Decision | None) -> None:
    if isinstance(command, SteerRevocation | ExpectRepetition):
        await attempt.commit_once(command)
    elif command is not None:
        if isinstance(result := await attempt.submit(command), Refused):
            raise Conflict(f"nothing was revoked: {result.reason}: {result.detail}; repeat the command")
        _log.info("revocation began", stolen=str(command.stolen), source=attempt.caller.source, index=result.index)


def _with_intent(report: RevocationReport, request: Revoke, intent: _Intent) -> RevocationReport:
    """Add the first steps and the warnings about the stolen identity, and mark a repetition."""
    before, beginning = intent.before, intent.beginning
    report = replace(report, warnings=(*map(_new_file, _outdated_files(before, request)), *report.warnings))
    stolen = beginning.stolen if beginning else request.stolen and plans.repeated(before, request.stolen)
    if stolen is None:
        return report
    steps = _first_steps(before, stolen) if beginning else []
    warnings = plans.other_ways(before, stolen)
    report = replace(report, steps=(*steps, *report.steps), warnings=(*warnings, *report.warnings))
    return report if intent.has_begun else as_repetition(before, request.stolen or stolen, report)


def _is_watched(state: CAState, leadership: Leadership) -> bool:
    """Select whether the leader assesses the holders: for its own steps, or for readers."""
    has_readers = state.level >= ReadRevocation.operation.level
    return is_unfinished(state) if has_readers else _needs_no_caller(state, leadership)


def _needs_no_caller(state: CAState, _leadership: Leadership) -> bool:
    """Select whether the leader goes on by itself. Without a job, it only records the end."""
    job = job_of(state)
    return is_unfinished(state) and (not job.is_held if job else not revoked_roots(state))


def _afterwards(state: CAState) -> str:
    return "the leader goes on by itself" if job_of(state) and not is_held(state) else "repeat the command"


def _outdated_files(state: CAState, request: Revoke) -> list[str]:
    """Return the partners in a request whose stored delivery the leader has overtaken since the last orders.

    The request may only repeat the line for the former file. If it counted, that partner would keep the stolen root.
    """
    job = job_of(state)
    if not (request.orders and job and is_unfinished(state)) or deliveries(state, job):
        return []
    return [name for name in request.delivered or () if name in job.delivered]


def _select_key(state: CAState, _leadership: Leadership) -> object:
    return state_key(state)


def _warnings(step: Step, plan: Plan) -> list[Note]:
    """Return the warnings of a rotation that the revocation does not have in other words."""
    if not isinstance(step, RotateRoot):
        return []
    known = NoteCode.PARTNERS_MAY_MISS_ROTATION, NoteCode.REVOCATION_UNFINISHED
    return [warning for warning in plan.warnings if warning.code not in known]


def _root_ids(state: CAState) -> list[RootID]:
    return [root.id for root in state.roots]


def _require_files(state: CAState, delivered: Sequence[str]) -> None:
    """Raise InvalidRequest unless all these trust domains are partners with a file."""
    known = [each.trust_domain for each in partners_of(state) if each.endpoint.profile == "file"]
    for name in (each for each in delivered if each not in known):
        remedy = f"name one of: {first_few(known)}" if known else "there is none, so leave it out"
        raise InvalidRequest(f'delivered: "{name[:_SHOWN_MAX]}" is no partner with the profile file; {remedy}')


def _first_steps(state: CAState, stolen: Stolen) -> list[Note]:
    if stolen.kind == "service":
        return [
            Note(
                NoteCode.REFUSE_KEYS, f"Refuse further leaves for the present keys of the {stolen}.", service=stolen.id
            )
        ]
    exists = state.acl.host(stolen.id) if stolen.kind == "host" else state.acl.tokens.get(stolen.id)
    deletion = Note(NoteCode.DELETE_STOLEN, f"Delete the {stolen}.", kind=stolen.kind, id=stolen.id, name=stolen.name)
    return [*([deletion] if exists else []), *bar_steps(state, stolen)]


def _described(state: CAState, step: Step, plan: Plan) -> Note:
    seconds = ceil(urgent_window(state, plan.rotation.leaves)) if plan.rotation else None
    reissue = "" if seconds is None else f" Holders get new leaves within {seconds} s."
    if isinstance(step, RotateRoot):
        active = state.active_root.id if state.active_root else ""
        return Note(NoteCode.REPLACE_ROOT, f"Replace the root {active}.{reissue}", root=active, seconds=seconds)
    if isinstance(step, DistrustRoot):
        jwts = " Replace the keys of JWT-SVIDs." if state.jwt and state.jwt.settings else ""
        verb = "Replace" if reissue else "Distrust"
        return Note(
            NoteCode.DISTRUST_ROOT,
            f"{verb} the root {step.root_id}, and erase its key.{jwts}{reissue}",
            root=step.root_id,
            seconds=seconds,
            replaces_jwt_keys=bool(jwts),
        )
    return removal_step(step.root_id)


def _new_file(partner: str) -> Note:
    text = (
        f"the trust bundle has changed since you last gave -delivered={partner}, so the flag does not count this time; when that "
        "partner has the present output of `caserver partners export`, give it again"
    )
    return Note(NoteCode.DELIVERY_OUTDATED, text, partner=partner)
