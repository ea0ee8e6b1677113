"""Fuzz the HTTP front, and compare it with aiohttp on the same bytes.

``Incoming`` splits the whole input into requests, and may raise only its two errors. aiohttp must read each request
the same, and end it at the same byte, or refuse it for a reason in ``_TOLERATED``. Then connections get the input in
pieces, and their handlers must see the same requests. The first two bytes of an input choose pieces and handler.
"""

from __future__ import annotations

import asyncio
import itertools
import re
from collections.abc import Iterable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Any

from aiohttp.base_protocol import BaseProtocol
from aiohttp.http_exceptions import HttpProcessingError
from aiohttp.http_parser import HttpRequestParser, HttpRequestParserPy

from caserver.common.environment import SystemClock
from caserver.common.net.listening import Limits
from caserver.errors import InvalidRequest
from caserver.server.api.http.front import PIECE, Connection, Entrance, Front, Steps
from caserver.server.api.http.incoming import HEAD_MAX, Incoming, InvalidHTTP, Request
from scripts.trials.parsers.checks import expand, repeated, require, require_equal

WORDS = (
    *(b"\r\n", b"\r\n\r\n", b"0\r\n\r\n", b" HTTP/1.1\r\n", b" HTTP/1.0\r\n", b"GET /", b"CONNECT x:1", b"OPTIONS *"),
    *(b"PRI * HTTP/2.0", b"RTSP/1.0", b"http://x/", b"Host: x\r\n", b"Content-Length: 2\r\n", b"Content-Length:"),
    *(b"Transfer-Encoding: chunked\r\n", b"Transfer-Encoding:\r\n", b"chunked", b"gzip, ", b"Connection: ", b"close"),
    *(b"keep-alive", b"Connection: upgrade\r\nUpgrade: h2c\r\n", b"Expect: 100-continue\r\n", b';a="b"', b"\r\n "),
    *(repeated(b"0", 5), repeated(b"x", 127), repeated(b"a:\r\n", 11), repeated(b"\r\n", 15)),
)
# Why aiohttp refuses a request that we accept (a pattern for its message) -> why we accept it.
_TOLERATED = {
    "head: .*Duplicate '(?!(?i:Host|Content-Length|Transfer-Encoding)')": "the first field counts, as in Go",
    "head: .*(?i:Sec-WebSocket-Key1)": "the API has no WebSocket, and ignores the fields of all its versions",
    "head: InvalidURLError": "the front passes every target on; the table of routes decides",
    "body: .*(Duplicate '|Content-Length|Transfer-Encoding)": "trailers are dropped, so they contradict nothing",
    r"(?s)body: .*chunk extensions.*;.*( |\\t).*\n *\^": "RFC 9112 allows blanks in chunk extensions",
}
# Heads that aiohttp accepts, but whose body it does not read -> why. Only the head is compared.
_WITHOUT_BODY = {
    rb"\A[\r\n]*CONNECT ": "aiohttp opens a tunnel; the API has none, and a declared body stays a body",
    rb"(?im)^transfer-encoding:.*chunked *\t": "llhttp misses the coding before a tab, which RFC 9110 allows",
    rb"(?im)^content-length:\s*0*18446744073709551615": "aiohttp takes the largest length for no length",
}
_CHUNKED = b"PUT /c HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
_REQUESTS_MAX = 8  # of one input
_LIMIT = 1 << 20  # above every size in an input

_Head = tuple[str, str, str, dict[str, str]]  # method, target, version, headers


@dataclass
class _Reading:
    """A request, as far as it has arrived."""

    head: _Head
    body: bytes | None  # None: incomplete, invalid, or not read
    raw: bytes = field(default=b"", compare=False, repr=False)


def seeds() -> list[bytes]:
    """Return requests with each kind of body, alone and in a row, and some near the limits."""
    read = b"GET /v1/connect/ca/roots?index=1 HTTP/1.1\r\nHost: x\r\nX-One:  a b \r\nx-one: c\r\n\r\n"
    requests = [
        read,
        b"PUT /b HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 6\r\n\r\nhe\r\nlo",
        b"GET http://x/b HTTP/1.0\r\nConnection: keep-alive\r\nContent-Length: 2\r\n\r\nhi",
        _CHUNKED + b"6;a=b\r\nhe\r\nlo\r\n0\r\nX-Two: a\r\n\r\n",
        b"GET /d HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: x\r\nConnection: a\r\nConnection: close\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: x\r\n" + repeated(b"a:\r\n", 15) + repeated(b"b:\r\n", 5) + b"\r\n",
        b"GET / HTTP/1.1\r\nHost: " + repeated(b"x", 180) + b"\r\n\r\n",
        b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 22500\r\n\r\n" + repeated(b"x", 150),
        _CHUNKED + b"1;" + repeated(b"x", 127) + b"\r\na\r\n0\r\n\r\n",
    ]
    return [choice + each + more for each in requests for choice, more in ((b"\x07\x00", b""), (b"\x20\x01", read))]


