"""Requests are found in the bytes of a connection, whatever the pieces in which they arrive."""

from __future__ import annotations

import itertools
from http import HTTPStatus

import pytest
from hypothesis import given
from hypothesis import strategies as st

from caserver.errors import InvalidRequest
from caserver.server.api.http.front import AHEAD_MAX
from caserver.server.api.http.incoming import HEAD_MAX, LINES_MAX, OVERHEAD_MAX, Incoming, InvalidHTTP, Request

READ = b"GET /a?b=%20 HTTP/1.1\r\nHost: x\r\nX-One:  a b \r\nx-one: c\r\n\r\n"
WRITE = b"PUT /b HTTP/1.1\r\nHost: x\r\nContent-Length: 6\r\n\r\nhe\r\nlo"
CHUNKS = b"PUT /c HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n6\r\nhe\r\nlo\r\n0\r\nX-Two: a\r\n\r\n"
UPGRADE = b"GET /d HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"


def head(raw: bytes) -> Request:
    incoming = Incoming()
    incoming.waiting += raw
    request = incoming.head()
    assert request is not None
    return request


@given(st.lists(st.sampled_from([READ, WRITE, CHUNKS, UPGRADE]), max_size=6), st.data())
def test_requests_are_the_same_in_any_pieces(requests: list[bytes], data: st.DataObject) -> None:
    whole = b"".join(requests)
    cuts = sorted(data.draw(st.sets(st.integers(0, len(whole)), max_size=12)) | {0, len(whole)})
    incoming, found, current, body = Incoming(), [], None, b""
    for start, end in itertools.pairwise(cuts):
        incoming.waiting += whole[start:end]
        while True:
            if current is None and (current := incoming.head()) is None:
                break
            body += incoming.body()
            if incoming.is_in_body:
                break
            found.append((current.target, body))
            current, body = None, b""

    expected = {READ: ("/a?b=%20", b""), WRITE: ("/b", b"he\r\nlo"), CHUNKS: ("/c", b"he\r\nlo"), UPGRADE: ("/d", b"")}
    assert found == [expected[each] for each in requests]
    assert incoming.is_between_requests
    assert not incoming.waiting


def test_a_later_request_waits_unparsed() -> None:
    incoming = Incoming()
    incoming.waiting += READ + WRITE
    assert incoming.head() is not None

    assert incoming.waiting == WRITE


def test_names_are_in_lower_case_and_the_first_field_counts() -> None:
    assert head(READ).headers == {"host": "x", "x-one": "a b"}


@pytest.mark.parametrize(
    ("version", "connection", "is_last"),
    [
        ("1.1", "", False),
        ("1.1", "Keep-Alive", False),
        ("1.1", "foo, Close", True),
        ("1.1", "keep-alive\r\nConnection: close", True),
        ("1.0", "", True),
        ("1.0", "Keep-Alive", False),
    ],
)
def test_the_client_decides_whether_the_connection_goes_on(version: str, connection: str, is_last: bool) -> None:
    field = f"Connection: {connection}\r\n" if connection else ""

    assert head(f"GET / HTTP/{version}\r\nHost: x\r\n{field}\r\n".encode()).is_last is is_last


def test_a_health_check_needs_no_host() -> None:
    assert head(b"GET /v1/status/ready HTTP/1.1\r\n\r\n").target == "/v1/status/ready"


