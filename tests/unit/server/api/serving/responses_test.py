"""Tests for the replies to errors, and for the bytes of an answer."""

from __future__ import annotations

import pytest

from caserver import errors
from caserver.server.api import status
from caserver.server.api.call import Body, Reply
from caserver.server.api.http.incoming import Request
from caserver.server.api.http.origin import Restrictions
from caserver.server.api.serving.responses import Encoder, Kind, error_reply
from tests.testkit.doubles.fakes import ManualClock


@pytest.mark.parametrize("kind", status.STATUS, ids=lambda kind: kind.__name__)
def test_only_429_and_503_say_when_to_retry(kind: type[errors.CaserverError]) -> None:
    reply = error_reply(kind("no"))

    assert "Retry-After" not in reply.headers or reply.status in {429, 503}


@pytest.mark.parametrize(("kind", "caching"), [(Kind.PUBLIC, b"private"), (Kind.SECRET, b"no-store")])
def test_a_header_of_all_answers_replaces_that_of_the_reply(kind: Kind, caching: bytes) -> None:
    encoder = Encoder(ManualClock(), Restrictions(headers=(("cache-control", "private"),)))
    reply = Reply(Body(b"{}"), {"Age": "1", "Cache-Control": "max-age=60"})

    data = encoder.encode(Request("GET", "/", "1.0", {}), reply, kind, is_last=False)

    assert isinstance(data, bytes)
    assert [line for line in data.split(b"\r\n") if not line.startswith(b"Date: ")] == [
        *(b"HTTP/1.0 200 OK", b"Age: 1", b"Vary: Accept-Encoding", b"Cache-Control: " + caching),
        *(b"Content-Type: application/json", b"Content-Length: 2", b"Connection: keep-alive", b"", b"{}"),
    ]
