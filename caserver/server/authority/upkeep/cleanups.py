"""Pending cleanups: intermediates and mounts that a former configuration left at its provider, and unused keys in a device.

Rotations, renewals and aborted changes add a pending cleanup to the state. The leader retries it until it succeeds. A
provider may be gone for good, and only an operator knows that: operators can list the cleanups and abandon one.
The first retries come soon: Vault may fail over, and tpm2-pkcs11 refuses a call while another program uses its database.

Two kinds of cleanup are held back. Inherited objects stay for the operator, and a key in a device waits for the backups.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from types import MappingProxyType

import structlog
from msgspec import structs
from msgspec.structs import replace

from caserver.common.backoff import RetryTimer
from caserver.common.environment import Clock, epoch_seconds
from caserver.errors import CaserverError, Corrupt, InvalidConfig, NotFound, ProviderRefused
from caserver.health.codes import usual_remedy
from caserver.health.faults import Fault
from caserver.remedies import outside, run, wait
from caserver.server.acl.permissions import Caller
from caserver.server.authority.ca_keys import CAKeys
from caserver.server.authority.exclusive_tasks import ExclusiveTasks
from caserver.server.authority.upkeep.needed_keys import Answers, AskBackups, backups_of_servers, why_needed
from caserver.server.authority.writes import Attempt, Write
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.ca_settings.provider_settings import ProviderSettings
from caserver.server.operations.ca import AbandonCleanup, CleanupDetails, CleanupsRead, ReadCleanups, Removed
from caserver.server.providers.ports import Cleanup, Leftovers
from caserver.server.replication.log import Log, commit
from caserver.server.state.machine.device_keys import keys_in_use
from caserver.server.state.machine.inheritance import is_inherited
from caserver.server.state.stored.commands import EndCleanup
from caserver.server.state.stored.model import CAState, PendingCleanup
from caserver.server.state.stored.results import Applied, Reason, Refused
from caserver.server.state.views.lifecycle import IDLE

RETRY_MIN, RETRY_MAX = 10.0, 600.0  # seconds between two attempts
TIMEOUT = 10.0  # seconds for one attempt, during which rotations wait
ASK_AGAIN = 5.0  # seconds, while a key waits for the backups

_INHERITED = (
    "it is older than a restore, so this cluster never removes it: the cluster that saved the backup may still need it"
)
_OTHER_CREDENTIALS = "its file of credentials now belongs to another address, and never goes to the former one"
_ATTEMPT = 5.0  # seconds that an attempt may take after a repair

_log = structlog.get_logger("caserver.authority.cleanups")


def retried(fault: Fault, timer: RetryTimer) -> Fault:
    """Return the fault of a step that the leader repeats, with its age. A repair shows only at the next attempt."""
    repair = fault.remedy or usual_remedy(fault.code, "the leader")
    again = wait(timer.remaining + _ATTEMPT, until="the leader has tried again")
    return fault._replace(remedy=repair.then(again), lasted=timer.lasted)


class Cleanups:
    """Attempts, lists and abandons pending cleanups."""

    def __init__(self, log: Log, *, tasks: ExclusiveTasks, keys: CAKeys, backups_of: AskBackups, clock: Clock) -> None:
        self._log = log
        self._tasks = tasks
        self._keys = keys
        self._backups_of = backups_of
        self._clock = clock
        self._backoffs: dict[str, RetryTimer] = {}  # of failed cleanups, by ID
        self._waits: dict[str, RetryTimer] = {}  # of keys that wait for the backups, which is no failure

    @property
    def faults(self) -> tuple[Fault, ...]:
        """The cleanup that has failed for the longest time. A new failure must not hide the age of an old one."""
        failed = (cleanup for cleanup in self._log.state.cleanups if self._error(cleanup))
        oldest = max(failed, key=lambda cleanup: self._backoffs[cleanup.id].lasted, default=None)
        return () if oldest is None else (self._fault(oldest),)

    def forget_attempts(self) -> None:
        """Forget failed attempts: a new leader tries all cleanups at once, and a follower knows no problems."""
        self._backoffs.clear()
        self._waits.clear()

    def pauses(self, state: CAState) -> dict[str, float]:
        """Return the seconds until the next attempt, for each cleanup that has failed or is held back."""
        pauses = {each.id: self._pause(state, each) for each in state.cleanups}
        return {name: seconds for name, seconds in pauses.items() if seconds > 0}

    async def attempt(self, cleanup: PendingCleanup) -> bool:
        """Attempt one cleanup, unless another task is running; return whether it is done."""
        if await self._waits_for_backups(cleanup):  # outside of the task, so that no rotation waits for the answers
            return False
        return not self._tasks.busy and await self._tasks.run(partial(self._attempt, cleanup), provider_timeout=TIMEOUT)

    async def destroy_unused_keys(self) -> None:
        """Attempt the cleanups of keys in a device, while the CA cannot start. Each failed start may leave a key."""
        for cleanup in self._log.state.cleanups:
            if cleanup.destroys and self._log.state.active_root is None:
                with suppress(CaserverError):
                    await self.attempt(cleanup)

    async def read(self, _caller: Caller, _request: ReadCleanups) -> CleanupsRead:
        """List all pending cleanups."""
        await self._log.barrier()
        state = self._log.state
        has_keys = any(each.destroys for each in state.cleanups)
        backups = await backups_of_servers(self._log, self._backups_of) if has_keys else {}
        return CleanupsRead(tuple(self._described(state, each, backups) for each in state.cleanups))

    async def abandon(self, write: Write, request: AbandonCleanup) -> Removed:
        """Abandon one cleanup; NotFound if it is not pending."""
        decide = partial(self._abandon, request)
        return await write.once(decide, repeated=lambda _, record: Removed(record.index), turn=self._tasks)

    def _pause(self, state: CAState, cleanup: PendingCleanup) -> float:
        if self._is_left_to_operator(state, cleanup):
            return IDLE
        timers = (self._backoffs.get(cleanup.id), self._waits.get(cleanup.id))
        return max((each.remaining for each in timers if each), default=0.0)

    def _is_left_to_operator(self, state: CAState, cleanup: PendingCleanup) -> bool:
        """Return whether a cleanup would remove something inherited. That of a provider without a backend removes nothing."""
        return is_inherited(state, cleanup) and bool(cleanup.destroys or self._keys.cleanup(cleanup.configuration))

    async def _waits_for_backups(self, cleanup: PendingCleanup) -> bool:
        if not cleanup.destroys:
            return False
        backups = await backups_of_servers(self._log, self._backups_of)
        wait = self._waits.pop(cleanup.id, None) or RetryTimer(self._clock, ASK_AGAIN, ASK_AGAIN)
        if reason := why_needed(self._log.state, cleanup.destroys.label, backups):
            if reason != wait.error:
                _log.warning("the CA key is not destroyed yet", key=cleanup.destroys.label, reason=reason)
            wait.failed(reason)
            self._waits[cleanup.id] = wait
        return bool(reason)

    async def _attempt(self, cleanup: PendingCleanup) -> bool:
        state = self._log.state
        if cleanup not in state.cleanups:
            return True
        if self._is_left_to_operator(state, cleanup):  # a restore may have come first
            return False
        try:
            await self._tasks.at_provider(self._remove(state, cleanup))
        except (CaserverError, Corrupt) as exc:
            backoff = self._backoffs.setdefault(cleanup.id, RetryTimer(self._clock, RETRY_MIN, RETRY_MAX))
            backoff.failed(exc)
            _log.warning("cleanup failed, it will be retried", id=cleanup.id, error=str(exc))
            return False
        self._backoffs.pop(cleanup.id, None)
        await commit(self._log, EndCleanup(at=epoch_seconds(self._clock), root_id=cleanup.root_id, epoch=cleanup.epoch))
        _log.info("cleanup done", id=cleanup.id)
        return True

    async def _remove(self, state: CAState, cleanup: PendingCleanup) -> None:
        if name := cleanup.destroys:
            if name.label in keys_in_use(state):  # a backup may have its cleanup while the cluster uses it
                return
            if await self._keys.device(name).destroy(name):
                _log.info("CA key destroyed", key=name.label)
            else:
                _log.warning("the CA key to destroy is not in the device; look for it in other ones", key=name.label)
            return
        former, provider = self._keys.configuration(cleanup.configuration), self._keys.cleanup(cleanup.configuration)
        if provider is None:
            return
        active = state.active_root
        keep = None if active is None else MappingProxyType(dict(active.backend))
        remove = partial(provider.remove, cluster_id=state.cluster_id or "", epoch=cleanup.epoch, keep=keep)
        *earlier, last = (replace(former, settings=each) for each in await self._ways(state, cleanup, former, provider))
        for way in earlier:
            with suppress(ProviderRefused, InvalidConfig):
                await remove(way)
                return
        await remove(last)

    async def _ways(
        self, state: CAState, cleanup: PendingCleanup, former: CAConfiguration, provider: Cleanup
    ) -> list[ProviderSettings]:
        """Return the settings with which to reach the objects of a cleanup, in the order in which to try them.

        The former address may be that of a lost server, and the former credentials may have expired. Each credential goes
        only to its own address.
        """
        stored, present = former.settings, self._keys.settings_in_force(state, former.provider)
        ways = [] if self._keys.would_leak(former, present) else [stored]
        if present and (moved := stored.at_address_of(present)):
            is_home = partial(provider.is_home_of, cluster_id=state.cluster_id or "", epoch=cleanup.epoch)
            with suppress(*(CaserverError,) if ways else ()):
                if await is_home(replace(former, settings=moved), backend=dict(cleanup.backend)):
                    ways.insert(0, moved)
        if present and (renewed := stored.with_credentials_of(present)):
            ways.append(renewed)
        if not ways:
            raise ProviderRefused(_OTHER_CREDENTIALS).with_remedy(
                run("cleanups -detailed", to="see what is left")
                .then(outside("remove it yourself"))
                .then(run("cleanups forget", cleanup.id))
            )
        return ways

    async def _abandon(self, request: AbandonCleanup, attempt: Attempt) -> Removed:
        state, caller = attempt.state, attempt.caller
        cleanup = next((each for each in state.cleanups if each.id == request.cleanup_id), None)
        if cleanup is None:
            raise NotFound(
                f'no cleanup "{request.cleanup_id[:64]}" is pending: it was done, was abandoned or never existed; '
                "`caserver cleanups` shows the pending ones"
            )
        described = self._described(state, cleanup, {})
        command = EndCleanup(
            at=epoch_seconds(self._clock), root_id=cleanup.root_id, epoch=cleanup.epoch, request_id=caller.request_id
        )
        match await attempt.submit(command):
            case Applied(index=index):
                _log.warning("cleanup abandoned", **structs.asdict(described), source=caller.source, index=index)
                return Removed(index)
            case Refused(reason=Reason.DUPLICATE_REQUEST, record=record) if record is not None:
                return Removed(record.index)
            case Refused(detail=detail):
                raise NotFound(f"the cleanup is not pending any more: {detail}")

    def _described(self, state: CAState, cleanup: PendingCleanup, backups: Answers) -> CleanupDetails:
        found = self._leftovers(state, cleanup) or Leftovers("", "", "", ())
        return CleanupDetails(
            id=cleanup.id,
            provider=cleanup.configuration.provider,
            address=found.address,
            namespace=found.namespace,
            path=found.path,
            left=found.objects,
            not_before=cleanup.not_before,
            reason=self._why_held(state, cleanup, backups) or self._error(cleanup),
        )

    def _why_held(self, state: CAState, cleanup: PendingCleanup, backups: Answers) -> str:
        if self._is_left_to_operator(state, cleanup):
            return _INHERITED
        return why_needed(state, cleanup.destroys.label, backups) if cleanup.destroys else ""

    def _leftovers(self, state: CAState, cleanup: PendingCleanup) -> Leftovers | None:
        if cleanup.destroys:
            return Leftovers("", "", "", (f"key {cleanup.destroys.label}",))
        try:
            configuration = self._keys.configuration(cleanup.configuration)
        except CaserverError, Corrupt:
            return None  # attempts fail for the same reason, which is shown
        if (provider := self._keys.cleanup(cleanup.configuration)) is None:
            return None
        return provider.leftovers(configuration, cluster_id=state.cluster_id or "", epoch=cleanup.epoch)

    def _fault(self, cleanup: PendingCleanup) -> Fault:
        timer = self._backoffs[cleanup.id]
        fault = Fault.of("CleanupOwed", timer.cause, f"cleanup {cleanup.id} failed and will be retried")
        abandon = run("cleanups forget", cleanup.id, to="leave its keys there")
        if fault.command == abandon.command:  # no retry can succeed
            return fault._replace(subject=cleanup.id, lasted=timer.lasted)
        fault = retried(fault, timer)
        remedy = fault.remedy and fault.remedy.otherwise(abandon, "only if that provider is lost for good")
        return fault._replace(remedy=remedy, subject=cleanup.id)

    def _error(self, cleanup: PendingCleanup) -> str:
        backoff = self._backoffs.get(cleanup.id)
        return "" if backoff is None else backoff.error
