"""Turns replies and errors into the bytes of HTTP answers, with Consul's headers and plain texts."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from email.utils import format_datetime
from enum import IntEnum, auto
from http import HTTPStatus

from msgspec import Struct

from caserver.common.environment import Clock
from caserver.common.net import error_headers
from caserver.common.net.slow_readers import Parts
from caserver.errors import CaserverError, ErrorCode, ProviderUnavailable, RateLimited
from caserver.server.api import status
from caserver.server.api.call import Body, Reply
from caserver.server.api.http.front import SlowBody
from caserver.server.api.http.incoming import VERSIONS, Request
from caserver.server.api.http.origin import Restrictions
from caserver.server.api.http.outgoing import SLICE

PROVIDER_RETRY = 5  # seconds; the server checks an unavailable provider as often
_TEXT = "text/plain; charset=utf-8"
_VERSION = "1.1"  # others have no chunks, and close by default
_NOT_MODIFIED = HTTPStatus.NOT_MODIFIED.value
_STATUS_LINES = {
    version: {each.value: f"HTTP/{version} {each.value} {each.phrase}" for each in HTTPStatus} for version in VERSIONS
}
_WEIGHT = re.compile(r"[0-9]+(\.[0-9]*)?|\.[0-9]+")

Encoded = bytes | tuple[bytes, Parts]  # a whole answer, or the head and the body of a long one


def text_reply(text: str, code: int, headers: Mapping[str, str] | None = None) -> Reply:
    """Return a plain text."""
    return Reply(Body(text.encode("utf-8", "replace")), headers or {}, content_type=_TEXT, status=code)


def error_reply(error: CaserverError, headers: Mapping[str, str] | None = None) -> Reply:
    """Return the text, status and code of an error, with Retry-After where a retry helps."""
    found = error_headers.encode(error.code, error.values)
    if isinstance(error, SlowBody):
        return text_reply(error.detail, HTTPStatus.REQUEST_TIMEOUT, found)
    found |= headers or {}
    if isinstance(error, RateLimited):
        found["Retry-After"] = str(max(1, round(error.retry_after)))
    elif isinstance(error, ProviderUnavailable):
        found["Retry-After"] = str(PROVIDER_RETRY)
    return text_reply(status.text_of(error), status.status_of(error), found)


def method_reply(method: str, allow: str) -> Reply:
    """Answer OPTIONS, and refuse a method that the path does not have."""
    headers = {"Allow": allow}
    if method == "OPTIONS":
        return Reply(headers=headers)
    headers |= error_headers.encode(ErrorCode.METHOD_NOT_ALLOWED)
    return text_reply(f"method {method} not allowed", HTTPStatus.METHOD_NOT_ALLOWED, headers)


def accepts_gzip(header: str) -> bool:
    """Whether Accept-Encoding names gzip with a weight above zero; the last mention counts."""
    accepted = False
    for each in header.split(","):
        name, *parameters = (part.strip().lower() for part in each.split(";"))
        if name == "gzip":
            weights = [part[2:] for part in parameters if part.startswith("q=")]
            accepted = not weights or bool(_WEIGHT.fullmatch(weights[-1]) and float(weights[-1]) > 0)
    return accepted


class Kind(IntEnum):
    """Decides which headers an answer gets besides those of its reply."""

    UNROUTED = auto()  # of a path that is not in the table
    PUBLIC = auto()
    SECRET = auto()


class _CommonHeaders(Struct, frozen=True):
    """The headers of all answers of one kind in one second. They replace a reply's headers of the same name."""

    names: frozenset[str]
    text: str

    def add_lines(self, lines: list[str], own: Mapping[str, str]) -> None:
        """Append the headers of a reply, and then the common ones."""
        for name, value in own.items():
            if name not in self.names:
                lines.append(f"{name}: {value}")
        lines.append(self.text)


class Encoder:
    """Encodes answers. A shared reply is encoded once in each second, which is the precision of the date."""

    def __init__(self, clock: Clock, restrictions: Restrictions) -> None:
        self._clock = clock
        self._restrictions = restrictions
        self._second_ends = 0.0  # monotonic
        self._headers: dict[Kind, _CommonHeaders] = {}
        self._shared: dict[tuple[object, ...], Encoded] = {}

    def encode(self, request: Request, reply: Reply, kind: Kind, *, is_last: bool) -> Encoded:
        """Return the answer as it is sent. A long body is not copied."""
        if (now := self._clock.monotonic()) >= self._second_ends:
            self._begin_second(now)
        accepted = request.headers.get("accept-encoding")
        gzip = accepted is not None and kind is not Kind.UNROUTED and (accepted == "gzip" or accepts_gzip(accepted))
        if not reply.is_shared:
            return _encode(request, reply, self._headers[kind], gzip=gzip, is_last=is_last)
        key = (reply, kind, request.method, request.version, gzip, is_last)
        data = self._shared.get(key)
        if data is None:
            data = self._shared[key] = _encode(request, reply, self._headers[kind], gzip=gzip, is_last=is_last)
        return data

    def _begin_second(self, now: float) -> None:
        moment = self._clock.now()
        self._second_ends, self._shared = now + 1.0 - moment.microsecond / 1e6, {}
        for kind in Kind:
            headers: dict[str, str] = {}
            if kind is not Kind.UNROUTED:
                headers["Vary"] = "Accept-Encoding"
                self._restrictions.add_headers(headers, secret=kind is Kind.SECRET)
            headers["Date"] = format_datetime(moment, usegmt=True)
            self._headers[kind] = _CommonHeaders(frozenset(headers), "\r\n".join(map(": ".join, headers.items())))


def _encode(request: Request, reply: Reply, common: _CommonHeaders, *, gzip: bool, is_last: bool) -> Encoded:
    if (tag := reply.headers.get("ETag")) and tag == request.headers.get("if-none-match"):
        reply = Reply(headers=reply.headers, status=_NOT_MODIFIED)
    lines = [_STATUS_LINES[request.version][reply.status]]
    common.add_lines(lines, reply.headers)
    body = b""
    if reply.body is not None:
        body = reply.body.plain
        if gzip:
            body = reply.body.gzipped
            lines.append("Content-Encoding: gzip")
    if reply.body is not None or reply.pieces is not None:
        lines.append(f"Content-Type: {reply.content_type}")
    if reply.status == _NOT_MODIFIED:
        pass  # it has no body, and the length would be that of the file
    elif reply.pieces is None or request.version != _VERSION:
        lines.append(f"Content-Length: {len(body) if reply.pieces is None else sum(map(len, reply.pieces))}")
    else:
        lines.append("Transfer-Encoding: chunked")
    if is_last or request.version != _VERSION:
        lines.append("Connection: close" if is_last else "Connection: keep-alive")
    lines.append("\r\n")
    data = "\r\n".join(lines).encode("utf-8", "surrogateescape")
    if request.method == "HEAD":
        return data
    if reply.pieces is not None:
        return data, _in_chunks(reply.pieces) if request.version == _VERSION else tuple(reply.pieces)
    return data + body if len(body) <= SLICE else (data, tuple(reply.cuts.split(body)) if reply.cuts else (body,))


def _in_chunks(pieces: Sequence[bytes]) -> Parts:
    return (*(part for each in pieces if each for part in (b"%x\r\n" % len(each), each, b"\r\n")), b"0\r\n\r\n")
