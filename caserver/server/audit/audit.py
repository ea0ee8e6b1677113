"""Writes the audit events of this server: issued leaves and JWT-SVIDs, delivered keys, changes and refusals.

The authority does not know the trail: ``of_leader`` wraps its requests, and ``of_log`` wraps the log that it writes to. A
context variable connects the changes in the log to the caller of a request. A change without a caller was made by the
server itself.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar
from functools import lru_cache
from typing import Any

from caserver.common.environment import Clock
from caserver.common.text.times import format_time
from caserver.errors import CommitFailed, Unavailable
from caserver.health.faults import Fault
from caserver.pki.certificates import serial_text
from caserver.server.acl.permissions import Caller
from caserver.server.acl.refusals import Refusal
from caserver.server.audit.changes import ROUTINE, described
from caserver.server.audit.recent import RecentEvents
from caserver.server.audit.summaries import Summary, summary, summary_of_peer
from caserver.server.audit.trail import Trail
from caserver.server.keys.sealed_values import SecretComparer
from caserver.server.operations.acl import OfferACLMode
from caserver.server.operations.ca import IssuedLeaf, LeavesSigned, SignForClients
from caserver.server.operations.cluster import LeadershipMoved
from caserver.server.operations.jwts import JWTSigned, SignJWT
from caserver.server.operations.request import Answer, Failure, Request
from caserver.server.raft.ports import Committed, Leadership, NotCommitted, Outcome, OutcomeUnknown
from caserver.server.replication.log import Log
from caserver.server.state.stored.commands import Command, IssueLeaves
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Applied, Result

DELIVERIES_MAX = 100_000  # pairs of certificate and caller that are written only once
TRANSFER_CHECK = 5.0  # seconds between two checks whether another server should lead

Execute = Callable[[Caller, Request[Any]], Awaitable[Answer]]

_time_text = lru_cache(64)(format_time)  # leaves of one batch expire together
_caller: ContextVar[tuple[str, Mapping[str, str]]] = ContextVar("caller", default=("", {}))  # request ID and fields


class Audit:
    """Writes events to the trail, if there is one, and keeps recent changes and refusals."""

    def __init__(
        self, trail: Trail | None, *, recent: RecentEvents, accessor: Callable[[Caller], str], comparer: SecretComparer
    ) -> None:
        """``accessor`` returns the accessor ID of a caller's token."""
        self._trail = trail
        self._recent = recent
        self._accessor = accessor
        self._comparer = comparer
        self._delivered: dict[tuple[int, str, str], None] = {}  # oldest first

    @property
    def faults(self) -> tuple[Fault, ...]:
        """A fault while lines cannot be written."""
        return () if self._trail is None or self._trail.fault is None else (self._trail.fault,)

    @property
    def seq(self) -> int:
        """The sequence number of the last line written."""
        return 0 if self._trail is None else self._trail.seq

    def of_leader(self, execute: Execute) -> Execute:
        """Wrap ``execute`` to write a line for each issued leaf; CommitFailed if a required line cannot be written."""
        trail = self._trail

        async def recorded(caller: Caller, request: Request[Any]) -> Answer:
            if trail is None and request.operation.signs:
                return await execute(caller, request)
            who = self._who(caller)  # now, because a restore can remove the token
            if isinstance(request, OfferACLMode):  # the only change that a server requests for itself
                who = {"through": who["through"]}
            clients = (
                [self._who(client) for client in request.clients(caller)]
                if isinstance(request, SignForClients)
                else None
            )
            before = _caller.set((caller.request_id, who))
            try:
                answer = await execute(caller, request)
            finally:
                _caller.reset(before)
            if trail is not None and isinstance(answer, LeavesSigned):
                answer = await _issued(trail, clients or [who] * len(answer.results), answer)
            elif trail is not None and isinstance(request, SignJWT) and isinstance(answer, JWTSigned):
                trail.write("jwt issued", **who, **_token(request, answer))
                await _written(trail, "token")
            elif isinstance(answer, LeadershipMoved):
                words = Summary(f"moved the leadership to server {answer.leader}")
                self.changed(who, {"operation": "TransferLeadership", "leader": answer.leader}, words)
            return answer

        return recorded

    def of_log(self, log: Log) -> Log:
        """Wrap ``log`` to write a line for each change."""
        return _RecordedLog(log, self, self._comparer)

    def changed(self, who: Mapping[str, str], fields: Mapping[str, object], words: Summary | None = None) -> None:
        """Write a change; ``who`` is empty if the server itself made it."""
        self._recent.add_change(who, fields, words)
        if self._trail is not None:
            self._trail.write("change", **who, **fields)

    def changed_by_caller(self, fields: Mapping[str, object]) -> None:
        """Write a change that the current request made without a command."""
        self.changed(_caller.get()[1], fields, summary_of_peer(fields))

    @property
    def blocked_by(self) -> str | None:
        """Return why no leaf may be issued: required lines cannot be written."""
        return next((fault.reason for fault in self.faults), None) if self._trail and self._trail.blocks else None

    def delivered(self, caller: Caller, leaf: IssuedLeaf) -> bool:
        """Whether ``delivering`` has nothing to write."""
        return self._trail is None or _delivery(self._accessor(caller), caller.source, leaf) in self._delivered

    async def delivering(self, caller: Caller, leaf: IssuedLeaf) -> None:
        """Write that ``caller`` gets the key of ``leaf``, once for each certificate and caller.

        Unavailable if a required line cannot be written.
        """
        trail = self._trail
        if trail is None:
            return
        who = self._who(caller)
        delivery = _delivery(who["accessor"], caller.source, leaf)
        if delivery in self._delivered:
            return
        trail.write("key delivered", **who, **_certificate(leaf))
        if trail.required:
            await trail.written()
        self._delivered[delivery] = None
        if len(self._delivered) > DELIVERIES_MAX:
            del self._delivered[next(iter(self._delivered))]

    def refused(self, refusal: Refusal, count: int) -> None:
        """Write that a refusal happened ``count`` times."""
        self._recent.add_refusal(refusal, count)
        if self._trail is not None:
            fields = {name: getattr(refusal, name) for name in ("accessor", "address", "operation", "needs", "reason")}
            self._trail.write("refused", **fields | _where(refusal.address), count=count)

    async def watch(self, log: Log, clock: Clock, transfer: Callable[[str], Awaitable[bool]]) -> None:
        """Transfer leadership to the next server while required lines cannot be written here; until cancelled.

        The next server is chosen by name, so that leadership passes all servers until it reaches one that can write.
        """
        while True:
            await clock.sleep(TRANSFER_CHECK)
            leadership = log.leadership
            names = sorted(name for name, connected in leadership.peers.items() if connected)
            if names and leadership.is_leader and self._trail is not None and self._trail.blocks:
                await transfer(next((name for name in names if name > leadership.node), names[0]))

    def _who(self, caller: Caller) -> dict[str, str]:
        return {"accessor": self._accessor(caller), **_where(caller.source)}


