from __future__ import annotations

import asyncio
import contextlib

import pytest

from caserver.workload.pages import serve_pages


async def asked(port: int, request: bytes) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(request)
    answer = await reader.read()
    writer.close()
    return answer


@pytest.mark.parametrize(
    ("request_line", "status", "body"),
    [
        (b"GET /metrics?x=1 HTTP/1.1", b"200 OK", b"up 1\n"),
        (b"GET /ready HTTP/1.1", b"503 Service Unavailable", b"not ready\n"),
        (b"GET / HTTP/1.1", b"404 Not Found", b"there are: /metrics, /ready\n"),
        (b"", b"404 Not Found", b"there are: /metrics, /ready\n"),
    ],
)
async def test_a_page_is_served(request_line: bytes, status: bytes, body: bytes) -> None:
    listening = await serve_pages(("127.0.0.1", 0), {"/metrics": lambda: "up 1\n", "/ready": lambda: None})
    ((_, port),) = listening.addresses
    answer = await asked(port, request_line + b"\r\nHost: x\r\n\r\n")
    listening.close()

    assert answer.startswith(b"HTTP/1.1 " + status)
    assert answer.endswith(b"\r\n\r\n" + body)


async def test_an_endless_request_is_ended() -> None:
    listening = await serve_pages(("127.0.0.1", 0), {})
    ((_, port),) = listening.addresses
    answer = b""
    with contextlib.suppress(ConnectionError):
        answer = await asked(port, b"x" * 100_000)
    listening.close()

    assert not answer
