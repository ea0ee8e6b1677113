"""``apply`` for the commands of a restore: a snapshot arrives in pieces, then replaces the state in one step.

Each piece is decoded when it arrives, which takes a few milliseconds, so that the commit is quick on every server. The
restored state is replicated like everything else: it survives a change of leader. Nothing uses it before the commit.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import assert_never

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.errors import Corrupt
from caserver.server.state.machine.acl_apply import with_host_services, with_only_hosts
from caserver.server.state.machine.codec import with_lines
from caserver.server.state.machine.device_keys import predates_destruction, without_destroyed_keys
from caserver.server.state.machine.expiry import is_idle
from caserver.server.state.machine.federation_apply import with_restored_federation
from caserver.server.state.machine.given_roots import spent_certificates
from caserver.server.state.machine.grants_apply import with_restored_grants
from caserver.server.state.machine.jwt_apply import with_restored_issuer
from caserver.server.state.machine.removals import (
    merged_removals,
    predates_removal,
    removals_of,
    restored_hosts,
    with_removals,
)
from caserver.server.state.machine.request_ids import refuse_duplicate, with_request
from caserver.server.state.machine.revocation import revoked_roots, without_revoked_tokens
from caserver.server.state.machine.trust_apply import distrusted, pending_after
from caserver.server.state.stored.commands import RestoreAbort, RestoreChunk, RestoreCommand, RestoreCommit
from caserver.server.state.stored.level_numbers import NAMES_LEVEL, REMOVALS_LEVEL
from caserver.server.state.stored.model import (
    BarredRoot,
    CARoot,
    CAState,
    Configuration,
    Index,
    PendingCleanup,
    PendingKey,
    RequestRecord,
    Restoring,
    RootID,
)
from caserver.server.state.stored.results import Applied, Reason, Refused, Result

Step = tuple[CAState, Result]
CLEANUP_AFTER = 60  # seconds from a restore to the first cleanup; earlier requests may still reach a backend
EMPTY_DIGEST = ""  # the digest before the first piece


def next_digest(digest: str, piece: str) -> str:
    """Return the digest of all pieces including ``piece``; ``digest`` is that of the earlier ones."""
    return hashlib.sha256(f"{digest}{piece}".encode("latin-1")).hexdigest()


def apply_restore(state: CAState, command: RestoreCommand) -> Step:
    """Return the state after ``command``, and the result."""
    match command:
        case RestoreChunk():
            return restore_chunk(state, command)
        case RestoreCommit():
            return restore_commit(state, command)
        case RestoreAbort():
            return restore_abort(state, command)
        case _:
            assert_never(command)


def restore_chunk(state: CAState, command: RestoreChunk) -> Step:
    """Decode one more piece; a repeated piece changes nothing."""
    refusal = refuse_duplicate(state, command.request_id)
    if refusal is not None:
        return state, refusal
    restoring = _continued(state.restoring, command)
    if isinstance(restoring, Refused):
        return state, restoring
    try:
        *lines, tail = (restoring.tail + command.piece).encode("latin-1").split(b"\n")
        read = with_lines(restoring.state, lines, level=state.level)  # every release must refuse the same pieces
    except (Corrupt, UnicodeEncodeError) as exc:
        return state, Refused(Reason.INVALID, f"piece {command.number} cannot be read: {exc}")
    following = replace(
        restoring,
        at=command.at,
        pieces=restoring.pieces + 1,
        digest=next_digest(restoring.digest, command.piece),
        tail=tail.decode("latin-1"),
        state=read,
    )
    index = state.next_index
    return replace(state, index=index, restoring=following), Applied(index)


def _continued(restoring: Restoring | None, command: RestoreChunk) -> Restoring | Refused:
    """Return the restore that the piece belongs to."""
    if restoring is not None and restoring.request_id == command.request_id:
        if command.number < restoring.pieces:
            return Refused(Reason.DUPLICATE_REQUEST, f"piece {command.number} was received")
        if command.number > restoring.pieces:
            return Refused(Reason.INVALID, f"piece {restoring.pieces} is missing")
        return restoring
    if command.number != 0:
        return Refused(Reason.NO_SUCH_RESTORE, "its earlier pieces are gone")
    if restoring is not None and not is_idle(restoring, command.at):
        return Refused(Reason.RESTORE_IN_PROGRESS, f"request {restoring.request_id} is in progress")
    return Restoring(
        request_id=command.request_id,
        at=command.at,
        pieces=0,
        digest=EMPTY_DIGEST,
        key_ids=command.key_ids,
        tail="",
        state=CAState(),
    )


def restore_commit(state: CAState, command: RestoreCommit) -> Step:
    """Replace the state by the restored one."""
    refusal = refuse_duplicate(state, command.request_id)
    if refusal is not None:
        return state, refusal
    restoring = state.restoring
    if restoring is None or restoring.request_id != command.request_id:
        return state, Refused(Reason.NO_SUCH_RESTORE, "its pieces are gone")
    if (restoring.pieces, restoring.digest) != (command.pieces, command.digest) or restoring.tail:
        return state, Refused(Reason.INVALID, f"the {restoring.pieces} received pieces are not those that were sent")
    if restoring.state.active_root is None:  # the roots come last: without them the state is incomplete
        return state, Refused(Reason.INVALID, "the snapshot is incomplete or holds no CA")
    restored = restored_state(state, restoring.state, command.at)
    record = RequestRecord(command.at, restored.index, "restored")
    return replace(restored, requests=with_request(state, command.request_id, record)), Applied(restored.index)


def restored_state(state: CAState, snapshot: CAState, now: int) -> CAState:
    """Return the result of restoring ``snapshot`` into ``state``."""
    if state.level < REMOVALS_LEVEL:
        return _replaced(state, snapshot, now)
    is_revoking = snapshot.cluster_id == state.cluster_id and bool(revoked_roots(state))
    snapshot = without_destroyed_keys(snapshot, state)
    is_outdated = predates_removal, predates_intermediate, predates_destruction
    keeps_ca = is_revoking or any(each(snapshot, state) for each in is_outdated)
    kept = _with_present_ca(state, snapshot) if keeps_ca else snapshot
    kept = replace(kept, pending_key=_pending_key(state, snapshot, kept), acl=without_revoked_tokens(kept.acl, state))
    acl = with_only_hosts(kept.acl, restored_hosts(state, snapshot))
    if state.level >= NAMES_LEVEL:  # the tokens of the snapshot may have services that their host has lost since
        acl = with_host_services(acl, acl.hosts.values(), kept.acl.index)
    restored = with_restored_grants(state, _replaced(state, replace(kept, acl=acl), now))
    restored = with_restored_issuer(state, with_restored_federation(state, restored, now))
    return with_removals(restored, merged_removals(state, snapshot, restored, now))


def predates_intermediate(snapshot: CAState, state: CAState) -> bool:
    """Return whether the cluster has a newer intermediate below the same external root. To get it again may take weeks."""
    saved, present = snapshot.active_root, state.active_root
    if saved is None or present is None or (snapshot.cluster_id, saved.id) != (state.cluster_id, present.id):
        return False
    return present.own and not {*(present.below or ())} <= {*(saved.below or ()), *spent_certificates(snapshot)}


def _pending_key(state: CAState, snapshot: CAState, kept: CAState) -> PendingKey | UnsetType:
    """Keep the cluster's CSR. That of the snapshot stays away if it was discarded, or used for a root that stays or is barred."""
    if state.cluster_id == snapshot.cluster_id and state.pending_key is not UNSET:
        return state.pending_key
    removals = removals_of(state)
    if snapshot.pending_key and snapshot.pending_key.public_key in removals.discarded_keys:
        return UNSET
    roots: tuple[CARoot | BarredRoot, ...] = (*kept.roots, *removals.roots)
    used = (pem for root in roots for pem in (root.pem, *(root.below or ())))
    return pending_after(snapshot, [*used, *spent_certificates(state)])


