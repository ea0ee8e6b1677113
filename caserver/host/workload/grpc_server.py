"""gRPC on Unix sockets: connections, calls and their limits. Errors become gRPC statuses.

Of grpclib, only the HTTP/2 layer is used. Its server layer reads requests of any size into memory, so that one service could
stop the agent for all others.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from contextlib import aclosing
from functools import partial
from typing import Any

import structlog
from grpclib.config import Configuration
from grpclib.const import Status
from grpclib.metadata import encode_grpc_message
from grpclib.protocol import AbstractHandler, H2Protocol, Stream
from h2.config import H2Configuration
from h2.events import DataReceived, StreamEnded, UnknownFrameReceived
from h2.exceptions import ProtocolError

from caserver.client.spiffe_messages import BUNDLES_PATH, JWT_BUNDLES_PATH, JWT_SVID_PATH, SVID_PATH, VALIDATE_PATH
from caserver.common.net.listening import Limits, Listening
from caserver.common.net.slow_readers import SlowReaders, Unsent
from caserver.common.net.throttle import Throttle
from caserver.common.net.unix_socket import user_of
from caserver.errors import CaserverError, InvalidRequest, PermissionDenied, Unavailable
from caserver.host.workload.attestation import Caller, ServedSocket, Source
from caserver.host.workload.jwt_api import jwt_bundles, jwt_svids, validate
from caserver.host.workload.jwt_cache import Tokens
from caserver.host.workload.sds import fetch_secrets, stream_secrets
from caserver.host.workload.spiffe_api import Unimplemented, follow, x509_bundles, x509_svids

CALLS_MAX = 200  # open calls of one user at one socket, and as many connections
REQUESTS_MAX = 128 << 10  # bytes of one call that wait to be read; each request of Envoy has 60 KiB
_LIMITS = Limits(connections=1000, per_client=CALLS_MAX)

_Answers = AsyncGenerator[Any]
_SDS = "/envoy.service.secret.v3.SecretDiscoveryService/"
_METHODS: Mapping[str, Callable[[Caller, Mapping[str, str], AsyncIterator[bytes]], _Answers]] = {
    SVID_PATH: lambda caller, metadata, _: follow(caller, metadata, x509_svids),
    BUNDLES_PATH: lambda caller, metadata, _: follow(caller, metadata, x509_bundles),
    JWT_BUNDLES_PATH: lambda caller, metadata, _: follow(caller, metadata, jwt_bundles),
    _SDS + "StreamSecrets": lambda caller, _, requests: stream_secrets(caller, requests),
    _SDS + "FetchSecrets": lambda caller, _, requests: fetch_secrets(caller, requests),
}

_WINDOW = 65535  # bytes that a client may send ahead; grpclib allows no less
_SETTINGS = Configuration(http2_connection_window_size=_WINDOW, http2_stream_window_size=_WINDOW).__for_server__()
_HTTP2 = H2Configuration(client_side=False, header_encoding="latin-1")  # decodes every byte
_HEADERS = [(":status", "200"), ("content-type", "application/grpc")]
_PREFIX = struct.Struct(">?I")  # of each message: whether it is compressed, and its size

_log = structlog.get_logger("caserver.workload")


_STATUSES: Mapping[type[CaserverError], Status] = {
    InvalidRequest: Status.INVALID_ARGUMENT,
    PermissionDenied: Status.PERMISSION_DENIED,
    Unavailable: Status.UNAVAILABLE,
    Unimplemented: Status.UNIMPLEMENTED,
}


class Server:
    """One socket with its connections; ``serve`` opens it."""

    def __init__(self, source: Source, served: ServedSocket, tokens: Tokens | None) -> None:
        self.source, self.services, self.where = source, served.services, served.where
        self.streams = served.streams
        self.listening = Listening(served.where, connection=partial(_Connection, self), limits=_LIMITS, tls=None)
        self.methods = dict(_METHODS)
        if tokens is not None:
            self.methods |= {JWT_SVID_PATH: partial(jwt_svids, tokens), VALIDATE_PATH: partial(validate, tokens.clock)}
        self.connections = set[_Connection]()
        self.readers = SlowReaders()
        self._throttle = Throttle()

    def count_calls(self, user: int) -> int:
        """Return how many calls of a user are open."""
        return sum(len(each.calls) for each in self.connections if each.caller.user == user)

    def note_refusal(self, user: int, reason: str) -> None:
        """Log a refused call, but not more than one in a minute: clients try again without a word to their users."""
        if self._throttle.allows("refusal", asyncio.get_running_loop().time()):
            _log.warning("refused a call", socket=str(self.where), user=user, reason=reason)

    async def close(self) -> None:
        """Remove the socket and end all connections."""
        self.listening.close()
        await self.listening.wait_closed()
        tasks = [call.task for connection in self.connections for call in connection.calls.values()]
        for connection in self.connections:
            connection.transport.abort()  # cancels the tasks
        await asyncio.gather(*tasks, return_exceptions=True)


async def serve(source: Source, served: ServedSocket, tokens: Tokens | None = None) -> Server:
    """Serve the Workload API and SDS on a socket; OSError if it cannot be used. JWT-SVIDs need ``tokens``."""
    server = Server(source, served, tokens)
    await server.listening.start()
    return server


def _framed(answer: Any) -> bytes:
    data: bytes = answer.SerializeToString()
    return _PREFIX.pack(False, len(data)) + data


class _Call:
    """One call: its requests, and the task that answers them."""

    task: asyncio.Task[None]

    def __init__(self) -> None:
        self._waiting = bytearray()
        self._is_complete = self._is_too_long = False
        self._arrived = asyncio.Event()

    def receive(self, data: bytes) -> None:
        """Take a piece of a request."""
        self._is_too_long |= len(self._waiting) + len(data) > REQUESTS_MAX
        if not self._is_too_long:
            self._waiting += data
        self._arrived.set()

    def end_requests(self) -> None:
        """Mark that there are no more requests."""
        self._is_complete = True
        self._arrived.set()

    async def requests(self) -> AsyncIterator[bytes]:
        """Yield each request."""
        while prefix := await self._take(_PREFIX.size):
            is_compressed, size = _PREFIX.unpack(prefix)
            if is_compressed:
                raise InvalidRequest("compressed requests are not supported")
            yield await self._take(size)

    async def _take(self, size: int) -> bytes:
        while len(self._waiting) < size and not self._is_complete:
            if self._is_too_long or size > REQUESTS_MAX:
                raise InvalidRequest(f"the requests are larger than {REQUESTS_MAX >> 10} KiB")
            self._arrived.clear()
            await self._arrived.wait()
        if 0 < len(self._waiting) < size:
            raise InvalidRequest("the last request is incomplete")
        taken = bytes(self._waiting[:size])
        del self._waiting[:size]
        return taken


class _Connection(H2Protocol, AbstractHandler):
    """One connection of a process."""

    transport: Any  # asyncio.Transport
    caller: Caller

    def __init__(self, server: Server) -> None:
        super().__init__(self, _SETTINGS, _HTTP2)
        self._server = server
        self.calls: dict[int | None, _Call] = {}  # by HTTP/2 stream

    # -- called by the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Find out who the client is, and begin."""
        super().connection_made(transport)
        self.transport, server = transport, self._server
        self.caller = Caller(
            user_of(transport.get_extra_info("socket")), server.services, server.source, server.streams
        )
        server.connections.add(self)
        self.processor.processors |= {
            DataReceived: self._receive,
            StreamEnded: self._end_requests,
            UnknownFrameReceived: lambda _: None,  # grpclib would fail
        }

    def pause_writing(self) -> None:
        """Stop reading, too: a client could cause answers of HTTP/2 itself without end, and read none."""
        super().pause_writing()
        self.transport.pause_reading()

    def resume_writing(self) -> None:
        """Continue."""
        super().resume_writing()
        self.transport.resume_reading()

    def connection_lost(self, exc: BaseException | None) -> None:
        """End all calls."""
        super().connection_lost(exc)
        self._server.connections.discard(self)
        self._server.listening.left(self)

    # -- called by grpclib

    def accept(self, stream: Stream, headers: list[tuple[str, str]], release_stream: Callable[[], None]) -> None:
        """Begin a call."""
        call = self.calls[stream.id] = _Call()
        call.task = asyncio.get_running_loop().create_task(self._answer(stream, dict(headers), call))
        call.task.add_done_callback(partial(self._ended, stream, release_stream))

    def cancel(self, stream: Stream) -> None:
        """End a call that the client has cancelled."""
        self.calls[stream.id].task.cancel()

    def close(self) -> None:
        """End all calls: the connection is lost."""
        for call in self.calls.values():
            call.task.cancel()

    def _receive(self, event: DataReceived) -> None:
        self.connection.ack(event.stream_id, event.flow_controlled_length)
        if call := self.calls.get(event.stream_id):
            call.receive(event.data)

    def _end_requests(self, event: StreamEnded) -> None:
        if call := self.calls.get(event.stream_id):
            call.end_requests()

    def _ended(self, stream: Stream, release_stream: Callable[[], None], task: asyncio.Task[None]) -> None:
        del self.calls[stream.id]
        release_stream()
        failure = None if task.cancelled() else task.exception()
        if failure is not None and not isinstance(failure, ProtocolError):  # such a call was just cancelled
            self.transport.abort()
            context = {"message": "cannot answer a call", "exception": failure}
            task.get_loop().call_exception_handler(context)

    # -- answers

    async def _answer(self, stream: Stream, headers: Mapping[str, str], call: _Call) -> None:
        status, text = Status.OK, ""
        await stream.send_headers(_HEADERS)
        try:
            async with aclosing(self._answers(headers, call)) as answers:
                async for answer in answers:
                    unsent = Unsent((_framed(answer),), f"user {self.caller.user}", self.transport.abort)
                    del answer  # with the bundles of partners it has megabytes, and only ``unsent`` is counted
                    await self._send(stream, unsent)
                    del unsent
                    self._server.listening.request_began(self, valid_token=True)  # it has an identity
        except tuple(_STATUSES) as exc:
            status, text = _STATUSES[type(exc)], exc.detail
            self._server.note_refusal(self.caller.user, text)
        trailers = [("grpc-status", str(status.value)), ("grpc-message", encode_grpc_message(text))]
        await stream.send_headers(trailers, end_stream=True)
        if stream.closable:  # the client has not ended its requests
            stream.reset_nowait()

    async def _send(self, stream: Stream, unsent: Unsent) -> None:
        self._server.readers.add(unsent)
        try:
            await stream.send_data(unsent.parts[0])
        finally:
            self._server.readers.remove(unsent)

    def _answers(self, headers: Mapping[str, str], call: _Call) -> _Answers:
        if self._server.count_calls(self.caller.user) > CALLS_MAX:
            raise Unavailable(f"user {self.caller.user} has {CALLS_MAX} open calls; end some of them")
        method = self._server.methods.get(headers[":path"])
        if method is None:
            raise Unimplemented(f"the workload agent does not offer {headers[':path'][:100]}")
        return method(self.caller, headers, call.requests())
