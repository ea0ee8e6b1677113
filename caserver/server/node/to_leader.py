"""Client of the leader: executes a request here if this server leads, otherwise on the leader over one hop.

Step 3 of a leaf: ask the leader.

During an election the client holds the request and retries it until ``hold_timeout``. Retries are safe: signing again
wastes only a serial number, and a write carries a request ID by which the leader finds the effect of the first attempt. If
the outcome of a write stays unknown, the caller gets ``CommitUnknown``, whatever the later attempts returned.

A leader that is in contact, and signs too late again and again, is overloaded. A retry would add to its work, and no other
server would do better. So the caller gets ``SlowLeader``, and keeps its connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from math import inf
from typing import Any, Protocol

import msgspec

from caserver.common.awaiting import first, shielded, wait_at_most, within
from caserver.common.backoff import Backoff
from caserver.common.environment import Clock, Entropy
from caserver.errors import (
    CaserverError,
    CommitFailed,
    CommitUnknown,
    Conflict,
    DeviceBusy,
    ErrorCode,
    InvalidRequest,
    NoLeader,
    NotInitialized,
    NotLeader,
    RateLimited,
    TrialEnded,
    Unavailable,
)
from caserver.server.acl.permissions import Caller
from caserver.server.internode.releases import Release, both_releases
from caserver.server.node.frames import decode_answer, decode_request, encode_request
from caserver.server.operations.ca import DROP_AFTER, ChangeConfiguration
from caserver.server.operations.cluster import ReadIndex
from caserver.server.operations.request import Answer, Request
from caserver.server.operations.table import require_level_of
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log
from caserver.server.state.stored.model import CAState

HELD_MAX = 4096  # requests that wait for a leader at once
HELD_BYTES_MAX = 32 << 20  # size of their frames together
UNREADABLE_FOR = 30.0  # seconds that an unreadable frame counts; a server that is not ready may get no further request
_REQUEST_ID_BYTES = 16
_REROUTE_AFTER = 0.25  # seconds without an answer after which a change of leader ends the attempt
_OVERLOAD_LASTS = 30.0  # seconds after the last late leaves
_TIMEOUTS = CommitUnknown, Unavailable  # without their subclasses, which name another cause
_BACKOFF = (0.05, 0.5)  # first and longest pause while the leader stays the same, in seconds

_Route = tuple[str | None, bool, int, str]


class SlowLeader(RateLimited):
    """The leader signs too late. Unlike a signing limit, that concerns a whole request."""


class SlowHandshake(NotLeader):
    """The port of a server is open, but its handshake has taken too long. An overload of that server can cause this."""


class Hop(Protocol):
    """Connection to the other servers."""

    async def send(self, node: str, frame: bytes, deadline: float) -> bytes:
        """Send one frame and return the answer frame; ``deadline`` is a timeout in seconds.

        NotLeader: the frame was not delivered. CommitUnknown: it may have been.
        """
        ...


class NoPeers:
    """The ``Hop`` of a single server."""

    async def send(self, node: str, frame: bytes, deadline: float) -> bytes:
        """Raise NotLeader."""
        raise NotLeader(f"{node} is not among the configured peers")


def route(_state: CAState, leadership: Leadership) -> _Route:
    """Selector of ``Log.changed``: everything that decides where a request goes."""
    return leadership.leader, leadership.is_leader, leadership.term, leadership.excluded


class _Unreadable(msgspec.Struct, frozen=True):
    """The latest frame that this server or a peer could not read."""

    peer: str
    release: Release | None  # of the peer at that time
    reason: str
    until: float  # monotonic


class LeaderClient:
    """Executes requests on the leader, wherever it is, or on one other server."""

    def __init__(
        self,
        log: Log,
        *,
        execute: Callable[[Caller, Request[Any]], Awaitable[Answer]],
        hop: Hop,
        clock: Clock,
        entropy: Entropy,
        hold_timeout: float,
        held_max: int = HELD_MAX,
        held_bytes_max: int = HELD_BYTES_MAX,
    ) -> None:
        """``execute`` is used while this server leads. ``hold_timeout`` is how long a request waits for a leader, in seconds."""
        self._log = log
        self._execute = execute
        self._hop = hop
        self._clock = clock
        self._entropy = entropy
        self._hold_timeout = hold_timeout
        self._held_max, self._held_bytes_max = held_max, held_bytes_max
        self._held = 0
        self._held_bytes = 0
        self._rounds: dict[bool, asyncio.Task[Answer]] = {}  # reads that have not been sent yet
        self._round_locks = {False: asyncio.Lock(), True: asyncio.Lock()}
        self._unreadable: _Unreadable | None = None
        self._late_since = -inf  # monotonic; the first late leaves of an overload
        self._late_at = -inf  # the last ones
        self.undelivered = asyncio.Event()  # a request has not reached the leader; ``PeerTrials`` clears it

    @property
    def misunderstanding(self) -> str:
        """Why this server and the present leader cannot read each other's frames; empty if they can."""
        last, leadership = self._unreadable, self._log.leadership
        if last is None or self._clock.monotonic() >= last.until:
            return ""
        return (
            last.reason if (last.peer, last.release) == (leadership.leader, leadership.releases.get(last.peer)) else ""
        )

    async def execute[AnswerT: Answer](self, caller: Caller, request: Request[AnswerT]) -> AnswerT:
        """Execute ``request`` on the leader. Raises the leader's error, or NoLeader if there is no leader in time."""
        if isinstance(request, ReadIndex):
            answer = await self._join_round(request)
        else:
            if not (caller.request_id or request.operation.signs):
                request_id = self._entropy.bytes(_REQUEST_ID_BYTES).hex()
                caller = msgspec.structs.replace(caller, request_id=request_id)
            until = self._clock.monotonic() + self._hold_timeout
            answer = await self._attempt_until(caller, request, until)
        return _checked(request, answer)

    async def ask[AnswerT: Answer](self, server: str, caller: Caller, request: Request[AnswerT]) -> AnswerT:
        """Execute a request on another server; Unavailable if it does not answer in time."""
        timeout = request.operation.timeout
        frame = self._encode(server, caller, request)
        try:
            answer = await within(self._clock, timeout, self._hop.send(server, frame, timeout))
        except TimeoutError as exc:
            raise Unavailable(f"{server} did not answer") from exc
        return _checked(request, self._decode(server, frame, answer))

    def _encode(self, peer: str, caller: Caller, request: Request[Any]) -> bytes:
        """Return the frame for a peer. The peer checks the cluster level, unless it is too old to read the request."""
        release = self._log.leadership.releases.get(peer)
        if release is not None and release.level < request.operation.level:
            require_level_of(request, self._log)
        return encode_request(caller, request)

    def _decode(self, peer: str, sent: bytes, received: bytes) -> Answer:
        """Return the answer of a peer; Unavailable if one of the two servers cannot read the frame of the other."""
        try:
            return decode_answer(received)
        except InvalidRequest as exc:
            if exc.code is not ErrorCode.UNREADABLE_FRAME:
                raise
            # Raises if a value of the client fits no frame: a client must not be able to make this server unready.
            _, request = decode_request(sent)
            release = self._log.leadership.releases.get(peer)
            reason = f"{both_releases(peer, release.version if release else None)}; {exc.detail}"
            if peer == self._log.leadership.leader:
                self._unreadable = _Unreadable(peer, release, reason, self._clock.monotonic() + UNREADABLE_FOR)
            raise (CommitUnknown if request.operation.keep_unknown else Unavailable)(reason) from None

    async def _join_round(self, request: ReadIndex) -> Answer:
        """Ask the leader once for all reads that arrive while the previous question is under way.

        A read never joins a question that was already sent: the answer may be older than the read. This server asks on its
        own behalf, because the answer reveals nothing that a token protects.
        """
        task = self._rounds.get(request.consistent)
        if task is None:
            until = self._clock.monotonic() + self._hold_timeout
            task = asyncio.get_running_loop().create_task(self._round(request, until))
            task.add_done_callback(_retrieve)
            self._rounds[request.consistent] = task
        return await shielded(task)

    async def _round(self, request: ReadIndex, until: float) -> Answer:
        async with self._round_locks[request.consistent]:
            del self._rounds[request.consistent]
            own = Caller(source=self._log.leadership.node)
            return await self._attempt_until(own, request, until)

    async def _attempt_until(self, caller: Caller, request: Request[Any], until: float) -> Answer:
        try:
            return await self._attempt(caller, request)
        except (NotLeader, CommitFailed, CommitUnknown, NotInitialized) as exc:
            failure = exc.with_traceback(None)  # its frames hold the request, which may contain secrets
        return await self._hold(caller, request, first=failure, until=until)

    async def _attempt(self, caller: Caller, request: Request[Any]) -> Answer:
        """Try once. Leaves that arrive more than ``DROP_AFTER`` seconds after the start of the attempt are dropped.

        The leader drops late signatures too, but its process may pause after that check. Nothing was proposed before the
        attempt began, so its duration bounds the age of the leaves.
        """
        if not request.operation.signs:
            return await self._execute_or_forward(caller, request)
        began = self._clock.monotonic()
        seen = route(self._log.state, self._log.leadership)
        try:
            answer = await self._execute_or_forward(caller, request)
            if self._clock.monotonic() - began > DROP_AFTER:
                raise CommitUnknown(
                    f"the leaves arrived later than {DROP_AFTER:g} s after the request and were dropped"
                )
        except Unavailable as exc:
            if type(exc) in _TIMEOUTS and self._is_in_contact(seen) and self._is_late_again(began):
                raise SlowLeader(
                    f"the leader has not signed within {DROP_AFTER:g} s; try again later", DROP_AFTER
                ) from exc
            raise
        return answer

    def _is_late_again(self, began: float) -> bool:
        """Note a failed attempt. Return whether it is late, and began after another late one: a single stall is no overload."""
        now = self._clock.monotonic()
        if now - began < DROP_AFTER:
            return False
        if now - self._late_at > _OVERLOAD_LASTS:
            self._late_since = now
        self._late_at = now
        return began >= self._late_since

    def _is_in_contact(self, seen: _Route) -> bool:
        """Return whether Raft has kept its leader since ``seen``, and still runs."""
        leadership = self._log.leadership
        return route(self._log.state, leadership) == seen and not leadership.frozen_for(self._clock.monotonic())

    async def _execute_or_forward(self, caller: Caller, request: Request[Any]) -> Answer:
        leadership = self._log.leadership
        if leadership.is_leader:
            return await self._execute(caller, request)
        if leadership.excluded:
            raise Unavailable(leadership.excluded)
        leader = leadership.leader
        if leader is None or leader == leadership.node:
            raise NotLeader("no leader is known")
        return await self._forward(leader, caller, request)

    async def _forward(self, leader: str, caller: Caller, request: Request[Any]) -> Answer:
        """Send the request over one hop; stop waiting for the answer if the leader changes."""
        seen = route(self._log.state, self._log.leadership)
        frame = self._encode(leader, caller, request)
        send = asyncio.ensure_future(self._hop.send(leader, frame, request.operation.timeout))
        try:
            # most answers arrive before it is necessary to watch the log
            await wait_at_most(self._clock, _REROUTE_AFTER, shielded(send))
            if not send.done() and await first(send, self._log.changed(route, seen)) is not send:
                raise CommitUnknown(f"{leader} lost the leadership before it answered")
            answer = send.result()
        except NotLeader:
            self.undelivered.set()
            raise
        finally:
            send.cancel()
        return self._decode(leader, frame, answer)

    async def _hold(self, caller: Caller, request: Request[Any], *, first: Unavailable, until: float) -> Answer:
        """Retry within the limits of held requests. A write is held even if its client disconnects."""
        size = len(encode_request(caller, request))
        if self._held >= self._held_max or self._held_bytes + size > self._held_bytes_max:
            if isinstance(first, CommitUnknown) and request.operation.keep_unknown:
                raise first
            raise Unavailable("too many requests are waiting for a leader on this server; try again later") from first
        self._held += 1
        self._held_bytes += size
        try:
            return await self._retry(caller, request, first=first, until=until)
        finally:
            self._held -= 1
            self._held_bytes -= size

    async def _retry(self, caller: Caller, request: Request[Any], *, first: Unavailable, until: float) -> Answer:
        """Retry until the request succeeds or its time is over."""
        keep_unknown = request.operation.keep_unknown
        unknown = first if keep_unknown and isinstance(first, CommitUnknown) else None
        last = first
        backoff = Backoff(*_BACKOFF, self._entropy)
        while True:
            if isinstance(last, DeviceBusy):  # there is a leader, and its key_timeout ends this wait
                until = self._clock.monotonic() + self._hold_timeout
            if (left := until - self._clock.monotonic()) <= 0:
                break
            await self._pause(backoff, left)
            try:
                return await self._attempt(caller, request)
            except (NotLeader, CommitFailed, CommitUnknown, NotInitialized) as exc:
                last = exc.with_traceback(None)
                if keep_unknown and isinstance(exc, CommitUnknown):
                    unknown = exc
            except CaserverError as exc:
                if unknown is None or _settles(request, exc):
                    raise
                raise unknown from exc  # the first attempt may have caused the refusal
        if unknown is not None:
            raise unknown
        raise last if isinstance(last, NotInitialized | CommitFailed) else NoLeader()

    async def _pause(self, backoff: Backoff, left: float) -> None:
        """Wait for a change of leadership if there is no leader, otherwise for the backoff."""
        leadership = self._log.leadership
        if leadership.is_leader or leadership.leader not in {None, leadership.node}:
            await self._clock.sleep(backoff.next(at_most=left))
            return
        await wait_at_most(self._clock, left, self._log.changed(route, route(self._log.state, leadership)))


def _checked[AnswerT: Answer](request: Request[AnswerT], answer: Answer) -> AnswerT:
    """Return the answer if it has the type that belongs to the request."""
    expected: type[AnswerT] = request.operation.answer
    if not isinstance(answer, expected):
        raise TypeError(f"{type(request).__name__} was answered by {type(answer).__name__}")
    return answer


def _retrieve(task: asyncio.Task[Answer]) -> None:
    """Mark the error of a round as seen: every read may have been cancelled."""
    if not task.cancelled():
        task.exception()


def _settles(request: Request[Any], error: CaserverError) -> bool:
    """Whether the refusal proves that no earlier attempt succeeded.

    The leader refuses a compare-and-set only after a barrier, in a state without an effect of the same request ID. Indexes
    only grow, so an attempt that is still under way cannot succeed either. A trial, too, begins only after that barrier.
    """
    if isinstance(error, TrialEnded):
        return True
    return isinstance(error, Conflict) and isinstance(request, ChangeConfiguration) and request.cas is not None
