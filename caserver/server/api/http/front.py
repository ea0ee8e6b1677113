"""One public connection: reads requests, one at a time, and sends their answers.

Step 1 of a leaf: receive the request.

Memory is bounded whatever a client sends: a request is parsed after the former one was answered, a body while a handler
reads it. Other bytes wait up to a limit; above it, reading pauses. A long answer leaves in slices, and ``SlowReaders``
bounds the answers that wait. A client that does not read its answer is disconnected.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from itertools import zip_longest
from ssl import SSLContext
from typing import Any

import structlog

from caserver.common.awaiting import within
from caserver.common.environment import Clock
from caserver.common.net import error_headers, signs_of_life
from caserver.common.net.listening import Address, Limits, Listening, client_of
from caserver.common.net.open_connections import client_address
from caserver.common.net.slow_readers import Parts, SlowReaders, Unsent
from caserver.errors import CaserverError, ErrorCode, InvalidRequest, TooLarge
from caserver.server.api.http.incoming import Incoming, InvalidHTTP, Request
from caserver.server.api.http.outgoing import Outgoing

PIECE = 16 << 10  # bytes read from a connection at a time
AHEAD_MAX = 16 << 10  # bytes that wait to be parsed; above this, reading pauses
BODY_DEADLINE = 30.0  # seconds for a small body
SLOWEST = 256 << 10  # bytes per second that a large body needs
# A refused body is skipped up to these limits, so that its sender can read the error (Go skips as many bytes).
LINGER_BYTES = 256 << 10
LINGER_SECONDS = 2.0
SIGN_TIMEOUT = 12.0  # seconds in which the machine of a client must acknowledge a sign of life
GROUP = 64  # requests that take their steps together
_SLICES_AT_ONCE = 32  # of one answer, in one turn of the event loop
_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
_log = structlog.get_logger("caserver.api")

Steps = Iterator[None]  # work for one request; at each ``yield``, the others of its group catch up


class SlowBody(CaserverError):
    """The client did not send its body in time."""

    code = ErrorCode.REQUEST_TIMEOUT


class Front:
    """The shared part of all connections of a server."""

    def __init__(
        self,
        begin: Callable[[Connection, Request], Steps],
        *,
        clock: Clock,
        idle_seconds: float,
        sign_timeout: float = SIGN_TIMEOUT,
    ) -> None:
        """``begin`` answers a request, now or later, with ``Connection.answer``.

        ``idle_seconds`` is how long a client may take to send the head of a request, or to read an answer.
        """
        self.begin = begin
        self.clock = clock
        self.idle_seconds = idle_seconds
        self.sign_timeout = sign_timeout
        self.piece = memoryview(bytearray(PIECE))  # read buffer; its bytes are copied at once
        self.connections: set[Connection] = set()
        self.unauthenticated = SlowReaders()
        self.ended = asyncio.Event()  # a connection has ended
        self._due: dict[Connection, None] = {}
        self.last_read: object = None  # the mark of a connection, which must not stay in memory for this

    def serve_soon(self, connection: Connection) -> None:
        """Begin the next request of a connection in the next turn of the event loop."""
        if not self._due:
            asyncio.get_running_loop().call_soon(self.serve)
        self._due[connection] = None

    def serve(self) -> None:
        """Begin the requests that are due, in groups: all are parsed, then all are checked, and so on.

        The code of one step stays in the caches of the processor. That of a whole request does not fit there.
        """
        due, self._due = [each.serve() for each in self._due], {}
        for start in range(0, len(due), GROUP):
            for _ in zip_longest(*due[start : start + GROUP]):
                pass

    async def close(self, seconds: float) -> None:
        """End all connections; the answers that were sent have ``seconds`` to leave."""
        self.serve()
        for each in self.connections:
            each.hang_up()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self.connections:
                    self.ended.clear()
                    await self.ended.wait()
        for each in self.connections:
            each.transport.abort()


class Entrance:
    """A listening socket, and what its connections share."""

    def __init__(
        self, front: Front, address: Address, *, limits: Limits, tls: SSLContext | None, exposed: bool
    ) -> None:
        """``exposed``: plain HTTP that other machines can reach."""
        self.exposed = exposed
        self.listening = Listening(address, connection=partial(Connection, front, self), limits=limits, tls=tls)


class Connection(asyncio.BufferedProtocol):
    """One connection; like Go, it answers invalid HTTP with a bare status."""

    transport: Any  # asyncio.Transport

    def __init__(self, front: Front, entrance: Entrance) -> None:
        self.entrance = entrance
        self.address = ""  # IP address; empty for a Unix socket
        self.client = ""  # the same, or the user of a Unix socket
        self.remote = ""  # with the port
        self.is_loopback = False  # both ends have a loopback address
        self.request: Request | None = None  # the current one
        self.task: asyncio.Task[None] | None = None  # that answers it; cancelled if the client disconnects
        self.has_eof = False  # the client sends nothing more; it may still read, or be gone
        self.front = front
        self._loop = asyncio.get_running_loop()
        self._mark = object()  # a later connection could get the same ``id``
        self._incoming = Incoming()
        self._is_blocked = False  # the current request waits for a change
        self._ack_timeout = 0.0  # seconds, as set in the socket
        self._is_full = False  # reading is paused
        self._arrival: asyncio.Future[None] | None = None  # the handler waits for more
        self._is_paused = False  # an answer has not left yet
        self._outgoing: Outgoing | None = None  # the rest of a long answer
        self._stuck: Unsent | None = None  # a short answer that has not left
        self._linger: int | None = None  # bytes still to skip before the end; None: the connection goes on
        self._since = 0.0  # when the time of the client began; 0: the client waits for this server
        self._timer: asyncio.TimerHandle | None = None

    # -- reading

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the read buffer."""
        return self.front.piece

    def buffer_updated(self, nbytes: int) -> None:
        """Take received bytes; start the request if they complete one and it is its turn."""
        if self.transport.is_closing():
            return
        if self._linger is not None:
            self._linger -= nbytes
            if self._linger < 0:
                self.transport.pause_reading()
            return
        self._incoming.waiting += self.front.piece[:nbytes]
        if self.front.last_read is self._mark and self.request is None:  # nobody else sends, so no group would form
            for _ in self.serve():
                pass
            self._regulate()
        else:
            self.front.last_read = self._mark
            self._advance()

    def eof_received(self) -> bool:
        """Answer the requests that have arrived, then close. Over TLS, asyncio always closes at once."""
        self.front.serve()
        self.has_eof = True
        self._advance()
        self.front.serve()
        return self._linger is None and not self._is_blocked and bool(self.transport.can_write_eof())

    def has_client(self) -> bool:
        """Return whether the client has neither closed nor lost the connection."""
        return not (self.has_eof or self.transport.is_closing())

    def on_block(self) -> None:
        """Note that the request waits for a change. Then an EOF ends it, because the client is probably gone."""
        self._is_blocked = True
        if self.has_eof:
            self.hang_up()

    @property
    def takes_signs(self) -> bool:
        """Whether the sender of the current request reads signs of life. HTTP/1.0 has no interim answers."""
        if self.request is None or self.request.version != "1.1":
            return False
        return signs_of_life.OPTION in map(str.strip, self.request.headers.get("connection", "").lower().split(","))

    @property
    def owner(self) -> str:
        """The client as limits count it."""
        return client_address(self.address) or self.client

    def send_sign(self, data: bytes) -> None:
        """Send an interim answer to the current request, unless the client has stopped reading."""
        if not self._is_paused and not self.transport.is_closing():
            if self._timer is not None and not self._since:  # it would wake the server in vain
                self._timer.cancel()
                self._timer = None
            self._set_ack_timeout(self.front.sign_timeout)
            self.transport.write(data)

    def _set_ack_timeout(self, seconds: float) -> None:
        """Let the kernel end the connection if sent bytes are not acknowledged in time; 0 is its default of 15 minutes.

        A machine that vanishes sends no FIN, so it would count as connected. Answers need the default, because the kernel
        applies the timeout to a slow reader, too.
        """
        if seconds == self._ack_timeout:
            return
        self._ack_timeout = seconds
        if (raw := self.transport.get_extra_info("socket")) is not None:
            with suppress(OSError):  # a Unix socket, or a closed one
                raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(seconds * 1000))

    def _advance(self) -> None:
        """Pass the waiting bytes on: to the next request, or to the handler that reads a body."""
        if self.request is None:
            self.front.serve_soon(self)
        elif self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)
        self._regulate()

    def serve(self) -> Steps:
        """Begin the next request if it is its turn.

        Later requests begin in later turns of the event loop, so that a pipelining client does not delay others.
        """
        if self.request or self._is_paused or self._linger is not None or self.transport.is_closing():
            return
        try:
            request = self._next()
            if self._is_full:
                self._regulate()
            if request is not None:
                self.request, self._since = request, 0.0
                yield
                yield from self.front.begin(self, request)
            elif self.has_eof:
                self.hang_up()
        except InvalidHTTP as exc:
            self.answer(bare_answer(exc.status, exc.code), is_last=True)
        except Exception:  # noqa: BLE001 - a bug must not affect the other connections of the group
            _log.exception("closed a connection because of a bug")
            self.transport.abort()

    def _regulate(self) -> None:
        """Pause reading while too many bytes wait."""
        is_full = len(self._incoming.waiting) >= AHEAD_MAX
        if is_full and not self._is_full:
            self.transport.pause_reading()
        elif self._is_full and not is_full:
            self.transport.resume_reading()
        self._is_full = is_full

    def _next(self) -> Request | None:
        incoming = self._incoming
        if not incoming.is_in_body:
            return incoming.head()
        incoming.body()  # skip the rest of an answered request; it is short, see ``skip_body``
        return None if incoming.is_in_body else incoming.head()

    # -- the body of the current request

    async def read_body(self, limit: int) -> bytes:
        """Return the whole body; TooLarge, SlowBody or InvalidRequest if it breaks a limit or HTTP."""
        request = self.request
        if request is None:
            raise RuntimeError("there is no request")
        if (request.length or 0) > limit:
            raise _too_large(limit)
        if request.awaits_continue:
            self.transport.write(_CONTINUE)
        parts: list[bytes] = []
        if not self._collect(parts, limit):
            deadline = BODY_DEADLINE + limit // SLOWEST
            try:
                await within(self.front.clock, deadline, self._collect_all(parts, limit))
            except TimeoutError:
                raise SlowBody(f"the request body did not arrive within {deadline:.0f} s") from None
        return b"".join(parts)

    async def _collect_all(self, parts: list[bytes], limit: int) -> None:
        while not self._collect(parts, limit):
            if self.has_eof:
                raise InvalidRequest("the request body is incomplete; send all of it before you close the connection")
            self._arrival = self._loop.create_future()
            try:
                await self._arrival
            finally:
                self._arrival = None

    def _collect(self, parts: list[bytes], limit: int) -> bool:
        """Add what has arrived; return whether the body is complete."""
        parts.append(self._incoming.body())
        self._regulate()
        if self._incoming.taken > limit:
            raise _too_large(limit)
        return not self._incoming.is_in_body

    # -- answering

    def skip_body(self) -> bool:
        """Skip the rest of the body before the answer; return whether another request can follow."""
        request = self.request
        if request is None or request.is_last:
            return False
        if not self._incoming.is_in_body:
            return True
        with suppress(InvalidRequest):
            self._incoming.body()
        # Otherwise the rest is too long, or never comes because the client waits for the status 100.
        return not self._incoming.is_in_body or (
            request.length is not None and request.length <= LINGER_BYTES and not request.awaits_continue
        )

    def answer(self, data: bytes, *, is_last: bool) -> None:
        """Send a whole answer, and continue with the next request."""
        self._set_ack_timeout(0)
        self.transport.write(data)
        self._end(is_last=is_last)

    def answer_in_slices(self, head: bytes, body: Parts, readers: SlowReaders, owner: str, *, is_last: bool) -> None:
        """Send a long answer as fast as the client reads it, and then continue with the next request."""
        self._outgoing = Outgoing(Unsent(body, owner, self._abort), readers, is_last=is_last)
        self._is_blocked = False
        self._set_ack_timeout(0)
        self.transport.write(head)
        self._send_slices()

    def _send_slices(self) -> None:
        outgoing = self._outgoing
        if outgoing is None or self.transport.is_closing():
            return
        for _ in range(_SLICES_AT_ONCE):
            if self._is_paused or self.transport.is_closing():
                break
            if not (data := outgoing.take()):
                self._release()
                self._end(is_last=outgoing.is_last)
                return
            self.transport.write(data)
        outgoing.unsent.moved_at = self._loop.time()
        outgoing.readers.add(outgoing.unsent)
        if not self._is_paused:
            self._loop.call_soon(self._send_slices)

    def _release(self) -> None:
        """Drop the answer that waits."""
        if self._outgoing is not None:
            self._outgoing.readers.remove(self._outgoing.unsent)
        if self._stuck is not None:
            self.front.unauthenticated.remove(self._stuck)
        self._outgoing = self._stuck = None

    def _abort(self) -> None:
        """End the connection at once. Length or chunks tell the client that its answer is incomplete."""
        self._release()
        if (raw := self.transport.get_extra_info("socket")) is not None:
            with suppress(OSError):  # a reset; otherwise the kernel keeps the unsent bytes for minutes
                raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.transport.abort()

    def _end(self, *, is_last: bool) -> None:
        self.request, self.task, self._is_blocked = None, None, False
        self._await_client()
        self.entrance.listening.request_ended(self)
        if is_last:
            self._close()
        elif self._incoming.waiting or self._is_full or self.has_eof:
            self.front.serve_soon(self)

    def hang_up(self) -> None:
        """Close the transport, but only once: after a second ``close``, asyncio cannot abort a TLS connection."""
        if self._outgoing is not None:
            self._outgoing.is_last = True
        elif not self.transport.is_closing():
            self.transport.close()

    def _close(self) -> None:
        """Close the connection after the answer has left. A client that is still sending gets time to read it."""
        self._incoming.waiting.clear()
        self._regulate()  # while reading is paused, a TLS connection cannot close
        if self._incoming.is_between_requests:
            self.hang_up()
            return
        self._linger = LINGER_BYTES
        if self.transport.can_write_eof():
            with suppress(OSError):  # the client is gone
                self.transport.write_eof()
        self._loop.call_later(LINGER_SECONDS, self.hang_up)

    # -- events of the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start."""
        made: Any = transport
        self.transport = made
        self.front.connections.add(self)
        # An answer counts as sent when all of it has left. 0 would mean "always" over TLS.
        made.set_write_buffer_limits(high=1)
        if made.get_extra_info("sslcontext") is not None:
            made.set_read_buffer_limits(high=PIECE)
        peer = made.get_extra_info("peername")
        if isinstance(peer, tuple):
            self.address = self.client = str(peer[0])
            self.remote = f"{peer[0]}:{peer[1]}"
            self.is_loopback = _is_loopback(peer) and _is_loopback(made.get_extra_info("sockname"))
        else:
            with suppress(OSError):
                self.client = self.remote = client_of(made.get_extra_info("socket"), peer)
        self._await_client()

    def pause_writing(self) -> None:
        """Wait until the client reads."""
        self._is_paused = True
        self._await_client()
        if self._outgoing is None:
            self._stuck = Unsent((), self.owner, self._abort)
            self.front.unauthenticated.add(self._stuck)

    def resume_writing(self) -> None:
        """Continue: the answer has left."""
        self._is_paused, self._since = False, 0.0
        if self._stuck is not None:
            self.front.unauthenticated.remove(self._stuck)
            self._stuck = None
        if self._outgoing is not None:  # not now: asyncio fails if the transport is closed during this call
            self._loop.call_soon(self._send_slices)
        if self.request is None:
            self._await_client()
        self._advance()

    def connection_lost(self, exc: BaseException | None) -> None:
        """Cancel the current request."""
        self.front.connections.discard(self)
        self.front.ended.set()
        self._release()
        self.entrance.listening.left(self)
        if self._timer is not None:
            self._timer.cancel()
        task, self.task, self.request = self.task, None, None  # the traceback of the task will refer to this connection
        if task is not None:
            task.cancel()

    def _await_client(self) -> None:
        self._since = self._loop.time()
        self._timer = self._timer or self._loop.call_later(self.front.idle_seconds, self._watch)

    def _watch(self) -> None:
        """Close the connection if the client is late. One that waits for this server needs no timer."""
        if not self._since:
            self._timer = None
        elif (remaining := self._since + self.front.idle_seconds - self._loop.time()) > 0:
            self._timer = self._loop.call_later(remaining, self._watch)
        elif not self._is_paused and not self.transport.is_closing():
            self.hang_up()
            self._timer = self._loop.call_later(LINGER_SECONDS, self._watch)
        else:
            self._abort()  # the answer would never leave


def bare_answer(status: HTTPStatus, code: ErrorCode) -> bytes:
    """Return an answer without a text, after which the connection ends."""
    headers = f"{error_headers.CODE}: {code}\r\nContent-Length: 0\r\nConnection: close"
    return f"HTTP/1.1 {status} {status.phrase}\r\n{headers}\r\n\r\n".encode()


def _is_loopback(end: tuple[str, int] | None) -> bool:
    """Judge an address as the kernel writes it; ``ipaddress`` is too slow for each connection."""
    return end is not None and (end[0].startswith(("127.", "::ffff:127.")) or end[0] == "::1")


def _too_large(limit: int) -> TooLarge:
    return TooLarge(f"the request body is larger than {limit // 1024} KiB")