def _with_present_ca(state: CAState, snapshot: CAState) -> CAState:
    """Return the snapshot with the roots and leaves of the cluster.

    To leave out the removed roots is not enough: any root of the snapshot may have cross-signed one of them since. The
    configuration of the snapshot fits only its own issuing certificate.
    """
    issuers = {(root.id, root.epoch) for root in (*state.roots, *snapshot.roots) if root.active}
    configuration = snapshot.configuration if len(issuers) == 1 else state.configuration
    return replace(
        snapshot,
        roots=state.roots,
        configuration=configuration,
        ledger=state.ledger,
        cleanups=(),
        revocation=state.revocation,
    )


def _replaced(state: CAState, restored: CAState, now: int) -> CAState:
    # Clients wait for an index, or write on the condition of one: the new index must be above those of both states.
    index = Index(max(state.index, restored.index) + 1)
    epoch = max(state.ca_epoch, state.epoch_given, restored.ca_epoch, restored.epoch_given) + 1
    held = restored.configuration
    return replace(
        restored,
        first_cluster_id=state.first_cluster_id or restored.cluster_id,
        index=index,
        restored_index=index,
        raised_to=state.raised_to,
        # The new epoch stops signatures that were decided on before the restore.
        ca_epoch=epoch,
        epoch_given=epoch,
        configuration=None if held is None else Configuration(held.stored, held.create_index, index),
        roots=tuple(_with_newer_leaves(root, state.root(root.id), index) for root in restored.roots),
        roots_index=index,
        leaves_index=index,
        # A change in progress ends, in either state: nothing of it was visible.
        change=None,
        cleanups=_cleanups(state, restored, now + CLEANUP_AFTER),
        requests=state.requests,
        # If either state had a bootstrap, the next one needs the reset file. The new index invalidates the bootstrap
        # secrets of both. The cluster keeps its ACL mode; without one, it takes that of the snapshot.
        acl=replace(
            restored.acl,
            index=index,
            bootstrap_index=index if restored.acl.bootstrap_index or state.acl.bootstrap_index else 0,
            mode=state.acl.mode or restored.acl.mode,
        ),
        restoring=None,
        # A backup from before a denial must not give the service leaves again.
        denied=restored.denied.update(state.denied),
    )


