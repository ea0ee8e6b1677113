"""Restores a snapshot on the leader: collects its pieces in the log, then replaces the state in one command.

The server that received the snapshot has verified it and sends the pieces, also to a new leader. The commit refers only to
pieces that are in the log.
"""

from __future__ import annotations

from functools import partial

import structlog
from msgspec.structs import replace

from caserver.common.environment import Clock, epoch_seconds
from caserver.errors import Conflict, InvalidArchive
from caserver.server.acl.permissions import Caller
from caserver.server.authority.exclusive_tasks import ExclusiveTasks
from caserver.server.authority.rotation.barred_roots import checked_restore
from caserver.server.authority.writes import Attempt, Write, WriteHandlers
from caserver.server.keys.key_ids import KeyIDs
from caserver.server.operations.cluster import (
    AbortRestore,
    AdmitRestore,
    CommitRestore,
    RestoreProgress,
    StageRestore,
)
from caserver.server.raft.ports import Leadership
from caserver.server.replication.key_change import reports
from caserver.server.replication.log import Log
from caserver.server.state.machine.expiry import is_idle
from caserver.server.state.machine.sealing import sealed_values
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.commands import RestoreAbort, RestoreChunk, RestoreCommit
from caserver.server.state.stored.model import RESTORE_IDLE, CAState, RequestRecord
from caserver.server.state.stored.results import Applied, Reason, Refused, Result
from caserver.server.state.stored.sealed import sealed_key_id

_BUSY = (
    "another restore is in progress; wait until it ends and try again "
    f"(it is given up after {RESTORE_IDLE} s without progress)"
)
_log = structlog.get_logger("caserver.authority.restoration")


class Restoration:
    """Executes the steps of a restore, which share one request ID. Only the commit records it.

    Conflict: another restore is in progress, or this one was given up. InvalidArchive: the snapshot is refused.
    """

    def __init__(self, log: Log, *, tasks: ExclusiveTasks, keys: KeyIDs, clock: Clock) -> None:
        self._log = log
        self._tasks = tasks
        self._keys = keys
        self._clock = clock
        self.write_handlers: WriteHandlers = {
            StageRestore: lambda write, request: write.once(partial(self._stage, write, request), repeated=_done),
            CommitRestore: self._restore,
            AbortRestore: lambda write, _: write.once(partial(self._abort, write), repeated=_done),
        }

    async def admit(self, _caller: Caller, _request: AdmitRestore) -> RestoreProgress:
        """Raise Conflict if another restore is in progress."""
        state = self._log.state
        if state.restoring is not None and not is_idle(state.restoring, epoch_seconds(self._clock)):
            raise Conflict(_BUSY)
        return RestoreProgress(state.index)

    async def _stage(self, write: Write, request: StageRestore, attempt: Attempt) -> RestoreProgress:
        caller = attempt.caller
        # For each piece, because the journals also keep a piece that the state refuses.
        require_keys(request.key_ids, attempt.state, self._log.leadership, self._keys)
        if request.number == 0:
            _log.info("restore started", source=caller.source, request_id=caller.request_id)
        command = RestoreChunk(
            request_id=caller.request_id,
            at=epoch_seconds(self._clock),
            number=request.number,
            piece=request.piece.reveal(),
            key_ids=request.key_ids,
        )
        return self._progress(write, await attempt.submit(command))

    async def _restore(self, write: Write, request: CommitRestore) -> RestoreProgress:
        def repeated(state: CAState, record: RequestRecord) -> RestoreProgress:
            # The first attempt may have ended before it logged the restore.
            _log_restored(write.caller, record.index, before=state, after=state)
            return _done(state, record)

        return await write.once(partial(self._commit, write, request), repeated=repeated, turn=self._tasks)

    async def _commit(self, write: Write, request: CommitRestore, attempt: Attempt) -> RestoreProgress:
        state, caller = attempt.state, attempt.caller
        if state.restoring is not None and state.restoring.request_id == caller.request_id:
            require_keys(state.restoring.key_ids, state, self._log.leadership, self._keys)
            # Again, because a root may have been distrusted while the pieces arrived.
            # Without the ACLs, which do not matter here and may take a second.
            ours, theirs = (replace(each, acl=ACLState()) for each in (state, state.restoring.state))
            checked_restore(ours, theirs, self._log.leadership, epoch_seconds(self._clock))
        command = RestoreCommit(
            request_id=caller.request_id, at=epoch_seconds(self._clock), pieces=request.pieces, digest=request.digest
        )
        progress = self._progress(write, await attempt.submit(command))
        _log_restored(caller, progress.index, before=state, after=self._log.state)
        return RestoreProgress(progress.index, done=True)

    async def _abort(self, write: Write, attempt: Attempt) -> RestoreProgress:
        result = await attempt.submit(RestoreAbort(request_id=attempt.caller.request_id, at=epoch_seconds(self._clock)))
        if isinstance(result, Refused):  # the restore is done, or never began
            return _present_progress(self._log.state, write)
        return RestoreProgress(result.index)

    def _progress(self, write: Write, result: Result) -> RestoreProgress:
        match result:
            case Applied(index=index):
                return RestoreProgress(index)
            case Refused(reason=Reason.DUPLICATE_REQUEST):
                return _present_progress(self._log.state, write)
            case Refused(reason=Reason.RESTORE_IN_PROGRESS):
                raise Conflict(_BUSY)
            case Refused(reason=Reason.NO_SUCH_RESTORE):
                raise Conflict("the restore was given up before it was complete, nothing has changed; start it again")
            case Refused(detail=detail):
                raise InvalidArchive(f"the snapshot cannot be restored, nothing has changed: {detail}")


def require_keys(key_ids: tuple[str, ...], state: CAState, leadership: Leadership, own: KeyIDs) -> None:
    """Raise InvalidArchive if a server lacks a key that the snapshot needs, or may have dropped it.

    Such a server could not sign with the restored keys, and would refuse its data directory at its next start.
    """
    nodes = reports(leadership)
    held = {name: report.held for name, report in nodes.items() if report is not None}
    held[leadership.node] = own.key_ids
    for name, keys in sorted(held.items()):
        missing = sorted(set(key_ids) - set(keys))
        if missing:
            raise InvalidArchive(
                f"the snapshot has secrets sealed with key {', '.join(missing)}, which {name} does not have: list that "
                "cluster_secret after the current one on every server, reload them, and restore again"
            )
    # A server without a report needs the keys in use anyway, so it blocks only a backup with another key.
    in_use = {own.key_ids[0], *map(sealed_key_id, sealed_values(state).values())}
    silent = ", ".join(name for name in nodes if name not in held)
    if silent and (former := ", ".join(sorted(set(key_ids) - in_use))):
        raise InvalidArchive(
            f"the snapshot has secrets sealed with key {former}, and the keys of {silent} are unknown: start {silent} with "
            "that cluster_secret after the current one, and restore again. If a server is lost for good, remove it with "
            "`caserver cluster remove`"
        )


def _present_progress(state: CAState, write: Write) -> RestoreProgress:
    record = write.record_in(state)
    return RestoreProgress(state.index) if record is None else _done(state, record)


def _done(_state: CAState, record: RequestRecord) -> RestoreProgress:
    return RestoreProgress(record.index, done=True)


def _log_restored(caller: Caller, index: int, *, before: CAState, after: CAState) -> None:
    _log.info(
        "the cluster is restored",
        source=caller.source,
        request_id=caller.request_id,
        index=index,
        tokens_back=sum(each not in before.acl.tokens for each in after.acl.tokens),
        tokens_gone=sum(each not in after.acl.tokens for each in before.acl.tokens),
    )
