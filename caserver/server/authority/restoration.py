"""Restores a snapshot on the leader: collects its pieces in the log, then replaces the state in one command.

The server that received the snapshot has verified it and sends the pieces, also to a new leader. The commit refers only to
pieces that are in the log.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import assert_never

import structlog
from msgspec.structs import replace

from caserver.common.environment import Clock, epoch_seconds
from caserver.errors import Conflict, InvalidArchive
from caserver.server.acl.permissions import Caller
from caserver.server.authority.exclusive_tasks import ExclusiveTasks
from caserver.server.authority.rotation.barred_roots import checked_restore
from caserver.server.keys.keyring import Keyring
from caserver.server.operations.cluster import (
    AbortRestore,
    AdmitRestore,
    CommitRestore,
    RestoreProgress,
    RestoreRequest,
    StageRestore,
)
from caserver.server.raft.ports import Leadership
from caserver.server.state.log import Log, submit
from caserver.server.state.machine.expiry import is_idle
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.commands import RestoreAbort, RestoreChunk, RestoreCommit
from caserver.server.state.stored.model import RESTORE_IDLE, CAState
from caserver.server.state.stored.results import Applied, Reason, Refused, Result
from caserver.server.state.views.key_change import reports

_BUSY = (
    "another restore is in progress; wait until it ends and try again "
    f"(it is given up after {RESTORE_IDLE} s without progress)"
)
_log = structlog.get_logger("caserver.authority.restoration")


class Restoration:
    """Executes the steps of a restore."""

    def __init__(self, log: Log, *, tasks: ExclusiveTasks, keyring: Keyring, clock: Clock) -> None:
        self._log = log
        self._tasks = tasks
        self._keyring = keyring
        self._clock = clock

    async def execute(self, caller: Caller, request: RestoreRequest, *, admit: Callable[[], None]) -> RestoreProgress:
        """Execute one step. Conflict: another restore is in progress, or this one was given up. InvalidArchive: refused.

        ``admit`` checks the caller's permission again before the commit, which may have waited for other tasks.
        """
        match request:
            case AdmitRestore():
                return self._admit()
            case StageRestore():
                return await self._stage(caller, request)
            case CommitRestore():
                return await self._tasks.run(partial(self._commit, caller, request, admit))
            case AbortRestore():
                return await self._abort(caller)
            case _:
                assert_never(request)

    def _admit(self) -> RestoreProgress:
        state = self._log.state
        if state.restoring is not None and not is_idle(state.restoring, epoch_seconds(self._clock)):
            raise Conflict(_BUSY)
        return RestoreProgress(state.index)

    async def _stage(self, caller: Caller, request: StageRestore) -> RestoreProgress:
        if request.number == 0:
            require_keys(request.key_ids, self._log.leadership, self._keyring)
            _log.info("restore started", source=caller.source, request_id=caller.request_id)
        command = RestoreChunk(
            request_id=caller.request_id,
            at=epoch_seconds(self._clock),
            number=request.number,
            piece=request.piece.reveal(),
            key_ids=request.key_ids,
        )
        return self._progress(caller, await submit(self._log, command))

    async def _commit(self, caller: Caller, request: CommitRestore, admit: Callable[[], None]) -> RestoreProgress:
        state = self._log.state
        if caller.request_id not in state.requests:  # after a restore, the caller's token may be gone
            admit()
        if state.restoring is not None and state.restoring.request_id == caller.request_id:
            require_keys(state.restoring.key_ids, self._log.leadership, self._keyring)
            # Again, because a root may have been distrusted while the pieces arrived.
            # Without the ACLs, which do not matter here and may take a second.
            ours, theirs = (replace(each, acl=ACLState()) for each in (state, state.restoring.state))
            checked_restore(ours, theirs, self._log.leadership, epoch_seconds(self._clock))
        command = RestoreCommit(
            request_id=caller.request_id, at=epoch_seconds(self._clock), pieces=request.pieces, digest=request.digest
        )
        progress = self._progress(caller, await submit(self._log, command))
        before, after = state.acl.tokens, self._log.state.acl.tokens
        _log.info(
            "the cluster is restored",
            source=caller.source,
            request_id=caller.request_id,
            index=progress.index,
            tokens_back=sum(each not in before for each in after),
            tokens_gone=sum(each not in after for each in before),
        )
        return RestoreProgress(progress.index, done=True)

    async def _abort(self, caller: Caller) -> RestoreProgress:
        result = await submit(self._log, RestoreAbort(request_id=caller.request_id, at=epoch_seconds(self._clock)))
        if isinstance(result, Refused):  # the restore is done, or never began
            return _present_progress(self._log.state, caller.request_id)
        return RestoreProgress(result.index)

    def _progress(self, caller: Caller, result: Result) -> RestoreProgress:
        match result:
            case Applied(index=index):
                return RestoreProgress(index)
            case Refused(reason=Reason.DUPLICATE_REQUEST):
                return _present_progress(self._log.state, caller.request_id)
            case Refused(reason=Reason.RESTORE_IN_PROGRESS):
                raise Conflict(_BUSY)
            case Refused(reason=Reason.NO_SUCH_RESTORE):
                raise Conflict("the restore was given up before it was complete, nothing has changed; start it again")
            case Refused(detail=detail):
                raise InvalidArchive(f"the snapshot cannot be restored, nothing has changed: {detail}")


def require_keys(key_ids: tuple[str, ...], leadership: Leadership, keyring: Keyring) -> None:
    """Raise InvalidArchive if a server lacks a key that the snapshot needs."""
    held = {name: report.held for name, report in reports(leadership).items() if report is not None}
    held[leadership.node] = keyring.key_ids
    for name, keys in sorted(held.items()):
        missing = sorted(set(key_ids) - set(keys))
        if missing:
            raise InvalidArchive(
                f"the snapshot has secrets sealed with key {', '.join(missing)}, which {name} does not have: list that "
                "cluster_secret after the current one on every server, reload them, and restore again"
            )


def _present_progress(state: CAState, request_id: str) -> RestoreProgress:
    record = state.requests.get(request_id)
    return RestoreProgress(state.index) if record is None else RestoreProgress(record.index, done=True)
