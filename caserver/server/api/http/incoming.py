"""Finds HTTP requests in the bytes of one connection, without input and output.

``httptools`` parses the heads. It gets no byte after the end of a head: later requests wait unparsed, so they cost only
their bytes. Bodies are read here, because the parser skips that of a request with ``Upgrade``, which is ignored.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import Enum, auto
from http import HTTPStatus

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser

from caserver.errors import ErrorCode, InvalidRequest

HEAD_MAX = 32 << 10  # bytes of a request before its body
LINES_MAX = 256  # of a head
VERSIONS = ("1.1", "1.0")  # "0.9" is a request line without a version
# Bytes around the chunks that a body may have, in addition to as many as its content: tiny chunks cost time.
OVERHEAD_MAX = 16 << 10
_ONCE = ("host", "content-length", "transfer-encoding")  # two of them could mean different things to a proxy
_FRAMING = frozenset(("content-length", "transfer-encoding", "connection", "proxy-connection", "upgrade"))
_END_OF_HEAD = b"\r\n\r\n"
_BLANKS = " \t"
_TOKEN, _TEXT = rb"[-!#$%&'*+.^`|~\w]++", rb"[\t -~\x80-\xff]"
_EXTENSION = rb';[ \t]*+%b(?:[ \t]*+=[ \t]*+(?:%b|"(?>(?:(?!")\\?+%b)*)"))?[ \t]*+' % (_TOKEN, _TOKEN, _TEXT)
_CHUNK_HEAD = re.compile(rb"([0-9A-Fa-f]{1,15})(?>(?:%b)*)" % _EXTENSION)  # size and extensions
_TRAILER = re.compile(rb"%b:%b*" % (_TOKEN, _TEXT))


class InvalidHTTP(Exception):
    """The bytes are no HTTP request; ``status`` is the answer. No request can follow on the connection."""

    def __init__(self, status: HTTPStatus, code: ErrorCode = ErrorCode.INVALID_REQUEST) -> None:
        super().__init__(status.phrase)
        self.status = status
        self.code = code


class Request:
    """The head of a request. Names of header fields are in lower case; of equal ones, the first counts."""

    __slots__ = ("headers", "is_last", "length", "method", "path", "query", "target", "version")

    def __init__(self, method: str, target: str, version: str, headers: Mapping[str, str]) -> None:
        self.method = method
        self.target = target  # as sent
        self.path, _, self.query = target.partition("?")
        self.version = version  # "1.1" or "1.0"
        self.headers = headers
        self.length: int | None = 0  # None: in chunks
        self.is_last = version != "1.1"
        if not _FRAMING.isdisjoint(headers):
            digits = headers.get("content-length", "").lstrip("0")  # the parser limits the value, but not its zeros
            self.length = None if "transfer-encoding" in headers else int(digits or 0)
            options = {each.strip() for each in headers.get("connection", "").lower().split(",")}
            self.is_last = (
                "close" in options if version == "1.1" else "keep-alive" not in options or self.length is None
            )

    @property
    def awaits_continue(self) -> bool:
        """Whether the client sends the body only after the status 100."""
        return self.version == "1.1" and self.headers.get("expect", "").lower() == "100-continue"


class _Head:
    """A head as the parser reports it."""

    __slots__ = ("headers", "is_ambiguous", "is_complete", "lines", "size", "target")

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self.target = b""
        self.headers: dict[str, str] = {}
        self.size = self.lines = 0
        self.is_complete = self.is_ambiguous = False

    def on_url(self, part: bytes) -> None:
        self.target += part

    def on_header(self, name: bytes, value: bytes) -> None:
        key, text = name.decode().lower(), value.decode("utf-8", "surrogateescape").strip(_BLANKS)
        if key not in self.headers:
            self.headers[key] = text
        elif key == "connection":  # a list
            self.headers[key] += f", {text}"
        elif key in _ONCE:
            self.is_ambiguous = True

    def on_headers_complete(self) -> None:
        self.is_complete = True


class _Line(Enum):
    """The next line of a body in chunks (RFC 9112, 7.1)."""

    SIZE = auto()
    END = auto()  # empty, behind the data of a chunk
    TRAILER = auto()
    NONE = auto()  # after an invalid line, nothing can follow


class Incoming:
    """The requests of one connection, one after the other."""

    __slots__ = ("_expected", "_head", "_is_chunked", "_overhead", "_parser", "_unread", "taken", "waiting")

    def __init__(self) -> None:
        self.waiting = bytearray()  # received bytes that are not parsed yet
        self._parser: HttpRequestParser | None = None
        self._head = _Head()
        self.taken = 0  # bytes of the current body that were returned
        self._unread = 0  # bytes still to come of the body or chunk
        self._is_chunked = False  # more lines follow
        self._expected = _Line.SIZE
        self._overhead = 0  # bytes around the chunks

    @property
    def is_between_requests(self) -> bool:
        """Whether the latest request has ended and no other one was begun."""
        return not self._head.size and not self.is_in_body

    @property
    def is_in_body(self) -> bool:
        """Whether a part of the current body is still to come."""
        return self._is_chunked or self._unread > 0

    def head(self) -> Request | None:
        """Return the next request once its head is complete; InvalidHTTP if it is invalid or too large."""
        waiting, head = self.waiting, self._head
        while waiting:
            # A head ends with a line, so the parser never gets more than the head.
            end = -1 if head.size else waiting.find(_END_OF_HEAD)
            part = self._take(end + len(_END_OF_HEAD) if end >= 0 else waiting.find(b"\n") + 1 or len(waiting))
            head.lines += part.count(b"\n")
            head.size += len(part)
            if head.size > HEAD_MAX or head.lines > LINES_MAX:
                raise InvalidHTTP(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, ErrorCode.TOO_LARGE)
            parser = self._parser = self._parser or HttpRequestParser(head)
            try:
                parser.feed_data(part)
            except HttpParserUpgrade:
                pass
            except HttpParserError:
                raise InvalidHTTP(HTTPStatus.BAD_REQUEST) from None
            if head.is_complete:
                request = _request(parser, head)
                head.clear()
                self.taken = 0
                if request.method != "GET" or request.is_last or not _FRAMING.isdisjoint(request.headers):
                    self._parser = None  # it may expect a body, or the end
                    self._unread, self._is_chunked = request.length or 0, request.length is None
                    self._expected, self._overhead = _Line.SIZE, 0
                return request
        return None

    def body(self) -> bytes:
        """Return the next part of the body, empty if nothing of it has arrived; InvalidRequest if it is invalid."""
        parts = []
        while self.waiting and self.is_in_body:
            if self._unread:
                part = self._take(min(self._unread, len(self.waiting)))
                self._unread -= len(part)
                self.taken += len(part)
                parts.append(part)
            elif not self._read_line():
                break
        return b"".join(parts)

    def _read_line(self) -> bool:
        """Read a line between chunks; return whether it has arrived."""
        size = self.waiting.find(b"\n") + 1
        # One line never gets more than OVERHEAD_MAX: the connection pauses reading there, so its end would not arrive.
        if (size or len(self.waiting) + 1) > OVERHEAD_MAX + min(0, 2 * self.taken - self._overhead):
            raise InvalidRequest(
                "the request body has too much chunk overhead; send larger chunks, without extensions or trailers"
            )
        if not size:
            return False
        self._overhead += size
        line = self._take(size)
        if not line.endswith(b"\r\n") or not self._accepts(line[:-2]):
            self._expected = _Line.NONE
            raise InvalidRequest("the request body has invalid chunks")
        return True

    def _accepts(self, line: bytearray) -> bool:
        """Take a line between chunks; return whether it is valid."""
        if self._expected is _Line.END:
            self._expected = _Line.SIZE
            return not line
        if self._expected is _Line.TRAILER:
            self._is_chunked = bool(line)
            return not line or _TRAILER.fullmatch(line) is not None
        found = _CHUNK_HEAD.fullmatch(line) if self._expected is _Line.SIZE else None
        self._unread = int(found[1], 16) if found is not None else 0
        self._expected = _Line.END if self._unread else _Line.TRAILER
        return found is not None

    def _take(self, size: int) -> bytearray:
        part = self.waiting[:size]
        del self.waiting[:size]
        return part


def _request(parser: HttpRequestParser, head: _Head) -> Request:
    headers, version = head.headers, parser.get_http_version()
    target = head.target.decode("utf-8", "surrogateescape")
    # The health checks of some load balancers send no host.
    lacks_host = "host" not in headers and version == "1.1" and not target.startswith("/v1/status/")
    if head.is_ambiguous or version not in VERSIONS or lacks_host:
        raise InvalidHTTP(HTTPStatus.BAD_REQUEST)
    if "transfer-encoding" in headers:  # for an upgrade, the parser takes any coding
        *codings, last = headers["transfer-encoding"].lower().split(",")
        if last.strip(_BLANKS) != "chunked":
            raise InvalidHTTP(HTTPStatus.BAD_REQUEST)
        if codings:
            raise InvalidHTTP(HTTPStatus.NOT_IMPLEMENTED)
    return Request(parser.get_method().decode("ascii"), target, version, headers)
