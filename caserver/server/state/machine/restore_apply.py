"""``apply`` for the commands of a restore: a snapshot arrives in pieces, then replaces the state in one step.

Each piece is decoded when it arrives, which takes a few milliseconds, so that the commit is quick on every server. The
restored state is replicated like everything else: it survives a change of leader. Nothing uses it before the commit.
"""

from __future__ import annotations

import hashlib
from typing import assert_never

from msgspec.structs import replace

from caserver.errors import Corrupt
from caserver.server.state.machine.codec import with_lines
from caserver.server.state.machine.device_keys import predates_destruction, without_destroyed_keys
from caserver.server.state.machine.expiry import is_idle
from caserver.server.state.machine.given_roots import spent_certificates
from caserver.server.state.machine.members import MEMBERS, FromLevel, RestoreRule, Source
from caserver.server.state.machine.removals import (
    predates_removal,
)
from caserver.server.state.machine.request_ids import refuse_duplicate, with_request
from caserver.server.state.machine.restore_inputs import RestoreInputs
from caserver.server.state.machine.revocation import revoked_roots
from caserver.server.state.stored.commands import RestoreAbort, RestoreChunk, RestoreCommand, RestoreCommit
from caserver.server.state.stored.level_numbers import REMOVALS_LEVEL
from caserver.server.state.stored.model import (
    CAState,
    Index,
    RequestRecord,
    Restoring,
)
from caserver.server.state.stored.results import Applied, Reason, Refused, Result

Step = tuple[CAState, Result]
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
    """Return the result of restoring ``snapshot`` into ``state``. Each member follows its row in ``MEMBERS``."""
    keeps_roots = False
    if state.level >= REMOVALS_LEVEL:
        snapshot = without_destroyed_keys(snapshot, state)
        keeps_roots = _has_outdated_roots(snapshot, state)
    restore = RestoreInputs(
        cluster=state,
        snapshot=snapshot,
        result=snapshot,
        keeps_roots=keeps_roots,
        index=Index(max(state.index, snapshot.index) + 1),
        epoch=max(state.ca_epoch, state.epoch_given, snapshot.ca_epoch, snapshot.epoch_given) + 1,
        now=now,
    )
    for name, member in MEMBERS.items():
        value = _restored_member(name, member.restore, restore)
        restore = replace(restore, result=replace(restore.result, **{name: value}))
    return restore.result


def _restored_member(name: str, rule: Source | RestoreRule | FromLevel, restore: RestoreInputs) -> object:
    match rule:
        case Source.SNAPSHOT:
            return getattr(restore.snapshot, name)
        case Source.CLUSTER:
            return getattr(restore.cluster, name)
        case Source.WITH_ROOTS:
            return getattr(restore.root_source, name)
        case Source.EMPTY:
            return getattr(CAState(), name)
        case FromLevel():
            return rule.rule(restore) if restore.cluster.level >= rule.level else getattr(restore.snapshot, name)
        case _:
            return rule(restore)


def _has_outdated_roots(snapshot: CAState, state: CAState) -> bool:
    """Return whether the cluster must keep all its present roots, so that a restore never trusts a removed root again.

    To leave out only the removed roots is not enough: any root of the snapshot may have cross-signed one of them since.
    """
    is_revoking = snapshot.cluster_id == state.cluster_id and bool(revoked_roots(state))
    return (
        is_revoking
        or predates_removal(snapshot, state)
        or predates_intermediate(snapshot, state)
        or predates_destruction(snapshot, state)
    )


def predates_intermediate(snapshot: CAState, state: CAState) -> bool:
    """Return whether the cluster has a newer intermediate below the same external root. To get it again may take weeks."""
    saved, present = snapshot.active_root, state.active_root
    if saved is None or present is None or (snapshot.cluster_id, saved.id) != (state.cluster_id, present.id):
        return False
    known_to_snapshot = {*(saved.below or ()), *spent_certificates(snapshot)}
    return present.own and not known_to_snapshot.issuperset(present.below or ())


def restore_abort(state: CAState, command: RestoreAbort) -> Step:
    """Give up a restore."""
    restoring = state.restoring
    if restoring is None or restoring.request_id != command.request_id:
        return state, Refused(Reason.NO_SUCH_RESTORE, "there is no restore to give up")
    index = state.next_index
    return replace(state, index=index, restoring=None), Applied(index)
