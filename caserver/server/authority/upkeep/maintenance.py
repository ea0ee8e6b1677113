"""Step 5 of a rotation: clean up. The same loop does everything else that the leader does without a request.

It takes one task at a time, in this order: complete the change of a former leader, reseal secrets, renew the intermediate,
clean up at former providers, remove old roots, remove expired leaves, replace the root (``AutoRotate``). Each task is
decided from the present state. So an interrupted task is simply due again, and the path after a crash is the normal path.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import assert_never

import structlog
from msgspec import Struct, structs

from caserver.common.awaiting import first, wait_at_most
from caserver.common.backoff import Backoff, RetryTimer
from caserver.common.environment import Clock, epoch_seconds
from caserver.common.text.times import format_time
from caserver.errors import CaserverError, Corrupt
from caserver.health.faults import Fault
from caserver.pki.certificates import describe
from caserver.server.authority.access.future_tokens import FutureTokens
from caserver.server.authority.ca_keys import CAKeys
from caserver.server.authority.clock_guard import ClockGuard
from caserver.server.authority.exclusive_tasks import ExclusiveTasks
from caserver.server.authority.rotation.rotation import Rotation
from caserver.server.authority.upkeep.cleanups import Cleanups, retried
from caserver.server.authority.upkeep.provider_health import ProviderHealth
from caserver.server.authority.upkeep.resealing import Resealing
from caserver.server.operations.ca import RenewIntermediate, RotateRoot
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log, commit
from caserver.server.state.stored.commands import ExpireLeaves, PruneRoots, RestoreAbort
from caserver.server.state.stored.model import CARoot, CAState, Index, PendingCleanup
from caserver.server.state.views.lifecycle import (
    CleanUp,
    Due,
    Expire,
    GiveUpRestore,
    Prune,
    due,
    expiry_step,
    next_due,
    pruning_instant,
    rotation_at,
)
from caserver.server.state.views.lineage import lineage

CHECK_AGAIN = 5.0  # seconds, while a change in progress, the clock or the keys of other servers prevent a step
PAUSE_MIN = 1.0  # seconds
RENEW_RETRY_MIN, RENEW_RETRY_MAX = 10.0, 600.0  # seconds after a failed renewal, which may have met a failover
ROTATE_RETRY_MIN, ROTATE_RETRY_MAX = 60.0, 3600.0  # seconds after a failed rotation, which leaves entries in the log
RESEAL_RETRY = 60.0  # seconds after a failed resealing
BACKOFF_MIN, BACKOFF_MAX = 2.0, 60.0  # seconds after any other failure
_ENDS_WITH_ROOT = 3600  # seconds; a provider may shorten an intermediate so that it ends a little before its root

_log = structlog.get_logger("caserver.authority.maintenance")

_Agenda = tuple[Index, tuple[PendingCleanup, ...], str | None, str | None, tuple[str, ...], int | None]


def agenda(state: CAState, leadership: Leadership) -> _Agenda:
    """Select the facts that can make another step due sooner."""
    change, restoring = state.change, state.restoring
    return (
        state.roots_index,
        state.cleanups,
        None if change is None else change.request_id,
        None if restoring is None else restoring.request_id,
        tuple(report.held[0] for report in leadership.keys.values()),
        state.acl.next_expiry,
    )


def renewal_at(root: CARoot, leaf_ttl: int) -> int | None:
    """Return when to renew the intermediate of the active root; None if it needs no renewal.

    That is after half of its lifetime, or earlier if it would not outlive a new leaf by a quarter. It is never before a third
    of its lifetime, so that a short lifetime cannot cause a loop. The root itself is rotated, not renewed, and only its
    owner renews a given chain. An intermediate that ends with them is not renewed either: the new one could not end later.
    """
    pem = lineage(root).issuer
    issuer = describe(pem)
    if pem == lineage(root).signer or issuer.not_after >= lineage(root).usable_until - _ENDS_WITH_ROOT:
        return None
    lifetime = issuer.not_after - issuer.not_before
    latest = lifetime - leaf_ttl - leaf_ttl // 4
    return issuer.not_before + max(lifetime // 3, min(lifetime // 2, latest))


class Failures(Struct, frozen=True):
    """Why automatic steps failed; empty if they did not."""

    renewal: str = ""  # of the intermediate
    rotation: str = ""


class Maintenance:
    """Runs the steps that are due."""

    def __init__(
        self,
        log: Log,
        *,
        tasks: ExclusiveTasks,
        keys: CAKeys,
        rotation: Rotation,
        cleanups: Cleanups,
        resealing: Resealing,
        health: ProviderHealth,
        guard: ClockGuard,
        clock: Clock,
    ) -> None:
        self._log = log
        self._tasks = tasks
        self._keys = keys
        self._rotation = rotation
        self._cleanups = cleanups
        self._resealing = resealing
        self._issuer_missing = health.issuer_missing
        self._guard = guard
        self._clock = clock
        self._future_tokens = FutureTokens(log, clock)
        self._renewing = RetryTimer(clock, RENEW_RETRY_MIN, RENEW_RETRY_MAX)
        self._rotating = RetryTimer(clock, ROTATE_RETRY_MIN, ROTATE_RETRY_MAX)
        self._reseal_again = RetryTimer(clock, RESEAL_RETRY, RESEAL_RETRY)

    @property
    def failures(self) -> Failures:
        """Errors of the latest renewal and rotation."""
        return Failures(renewal=self._renewing.error, rotation=self._rotating.error)

    @property
    def faults(self) -> tuple[Fault, ...]:
        """The steps that have failed."""
        timers = {"IntermediateExpiring": self._renewing, "RotationFailed": self._rotating}
        failed = (retried(Fault.of(code, timer.cause), timer) for code, timer in timers.items() if timer.cause)
        return (*failed, *self._cleanups.faults)

    async def run(self) -> None:
        """Run one step after another until cancelled."""
        self._cleanups.forget_attempts()
        self._future_tokens.search()
        try:
            await self._run_steps()
        finally:  # a follower knows no problems
            self._cleanups.forget_attempts()
            self._renewing.reset()
            self._rotating.reset()

    async def _run_steps(self) -> None:
        failures, backoff = 0, Backoff(BACKOFF_MIN, BACKOFF_MAX)
        while True:
            try:
                if not await self.step():
                    await self._wait()
                failures = 0
                backoff.reset()
            except (CaserverError, Corrupt) as exc:
                failures += 1
                _log.warning("maintenance failed, it will be retried", error=str(exc), failures=failures)
            except Exception:  # noqa: BLE001 - a bug in one step must not prevent the others; logged with its traceback
                failures += 1
                _log.exception("maintenance failed, it will be retried", failures=failures)
            if failures:
                await self._clock.sleep(backoff.next())

    async def step(self) -> bool:
        """Do the next step that is due; return False if there is none."""
        state = self._log.state
        if self._guard.fault() is not None:
            return False
        if self._guard.was_wrong.is_set():
            self._guard.was_wrong.clear()
            self._future_tokens.search()
            self._renewing.reset()  # the clock may have caused their failures
            self._rotating.reset()
        if state.change is not None:
            return await self._complete_change()
        if await self._reseal() or await self._renew(state):
            return True
        if not self._guard.is_proven():
            return False
        state, now = self._log.state, epoch_seconds(self._clock)
        step = due(self._without_paused(state), now)
        if step is not None:
            return await self._take(step, state, now)
        return await self._rotate(state) or await self._future_tokens.step()

    async def _take(self, step: Due, state: CAState, now: int) -> bool:
        match step:
            case CleanUp(cleanup=cleanup):
                return await self._cleanups.attempt(cleanup)
            case Prune(root_ids=root_ids):
                for root_id in root_ids:
                    _log.info("pruning old unused root CA", id=root_id)
                at = pruning_instant(state, root_ids, now)
                await commit(self._log, PruneRoots(at=at, expect_epoch=state.ca_epoch, root_ids=root_ids))
            case Expire():
                await commit(self._log, ExpireLeaves(at=expiry_step(state, now)))
            case GiveUpRestore(request_id=request_id):
                _log.warning("giving up a restore that makes no progress", request_id=request_id)
                await commit(self._log, RestoreAbort(request_id=request_id, at=now))
            case _:
                assert_never(step)
        return True

    async def _complete_change(self) -> bool:
        if self._tasks.busy:
            return False
        await self._rotation.resume()
        return True

    async def _reseal(self) -> bool:
        if self._reseal_again.remaining > 0:
            return False
        try:
            return await self._resealing.step()
        except (CaserverError, Corrupt) as exc:
            self._reseal_again.failed(str(exc))
            _log.warning("sealing the stored secrets with the current key failed, it will be retried", error=str(exc))
            return False

    async def _renew(self, state: CAState) -> bool:
        """Renew the intermediate if it is time."""

        def fate() -> str:
            missing, expires = self._issuer_missing.is_set(), format_time(self._keys.issuer(state).not_after)
            what = "is missing at the provider" if missing else f"expires at {expires}"
            return f"the intermediate {what} and could not be renewed"

        renewed = await self._attempt(RenewIntermediate, self._renewal_at(state), self._renewing, fate)
        if renewed:
            self._issuer_missing.clear()
        return renewed

    async def _rotate(self, state: CAState) -> bool:
        """Replace the root if it is time."""

        def fate() -> str:
            expires = "" if state.active_root is None else f" expires at {format_time(state.active_root.not_after)} and"
            return f"the root{expires} could not be rotated"

        return await self._attempt(RotateRoot, rotation_at(state, epoch_seconds(self._clock)), self._rotating, fate)

    async def _attempt(
        self,
        request: type[RenewIntermediate | RotateRoot],
        at: int | None,
        backoff: RetryTimer,
        fate: Callable[[], str],
    ) -> bool:
        """Replace a certificate if ``at`` has come. A failure is shown as a problem until an attempt succeeds."""
        if at is None or epoch_seconds(self._clock) < at:
            backoff.reset()
            return False
        if backoff.remaining > 0:
            return False
        try:
            return await self._rotation.replace_certificate(request)
        except (CaserverError, Corrupt) as exc:
            backoff.failed(CaserverError.like(exc, fate()) if isinstance(exc, CaserverError) else f"{fate()}: {exc}")
            _log.warning("a certificate could not be replaced, it will be retried", error=backoff.error)
            return False

    def _renewal_at(self, state: CAState) -> int | None:
        try:
            issuer = self._keys.issuer(state)
        except CaserverError, Corrupt:
            return None  # shown as CATrouble
        return (
            epoch_seconds(self._clock)
            if self._issuer_missing.is_set()
            else renewal_at(issuer.root, issuer.effective.leaf_ttl)
        )

    def _without_paused(self, state: CAState) -> CAState:
        """Return the state without the cleanups that failed lately, so that they do not delay the other steps."""
        paused = self._cleanups.pauses(state)
        return structs.replace(state, cleanups=tuple(each for each in state.cleanups if each.id not in paused))

    async def _wait(self) -> None:
        """Wait until a step is due, or until the state, the provider or the clock gives a reason to look."""
        state, now = self._log.state, epoch_seconds(self._clock)
        blocked = state.change is not None or not self._guard.is_proven() or self._resealing.is_due(state)
        pauses = [CHECK_AGAIN if blocked else next_due(self._without_paused(state), now)]
        pauses.append(CHECK_AGAIN if self._guard.was_wrong.is_set() else self._future_tokens.remaining)
        pauses += self._cleanups.pauses(state).values()
        if (renewal := self._renewal_at(state)) is not None:
            pauses.append(max(renewal - now, self._renewing.remaining))
        if (rotation := rotation_at(state, now)) is not None:
            pauses.append(max(rotation - now, self._rotating.remaining))
        events: list[Awaitable[object]] = [self._log.changed(agenda, agenda(state, self._log.leadership))]
        events += [each.wait() for each in (self._issuer_missing, self._guard.was_wrong) if not each.is_set()]
        await wait_at_most(self._clock, max(PAUSE_MIN, min(pauses)), first(*events))
