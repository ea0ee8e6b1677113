"""``apply`` computes the next state from a state and a command: one function for each command.

Step 8 of a leaf: apply the command. Step 4 of a rotation: activate the new root.

It is pure, deterministic and total: no clock, no randomness, no exception for a command that the codec can read. A
refused command returns the same state object. An applied one raises ``index`` by one; a restore raises it above every
index of both states, and the level of a new cluster leaves it at 0.

Servers of different releases must compute the same bytes. So any change of behaviour depends on ``state.level``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from sys import intern
from typing import Any, get_args

from immutables import Map
from msgspec import UNSET
from msgspec.structs import asdict, replace

from caserver.server.state.machine.acl_apply import apply_acl, without_expired
from caserver.server.state.machine.device_keys import with_released_keys
from caserver.server.state.machine.edits import with_edits
from caserver.server.state.machine.federation_apply import (
    apply_partner,
    partners_of,
    raise_sequence,
    refresh_partner,
)
from caserver.server.state.machine.grants_apply import (
    renew_service,
    set_service_grant,
    with_freed_templates,
    without_expired_names,
)
from caserver.server.state.machine.holders_apply import (
    dismiss_processes,
    end_exemptions,
    keep_failures,
    keep_stranded,
    without_expired_holders,
)
from caserver.server.state.machine.host_ends import with_later_ends
from caserver.server.state.machine.inheritance import inheritance_of, next_epoch
from caserver.server.state.machine.jwt_apply import add_jwt_keys, set_jwt_settings
from caserver.server.state.machine.ledger import expired, hour_is_over, record, with_serials, without, without_roots
from caserver.server.state.machine.pending_key import pending_after
from caserver.server.state.machine.refusals import (
    is_valid,
    refuse_busy,
    refuse_completion,
    refuse_other_change,
    refuse_prune,
    refuse_renewal,
    refuse_write,
    stale_epoch,
)
from caserver.server.state.machine.removals import bar_roots, readmit_roots, remember_chain
from caserver.server.state.machine.request_ids import recent, refuse_duplicate, with_request
from caserver.server.state.machine.restore_apply import apply_restore
from caserver.server.state.machine.revocation import (
    after_return,
    begin_revocation,
    end_revocation,
    expect_repetition,
    steer_revocation,
)
from caserver.server.state.machine.sealing import sealed_values, with_sealed_values
from caserver.server.state.machine.theft import Theft
from caserver.server.state.machine.trial_apply import set_trial
from caserver.server.state.machine.trust_apply import after_theft, apply_trust
from caserver.server.state.stored.commands import (
    AbortChange,
    ACLCommand,
    ActivateRoot,
    AddJWTKeys,
    BeginChange,
    BeginReturn,
    BeginRevocation,
    Command,
    EndCleanup,
    EndRevocation,
    ExpireLeaves,
    Initialize,
    InitializeWithDomain,
    IssueHeldLeaves,
    IssueLeaves,
    PartnerCommand,
    PruneRoots,
    RaiseLevel,
    RaiseSequence,
    RecordSerials,
    RefreshPartner,
    RenewService,
    Reseal,
    RestoreCommand,
    SetConfiguration,
    SetIntermediate,
    SetJWTSettings,
    SetKeyGrant,
    SetOwnIntermediate,
    SetServiceGrant,
    SetTrial,
    TrustCommand,
)
from caserver.server.state.stored.level_numbers import INHERITANCE_LEVEL
from caserver.server.state.stored.model import (
    HOUR,
    CARoot,
    CAState,
    Change,
    Configuration,
    HeldBatch,
    Index,
    LeafBatch,
    PendingCleanup,
    RequestRecord,
    RootID,
    StoredConfiguration,
)
from caserver.server.state.stored.results import Applied, Reason, Refused, Result
from caserver.server.state.stored.revocation_commands import (
    BeginSteeredRevocation,
    DismissProcesses,
    EndExcusals,
    ExpectRepetition,
    KeepFailures,
    KeepStranded,
    SteerRevocation,
)

Step = tuple[CAState, Result]


def apply(state: CAState, command: Command) -> Step:
    """Return the state after ``command``, and the result."""
    after, result = _STEPS[type(command)](state, command)
    if not isinstance(command, IssueLeaves):
        if after.restored_index == state.restored_index:
            after = with_released_keys(state, after, command.at)
        after = with_edits(state, with_later_ends(state, after, command), command)
    return after if after.configuration is state.configuration else with_freed_templates(state, after), result


def raise_level(state: CAState, command: RaiseLevel) -> Step:
    """Raise the cluster level."""
    if command.to <= state.level:
        return state, Refused(Reason.INVALID, f"the cluster is at level {state.level}")
    # An empty state keeps its index: the first configuration has index 1 at every level, and scripts use ``cas=1``.
    index = state.next_index if state.index else state.index
    inheritance = inheritance_of(state) if command.to >= INHERITANCE_LEVEL else state.inheritance
    return replace(state, index=index, raised_to=command.to, inheritance=inheritance), Applied(index)


def initialize(state: CAState, command: Initialize) -> Step:
    """Set the cluster ID and the first configuration."""
    if state.cluster_id is not None:
        return state, Refused(Reason.ALREADY_INITIALIZED, f"the cluster id is {state.cluster_id}")
    if not command.cluster_id:
        return state, Refused(Reason.INVALID, "the cluster id is empty")
    index = state.next_index
    return replace(
        state,
        index=index,
        cluster_id=command.cluster_id,
        first_cluster_id=state.first_cluster_id or command.cluster_id,
        chosen_domain=command.trust_domain if isinstance(command, InitializeWithDomain) else UNSET,
        sealed_hmac_key=command.sealed_hmac_key,
        configuration=Configuration(command.configuration, create_index=index, modify_index=index),
        roots_index=index,
    ), Applied(index)


def begin_change(state: CAState, command: BeginChange) -> Step:
    """Announce a rotation or renewal. The present leader or a later one completes or aborts it."""
    refusal = refuse_write(state, command.request_id, command.expect_index, command.expect_epoch)
    if refusal is not None:
        return state, refusal
    if command.renew and state.active_root is None:
        return state, Refused(Reason.NO_SUCH_ROOT, "no root is active")
    if command.returns_to and state.root(command.returns_to) is None:  # it was removed since the change was planned
        return state, Refused(Reason.NO_SUCH_ROOT, f"{command.returns_to} is not listed")
    if command.configuration.effective.wants_mldsa and partners_of(state) and not state.has_mldsa_root:
        return state, Refused(Reason.STALE_INDEX, "a partner was added, which could not get an ML-DSA root")
    index = state.next_index
    epoch = next_epoch(state, command.request_id)
    change = Change(
        request_id=command.request_id,
        configuration=command.configuration,
        epoch=epoch,
        begun_index=index,
        force=command.force,
        renew=command.renew,
        returns_to=command.returns_to,
        distrusts=command.distrusts,
        readmits=command.readmits if isinstance(command, BeginReturn) else UNSET,
    )
    return replace(state, index=index, change=change, epoch_given=epoch), Applied(index)


def activate_root(state: CAState, command: ActivateRoot) -> Step:
    """Complete a rotation: everything that it changes becomes visible at once."""
    change, configuration = state.change, state.configuration
    refusal = refuse_duplicate(state, command.request_id) or refuse_completion(state, command)
    if refusal is not None or change is None or configuration is None:
        return state, refusal or Refused(Reason.NO_SUCH_CHANGE)
    index = state.next_index
    if change.distrusts:
        state = after_theft(state, Theft(change.distrusts, command.at, rotates=True))
    state = after_return(readmit_roots(state, change.readmits or ()), change.readmits or ())
    state = remember_chain(state, command.root, command.root.below or ())
    return replace(
        state,
        index=index,
        ca_epoch=change.epoch,
        configuration=_configuration_after(configuration, change.configuration, index),
        roots=_with_active(state, command, change, index),
        roots_index=index,
        change=None,
        cleanups=_with_cleanup(state, command, change),
        pending_key=pending_after(state, (command.root.pem, *command.root.intermediates)),
        requests=with_request(state, command.request_id, RequestRecord(command.at, index, "activated")),
    ), Applied(index)


def set_configuration(state: CAState, command: SetConfiguration) -> Step:
    """Store a configuration that keeps the roots. Other DNS names begin a new epoch, in which all leaves are reissued."""
    refusal = refuse_write(state, command.request_id, command.expect_index, command.expect_epoch)
    if refusal is not None or state.configuration is None:
        return state, refusal or Refused(Reason.NOT_INITIALIZED)
    index = state.next_index
    longest = command.configuration.effective.leaf_ttl
    same_names = command.configuration.effective.naming == state.configuration.stored.effective.naming
    return replace(
        state,
        index=index,
        ca_epoch=state.ca_epoch if same_names else max(state.ca_epoch, state.epoch_given) + 1,
        configuration=Configuration(command.configuration, state.configuration.create_index, index),
        roots=tuple(
            replace(root, leaf_ttl_max=max(root.leaf_ttl_max, longest)) if root.active else root for root in state.roots
        ),
        roots_index=index,
        requests=with_request(state, command.request_id, RequestRecord(command.at, index, "configured")),
    ), Applied(index)


def set_intermediate(state: CAState, command: SetIntermediate) -> Step:
    """Complete a renewal. The new epoch stops signing under the former issuing certificate."""
    change, configuration = state.change, state.configuration
    refusal = refuse_duplicate(state, command.request_id) or refuse_renewal(state, command)
    root = state.root(command.root_id)
    if refusal is not None or change is None or configuration is None or root is None:
        return state, refusal or Refused(Reason.NO_SUCH_CHANGE)
    index = state.next_index
    renewed = replace(
        root,
        intermediates=command.intermediates,
        signing_key_id=command.signing_key_id,
        backend=command.backend,
        epoch=change.epoch,
        leaf_ttl_max=max(root.leaf_ttl_max, change.configuration.effective.leaf_ttl),
        modify_index=index,
    )
    if isinstance(command, SetOwnIntermediate):
        sealed, name = command.sealed_key, change.configuration.key_name
        renewed = replace(
            renewed.with_below(*command.chain), sealed_key=sealed, key_name=name, own=bool(sealed or name)
        )
    former = PendingCleanup(configuration.stored, root.id, command.cleanup_not_before, root.epoch, root.backend)
    return replace(
        remember_chain(state, renewed, command.chain if isinstance(command, SetOwnIntermediate) else ()),
        index=index,
        ca_epoch=change.epoch,
        configuration=_configuration_after(configuration, change.configuration, index),
        roots=_with_root(state.roots, renewed),
        roots_index=index,
        change=None,
        cleanups=(*state.cleanups, former),
        pending_key=pending_after(state, command.intermediates),
        requests=with_request(state, command.request_id, RequestRecord(command.at, index, "renewed")),
    ), Applied(index)


def abort_change(state: CAState, command: AbortChange) -> Step:
    """Give up the change in progress, keep the reason, and schedule the cleanup of its leftovers."""
    change = state.change
    refusal = refuse_duplicate(state, command.request_id) or refuse_other_change(state, command.request_id)
    if refusal is not None or change is None:
        return state, refusal or Refused(Reason.NO_SUCH_CHANGE)
    index = state.next_index
    record = RequestRecord(command.at, index, f"{f'aborted {command.kind}'.rstrip()}: {command.reason}")
    cleanups = state.cleanups
    if command.cleanup_not_before is not None:
        cleanups = (
            *cleanups,
            PendingCleanup(change.configuration, RootID(""), command.cleanup_not_before, change.epoch),
        )
    requests = with_request(state, command.request_id, record)
    return replace(state, index=index, change=None, cleanups=cleanups, requests=requests), Applied(index)


def end_cleanup(state: CAState, command: EndCleanup) -> Step:
    """Remove a pending cleanup, and with it the secrets of the former provider."""
    if command.request_id and (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    done = (command.root_id, command.epoch)
    left = tuple(each for each in state.cleanups if (each.root_id, each.epoch) != done)
    if len(left) == len(state.cleanups):
        detail = f"no cleanup is pending for {command.root_id or 'a change'} of epoch {command.epoch}"
        return state, Refused(Reason.NO_SUCH_ROOT, detail)
    index = state.next_index
    requests = state.requests
    if command.request_id:
        requests = with_request(state, command.request_id, RequestRecord(command.at, index, "abandoned"))
    return replace(state, index=index, cleanups=left, requests=requests), Applied(index)


def prune_roots(state: CAState, command: PruneRoots) -> Step:
    """Remove roots with their keys and their leaves."""
    withdrawn = refuse_duplicate(state, command.request_id) if command.request_id else None
    refusal = withdrawn or refuse_busy(state, command.expect_epoch) or refuse_prune(state, command)
    if refusal is not None:
        return state, refusal
    index = state.next_index
    gone = frozenset(command.root_ids)
    requests = state.requests
    if command.request_id:
        requests = with_request(state, command.request_id, RequestRecord(command.at, index, "withdrawn"))
    leaving = [root for root in state.roots if root.id in gone]
    return replace(
        bar_roots(state, (root for root in leaving if command.request_id or root.distrusted_at is not None)),
        index=index,
        # Consul replaces the whole list of roots, so that every root gets the new index.
        roots=tuple(replace(root, modify_index=index) for root in state.roots if root.id not in gone),
        roots_index=index,
        leaves_index=index,
        ledger=without_roots(state.ledger, leaving),
        requests=requests,
    ), Applied(index)


def issue_leaves(state: CAState, command: IssueLeaves) -> Step:
    """Record a batch of leaves under the active root, all or none."""
    active = state.active_root
    if active is None:
        return state, Refused(Reason.NO_SUCH_ROOT, "no root is active")
    if command.ca_epoch != state.ca_epoch:
        return state, stale_epoch(state, command.ca_epoch)
    if command.batch.root_id != active.id:
        return state, Refused(Reason.ROOT_NOT_ACTIVE, f"{command.batch.root_id} is not active, {active.id} is")
    batch = command.batch
    holders = command.holders if isinstance(command, IssueHeldLeaves) else None
    if not is_valid(batch, active) or (holders is not None and len(holders) != len(batch.services)):
        return state, Refused(Reason.INVALID, "a leaf has no service or serial number, or expires after its root")
    index = state.next_index
    recorded = LeafBatch(
        active.id,
        batch.not_before,
        batch.not_after,
        tuple(map(intern, batch.services)),  # one copy for all leaves of a service
        batch.serials,
        index,
        command.at - batch.not_before,
    )
    stored = recorded if holders is None else HeldBatch(**asdict(recorded), holders=tuple(map(intern, holders)))
    ledger, number = record(state.ledger, stored)
    hour, live = batch.not_after // HOUR, active.live_by_hour
    root = replace(
        active,
        live_by_hour=live.set(hour, live.get(hour, 0) + len(batch.services)),
        leaf_not_after_max=max(active.leaf_not_after_max, batch.not_after),
    )
    roots = _with_root(state.roots, root)
    return replace(state, index=index, ledger=ledger, leaves_index=index, roots=roots), Applied(index, recorded, number)


def record_serials(state: CAState, command: RecordSerials) -> Step:
    """Add serial numbers to recorded leaves; leaves that are gone or have one are ignored."""
    if not command.serials or any(serial <= 0 for _, serial in command.serials):
        return state, Refused(Reason.INVALID, "a serial number is missing or not positive")
    if command.restored_index != state.restored_index:
        return state, Refused(
            Reason.STALE_INDEX, f"the leaves were recorded before the restore at {state.restored_index}"
        )
    index = state.next_index
    ledger = with_serials(state.ledger, command.serials)
    return replace(state, index=index, ledger=ledger, leaves_index=index), Applied(index)


def expire_leaves(state: CAState, command: ExpireLeaves) -> Step:
    """Remove expired leaves and tokens, and old request IDs."""
    index = state.next_index
    ledger = expired(state.ledger, command.at)
    return replace(
        without_expired_holders(without_expired_names(state, command.at), command.at),
        index=index,
        ledger=ledger,
        leaves_index=state.leaves_index if ledger.leaf_count == state.ledger.leaf_count else index,
        roots=tuple(_without_hours(root, command.at) for root in state.roots),
        requests=recent(state.requests, command.at),
        acl=without_expired(state.acl, command.at),
    ), Applied(index)


def reseal(state: CAState, command: Reseal) -> Step:
    """Replace sealed values by name."""
    if command.expect_index != state.roots_index:
        return state, Refused(Reason.STALE_INDEX, f"roots or configuration changed at {state.roots_index}")
    missing = sorted({name for name, _ in command.values} - sealed_values(state).keys())
    if missing or not command.values:
        return state, Refused(Reason.STALE_INDEX, f"there is no sealed value {', '.join(missing)}".rstrip())
    index = state.next_index
    return replace(with_sealed_values(state, dict(command.values)), index=index), Applied(index)


# Parts of the next state ----------------------------------------------------------------------------------------------


def _configuration_after(current: Configuration, stored: StoredConfiguration, index: Index) -> Configuration:
    """Return the configuration after a change; an identical one keeps its index."""
    return current if stored == current.stored else Configuration(stored, current.create_index, index)


def _with_root(roots: tuple[CARoot, ...], changed: CARoot) -> tuple[CARoot, ...]:
    return tuple(changed if root.id == changed.id else root for root in roots)


def _with_active(state: CAState, command: ActivateRoot, change: Change, index: Index) -> tuple[CARoot, ...]:
    """Return all roots after a rotation, sorted by ID. All get the new index, as in Consul."""
    known = state.root(command.root.id)
    others = [
        replace(
            root,
            active=False,
            rotated_out_at=command.at if root.rotated_out_at is None else root.rotated_out_at,
            modify_index=index,
        )
        for root in state.roots
        if root.id != command.root.id
    ]
    return tuple(sorted([*others, _activated(command, known, change, index)], key=lambda root: root.id))


def _activated(command: ActivateRoot, known: CARoot | None, change: Change, index: Index) -> CARoot:
    """Return the new active root. A root that was listed before keeps its leaf counts and its create index."""
    new, leaf_ttl = command.root, change.configuration.effective.leaf_ttl
    if known is None:
        known = replace(new, leaf_not_after_max=0, leaf_ttl_max=0, live_by_hour=Map(), create_index=index)
    return replace(
        new,
        below=known.with_below(*new.below or ()).below,
        dropped=known.dropped,
        active=True,
        activated_at=command.at,
        rotated_out_at=None,
        leaf_not_after_max=known.leaf_not_after_max,
        leaf_ttl_max=max(leaf_ttl, known.leaf_ttl_max),
        live_by_hour=known.live_by_hour,
        create_index=known.create_index,
        modify_index=index,
        epoch=change.epoch,
    )


def _with_cleanup(state: CAState, command: ActivateRoot, change: Change) -> tuple[PendingCleanup, ...]:
    """Return the pending cleanups after a rotation, with that of the former epoch."""
    previous = state.active_root
    if command.cleanup_not_before is None or previous is None or state.configuration is None:
        return state.cleanups
    if change.distrusts and not previous.backend:  # nothing to remove; the cleanup would keep an operator's key
        return state.cleanups
    former = PendingCleanup(
        state.configuration.stored, previous.id, command.cleanup_not_before, previous.epoch, previous.backend
    )
    return (*state.cleanups, former)


def _without_hours(root: CARoot, now: int) -> CARoot:
    over = [hour for hour in root.live_by_hour if hour_is_over(hour, now)]
    return replace(root, live_by_hour=without(root.live_by_hour, over)) if over else root


_STEPS: Mapping[type[Command], Callable[[CAState, Any], Step]] = {
    RaiseLevel: raise_level,
    Initialize: initialize,
    InitializeWithDomain: initialize,
    BeginChange: begin_change,
    BeginReturn: begin_change,
    ActivateRoot: activate_root,
    SetConfiguration: set_configuration,
    SetIntermediate: set_intermediate,
    SetOwnIntermediate: set_intermediate,
    AbortChange: abort_change,
    EndCleanup: end_cleanup,
    PruneRoots: prune_roots,
    BeginRevocation: begin_revocation,
    BeginSteeredRevocation: begin_revocation,
    SteerRevocation: steer_revocation,
    ExpectRepetition: expect_repetition,
    EndRevocation: end_revocation,
    DismissProcesses: dismiss_processes,
    EndExcusals: end_exemptions,
    KeepFailures: keep_failures,
    KeepStranded: keep_stranded,
    IssueLeaves: issue_leaves,
    IssueHeldLeaves: issue_leaves,
    RecordSerials: record_serials,
    SetServiceGrant: set_service_grant,
    SetKeyGrant: set_service_grant,
    RenewService: renew_service,
    SetTrial: set_trial,
    ExpireLeaves: expire_leaves,
    Reseal: reseal,
    RefreshPartner: refresh_partner,
    RaiseSequence: raise_sequence,
    SetJWTSettings: set_jwt_settings,
    AddJWTKeys: add_jwt_keys,
    **dict.fromkeys(get_args(PartnerCommand), apply_partner),
    **dict.fromkeys(get_args(ACLCommand), apply_acl),
    **dict.fromkeys(get_args(TrustCommand), apply_trust),
    **dict.fromkeys(get_args(RestoreCommand), apply_restore),
}
