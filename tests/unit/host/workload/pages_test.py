from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
from collections.abc import AsyncIterator

import pytest

from caserver.common.net.listening import Listening
from caserver.host.workload.pages import serve_pages

WITHIN = 5.0  # seconds; less than the time after which the listener closes every connection


@pytest.fixture
async def listening() -> AsyncIterator[Listening]:
    pages = {"/metrics": lambda: "up 1\n", "/ready": lambda: None}
    with contextlib.closing(await serve_pages(("127.0.0.1", 0), pages)) as served:
        yield served


async def asked(listening: Listening, request: bytes) -> bytes:
    """Return what arrives until the server ends the connection."""
    reader, writer = await asyncio.open_connection(*listening.addresses[0])
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        writer.write(request)
        return await asyncio.wait_for(reader.read(), WITHIN)
    return b""


@pytest.mark.parametrize(
    ("request_line", "status", "body"),
    [
        (b"GET /metrics?x=1 HTTP/1.1", b"200 OK", b"up 1\n"),
        (b"GET /ready HTTP/1.1", b"503 Service Unavailable", b"not ready\n"),
        (b"GET / HTTP/1.1", b"404 Not Found", b"there are: /metrics, /ready\n"),
        (b"POST /metrics HTTP/1.1\r\nContent-Length: 1000000", b"200 OK", b"up 1\n"),
    ],
)
async def test_a_page_is_served(listening: Listening, request_line: bytes, status: bytes, body: bytes) -> None:
    answer = await asked(listening, request_line + b"\r\nHost: x\r\n\r\n")

    assert answer.startswith(b"HTTP/1.1 " + status)
    assert b"\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\n" in answer
    assert answer.endswith(b"\r\n\r\n" + body)
    assert b"aiohttp" not in answer
    assert listening.count == 0


@pytest.mark.parametrize(
    "sent",
    [b"x" * 100_000, b"GET /" + b"x" * 100_000, b"GET / HTTP/1.1\r\n" + b"A: b\r\n" * 200, b"\x16\x03\x01\x02\x00"],
    ids=["endless method", "endless path", "endless headers", "TLS"],
)
async def test_a_malformed_request_is_ended_without_a_log_line(
    listening: Listening, sent: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.INFO):
        answer = await asked(listening, sent)

    assert not answer or answer.split()[1] == b"400"
    assert not caplog.records


@pytest.mark.slow
@pytest.mark.parametrize(
    "line", [b"GET http://xn--a/ready", b"GET http://a:99999/", b"GET http://[/", b"CONNECT xn--a:x", b"OPTIONS *"]
)
async def test_no_target_causes_a_log_line(listening: Listening, line: bytes, caplog: pytest.LogCaptureFixture) -> None:
    gc.collect()  # the garbage of other tests
    caplog.clear()
    with caplog.at_level(logging.INFO):
        await asked(listening, line + b" HTTP/1.1\r\nHost: x\r\n\r\n")
        gc.collect()  # a failed task is logged when it is collected

    assert not caplog.records


async def test_the_head_of_a_request_has_at_most_8_kib(listening: Listening) -> None:
    head, header = b"GET /metrics HTTP/1.1\r\nHost: x\r\n", b"X-Long: " + b"a" * 5000 + b"\r\n"

    assert (await asked(listening, head + header + b"\r\n")).endswith(b"up 1\n")
    assert await asked(listening, head + header + header) == b""


async def test_idle_clients_make_room_for_a_probe(listening: Listening) -> None:
    with contextlib.ExitStack() as stack:
        for _ in range(60):
            _, writer = await asyncio.open_connection(*listening.addresses[0])
            stack.callback(writer.close)

        assert (await asked(listening, b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n")).endswith(b"up 1\n")
        assert listening.count <= 50