def check(data: bytes) -> None:
    """Read the requests in ``data`` in all ways."""
    size, choice = data[:2].ljust(2, b"\0")
    stream = expand(data[2:], HEAD_MAX + 100)
    _check_as_body(stream, size + 1 + len(stream) // 4)
    readings, is_open = _split(stream)
    if len(readings) > _REQUESTS_MAX:
        return
    with closing(asyncio.new_event_loop()) as loop:
        for reading in readings:
            _compare(reading, loop)
        if is_open and (rest := stream[sum(len(each.raw) for each in readings) :]):
            with suppress(HttpProcessingError):
                require_equal(None, _read_by(HttpRequestParser, rest, loop), "we wait for the rest of a whole head")
        sizes = [size + 1 + len(stream) // 100, choice // 2 + 1]
        at_requests = [len(each.raw) for each in readings if each.raw] or [PIECE]
        server = _Server(skips=bool(choice % 2))
        expected = [_Reading(each.head, None if server.skips(each.head) else each.body) for each in readings]
        # The front may close a connection instead of waiting for a body that it skips.
        may_close = any(server.skips(each.head) and each.body is None for each in readings)
        for pieces in (at_requests, sizes, [PIECE]):  # the later connections meet remembered requests
            seen, stays_open = loop.run_until_complete(server.receive(stream, pieces))
            require_equal(seen, expected, f"pieces of {pieces} bytes give other requests")
            require(stays_open == is_open or may_close, f"with pieces of {pieces} bytes, open is {stays_open}")


def _check_as_body(content: bytes, size: int) -> None:
    """Any bytes must arrive as the body of a valid request; refusing everything would pass the other checks."""
    chunks = [content[at : at + size] for at in range(0, len(content), size)]
    body = b"".join(b"%x\r\n%b\r\n" % (len(each), each) for each in (*chunks, b""))
    readings, _ = _split(_CHUNKED + body + b"PUT / HTTP/1.0\r\nContent-Length: %d\r\n\r\n%b" % (len(content), content))
    require_equal([each.body for each in readings], [content, content], "a valid body does not arrive")


def _head(request: Request) -> _Head:
    return request.method, request.target, request.version, dict(request.headers)


def _split(stream: bytes) -> tuple[list[_Reading], bool]:
    """Return the requests, and whether the connection waits for more."""
    incoming = Incoming()
    incoming.waiting += stream
    readings: list[_Reading] = []
    begin = 0
    try:
        while len(readings) <= _REQUESTS_MAX and (request := incoming.head()) is not None:
            readings.append(
                reading := _Reading(_head(request), None, stream[begin : len(stream) - len(incoming.waiting)])
            )
            body = incoming.body()
            end = len(stream) - len(incoming.waiting)
            reading.raw, begin = stream[begin:end], end
            if incoming.is_in_body:
                break
            reading.body = body
            if request.is_last:
                return readings, False
    except InvalidHTTP, InvalidRequest:
        return readings, False
    return readings, True


# -- the comparison with aiohttp


def _compare(reading: _Reading, loop: asyncio.AbstractEventLoop) -> None:
    head = b"".join(reading.raw.lstrip(b"\r\n").partition(b"\r\n\r\n")[:2])
    if any(re.search(each, head) for each in _WITHOUT_BODY):
        with suppress(HttpProcessingError):
            found = _read_by(HttpRequestParser, head, loop)
            require_equal(reading.head, found and found.head, "aiohttp reads another head")
        return
    try:
        found = _read_by(HttpRequestParser, reading.raw, loop)
    except HttpProcessingError as exc:
        reason = f"{_refused_part(head, loop)}: {type(exc).__name__}: {exc.message}"
        require(any(re.match(each, reason) for each in _TOLERATED), f"only aiohttp refuses the {reason!r:.300}")
    else:
        require_equal(reading, found, "aiohttp reads another request")
    # Its usual parser and httptools both build on llhttp. The one in Python shares no code with them.
    with suppress(HttpProcessingError, ValueError):
        found = _read_by(HttpRequestParserPy, reading.raw, loop)
        require_equal(reading, found, "the Python parser of aiohttp reads another request")


def _refused_part(head: bytes, loop: asyncio.AbstractEventLoop) -> str:
    try:
        _read_by(HttpRequestParser, head, loop)
    except HttpProcessingError:
        return "head"
    return "body"


def _read_by(kind: Any, raw: bytes, loop: asyncio.AbstractEventLoop) -> _Reading | None:
    """Return the only request in ``raw`` as a parser of aiohttp reads it."""
    limits = dict.fromkeys(("max_line_size", "max_field_size", "max_headers"), _LIMIT)
    protocol = BaseProtocol(loop)
    parser = kind(protocol, loop, _LIMIT, auto_decompress=False, **limits)
    messages = list(parser.feed_data(raw[:-1])[0])
    require(not messages or not messages[0][1].is_eof(), "for aiohttp the request ends earlier")
    messages += parser.feed_data(raw[-1:])[0]
    if not messages:
        return None
    require(len(messages) == 1, "aiohttp finds two requests")
    message, payload = messages[0]
    if payload.exception():
        raise payload.exception()
    headers: dict[str, str] = {}
    for name in message.headers:
        values = message.headers.getall(name)
        headers[name.lower()] = ", ".join(values) if name.lower() == "connection" else values[0]
    head = message.method, message.path, f"{message.version.major}.{message.version.minor}", headers
    return _Reading(head, payload.read_nowait() if payload.is_eof() else None)


# -- connections


class _Transport(asyncio.Transport):
    """A socket whose client reads every answer at once."""

    def __init__(self) -> None:
        super().__init__({"peername": ("127.0.0.1", 1)})
        self.is_paused = self.has_ended = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        require(not self.has_ended, "an answer follows the end of the connection")

    def close(self) -> None:
        self.has_ended = True

    write_eof = close

    def can_write_eof(self) -> bool:
        return True

    def is_closing(self) -> bool:
        return self.has_ended

    def pause_reading(self) -> None:
        self.is_paused = True

    def abort(self) -> None:
        raise AssertionError("the front has caught an unexpected exception")

    def resume_reading(self) -> None:
        self.is_paused = False

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass


class _Server:
    """A front whose handler notes each request. With ``skips`` it leaves bodies with a length unread."""

    def __init__(self, *, skips: bool) -> None:
        self._skips = skips
        self._seen: list[_Reading] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._front = Front(self._begin, clock=SystemClock(), idle_seconds=3600)
        limits = Limits(connections=1, per_client=0)
        self._entrance = Entrance(self._front, ("127.0.0.1", 0), limits=limits, tls=None, exposed=False)  # not started

    def skips(self, head: _Head) -> bool:
        """Whether the handler answers this request without reading its body."""
        return self._skips and not {"transfer-encoding", "expect"} & head[3].keys()

    def _begin(self, connection: Connection, request: Request) -> Steps:
        yield
        self._seen.append(reading := _Reading(_head(request), None))
        connection.task = asyncio.create_task(self._answer(connection, request, reading))
        self._tasks.append(connection.task)

    async def _answer(self, connection: Connection, request: Request, reading: _Reading) -> None:
        if not self.skips(reading.head):
            with suppress(InvalidRequest):
                reading.body = await connection.read_body(1 << 64)
        connection.answer(b"answer", is_last=not connection.skip_body())

    async def receive(self, stream: bytes, sizes: Iterable[int]) -> tuple[list[_Reading], bool]:
        """Send ``stream`` on a new connection; return the requests that were seen, and whether it stays open."""
        self._seen, self._tasks = [], []
        connection, transport = Connection(self._front, self._entrance), _Transport()
        connection.connection_made(transport)
        for size in itertools.cycle(sizes):
            piece = stream[: min(size, PIECE)]
            if not piece or transport.has_ended:
                break
            require(not transport.is_paused, "reading stays paused")
            stream = stream[len(piece) :]
            connection.get_buffer(-1)[: len(piece)] = piece
            connection.buffer_updated(len(piece))
            self._front.serve()
            if connection.request is not None:
                await self._settle()
        is_open = not transport.has_ended
        connection.connection_lost(None)
        for outcome in await asyncio.gather(*self._tasks, return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome
        return self._seen, is_open

    async def _settle(self) -> None:
        """Let the loop run until no further request begins."""
        count = -1
        while count != len(self._seen):
            count = len(self._seen)
            for _ in range(4):
                await asyncio.sleep(0)
