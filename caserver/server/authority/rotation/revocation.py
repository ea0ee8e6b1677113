"""Ends stolen leaves, on the leader: stop new leaves for the thief, rotate, shorten the chains, withdraw the old roots.

Each request reads from the state what is left, and takes the steps that are possible now. So any leader continues, and a
repeated request has no second effect. A step needs the evidence that the holders have followed the former one, and so does
the end. The caller waits in between.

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
from math import ceil

import structlog
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.common.backoff import Backoff
from caserver.common.environment import Clock, epoch_seconds
from caserver.common.text.quoting import first_few
from caserver.errors import CaserverError, Conflict, InvalidRequest, NotInitialized, PermissionDenied, Unavailable
from caserver.server.acl.gate import Gate, admit
from caserver.server.acl.permissions import MANAGEMENT, Caller
from caserver.server.authority.access.tokens import Tokens
from caserver.server.authority.clock_guard import ClockGuard
from caserver.server.authority.machines.revoking import bar_steps, departure_warnings
from caserver.server.authority.rotation import revocation_plan as plans
from caserver.server.authority.rotation.former_roots import pods_ending_with
from caserver.server.authority.rotation.revocation_progress import Verdict, judge
from caserver.server.authority.rotation.rotation import Rotation
from caserver.server.authority.writes import Attempt, Submit, Write
from caserver.server.holders.census import TakeCensus
from caserver.server.holders.evidence import Timing
from caserver.server.holders.pods import OLD_ROOTS, PodLeaves
from caserver.server.holders.reissue import urgent_window
from caserver.server.holders.reported import RevocationStep, takes_reports
from caserver.server.operations.ca import (
    Confirmations,
    DistrustRoot,
    Plan,
    RevocationReport,
    Revoke,
    RotateRoot,
    ShortenChains,
    WithdrawRoot,
)
from caserver.server.raft.ports import Leadership
from caserver.server.state.log import Log, submit
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.machine.revocation import begin_revocation, is_unfinished, revoked_roots
from caserver.server.state.stored.commands import BeginRevocation, EndRevocation
from caserver.server.state.stored.model import CARoot, CAState, Revocation, RootID, Stolen
from caserver.server.state.stored.results import Refused

NAMED_MAX = 100  # holders in a report
_SHOWN_MAX = 64  # characters of an unknown name
_LOOK_EVERY = (2.0, 30.0)  # seconds until the first and the last look at an open revocation

Step = RotateRoot | DistrustRoot | ShortenChains | WithdrawRoot
TakeStep = Callable[[Write, Step], Awaitable[Plan]]

_log = structlog.get_logger("caserver.authority.revocation")


class Revocations:
    """Begins and continues revocations."""

    def __init__(
        self,
        log: Log,
        *,
        take: TakeStep,
        rotation: Rotation,
        census: TakeCensus,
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
        self._reissued = reissued
        self._pod_leaves = pod_leaves
        self._gate = gate
        self._tokens = tokens
        self._guard = guard
        self._clock = clock
        self._turn = asyncio.Lock()  # two callers must not both find that the root needs a rotation
        self._ended: Revocation | None = None  # below level 4, only the leader remembers an end
        self._step_seen: tuple[object, float] = None, 0.0  # the present step, and since when (monotonic)
        self._leaves: tuple[object, int] = None, 0  # see ``_window``

    async def run(self) -> None:
        """End an open revocation when its holders have confirmed it, also if nobody continues it; until cancelled."""
        while True:
            await self._log.changed(_awaits_only_holders, False)
            backoff = Backoff(*_LOOK_EVERY)
            while _awaits_only_holders(self._log.state, self._log.leadership):
                await self._clock.sleep(backoff.next())
                with suppress(CaserverError):  # the next look tries again
                    async with self._turn:
                        if not self._guard.fault() and _awaits_only_holders(self._log.state, self._log.leadership):
                            report = await self._report(self._log.state, Revoke(None))
                            await self._end(partial(submit, self._log), report)

    async def revoke(self, write: Write, request: Revoke) -> RevocationReport:
        """Take the steps up to ``request.step`` that are left; InvalidRequest for an unknown name, which changes nothing."""
        decide, prepare = partial(self._revoke, write, request), partial(self._prepare, request)
        return await write.each_time(decide, turn=self._turn, prepare=prepare)

    async def _prepare(self, request: Revoke) -> None:
        # The time decides which leaves are live. Not Unavailable: a caller would retry until the guard accepts the jump.
        if fault := self._guard.fault():
            raise Conflict(
                f"{fault}\nServices may still accept stolen leaves; when the clock is right, repeat the command"
            )
        if self._log.state.change is not None and not request.dry_run:
            await self._rotation.resume()

    async def _revoke(self, write: Write, request: Revoke, attempt: Attempt) -> RevocationReport:
        before = attempt.state
        is_repeated = write.record_in(before) is not None
        _require_files(before, request.delivered or ())
        command = self._beginning(before, attempt.caller, request, is_repeated=is_repeated)
        if request.dry_run:
            report = await self._plan(write, begin_revocation(before, command)[0] if command else before, request)
        else:
            await _begin(attempt, command)
            report = await self._continue(write, attempt, request)
        stolen = command.stolen if command else request.stolen and plans.repeated(before, request.stolen)
        if stolen is None:
            return report
        steps, warnings = _first_steps(before, stolen) if command else [], plans.other_ways(before, stolen)
        if command is None and is_unfinished(before) and not is_repeated:
            warnings.insert(0, plans.REPEATED)
        return replace(report, steps=(*steps, *report.steps), warnings=(*warnings, *report.warnings))

    def _beginning(
        self, state: CAState, caller: Caller, request: Revoke, *, is_repeated: bool
    ) -> BeginRevocation | None:
        """Return the command that begins the revocation; None if the request continues one."""
        if state.active_root is None:
            raise NotInitialized("the CA is not initialized yet; try again in a moment")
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

    async def _plan(self, write: Write, state: CAState, request: Revoke) -> RevocationReport:
        """Return all steps that are left in ``state``, which may be that after a beginning."""
        gone = plans.roots_to_go(state, epoch_seconds(self._clock))
        changes, steps, warnings = _changes(state, gone), list[str](), list[str]()
        for change in changes:
            dry_run = replace(change, dry_run=True)
            plan = await self._take(write.step(dry_run, write.caller.request_id), dry_run)
            if plan.faults and change is changes[0]:  # a later change may need this one
                raise InvalidRequest(f"the revocation would stop before its end: {'; '.join(plan.faults)}")
            steps.append(_described(state, change, plan))
            warnings += plan.warnings if isinstance(change, RotateRoot) else ()
        steps += ["Wait until the honest holders have new leaves, then shorten the chains."] if gone else []
        steps += [_removal(root.id) for root in gone]
        report = await self._report(state, replace(request, force=False))
        report = replace(report, steps=tuple(steps), warnings=(*warnings, *report.warnings))
        return replace(report, reissue_left=0) if changes else report

    async def _continue(self, write: Write, attempt: Attempt, request: Revoke) -> RevocationReport:
        before, steps, warnings = attempt.state, list[str](), list[str]()
        while changes := _changes(self._log.state, self._gone()):
            plan = await self._step(write, changes[0], steps)
            warnings += plan.warnings if isinstance(changes[0], RotateRoot) else ()

        async def look() -> RevocationReport:
            # The delivered file is outdated after a change of the roots, also after that by an earlier attempt.
            is_same = _root_ids(self._log.state) == _root_ids(before)
            is_same &= request.step is RevocationStep.ROTATE or bool(revoked_roots(before))
            return await self._report(self._log.state, request if is_same else replace(request, delivered=UNSET))

        report = await look()
        if request.step is not RevocationStep.ROTATE and report.may_withdraw and self._gone():
            index = self._log.state.roots_index
            for root in self._gone():
                await self._step(write, ShortenChains(root.id), [])
            report = report if self._log.state.roots_index == index else await look()
            if request.step is RevocationStep.WITHDRAW and report.may_withdraw:
                while gone := self._gone():
                    await self._step(write, WithdrawRoot(gone[0].id), [])
                steps += map(_removal, report.root_ids)
                report = replace(await look(), unknown=report.unknown)  # the ledger has dropped those leaves
        report = await self._end(attempt.submit, report)
        return replace(report, steps=tuple(steps), warnings=(*warnings, *report.warnings))

    async def _end(self, propose: Submit, report: RevocationReport) -> RevocationReport:
        """End the revocation if its roots are withdrawn, and no holder is left to wait for."""
        state = self._log.state
        if not (state.revocation and report.root_ids and report.may_withdraw) or revoked_roots(state):
            return report
        if state.level >= EndRevocation.level:
            await propose(EndRevocation(epoch_seconds(self._clock)))
        else:
            self._ended = state.revocation
        _log.warning("revocation finished", roots=report.root_ids, holders_cut_off=report.holders_behind)
        return replace(report, root_ids=())

    def _gone(self) -> list[CARoot]:
        return plans.roots_to_go(self._log.state, epoch_seconds(self._clock))

    async def _step(self, write: Write, step: Step, steps: list[str]) -> Plan:
        """Take a step under a request ID of its own, and add its description to ``steps``."""
        state = self._log.state
        try:
            plan = await self._take(write.step(step, f"{write.caller.request_id} {state.index}"), step)
        except (Unavailable, PermissionDenied):
            raise
        except CaserverError as exc:
            raise Conflict(f"{exc.detail}\nThe revocation is unfinished; afterwards, repeat the command") from exc
        steps.append(_described(state, step, plan))
        return plan

    async def _report(self, state: CAState, request: Revoke) -> RevocationReport:
        """Return how far the holders are. After the withdrawal, the report has the withdrawn roots until ``_end``."""
        now = epoch_seconds(self._clock)
        gone = plans.roots_to_go(state, now)
        going = _going(state, gone)
        has_ended = not gone and self._is_closed(state.revocation)
        report = _bare_report(state, () if has_ended else going, tuple(plans.limits(state, self._gate.mode)))
        if not going:
            return report

        timing = Timing.of(state, now, self._window(state), waited=self._waited())
        census = await self._census(state, always=True)
        has_reports = takes_reports(state, self._log.leadership)
        if has_reports and not has_ended:
            delivered: Sequence[str] = request.delivered or ()
        else:  # a server of an earlier release cannot pass on that a file was delivered, so no partner is waited for
            delivered = [each.trust_domain for each in partners_of(state)]
        verdict = judge(state, census, going, timing, force=request.force, delivered=delivered)

        # Holders cannot move to a new root before it exists, and an unmarked stolen key could return after its withdrawal.
        are_roots_ready = not _changes(state, gone)
        may_withdraw = has_ended or (verdict.may_go_on and are_roots_ready)

        pod_leaves = self._pod_leaves(state)
        pods = pods_ending_with(state, pod_leaves, going, now)
        warnings = [*report.warnings, *plans.blind_spots(verdict, census, going), *departure_warnings(state)]
        if pod_leaves:
            warnings.append(OLD_ROOTS)
        behind = verdict.evidence.behind
        return replace(
            report,
            warnings=tuple(warnings),
            pod_seconds=pods.seconds if gone else 0,
            pod_advice=pods.lines(),
            may_withdraw=may_withdraw,
            reissue_left=verdict.seconds_left,
            holders_behind=len(behind),
            behind=tuple((each.service, each.holder) for each in behind[:NAMED_MAX]),
            unknown=verdict.unknown,
            confirmations=_confirmations(verdict, now) if has_reports else UNSET,
        )

    def _is_closed(self, revocation: Revocation | UnsetType) -> bool:
        """Whether the state, or below level 4 this leader, has recorded the end of the revocation."""
        if not revocation:
            return False
        return revocation.is_open is False or revocation == self._ended

    def _window(self, state: CAState) -> float:
        """Return the reissue window. A count of all receipts is too slow for each look, so it lasts for a step."""
        occasion = state.roots_index, state.revocation
        if self._leaves[0] != occasion:
            self._leaves = occasion, self._reissued(state)
        return urgent_window(state, self._leaves[1])

    def _waited(self) -> float:
        """Return the seconds that holders have had for the present step under this leader."""
        state, now = self._log.state, self._clock.monotonic()
        step = self._log.leadership.term, [(root.id, root.active, root.intermediates) for root in state.roots]
        if step != self._step_seen[0]:
            self._step_seen = step, now
        return now - self._step_seen[1]


async def _begin(attempt: Attempt, command: BeginRevocation | None) -> None:
    if command is None:
        return
    if isinstance(result := await attempt.submit(command), Refused):
        raise Conflict(f"nothing was revoked: {result.reason}: {result.detail}; repeat the command")
    _log.warning("revocation began", stolen=str(command.stolen), source=attempt.caller.source, index=result.index)


def _awaits_only_holders(state: CAState, _leadership: Leadership) -> bool:
    return is_unfinished(state) and not revoked_roots(state)


def _going(state: CAState, gone: Sequence[CARoot]) -> tuple[RootID, ...]:
    """Return the roots that holders must drop: those that are still listed, or otherwise those that were withdrawn."""
    if gone:
        return tuple(root.id for root in gone)
    return state.revocation.root_ids if state.revocation else ()


def _bare_report(state: CAState, root_ids: tuple[RootID, ...], warnings: tuple[str, ...]) -> RevocationReport:
    """Return a report without evidence about holders."""
    if not state.revocation:
        return RevocationReport(stolen=(), root_ids=root_ids, steps=(), warnings=warnings, valid_until=None)
    stolen, valid_until = tuple(map(str, state.revocation.stolen)), state.revocation.valid_until or None
    return RevocationReport(stolen=stolen, root_ids=root_ids, steps=(), warnings=warnings, valid_until=valid_until)


def _root_ids(state: CAState) -> list[RootID]:
    return [root.id for root in state.roots]


def _require_files(state: CAState, delivered: Sequence[str]) -> None:
    """Raise InvalidRequest unless all these trust domains are partners with a file."""
    known = [each.trust_domain for each in partners_of(state) if each.endpoint.profile == "file"]
    for name in (each for each in delivered if each not in known):
        remedy = f"name one of: {first_few(known)}" if known else "there is none, so leave it out"
        raise InvalidRequest(f'delivered: "{name[:_SHOWN_MAX]}" is no partner with the profile file; {remedy}')


def _confirmations(verdict: Verdict, now: int) -> Confirmations:
    evidence = verdict.evidence
    return Confirmations(
        step=verdict.step,
        confirmed=evidence.confirmed,
        unchecked=evidence.unchecked,
        written=evidence.written,
        unable=evidence.unable,
        moving=evidence.moving,
        due_seconds=evidence.due_seconds(now),
        undelivered=tuple(evidence.undelivered),
        findings=tuple(evidence.behind[:NAMED_MAX]),
    )


def _changes(state: CAState, gone: list[CARoot]) -> list[RotateRoot | DistrustRoot]:
    """Return the changes that must precede the withdrawal; the first one replaces the active root, if that must go."""
    compromised = state.revocation.compromised if state.revocation else ()
    found = list[RotateRoot | DistrustRoot]()
    for root in sorted(gone, key=lambda each: not each.active):
        if root.id in compromised and root.distrusted_at is None:
            found.append(DistrustRoot(root_id=root.id))
        elif root.active:
            found.append(RotateRoot())
    return found


def _first_steps(state: CAState, stolen: Stolen) -> list[str]:
    if stolen.kind == "service":
        return [f"Refuse further leaves for the present keys of the {stolen}."]
    exists = state.acl.host(stolen.id) if stolen.kind == "host" else state.acl.tokens.get(stolen.id)
    return [*([f"Delete the {stolen}."] if exists else []), *bar_steps(state, stolen)]


def _described(state: CAState, step: Step, plan: Plan) -> str:
    seconds = ceil(urgent_window(state, plan.rotation.leaves)) if plan.rotation else None
    reissue = "" if seconds is None else f" Holders get new leaves within {seconds} s."
    if isinstance(step, RotateRoot):
        return f"Replace the root {state.active_root.id if state.active_root else ''}.{reissue}"
    if isinstance(step, DistrustRoot):
        jwts = " Replace the keys of JWT-SVIDs." if state.jwt and state.jwt.settings else ""
        verb = "Replace" if reissue else "Distrust"
        return f"{verb} the root {step.root_id}, and erase its key.{jwts}{reissue}"
    return _removal(step.root_id)


def _removal(root_id: str) -> str:
    return f"Remove the root {root_id} from the trust bundle."