def _cleanups(state: CAState, restored: CAState, not_before: int) -> tuple[PendingCleanup, ...]:
    """Return the pending cleanups of both states and those for objects that the present state created at a backend.

    The objects of the restored issuing certificate stay. Names at a backend contain the cluster ID and the epoch, so that
    the objects of another cluster cannot be found after its ID is replaced.
    """
    pending = {(each.root_id, each.epoch): each for each in restored.cleanups}
    if state.cluster_id == restored.cluster_id:
        present = (*state.cleanups, *_objects_in_use(state, not_before))
        pending = {(each.root_id, each.epoch): each for each in present} | pending
    in_use = {root.epoch for root in restored.roots if root.active}
    return tuple(each for each in pending.values() if each.epoch not in in_use)


def _objects_in_use(state: CAState, not_before: int) -> Iterator[PendingCleanup]:
    """Yield cleanups for the issuing certificate in force and for a change in progress."""
    active, held, change = state.active_root, state.configuration, state.change
    if active is not None and held is not None and active.backend:
        yield PendingCleanup(held.stored, active.id, not_before, active.epoch, active.backend)
    if change is not None:
        yield PendingCleanup(change.configuration, RootID(""), not_before, change.epoch)


def _with_newer_leaves(root: CARoot, present: CARoot | None, index: Index) -> CARoot:
    """Return a restored root. It must outlive the leaves that were issued under it since the snapshot.

    A former root stays distrusted. The active one needs its key.
    """
    if present is None:
        return replace(root, modify_index=index)
    if present.distrusted_at is not None and not root.active:
        root = distrusted(root, present.distrusted_at)
    return replace(
        root.with_below(*present.below or ()),
        modify_index=index,
        leaf_not_after_max=max(root.leaf_not_after_max, present.leaf_not_after_max),
        leaf_ttl_max=max(root.leaf_ttl_max, present.leaf_ttl_max),
    )


def restore_abort(state: CAState, command: RestoreAbort) -> Step:
    """Give up a restore."""
    restoring = state.restoring
    if restoring is None or restoring.request_id != command.request_id:
        return state, Refused(Reason.NO_SUCH_RESTORE, "there is no restore to give up")
    index = state.next_index
    return replace(state, index=index, restoring=None), Applied(index)