@pytest.mark.parametrize(
    ("raw", "status"),
    [
        (b"hello\r\n", HTTPStatus.BAD_REQUEST),
        (b"GET / HTTP/1.1\nHost: x\n\n", HTTPStatus.BAD_REQUEST),
        (b"GET /\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"GET / HTTP/2.0\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"GET / HTTP/1.1\r\nHost: x\r\nHost: x\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"GET / HTTP/1.1\r\nX: " + b"x" * HEAD_MAX, HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE),
        (b"GET / HTTP/1.1\r\n" + b"X: x\r\n" * LINES_MAX + b"\r\n", HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE),
        (b"GET / HTTP/1.1\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip, chunked\r\n\r\n", HTTPStatus.NOT_IMPLEMENTED),
    ],
    ids=["no HTTP", "bare newlines", "no version", "HTTP/2", "two hosts", "too large", "many lines", "no host", "gzip"],
)
def test_an_invalid_head_is_refused(raw: bytes, status: HTTPStatus) -> None:
    incoming = Incoming()
    incoming.waiting += raw
    with pytest.raises(InvalidHTTP) as refused:
        incoming.head()

    assert refused.value.status is status


@pytest.mark.parametrize(
    "body",
    [
        b"2\r\nhi\r\n",
        b"2;name=value\r\nhi\r\n0\r\nX-Two: a",
        b"2\r\nhi\r\n0\r\n",
        b'2; a = "b;\\"\xff" ;c\r\nhi\r\n0\r\nX:\r\nY:\ta \xff\r\n',
    ],
)
def test_a_body_in_chunks_ends_with_an_empty_line(body: bytes) -> None:
    incoming = Incoming()
    incoming.waiting += b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n" + body
    assert incoming.head() is not None

    assert incoming.body() == b"hi"
    assert incoming.is_in_body


@pytest.mark.parametrize(
    "body",
    [
        b"2\r\nhi!\r\n",
        b"2\r\nhi\n0\r\n\r\n",
        b"-2\r\nhi\r\n",
        b"2 \r\nhi\r\n",
        b"0x2\r\nhi\r\n",
        b"\r\n",
        b"1" * 16 + b"\r\n",
        b"0\r\nno trailer\r\n\r\n",
        b"0\r\nX: a\rGET /\r\n\r\n",
        b"0\r\nX: a\0\r\n\r\n",
        b"0\r\nGET http://x/ HTTP/1.1\r\n\r\n",
        b'2;a="b\r\nhi\r\n',
        b"2;a\0\r\nhi\r\n",
    ],
)
def test_invalid_chunks_are_refused(body: bytes) -> None:
    incoming = Incoming()
    incoming.waiting += b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n" + body
    assert incoming.head() is not None
    with pytest.raises(InvalidRequest, match="invalid chunks"):
        incoming.body()


def test_an_endless_line_between_chunks_is_refused() -> None:
    incoming = Incoming()
    incoming.waiting += b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2;" + b"x" * OVERHEAD_MAX
    assert incoming.head() is not None
    with pytest.raises(InvalidRequest, match="too much chunk overhead"):
        incoming.body()


@pytest.mark.parametrize("before", [b"", b"1000\r\n" + b"x" * 0x1000 + b"\r\n"], ids=["first line", "later line"])
@pytest.mark.parametrize("end", [b"", b"\r\n"], ids=["incomplete", "complete"])
def test_a_line_between_chunks_that_would_pause_reading_is_refused(before: bytes, end: bytes) -> None:
    """The end of the line would never be read, and the request would hang until its deadline."""
    incoming = Incoming()
    incoming.waiting += b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n" + before
    incoming.waiting += b"2;".ljust(AHEAD_MAX, b"x") + end
    assert incoming.head() is not None
    with pytest.raises(InvalidRequest, match="too much chunk overhead"):
        incoming.body()


@pytest.mark.parametrize("method", [b"PUT /a", b"CONNECT x:1"])
@pytest.mark.parametrize(
    "body", [b"Content-Length: 2\r\n\r\nhi", b"Transfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n"]
)
def test_the_body_of_an_upgrade_is_a_body(method: bytes, body: bytes) -> None:
    incoming = Incoming()
    incoming.waiting += method + b" HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n" + body + READ
    assert incoming.head() is not None

    assert incoming.body() == b"hi"
    assert incoming.waiting == READ


@pytest.mark.parametrize("start", [b"PUT / HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: h2c", b"CONNECT x:1 HTTP/1.1"])
@pytest.mark.parametrize("coding", [b"gzip", b"identity", b"xchunked"])
def test_an_upgrade_with_a_body_of_unknown_length_is_refused(start: bytes, coding: bytes) -> None:
    with pytest.raises(InvalidHTTP):
        head(start + b"\r\nHost: x\r\nTransfer-Encoding: " + coding + b"\r\n\r\n")

    assert head(start + b"\r\nHost: x\r\nTransfer-Encoding: Chunked\r\n\r\n").length is None


@pytest.mark.parametrize("size", [1, 7, HEAD_MAX])
@pytest.mark.parametrize(("before", "field"), [(b"", b"X: x\r\n"), (b"\r\n", b"")], ids=["fields", "empty lines"])
def test_the_limit_of_lines_is_the_same_in_any_pieces(size: int, before: bytes, field: bytes) -> None:
    def received(lines: int) -> Request | None:
        raw = before * (lines - 2) + b"GET / HTTP/1.0\r\n" + field * (lines - 2) + b"\r\n"
        incoming, request = Incoming(), None
        for at in range(0, len(raw), size):
            incoming.waiting += raw[at : at + size]
            request = incoming.head()
        return request

    assert received(LINES_MAX) is not None
    with pytest.raises(InvalidHTTP):
        received(LINES_MAX + 1)
