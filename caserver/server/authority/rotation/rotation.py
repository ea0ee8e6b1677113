"""Changes of the CA configuration: rotation to a new root, renewal of the intermediate, or new settings.

* Step 1 of a rotation: plan the change. The new configuration is checked, and its provider inspects the root (``plan``).
* Step 2 of a rotation: announce the change. ``BeginChange`` is in the log before anything is created at a provider.
* Step 3 prepares the new root (``preparation``), and step 4 activates it in one command. ``_complete`` does both.
* Step 5 cleans up later (``maintenance``).

If step 3 fails, ``AbortChange`` ends the change and the old root stays active. If the leader dies after step 2, the next
leader finds the change in the state, and ``resume`` repeats steps 3 and 4.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import assert_never

import structlog
from msgspec.structs import asdict, replace

from caserver.common.environment import Clock, Entropy, epoch_seconds
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note, distinct
from caserver.errors import (
    CaserverError,
    CommitFailed,
    CommitUnknown,
    Conflict,
    InvalidConfig,
    NotInitialized,
    ProviderRefused,
    ProviderUnavailable,
    from_kind,
)
from caserver.server.authority.ca_keys import CAKeys, Issuer
from caserver.server.authority.clock_guard import ClockGuard
from caserver.server.authority.exclusive_tasks import ExclusiveTasks
from caserver.server.authority.key_reach import KeyReach
from caserver.server.authority.post_quantum.findings import with_result
from caserver.server.authority.post_quantum.rules import algorithms_after
from caserver.server.authority.post_quantum.trials import Trials, Tried
from caserver.server.authority.rotation.intent import AnyChange, Intent, read_intent
from caserver.server.authority.rotation.plan import (
    PlannedChange,
    keeps_external_root,
    moves_address,
    plan_change,
    with_granted_names,
)
from caserver.server.authority.rotation.preparation import Preparation, PreparedChange
from caserver.server.authority.rotation.provider_advice import for_command, needing_old_key
from caserver.server.authority.rotation.root_change import completed_root_change, with_pods
from caserver.server.authority.writes import Attempt, Submit, Write
from caserver.server.ca_settings.configuration import CAConfiguration, same_meaning
from caserver.server.holders.pods import PodLeaves, PodWait
from caserver.server.operations.ca import Effect, Plan, RenewIntermediate, RotateRoot
from caserver.server.operations.cluster import CheckKey
from caserver.server.providers.ports import Inspection, TrialResult
from caserver.server.replication.levels import require_level, require_level_for
from caserver.server.replication.log import Log, submit
from caserver.server.state.machine.device_keys import new_key_name
from caserver.server.state.stored.commands import (
    AbortChange,
    ActivateRoot,
    BeginChange,
    BeginReturn,
    SetConfiguration,
    SetIntermediate,
)
from caserver.server.state.stored.model import CARoot, CAState, Change, Index, RequestRecord, StoredConfiguration
from caserver.server.state.stored.results import Applied, Reason, Refused
from caserver.server.state.views.held_keys import key_of
from caserver.server.state.views.lineage import lineage

ABORTED_CLEANUP_AFTER = 60  # seconds after an aborted change; a late provider call may still create something
_ABORTED = "aborted"
_UNKNOWN = "outcome unknown, read before repeating"

_log = structlog.get_logger("caserver.authority.rotation")

_Step = BeginChange | ActivateRoot | SetConfiguration | SetIntermediate


class Rotation:
    """Changes the CA configuration, on the leader."""

    def __init__(
        self,
        log: Log,
        *,
        tasks: ExclusiveTasks,
        keys: CAKeys,
        preparation: Preparation,
        guard: ClockGuard,
        reach: KeyReach,
        trials: Trials,
        try_issuer: Callable[[Issuer], Awaitable[TrialResult]],
        reissued: Callable[[CAState], int],
        pod_leaves: PodLeaves,
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        self._log = log
        self._tasks = tasks
        self._keys = keys
        self._preparation = preparation
        self._guard = guard
        self._reach = reach
        self._trials = trials
        self._try_issuer = try_issuer
        self._reissued = reissued
        self._pod_leaves = pod_leaves
        self._clock = clock
        self._entropy = entropy

    async def change(self, write: Write, request: AnyChange) -> Plan:
        """Plan a change and carry it out; with ``dry_run``, only return the plan.

        After InvalidConfig and Conflict nothing has changed. After CommitUnknown, repeat the call with the same request ID:
        it returns the result, or completes the change. An announced change no longer depends on the caller's permission.
        """
        try:
            return await self._trials.around(write, partial(self._decide, write, request))
        except ProviderUnavailable as exc:
            raise for_command(exc) from exc

    async def _decide(self, write: Write, request: AnyChange, tried: Tried | None) -> Plan:
        if request.dry_run:
            return await write.each_time(partial(self._foresee, request, tried), turn=self._tasks)
        return await write.once(
            lambda attempt: self._change(attempt.submit, attempt.state, request, attempt.caller.request_id, tried),
            repeated=self._earlier_result,
            turn=self._tasks,
            prepare=self._complete_announced_change,
        )

    async def resume(self) -> None:
        """Complete the change that a former leader announced, if any. Then create the first root, unless there is one."""
        await self._tasks.run(self._resume)

    async def replace_certificate(self, request: type[RenewIntermediate | RotateRoot]) -> bool:
        """Replace the intermediate or the root as an operator would; return False if another change is in progress."""
        configuration = self._log.state.configuration
        if configuration is None or self._tasks.busy:
            return False
        await self._tasks.run(partial(self._replace, request(cas=configuration.modify_index), self._new_id()))
        return True

    async def _replace(self, request: RenewIntermediate | RotateRoot, request_id: str) -> None:
        await self._complete_announced_change()
        await self._change(partial(submit, self._log), self._log.state, request, request_id)

    async def _foresee(self, request: AnyChange, tried: Tried | None, attempt: Attempt) -> Plan:
        """Return the plan without writing anything. What would refuse the change is a fault of the plan."""
        state = attempt.state
        if state.change is not None:
            raise Conflict("another change of the CA is in progress; try again in a moment")
        try:
            return await self._with_device_key(await self._plan_request(state, request, tried))
        except ProviderUnavailable as exc:
            return Plan.refused(for_command(exc), state.configuration_index)
        except (InvalidConfig, ProviderRefused) as exc:
            return Plan.refused(exc, state.configuration_index)

    async def _with_device_key(self, planned: PlannedChange) -> Plan:
        """Return the plan, after the device has made a key like that of the change. Only that shows whether it can."""
        if not _makes_device_key(planned):
            return planned.plan
        intent, effective = planned.intent, planned.intent.configuration.effective
        trial = self._reach.try_new_key(
            intent.configuration.provider,
            effective.private_key_type,
            effective.private_key_bits,
            force=intent.force or bool(intent.distrusts),
        )
        warnings = (*planned.plan.warnings, *await self._tasks.at_provider(trial))
        return replace(planned.plan, warnings=distinct(warnings))

    async def _change(
        self, propose: Submit, state: CAState, request: AnyChange, request_id: str, tried: Tried | None = None
    ) -> Plan:
        planned = await self._plan_request(state, request, tried)
        if planned.plan.faults:
            raise InvalidConfig("\n".join(planned.plan.faults))
        match planned.plan.effect:
            case Effect.NOTHING:
                return replace(planned.plan, index=planned.expect_index)
            case Effect.STORE:
                return await self._store(propose, planned, request_id)
            case Effect.RENEW | Effect.ROTATE:
                return await self._carry_out(propose, planned, request_id, force=request.force)
            case _:
                assert_never(planned.plan.effect)

    async def _resume(self) -> None:
        await self._complete_announced_change()
        state = self._log.state
        if state.active_root is None:
            stored = self._stored(state)
            planned = await self._plan(state, Intent(stored), stored)
            await self._trials.result_for(state, algorithms_after(state, stored), None)
            await self._carry_out(partial(submit, self._log), planned, self._new_id(), force=False)

    async def _complete_announced_change(self) -> None:
        """Complete the change that a former leader announced. If it fails, it is aborted and the old root stays."""
        change, active = self._log.state.change, self._log.state.active_root
        if change is None:
            return
        await self._reach.transfer_leadership_if_devices_fail(
            change.configuration.provider, *([active.provider] if active else [])
        )
        _log.info("completing the CA change of a former leader", request_id=change.request_id)
        try:
            await self._complete(change)
        except CommitFailed, CommitUnknown:
            raise
        except CaserverError as exc:
            _log.warning("aborted the CA change of a former leader", error=exc.detail)

    async def _plan_request(self, state: CAState, request: AnyChange, tried: Tried | None) -> PlannedChange:
        """Return the plan of a request. It has faults if its trial stops the change."""
        stored = self._stored(state)
        intent = read_intent(request, state, stored=stored, keys=self._keys, now=epoch_seconds(self._clock))
        require_level_for(state, self._log.leadership, intent.configuration)
        if intent.may_readmit:
            require_level(state, self._log.leadership, BeginReturn.level, "the return of a withdrawn root")
        try:
            planned = await self._plan(state, replace(intent, force=request.force), stored)
        except InvalidConfig as exc:
            raise with_granted_names(exc, state, intent.configuration) from exc
        result = await self._trials.result_for(state, algorithms_after(state, intent.configuration), tried)
        if result is not None:
            planned = replace(planned, plan=with_result(planned.plan, result, intent.consent))
        unproven = self._trials.proof_warnings(state) if planned.plan.rotated else ()
        return replace(planned, plan=replace(planned.plan, warnings=(*planned.plan.warnings, *unproven)))

    async def _plan(self, state: CAState, intent: Intent, stored: CAConfiguration) -> PlannedChange:
        active, wanted = state.active_root, intent.configuration
        try:
            intent, inspection = await self._inspected(state, intent, stored)
        except InvalidConfig as exc:
            # An operator's root stays, even if it is now too old to be accepted. So does every configuration in force.
            like, without = stored, wanted.force_without_cross_signing
            if not wanted.custody.is_at_provider:
                like = replace(stored, effective=wanted.effective, force_without_cross_signing=without)
            if active is None or intent.at_least is not Effect.NOTHING or not same_meaning(like, wanted):
                raise
            warning = Note(NoteCode.CONFIGURATION_HAS_FAULTS, exc.detail, reason=exc.detail)
            inspection = Inspection(
                root_id=active.id, root_pem=active.pem, warnings=(warning,), chain=lineage(active).given
            )
        require_level_for(state, self._log.leadership, wanted, inspection.chain, inspection.root_pem or "")
        if state.chosen_domain and inspection.root_id and state.root(inspection.root_id) is None:
            shared = Note(
                NoteCode.TRUST_DOMAIN_MUST_BE_UNIQUE,
                f"no other cluster below this root may have the trust domain {state.chosen_domain}: "
                "services would accept its leaves as yours",
                trust_domain=state.chosen_domain,
            )
            inspection = replace(inspection, warnings=(*inspection.warnings, shared))
        now, leaves = epoch_seconds(self._clock), self._reissued(state)
        pods = PodWait.of(self._pod_leaves(state), now)
        planned = plan_change(state, intent, stored=stored, inspection=inspection, now=now, leaves=leaves, pods=pods)
        if planned.way.needs_old_key:
            with needing_old_key(planned.way, intent.distrusts):
                await self._require_signer(state, stored)
        if wanted.custody.is_in_device and planned.plan.effect in {Effect.RENEW, Effect.ROTATE}:
            force = intent.force or bool(intent.distrusts)
            label = wanted.key_name.label if wanted.key_name and inspection.public_key else ""  # otherwise it is new
            unable = await self._reach.survey(CheckKey(wanted.provider, label, inspection.public_key), force=force)
            planned = replace(planned, plan=replace(planned.plan, warnings=(*planned.plan.warnings, *unable)))
        return planned

    async def _inspected(self, state: CAState, intent: Intent, stored: CAConfiguration) -> tuple[Intent, Inspection]:
        """Find the root of a change. A new address keeps root and intermediate if they sign there."""
        active, wanted = state.active_root, intent.configuration
        root = state.root(intent.returns_to) or (active if keeps_external_root(intent, stored) else None)
        inspection = await self._inspect(state, wanted, root)
        if active is None or not moves_address(wanted, stored) or not await self._signs_at(state, wanted):
            return intent, inspection
        # Again, because the provider may have another root as its default.
        return replace(intent, is_same_backend=True), await self._inspect(state, wanted, active)

    async def _signs_at(self, state: CAState, wanted: CAConfiguration) -> bool:
        """Return whether the intermediate in use signs a trial leaf with the address and the credentials of ``wanted``."""
        provider = self._keys.provider(wanted, state.active_root, state)
        result = await self._try_issuer(replace(self._keys.issuer(state), provider=provider))
        return not (result.failure or result.unchecked)

    async def _require_signer(self, state: CAState, stored: CAConfiguration) -> None:
        """Raise an error if the key of the active root cannot be used."""
        if name := (issuer := self._keys.issuer(state)).root.key_name:
            await self._tasks.at_provider(self._keys.device(name).check(name.label, key_of(issuer.pem)))
        if stored.custody.is_at_provider:
            with suppress(InvalidConfig, ProviderRefused):  # it may sign all the same
                await self._inspect(state, stored)

    async def _inspect(self, state: CAState, wanted: CAConfiguration, root: CARoot | None = None) -> Inspection:
        """Inspect the given root, or the one that ``wanted`` leads to."""
        provider = self._keys.provider(wanted, root, state)
        return await self._tasks.at_provider(provider.inspect())

    async def _store(self, propose: Submit, planned: PlannedChange, request_id: str) -> Plan:
        command = SetConfiguration(
            request_id=request_id,
            at=epoch_seconds(self._clock),
            expect_index=planned.expect_index,
            expect_epoch=planned.expect_epoch,
            configuration=self._sealed(planned),
        )
        index = await self._commit(propose, command)
        _log.info("CA provider config updated", index=index, warnings=planned.plan.warnings)
        return replace(planned.plan, index=index, modify_index=index)

    async def _carry_out(self, propose: Submit, planned: PlannedChange, request_id: str, *, force: bool) -> Plan:
        plan = planned.plan
        _log.info("CA change planned", request_id=request_id, effect=plan.effect, warnings=plan.warnings)
        begin = BeginChange(
            request_id=request_id,
            at=epoch_seconds(self._clock),
            expect_index=planned.expect_index,
            expect_epoch=planned.expect_epoch,
            configuration=self._sealed(planned),
            force=force,
            renew=plan.effect is Effect.RENEW,
            returns_to=planned.intent.returns_to,
            distrusts=planned.intent.distrusts,
        )
        if planned.intent.readmits:
            begin = BeginReturn(**asdict(begin), readmits=planned.intent.readmits)
        await self._commit(propose, begin)
        change = self._log.state.change
        if change is None or change.request_id != request_id:
            raise CommitUnknown(f"{_UNKNOWN}: another leader has taken over the change")
        index, warnings = await self._complete(change)
        return self._done(replace(plan, warnings=distinct((*plan.warnings, *warnings))), index)

    def _sealed(self, planned: PlannedChange) -> StoredConfiguration:
        """Return the stored form of the planned configuration. A mere renewal keeps the bytes, and so the ModifyIndex."""
        held, wanted = self._log.state.configuration, planned.intent.configuration
        if held is not None and planned.intent.at_least is Effect.RENEW:
            return held.stored
        if _makes_device_key(planned):
            # The name is in the log before the key exists, so the next leader finds the key, or destroys it.
            name = new_key_name(wanted.provider, self._log.state.cluster_id or "", self._entropy.bytes(8))
            wanted = replace(wanted, key_name=name)
        return self._keys.sealed(wanted, self._entropy)

    def _done(self, plan: Plan, index: int) -> Plan:
        """Return the plan of a completed change with its result."""
        state, now, rotation = self._log.state, epoch_seconds(self._clock), None
        if plan.effect is Effect.ROTATE:
            rotation = completed_root_change(state, plan.rotation, now, self._reissued(state))
            rotation = rotation and with_pods(rotation, PodWait.of(self._pod_leaves(state), now))
        return replace(plan, index=index, modify_index=state.configuration_index, rotation=rotation)

    def _earlier_result(self, state: CAState, record: RequestRecord) -> Plan:
        """Return the first result of a repeated request, or raise its first error."""
        if record.result.startswith(_ABORTED):
            kind, _, reason = record.result.removeprefix(_ABORTED).partition(": ")
            raise from_kind(kind.strip() or ProviderRefused.__name__, reason)
        effect = {"activated": Effect.ROTATE, "renewed": Effect.RENEW}.get(record.result, Effect.STORE)
        plan = self._done(Plan(effect, 0, "an earlier attempt of this request made the change"), record.index)
        if effect is Effect.ROTATE and _is_superseded(state, record):
            plan = replace(plan, reason=f"{plan.reason}; the roots have changed again since then", rotation=None)
        # The index of a later change would let the caller overwrite that change without having read it.
        return replace(plan, modify_index=min(plan.modify_index, record.index))

    async def _complete(self, change: Change) -> tuple[Index, tuple[Note, ...]]:
        """Prepare an announced change and put it in force, or abort it; return the index and warnings."""
        try:
            prepared = await self._tasks.at_provider(self._preparation.prepare(self._log.state, change))
            self._guard.require()
            index = await self._commit(partial(submit, self._log), prepared.command)
        except (CommitFailed, CommitUnknown) as exc:
            # The change stays announced: a retry of the request or the next leader completes it.
            raise CommitUnknown(f"{_UNKNOWN}: {exc.detail}") from exc
        except Exception as exc:
            if (fault := self._guard.fault()) is not None:  # the wrong clock may have caused the error
                raise CommitUnknown(f"{_UNKNOWN}: {fault}") from exc
            await self._abort(change, exc)
            record = _completed(self._log.state, change.request_id)
            if record is None:
                raise
            return record.index, ()  # another leader had completed the change
        _log_result(self._log.state, prepared, index)
        return index, prepared.warnings

    async def _abort(self, change: Change, error: Exception) -> None:
        kind, reason = "", "internal error, see the log of the leader"
        if isinstance(error, CaserverError):
            kind, reason = error.kind, error.detail
        has_cleanup = self._keys.cleanup(change.configuration) is not None
        command = AbortChange(
            request_id=change.request_id,
            at=epoch_seconds(self._clock),
            reason=reason.encode(errors="replace").decode(),  # a provider may answer with invalid Unicode
            kind=kind,
            cleanup_not_before=epoch_seconds(self._clock) + ABORTED_CLEANUP_AFTER if has_cleanup else None,
        )
        try:
            await submit(self._log, command)
        except (CommitFailed, CommitUnknown) as exc:
            raise CommitUnknown(f"{_UNKNOWN}: {reason}; aborting the change failed: {exc.detail}") from error

    async def _commit(self, propose: Submit, command: _Step) -> Index:
        """Commit a command once, even if its first answer was lost. CommitFailed: not committed. Conflict: refused."""
        try:
            result = await propose(command)
        except CommitUnknown as exc:
            return await self._find_effect(command, exc.detail)
        match result:
            case Applied(index=index):
                return index
            case Refused(reason=Reason.DUPLICATE_REQUEST):
                return await self._find_effect(command, "another server repeated the request at the same time")
            case Refused(reason=reason):
                raise Conflict(f"{reason}; read the configuration again and repeat the change")

    async def _find_effect(self, command: _Step, why: str) -> Index:
        """Return the index at which the command took effect; CommitUnknown if the latest state does not show it."""
        try:
            await self._log.barrier()
        except CaserverError as exc:
            raise CommitUnknown(f"{_UNKNOWN}: {why}") from exc
        state = self._log.state
        record = _completed(state, command.request_id)
        if record is not None:
            return record.index
        begun = state.change if isinstance(command, BeginChange) else None
        if begun is not None and begun.request_id == command.request_id:
            return begun.begun_index
        raise CommitUnknown(f"{_UNKNOWN}: {why}")

    def _stored(self, state: CAState) -> CAConfiguration:
        if state.configuration is None:
            raise NotInitialized.yet()
        return self._keys.configuration(state.configuration.stored)

    def _new_id(self) -> str:
        return self._entropy.bytes(16).hex()


def _makes_device_key(planned: PlannedChange) -> bool:
    custody = planned.intent.configuration.custody
    return planned.plan.rotated and custody.is_in_device and not (custody.own or planned.intent.returns_to)


def _completed(state: CAState, request_id: str) -> RequestRecord | None:
    record = state.requests.get(request_id)
    return None if record is None or record.result.startswith(_ABORTED) else record


def _is_superseded(state: CAState, record: RequestRecord) -> bool:
    """Whether a rotation or a restore came after this request. Its record lasts at least as long."""
    rotations = (each.index for each in state.requests.values() if each.result == "activated")
    return max(state.restored_index, *rotations) > record.index


def _log_result(state: CAState, prepared: PreparedChange, index: Index) -> None:
    """Log the result with Consul's texts, which scripts wait for."""
    for warning in prepared.warnings:
        _log.warning("the CA change has a warning", warning=warning)
    active, command = state.active_root, prepared.command
    if active is None:
        return
    # The active root, not the prepared one: another leader may have completed the change with a root of its own.
    fields = {"root_id": active.id, "request_id": command.request_id, "index": index}
    if isinstance(command, SetIntermediate):
        _log.info("intermediate certificate renewed", signing_key_id=active.signing_key_id, **fields)
    elif command.cleanup_not_before is None:
        _log.info("initialized primary datacenter CA with provider", provider=active.provider, **fields)
    else:
        _log.info(f"CA rotated to new root under provider {json.dumps(active.provider)}", **fields)
