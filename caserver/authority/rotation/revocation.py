"""Ends stolen leaves, on the leader: stop new leaves for the thief, rotate, shorten the chains, withdraw the old roots.

Each request reads from the state what is left, and takes the steps that are possible now. So any leader continues, and a
repeated request has no second effect. The caller waits between the steps, while services load their new files.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import structlog
from msgspec.structs import replace

from caserver.acl.gate import Gate, admit
from caserver.acl.permissions import MANAGEMENT, Caller
from caserver.authority.access.tokens import Tokens
from caserver.authority.clock_guard import ClockGuard
from caserver.authority.rotation import revocation_plan as plans
from caserver.authority.rotation.former_roots import TakeCensus, pods_ending_with
from caserver.authority.rotation.rotation import Rotation
from caserver.environment import Clock, epoch_seconds
from caserver.errors import CaserverError, Conflict, InvalidRequest, NotInitialized, PermissionDenied, Unavailable
from caserver.operations.ca import (
    DistrustRoot,
    Plan,
    RevocationReport,
    RevocationStep,
    Revoke,
    RotateRoot,
    ShortenChains,
    WithdrawRoot,
)
from caserver.state.commands import BeginRevocation, Refused
from caserver.state.log import Log, submit
from caserver.state.model import CARoot, CAState, Stolen
from caserver.state.partner_views import polling_time
from caserver.state.pods import OLD_ROOTS, PodLeaves
from caserver.state.reissue import renew_window
from caserver.state.revocation import begin_revocation, revoked_roots

NAMED_MAX = 100  # holders in a report

Step = RotateRoot | DistrustRoot | ShortenChains | WithdrawRoot
TakeStep = Callable[[Caller, Step], Awaitable[Plan]]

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

    async def revoke(self, caller: Caller, request: Revoke) -> RevocationReport:
        """Take the steps up to ``request.step`` that are left; InvalidRequest for an unknown name, which changes nothing."""
        async with self._turn:
            await self._log.barrier()
            # The time decides which leaves are live. Not Unavailable: a caller would retry until the guard accepts the jump.
            if fault := self._guard.fault():
                raise Conflict(
                    f"{fault}\nServices may still accept stolen leaves; when the clock is right, repeat the command"
                )
            if self._log.state.change is not None and not request.dry_run:
                await self._rotation.resume()
            before = self._log.state
            command = self._beginning(before, caller, request)
            if request.dry_run:
                report = await self._plan(caller, begin_revocation(before, command)[0] if command else before)
            else:
                await self._begin(caller, command)
                report = await self._continue(caller, request)
        stolen = command.stolen if command else request.stolen and plans.repeated(before, request.stolen)
        if stolen is None:
            return report
        steps, warnings = _first_steps(before, stolen) if command else [], plans.other_ways(before, stolen)
        if command is None and revoked_roots(before) and caller.request_id not in before.requests:
            warnings.insert(0, plans.REPEATED)
        return replace(report, steps=(*steps, *report.steps), warnings=(*warnings, *report.warnings))

    def _beginning(self, state: CAState, caller: Caller, request: Revoke) -> BeginRevocation | None:
        """Return the command that begins the revocation; None if the request continues one."""
        if state.active_root is None:
            raise NotInitialized("the CA is not initialized yet; try again in a moment")
        if request.stolen is None or caller.request_id in state.requests:
            if not state.revocation:
                raise InvalidRequest("there is no revocation to continue; name a host, a token or a service")
            return None
        deletes = request.stolen.kind in {"host", "token"}
        admit(self._gate, caller, request.operation.permission, operation="Revoke")  # again, after the wait
        admit(self._gate, caller, MANAGEMENT if deletes else None, operation="Revoke")
        now = epoch_seconds(self._clock)
        if (stolen := plans.newly_stolen(state, request.stolen, now)) is None:
            return None
        if stolen.kind == "token":
            self._tokens.require_removable(state, caller, stolen.id)
        root_ids = plans.roots_to_revoke(state, stolen, now, leave_root=request.leave_root)
        return BeginRevocation(caller.request_id, now, state.roots_index, stolen, root_ids)

    async def _begin(self, caller: Caller, command: BeginRevocation | None) -> None:
        if command is None:
            return
        if isinstance(result := await submit(self._log, command), Refused):
            raise Conflict(f"nothing was revoked: {result.reason}: {result.detail}; repeat the command")
        _log.warning("revocation began", stolen=str(command.stolen), source=caller.source, index=result.index)

    async def _plan(self, caller: Caller, state: CAState) -> RevocationReport:
        """Return all steps that are left in ``state``, which may be that after a beginning."""
        gone = plans.roots_to_go(state, epoch_seconds(self._clock))
        changes, steps, warnings = _changes(state, gone), list[str](), list[str]()
        for change in changes:
            plan = await self._take(caller, replace(change, dry_run=True))
            if plan.faults and change is changes[0]:  # a later change may need this one
                raise InvalidRequest(f"the revocation would stop before its end: {'; '.join(plan.faults)}")
            steps.append(_described(state, change, plan))
            warnings += plan.warnings if isinstance(change, RotateRoot) else ()
        steps += ["Wait until the honest holders have new leaves, then shorten the chains."] if gone else []
        steps += [_described(state, WithdrawRoot(root.id), None) for root in gone]
        report = await self._report(state, gone, steps, warnings)
        return replace(report, reissue_left=0) if changes else report

    async def _continue(self, caller: Caller, request: Revoke) -> RevocationReport:
        steps, warnings = list[str](), list[str]()
        while changes := _changes(state := self._log.state, self._gone()):
            plan = await self._step(caller, changes[0], steps)
            warnings += plan.warnings if isinstance(changes[0], RotateRoot) else ()
        report = await self._report(state, self._gone(), steps, warnings, force=request.force)
        if request.step is RevocationStep.ROTATE or not (report.root_ids and report.may_withdraw):
            return report
        for root in self._gone():
            await self._step(caller, ShortenChains(root.id), [])
        if request.step is RevocationStep.WITHDRAW:
            while gone := self._gone():
                await self._step(caller, WithdrawRoot(gone[0].id), [])
            steps += [_described(state, WithdrawRoot(each), None) for each in report.root_ids]
            _log.warning("revocation finished", roots=report.root_ids, holders_cut_off=report.holders_behind)
        return replace(report, steps=tuple(steps), root_ids=tuple(root.id for root in self._gone()))

    def _gone(self) -> list[CARoot]:
        return plans.roots_to_go(self._log.state, epoch_seconds(self._clock))

    async def _step(self, caller: Caller, step: Step, steps: list[str]) -> Plan:
        """Take a step under a request ID of its own, and add its description to ``steps``."""
        state = self._log.state
        try:
            plan = await self._take(replace(caller, request_id=f"{caller.request_id} {state.index}"), step)
        except (Unavailable, PermissionDenied):
            raise
        except CaserverError as exc:
            raise Conflict(f"{exc.detail}\nThe revocation is unfinished; afterwards, repeat the command") from exc
        steps.append(_described(state, step, plan))
        return plan

    async def _report(
        self, state: CAState, gone: list[CARoot], steps: list[str], warnings: list[str], *, force: bool = False
    ) -> RevocationReport:
        revocation, now = state.revocation, epoch_seconds(self._clock)
        report = RevocationReport(
            stolen=tuple(map(str, revocation.stolen if revocation else ())),
            root_ids=tuple(root.id for root in gone),
            steps=tuple(steps),
            warnings=(*warnings, *plans.limits(state, self._gate.mode)),
            valid_until=revocation.valid_until if revocation and revocation.valid_until else None,
        )
        if not gone:
            return report
        behind, unknown = plans.stragglers(state, await self._census(state), gone)
        left = plans.reissue_left(state, max(renew_window(state, self._reissued(state)), polling_time(state)), now)
        leaves = self._pod_leaves(state)
        pods = pods_ending_with(state, leaves, report.root_ids, now)
        return replace(
            report,
            warnings=(*report.warnings, *([OLD_ROOTS] if leaves else [])),
            pod_seconds=pods.seconds,
            pod_advice=pods.lines(),
            may_withdraw=not (left or _changes(state, gone)) and (force or not (behind or unknown)),
            reissue_left=left,
            holders_behind=len(behind),
            behind=tuple(behind[:NAMED_MAX]),
            unknown=unknown,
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
    return [f"Delete the {stolen}."] if exists else []


def _described(state: CAState, step: Step, plan: Plan | None) -> str:
    seconds = plan.rotation.reissue_seconds if plan and plan.rotation else None
    reissue = "" if seconds is None else f" Holders get new leaves within {seconds} s."
    if isinstance(step, RotateRoot):
        return f"Replace the root {state.active_root.id if state.active_root else ''}.{reissue}"
    if isinstance(step, DistrustRoot):
        jwts = " Replace the keys of JWT-SVIDs." if state.jwt and state.jwt.settings else ""
        return f"{'Replace the root' if reissue else 'Distrust the root'} {step.root_id}, and erase its key.{jwts}{reissue}"
    return f"Remove the root {step.root_id} from the trust bundle."
