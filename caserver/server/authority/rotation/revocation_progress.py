"""Decides from the evidence which step a revocation takes next. Pure functions.

Some holders cannot confirm a step, so they get a fixed time after the rotation. That time is at least 30 seconds if there
is a partner or a holder that cannot report, or if an honest machine may not be known yet, as after a restore. It is 75
seconds if programs poll the SPIFFE bundle. ``fixed_waits`` is the only table of these times; the forecast asks it, too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from enum import Enum, auto
from math import ceil

from msgspec import Struct
from msgspec.structs import replace

from caserver.common.holder_times import SETTLE
from caserver.common.text.quoting import first_few
from caserver.server.holders.census import Census
from caserver.server.holders.evidence import Evidence, Timing, add_partners
from caserver.server.holders.identity import Holder, Kind
from caserver.server.holders.presence import Presence
from caserver.server.holders.reissue import RENEW_WINDOW_MIN
from caserver.server.holders.reported import GRACE, Goal, RevocationStep
from caserver.server.operations.revocation import Cause, Wait
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.stored.edits import Edits
from caserver.server.state.stored.holders import RevocationJob
from caserver.server.state.stored.model import CAState, RootID, Stolen
from caserver.server.state.views.partner_views import POLLED_WITHIN, may_trust, polling_time

_NAMED_MAX = 5  # services with unknown holders
_LOADED = {
    RevocationStep.ROTATE: "the new root",
    RevocationStep.SHORTEN: "their new chains",
    RevocationStep.WITHDRAW: "the new trust bundle",
}


class Move(Enum):
    """The next action of a revocation after its rotation."""

    WAIT = auto()
    SHORTEN = auto()
    WITHDRAW = auto()
    END = auto()


_AFTER = {RevocationStep.ROTATE: Move.SHORTEN, RevocationStep.SHORTEN: Move.WITHDRAW, RevocationStep.WITHDRAW: Move.END}


class FixedWait(Struct, frozen=True):
    """A time that holders get after the rotation, because they may confirm nothing."""

    cause: Cause
    seconds: int  # that are left
    subject: str  # the forecast says "30 s for SUBJECT"; empty for the reissue, which it names anyway
    text: str  # for a revocation under way


class StepStatus(Struct, frozen=True):
    """How far the holders are with the last step."""

    step: RevocationStep
    evidence: Evidence
    unknown: str  # why further holders may be behind
    timers: tuple[Wait, ...]  # for holders that show nothing
    has_readers: bool  # other programs fetch the SPIFFE bundle

    def is_held_up(self, *, force: bool) -> bool:
        """Return whether a holder is awaited. Nothing that it reports holds up ``force`` longer than a healthy one would.

        Example: an agent reports a failed reload of the new root. The chains stay long until it reports success. With ``force``,
        the revocation waits only for the agents that are healthy and still in time.
        """
        if force:
            return bool(self.evidence.moving_reporters)
        if self.step is RevocationStep.WITHDRAW:  # a holder that cannot confirm it has nothing left to wait for
            return bool(self.evidence.awaited)
        return bool(self.unknown) or not all(finding.is_skipped for finding in self.evidence.behind)


def is_too_early(evidence: Evidence, *, force: bool) -> bool:
    """Return whether holders that will report are enough to hold up the next step, whatever else is known.

    Example: the kept census has 4,000 agents that have not confirmed yet. It can say "not yet" without a fresh census.
    """
    return bool(evidence.moving_reporters if force else evidence.awaited)


def next_move(
    status: StepStatus, job: RevocationJob | None, settled_for: float, *, force: bool
) -> tuple[Move, list[Wait]]:
    """Choose the next step, and return it with the timers that still run.

    ``settled_for`` are the seconds since this leader has last waited for a holder. A step that comes too early cuts off honest
    services, and an end that comes too early says "revoked" while they accept the thief.

    Example: all agents have confirmed the new root, but one has no ``check``. The result is WAIT until the settle time has
    passed, and then SHORTEN.
    """
    # A reader of the bundle needs no token, so it may be the thief.
    waits = [wait for wait in status.timers if not (force and wait.cause == Cause.READERS)]
    if status.is_held_up(force=force) or (job and job.is_held):
        return Move.WAIT, waits
    if job and (left := _settle_time(status, job) - settled_for) > 0:
        waits.append(Wait(Cause.SETTLE, ceil(left), f"programs get time to load {_LOADED[status.step]}"))
    return Move.WAIT if waits else _AFTER[status.step], waits


def _settle_time(status: StepStatus, job: RevocationJob) -> float:
    """Return the seconds that programs get to load their files. Only a verified holder needs no time.

    Example: ``systemctl reload nginx`` returns before nginx has read the files. Without a ``check``, the step waits.
    """
    evidence = status.evidence
    given = SETTLE if job.settle is None else job.settle
    if status.step is RevocationStep.WITHDRAW:
        return given if evidence.unverified else 0.0
    is_verified = evidence.verified and not (evidence.unverified or evidence.has_unseen or status.unknown)
    return 0.0 if is_verified and job.settle is None else given


def judge(
    state: CAState,
    census: Census,
    of_holders: Evidence,
    going: Sequence[RootID],
    timing: Timing,
    *,
    delivered: Collection[str],
) -> StepStatus:
    """Add partners and timers to the evidence, while the roots in ``going`` leave the trust bundle, or after they have left."""
    goal = Goal.without(state, going)
    evidence = replace(of_holders, undelivered=[])  # the caller keeps its own
    add_partners(evidence, state, goal, timing, delivered)
    is_withdrawn = goal.step is RevocationStep.WITHDRAW
    timers = [
        _reconnection(census, evidence),
        *(() if is_withdrawn else _running_waits(state, census, evidence, going, timing, goal.step)),
    ]
    return StepStatus(
        step=goal.step,
        evidence=evidence,
        unknown="" if is_withdrawn else _doubt(census, going),
        timers=tuple(wait for wait in timers if wait.seconds),
        has_readers=census.is_bundle_read or evidence.serves_bundle,
    )


def _reconnection(census: Census, evidence: Evidence) -> Wait:
    """Return the time that agents get after a start, an election or a restore, while one may be missing for that reason.

    Example: all servers have just started without their records. An agent that has not called yet must not count as gone.
    """
    starting = GRACE - census.running_for if census.awaits_reports else 0
    is_unsure = any(finding.presence == Presence.UNKNOWN for finding in evidence.behind)
    seconds = max(0, starting, census.coverage.known_in if is_unsure else 0)
    return Wait(Cause.RECONNECTING, ceil(seconds), "agents get time to reconnect after a change among the servers")


def _running_waits(
    state: CAState, census: Census, evidence: Evidence, going: Sequence[RootID], timing: Timing, step: RevocationStep
) -> Iterator[Wait]:
    """Yield the fixed waits of the revocation in ``state``. The reissue matters only while a holder may still order a leaf."""
    rotated_at = state.active_root.activated_at if state.active_root else 0
    stolen = state.revocation.stolen if state.revocation else ()
    # A skipped agent that runs after all calls within the reissue.
    may_order = any(step is RevocationStep.ROTATE or finding.is_skipped for finding in evidence.behind)
    for wait in fixed_waits(state, census, evidence, going, timing, rotated_at=rotated_at, stolen=stolen):
        if may_order or wait.cause is not Cause.REISSUE:
            yield Wait(wait.cause, wait.seconds, wait.text)


def fixed_waits(
    state: CAState,
    census: Census,
    evidence: Evidence,
    going: Sequence[RootID],
    timing: Timing,
    *,
    rotated_at: int,
    stolen: Sequence[Stolen],
) -> Iterator[FixedWait]:
    """Yield the waits after a real or planned rotation. ``evidence`` includes the partners.

    Example: a program has fetched the SPIFFE bundle, and the rotation was 20 seconds ago. The chains stay long for another
    55 seconds. Otherwise that program could refuse the new leaves before its next poll.
    """
    routine = max(RENEW_WINDOW_MIN, timing.window)

    def left(seconds: float, began: int = rotated_at) -> int:
        is_plausible = began <= timing.now + seconds  # otherwise a clock was wrong
        return ceil(max(0, began + seconds - timing.now)) if is_plausible else 0

    text = "partners fetch our bundle, and confirm nothing"
    yield FixedWait(Cause.PARTNERS, left(polling_time(state)), "partners", text)
    if census.is_bundle_read or evidence.serves_bundle:
        text = "a program reads our SPIFFE bundle, and confirms nothing"
        yield FixedWait(Cause.READERS, left(POLLED_WITHIN), "readers of the bundle endpoint", text)
    if unseen := unseen_holders(census, evidence, going, stolen):
        subject = "partners" if any(map(may_trust, partners_of(state))) else unseen
        yield FixedWait(Cause.UNSEEN, left(routine), subject, f"there is a fixed time for {unseen}")
    if deleted_at := min(rotated_at, _last_deletion(state, census, going, stolen, timing.now)):
        text = "a host or token was just deleted, and its machine may return with a new one"
        yield FixedWait(
            Cause.DELETION, left(routine, deleted_at), "unknown holders (a host or token was deleted)", text
        )
    yield FixedWait(Cause.REISSUE, left(timing.window), "", "holders order their new leaves in turn")


def _last_deletion(state: CAState, census: Census, going: Sequence[RootID], stolen: Sequence[Stolen], now: int) -> int:
    """Return when an honest holder under these roots was last deleted; 0 if none was.

    Its machine may have got a new token, and counts as deleted until it calls. Below level 4, the state has no such time.
    """
    deleted = census.deleted_under(going) - {Holder(Kind.HOST, thief.id) for thief in stolen}
    edits = state.edits or Edits(now)
    return max(
        (edits.latest.get(f"{owner.kind}/{owner.account}", edits.complete_after) for owner in deleted), default=0
    )


def unseen_holders(census: Census, evidence: Evidence, going: Sequence[RootID], stolen: Sequence[Stolen]) -> str:
    """Name the holders that get a fixed time because they may show nothing; empty if reports cover all holders.

    Example: after a restore, a host may have a leaf that the backup lacks. It gets 30 seconds at least to order a new leaf.
    """
    causes = {
        "holders that cannot report": evidence.has_unseen and evidence.unable,
        "unknown holders (a backup was restored)": census.restored.intersection(going),
        "unknown holders (some leaves have no known holder)": census.has_gaps or census.doubt(going),
        "holders that are behind and do not report": evidence.has_unseen,
        "legitimate holders of the stolen token, which need another token now": any(
            thief.kind == "token" for thief in stolen
        ),
        "new leaves (no other workload agent would confirm them)": not evidence.reporting_hosts,
    }
    return next((holders for holders, applies in causes.items() if applies), "")


def _doubt(census: Census, going: Sequence[RootID]) -> str:
    services = sorted(name for name, leaves in census.unknown.items() if not leaves.keys().isdisjoint(going))
    return census.doubt(going) + (f" (services: {first_few(services, _NAMED_MAX)})" if services else "")
