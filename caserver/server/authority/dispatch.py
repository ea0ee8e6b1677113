"""Step 4 of a leaf: dispatch the request. Every request to the leader passes through here.

``execute`` checks that this server leads, unless every server executes the request, and that the caller has the
permission from the table in ``operations``, and the cluster the level. Then it calls the handler, a method of
``Authority``, ``Tokens`` or ``ClusterServers``. The handler of a write gets a ``Write`` in place of the caller.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

from caserver.errors import CaserverError, NotLeader
from caserver.server.acl.gate import Gate, admit
from caserver.server.acl.permissions import Caller
from caserver.server.authority.writes import Write, WriteHandlers
from caserver.server.operations.ca import IssuedLeaf, LeavesSigned
from caserver.server.operations.request import Answer, Request, Signs
from caserver.server.operations.table import Handlers, require_level_of
from caserver.server.replication.log import Log


class Dispatcher:
    """Executes the requests in ``operations``, and counts signed and refused CSRs for the metrics."""

    def __init__(
        self,
        log: Log,
        *,
        handlers: Handlers,
        write_handlers: WriteHandlers,
        begin_write: Callable[[Caller, Request[Any]], Write],
        gate: Gate,
    ) -> None:
        self._log = log
        self._handlers = handlers
        self._write_handlers = write_handlers
        self._begin_write = begin_write
        self._gate = gate
        self.signed = 0  # leaves
        self.refused: Counter[str] = Counter()  # CSRs by kind of error

    async def execute(self, caller: Caller, request: Request[Any]) -> Answer:
        """Execute one request; PermissionDenied if the caller's token does not allow it.

        A follower raises NotLeader, except for requests that every server executes.
        """
        try:
            operation = request.operation
            if not (operation.anywhere or self._log.leadership.is_leader):
                raise NotLeader("this server is not the leader")
            admit(self._gate, caller, operation.permission, operation=type(request).__name__)
            require_level_of(request, self._log)
            if operation.is_write:
                answer = await self._write_handlers[type(request)](self._begin_write(caller, request), request)
            else:
                answer = await self._handlers[type(request)](caller, request)
        except CaserverError as exc:
            if request.operation.signs is Signs.LEAVES:
                self.refused[exc.kind] += request.size
            raise
        if isinstance(answer, LeavesSigned):
            self._count(answer)
        return answer

    async def read_own(self, request: Request[Any]) -> Any:
        """Execute a read that this server needs itself, for its metrics. No caller gets the answer."""
        if not self._log.leadership.is_leader:
            raise NotLeader("this server is not the leader")
        return await self._handlers[type(request)](Caller(), request)

    def _count(self, answer: LeavesSigned) -> None:
        for each in answer.results:
            if isinstance(each, IssuedLeaf):
                self.signed += 1
            else:
                self.refused[each.kind] += 1
