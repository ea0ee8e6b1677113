"""The one way of every write that a caller requests.

The dispatcher gives a ``Write`` to the handler of each operation that is declared as a write. A ``Write`` cannot commit.
Only an ``Attempt`` can, and a handler gets an ``Attempt`` only after these steps:

1. **Wait for the turn**, if the write must not overlap with others.
2. **Pass a barrier.** Otherwise a deposed or lagging leader would decide from a stale state. It would refuse a valid
   request, report that there is nothing to do, or accept a deleted token. For a login, the leader's lease suffices.
3. **Look up the request ID.** Otherwise a retry after a lost answer would act twice, or undo a later change. This comes before
   step 4, because the first attempt may remove the caller's token while the retry waits, as a restore does.
4. **Check the permission again.** Otherwise a thief could queue requests that outlast the deletion of the stolen token.

The handler then decides a command and its answer. It may wait again, for a provider or a download. So the ``Attempt`` checks
the permission once more, right before each proposal. A command that is already proposed is not taken back.

Code without a caller uses ``replication.log`` directly. ``tests/unit/server/authority/one_way_test.py`` lists those places.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from msgspec.structs import replace

from caserver.common.environment import Clock
from caserver.errors import Conflict
from caserver.server.acl.gate import Gate, admit
from caserver.server.acl.permissions import Caller
from caserver.server.authority.exclusive_tasks import ExclusiveTasks
from caserver.server.operations.request import Answer, Request, Writes
from caserver.server.replication.log import Log, commit, commit_once, submit
from caserver.server.state.stored.commands import Command
from caserver.server.state.stored.model import CAState, RequestRecord
from caserver.server.state.stored.results import Result

ROUNDS = 3  # decisions on one request while other writes change the same thing

Turn = ExclusiveTasks | asyncio.Lock
# ``Attempt.submit``, or ``replication.log.submit`` if there is no caller.
Submit = Callable[[Command], Awaitable[Result]]


class DecideAgain(Exception):
    """Raised by a decision that another write has overtaken. After the last round, its text becomes a Conflict."""


class Write:
    """One request of a caller to change something."""

    def __init__(self, caller: Caller, request: Request[Any], *, log: Log, gate: Gate, clock: Clock) -> None:
        self.caller = caller
        self._request = request
        self._log = log
        self._gate = gate
        self._clock = clock

    async def once[T](
        self,
        decide: Callable[[Attempt], Awaitable[T]],
        *,
        repeated: Callable[[CAState, RequestRecord], T],
        turn: Turn | None = None,
        prepare: Callable[[], Awaitable[None]] | None = None,
    ) -> T:
        """Return the result of ``decide``, or that of ``repeated`` if an earlier attempt of the request took effect.

        ``prepare`` runs between the barrier and the lookup. It may refuse the request, or complete an announced change.
        """
        return await _in_turn(turn, partial(self._run, decide, repeated, prepare))

    async def each_time[T](
        self,
        decide: Callable[[Attempt], Awaitable[T]],
        *,
        turn: Turn | None = None,
        prepare: Callable[[], Awaitable[None]] | None = None,
    ) -> T:
        """Like ``once``, but decide a repeated request, too. Only for a decision that reads from the state what is left to do."""
        return await _in_turn(turn, partial(self._run, decide, None, prepare))

    def step(self, request: Request[Any], request_id: str) -> Write:
        """Return a further write of the same caller, for a request that consists of several."""
        caller = replace(self.caller, request_id=request_id)
        return type(self)(caller, request, log=self._log, gate=self._gate, clock=self._clock)

    def record_in(self, state: CAState) -> RequestRecord | None:
        """Return the record that this request has left in ``state``; None if it has had no effect."""
        return state.requests.get(self.caller.request_id)

    def admit(self) -> None:
        """Raise and record PermissionDenied if the caller has lost the permission of the operation."""
        admit(self._gate, self.caller, self._request.operation.permission, operation=type(self._request).__name__)

    async def _run[T](
        self,
        decide: Callable[[Attempt], Awaitable[T]],
        repeated: Callable[[CAState, RequestRecord], T] | None,
        prepare: Callable[[], Awaitable[None]] | None,
    ) -> T:
        if not self._lease_suffices():
            await self._log.barrier()
        if prepare is not None:
            await prepare()
        conflict = ""
        for _ in range(ROUNDS):
            state = self._log.state
            if repeated is not None and (record := self.record_in(state)) is not None:
                return repeated(state, record)
            self.admit()
            try:
                return await decide(Attempt(self, self._log, state))
            except DecideAgain as overtaken:
                conflict = str(overtaken)
        raise Conflict(conflict)

    def _lease_suffices(self) -> bool:
        """Whether a login may skip the barrier. During the lease, no other leader can have changed the state."""
        if self._request.operation.writes is not Writes.LOGIN:
            return False
        return self._clock.monotonic() < self._log.leadership.fresh_until


class OwnWrite(Write):
    """A write by which the leader carries out a stored order of an operator."""

    def admit(self) -> None:
        """Do nothing: the order was checked when it was stored, and it outlasts the token of its caller."""


class Attempt:
    """One decision on a write: the current state, and the means to commit. Only ``Write`` creates it.

    Each method raises PermissionDenied, and proposes nothing, if the caller has lost the permission.
    """

    def __init__(self, write: Write, log: Log, state: CAState) -> None:
        self.caller = write.caller
        self.state = state
        self._write = write
        self._log = log

    async def submit(self, command: Command) -> Result:
        """As ``replication.log.submit``."""
        return await submit(self._admitted(), command)

    async def commit(self, command: Command) -> None:
        """As ``replication.log.commit``."""
        await commit(self._admitted(), command)

    async def commit_once(self, command: Command) -> int:
        """As ``replication.log.commit_once``."""
        return await commit_once(self._admitted(), command)

    def _admitted(self) -> Log:
        self._write.admit()
        return self._log


WriteHandler = Callable[[Write, Any], Awaitable[Answer]]
WriteHandlers = Mapping[type[Request[Any]], WriteHandler]


async def _in_turn[T](turn: Turn | None, work: Callable[[], Awaitable[T]]) -> T:
    if turn is None:
        return await work()
    if isinstance(turn, ExclusiveTasks):
        return await turn.in_turn(work)
    async with turn:
        return await work()