class _RecordedLog:
    """A log that writes each change to the trail."""

    def __init__(self, log: Log, audit: Audit, comparer: SecretComparer) -> None:
        self._log = log
        self._audit = audit
        self._comparer = comparer

    @property
    def state(self) -> CAState:
        """As ``Log.state``."""
        return self._log.state

    @property
    def leadership(self) -> Leadership:
        """As ``Log.leadership``."""
        return self._log.leadership

    async def propose(self, command: Command, *, deadline: float = 5.0) -> Outcome[Result]:
        """As ``Log.propose``; refuses to record leaves while required lines cannot be written."""
        if isinstance(command, ROUTINE):
            if isinstance(command, IssueLeaves) and (fault := self._audit.blocked_by) is not None:
                return NotCommitted(fault)
            return await self._log.propose(command, deadline=deadline)
        before = self._log.state
        outcome = await self._log.propose(command, deadline=deadline)
        applied = isinstance(outcome, Committed) and isinstance(outcome.result, Applied)
        if applied or isinstance(outcome, OutcomeUnknown):
            after = self._log.state if applied else None
            request_id, who = _caller.get()
            if getattr(command, "request_id", request_id) != request_id:
                who = {}  # the request completes the change of another one first
            words = None if after is None else summary(command, before, after)
            self._audit.changed(who, described(command, before, after, self._comparer), words)
        return outcome

    async def barrier(self, *, deadline: float = 5.0) -> None:
        """As ``Log.barrier``."""
        await self._log.barrier(deadline=deadline)

    async def changed[Selected](self, select: Callable[[CAState, Leadership], Selected], seen: Selected) -> Selected:
        """As ``Log.changed``."""
        return await self._log.changed(select, seen)


async def _issued(trail: Trail, clients: Sequence[Mapping[str, str]], answer: LeavesSigned) -> LeavesSigned:
    """Write the lines of the leaves. A refusal has none, so it does not depend on the trail."""
    count = 0
    for who, leaf in zip(clients, answer.results, strict=True):
        if isinstance(leaf, IssuedLeaf):
            trail.write("leaf issued", **who, **_certificate(leaf))
            count += 1
    try:
        if count:
            await _written(trail, "leaf")
    except CommitFailed as exc:
        if count == len(answer.results):
            raise
        return LeavesSigned(tuple(Failure.of(exc) if isinstance(each, IssuedLeaf) else each for each in answer.results))
    return answer


async def _written(trail: Trail, what: str) -> None:
    if trail.required:
        try:
            await trail.written()
        except Unavailable as exc:
            raise CommitFailed(f"the {what} was dropped after it was signed: {exc.detail}") from exc


def _delivery(accessor: str, source: str, leaf: IssuedLeaf) -> tuple[int, str, str]:
    """Return what identifies a delivery; the port of the client does not, because it changes."""
    host, _, port = source.rpartition(":")
    return leaf.serial, accessor, host or port


def _where(source: str) -> dict[str, str]:
    server, _, address = source.partition(" ")
    return {"address": address, "through": server}


def _token(request: SignJWT, signed: JWTSigned) -> dict[str, object]:
    expires = _time_text(signed.expires_at)
    return {
        "service": request.service,
        "audiences": request.audiences,
        "id": signed.id,
        "key": signed.key_id,
        "expires": expires,
    }


def _certificate(leaf: IssuedLeaf) -> dict[str, str]:
    return {"service": leaf.service, "serial": serial_text(leaf.serial), "expires": _time_text(leaf.not_after)}
