"""Bounded memory for each connection: unread bodies, endless heads, pipelined requests, unread answers."""

from __future__ import annotations

import asyncio
import gc
import gzip
import socket
import tracemalloc
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import count
from pathlib import Path

import pytest

from caserver.server.api.http.front import AHEAD_MAX, PIECE
from caserver.server.api.http.incoming import HEAD_MAX
from tests.testkit.api.acl_world import MASTER, guarded
from tests.testkit.api.connections import over_tls, serve, until
from tests.testkit.api.world import World, closed, parsed, running
from tests.testkit.waiting import HANG_LIMIT

KIB = 1024
LIVE = b"GET /v1/status/live HTTP/1.1\r\nHost: x\r\n\r\n"
LAST = b"GET /v1/status/live HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
SIGN = "/v1/connect/ca/sign"
CROWD = 40
# Memory limit of one connection: its body, pipelined requests and parser, and 32 KiB for its other objects.
SHARE = AHEAD_MAX + 3 * PIECE + 32 * KIB


def paused(world: World) -> list[bool]:
    """Return for each connection whether the server has paused reading."""
    transports = [each.transport for each in world.server._front.connections]
    return [not transport.is_reading() for transport in transports]


async def push(connection: socket.socket, head: bytes, endless: bytes, size: int) -> None:
    """Send as much as the server accepts."""
    loop = asyncio.get_running_loop()
    await loop.sock_sendall(connection, head)
    for _ in range(size // len(endless)):
        await loop.sock_sendall(connection, endless)


@asynccontextmanager
async def crowd(world: World, head: bytes, endless: bytes, size: int = 500 * KIB) -> AsyncIterator[list[socket.socket]]:
    """Open connections that send until the server has paused reading all of them."""
    host, port = world.server.addresses[0]
    connections = []
    pushing = []
    for _ in range(CROWD):
        connection = socket.create_connection((host, port))
        connection.setblocking(False)
        connections.append(connection)
        pushing.append(asyncio.ensure_future(push(connection, head, endless, size)))
    try:
        await until(lambda: len(paused(world)) == CROWD and all(paused(world)))
        yield connections
    finally:
        for each in pushing:
            each.cancel()
        await asyncio.gather(*pushing, return_exceptions=True)
        for connection in connections:
            connection.close()


async def traced(world: World, head: bytes, endless: bytes, size: int = 500 * KIB) -> int:
    """Return how many more bytes the process holds for each connection."""
    gc.collect()
    tracemalloc.start()
    try:
        before, _ = tracemalloc.get_traced_memory()
        async with crowd(world, head, endless, size):
            gc.collect()
            after, _ = tracemalloc.get_traced_memory()
        return (after - before) // CROWD
    finally:
        tracemalloc.stop()


def request(path: str, *lines: str, method: str = "PUT") -> bytes:
    return "\r\n".join((f"{method} {path} HTTP/1.1", "Host: x", *lines, "", "")).encode()


LONG = ("Content-Length: 512000",)
CHUNKED = ("Transfer-Encoding: chunked",)
LARGE_HEAD = request("/v1/status/live", *(f"X-Field: {'x' * 4000}",) * 7, method="GET")
SMALL_CHUNKS = b"1\r\nx\r\n" * 1000


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("lines", "endless"), [(LONG, b"x" * 4000), (CHUNKED, SMALL_CHUNKS)], ids=["length", "small chunks"]
)
async def test_a_delayed_request_holds_little_memory(lines: tuple[str, ...], endless: bytes) -> None:
    async with guarded() as world:
        await serve(world, unauthenticated_per_second=0.001)
        for _ in range(20):  # requests that may start at once
            await world.fetch("GET", "/v1/status/live")

        assert await traced(world, request(SIGN, *lines), endless) < SHARE


@pytest.mark.slow
@pytest.mark.parametrize(
    ("endless", "size"), [(LIVE * 30, 1000 * KIB), (LARGE_HEAD, 2000 * KIB)], ids=["many", "large"]
)
async def test_pipelined_requests_hold_little_memory(endless: bytes, size: int) -> None:
    async with running() as world:
        index = (await world.fetch("GET", "/v1/connect/ca/roots")).headers["X-Consul-Index"]
        waiting = request(f"/v1/connect/ca/roots?index={index}", method="GET")

        assert await traced(world, waiting, endless, size) < SHARE


@pytest.mark.slow
async def test_requests_over_tls_are_answered_at_once(tmp_path: Path) -> None:
    async with running(dev=False) as world:
        reader, writer = await over_tls(world, tmp_path)
        for size in (0, 5, 0, 40000, 0, 0, 300000, 5, 0):
            body = b"x" * size
            writer.write((request(SIGN, f"Content-Length: {size}") + body) if size else LIVE)
            answer = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), HANG_LIMIT)
            (length,) = [int(line[16:]) for line in answer.split(b"\r\n") if line.startswith(b"Content-Length: ")]
            await asyncio.wait_for(reader.readexactly(length), HANG_LIMIT)
            assert answer.startswith(b"HTTP/1.1 400 " if size else b"HTTP/1.1 200 ")
        writer.write(LIVE * 100 + request("/openapi.json", "Connection: close", method="GET"))
        answers = await asyncio.wait_for(reader.read(), 10)
        await closed(writer)

    assert answers.count(b"HTTP/1.1 200 ") == 101


async def test_a_server_closes_while_a_client_of_a_blocking_query_over_tls_hangs(tmp_path: Path) -> None:
    async with running(dev=False) as world:
        _, writer = await over_tls(world, tmp_path)
        writer.write(request("/v1/connect/ca/roots?index=1000000&wait=1m", method="GET"))
        await until(lambda: world.node.blocked.count == 1)
        writer.transport.pause_reading()
        writer.transport._ssl_protocol._transport.pause_reading()  # so it does not answer the end of TLS

        await world.server.close()

        await until(lambda: not world.server._front.connections)
        writer.transport.abort()


async def test_pipelined_requests_over_tls_hold_little_memory(tmp_path: Path) -> None:
    async with running() as world:
        _, writer = await over_tls(world, tmp_path)
        writer.write(request("/v1/connect/ca/roots?index=1000000", method="GET") + LIVE * 50000)
        await until(lambda: any(paused(world)))
        (transport,) = [each.transport for each in world.server._front.connections]
        assert transport is not None
        held = 0
        for _ in range(200):  # the loop could read more in each iteration
            await asyncio.sleep(0)
            held = max(held, transport.get_read_buffer_size())
        writer.transport.abort()
        await closed(writer)

    assert PIECE / 2 < held < 4 * PIECE


async def test_an_endless_head_is_refused() -> None:
    field = b"X-Field: " + b"x" * 4000 + b"\r\n"
    async with running() as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(b"GET /v1/status/live HTTP/1.1\r\nHost: x\r\n" + field * (HEAD_MAX // len(field) - 2) + b"\r\n")
        within = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), HANG_LIMIT)
        await closed(writer)
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(b"GET /v1/status/live HTTP/1.1\r\nHost: x\r\n" + field * 40)
        beyond = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), HANG_LIMIT)
        await closed(writer)

    assert within.startswith(b"HTTP/1.1 200 ")
    assert beyond.startswith(b"HTTP/1.1 431 ")
    assert b"Connection: close" in beyond


@pytest.mark.parametrize(
    "overhead",
    [
        b"1;" + b"x" * 4000 + b"\r\nx\r\n",
        b"1\r\nx\r\n0\r\n" + b"X-Trailer: " + b"x" * 4000 + b"\r\n",
        b"1\r\nx\r\n" * 500,
    ],
    ids=["extensions", "trailers", "tiny chunks"],
)
async def test_a_body_with_too_much_chunk_overhead_is_refused(overhead: bytes) -> None:
    trailer = overhead[overhead.find(b"X-Trailer") :] if b"X-Trailer" in overhead else overhead
    async with running() as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(request(SIGN, *CHUNKED) + overhead)
        answering = asyncio.ensure_future(reader.read())
        with suppress(ConnectionError):
            while not answering.done():
                writer.write(trailer)
                await writer.drain()
                await asyncio.sleep(0.001)
        (ended,) = await asyncio.gather(answering, return_exceptions=True)
        await closed(writer)

    # If a client keeps sending, the connection may be reset before the client reads the answer.
    assert isinstance(ended, ConnectionError) or (isinstance(ended, bytes) and ended.startswith(b"HTTP/1.1 400 "))
    assert not world.node.requests[SIGN, "PUT", 200]
    assert world.node.requests[SIGN, "PUT", 400] == 1


@pytest.mark.slow
async def test_pipelined_requests_are_answered_in_order() -> None:
    body = b"no request"
    put = request(SIGN, f"Content-Length: {len(body)}") + body
    async with running(dev=False) as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write((LIVE * 50 + put) * 20 + LAST)
        answers = await asyncio.wait_for(reader.read(), 30)
        await closed(writer)

    assert answers.count(b"HTTP/1.1 200 OK") == 1001
    assert answers.count(b"HTTP/1.1 400 ") == 20
    assert answers.endswith(b'{"Live":true}')


@pytest.mark.parametrize("pause", [1, 7, 400])
async def test_a_request_may_come_in_parts(pause: int) -> None:
    body = b"x" * 300
    whole = (
        request(SIGN, f"Content-Length: {len(body)}") + body + request(SIGN, *CHUNKED) + b"3\r\nabc\r\n0\r\n\r\n" + LAST
    )
    async with running(dev=False) as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        for start in range(0, len(whole), pause):
            writer.write(whole[start : start + pause])
            await writer.drain()
            await asyncio.sleep(0)
        answers = await asyncio.wait_for(reader.read(), 30)
        await closed(writer)

    assert (answers.count(b"HTTP/1.1 400 "), answers.count(b"HTTP/1.1 200 ")) == (2, 1)


@pytest.mark.parametrize("size", [100, 700, 3000])
async def test_pieces_of_any_size_are_parsed_in_order(size: int) -> None:
    body = b"x" * 2999
    put = request(SIGN, f"Content-Length: {len(body)}") + body
    whole = (LIVE * 2 + put) * 20 + LAST
    async with running(dev=False) as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        await until(lambda: world.server._front.connections)
        (connection,) = world.server._front.connections
        for start in range(0, len(whole), size):  # one piece in each iteration of the loop, unless reading is paused
            await until(connection.transport.is_reading)
            piece = whole[start : start + size]
            connection.get_buffer(-1)[: len(piece)] = piece
            connection.buffer_updated(len(piece))
            await asyncio.sleep(0)
        answers = await asyncio.wait_for(reader.read(), 30)
        await closed(writer)

    assert (answers.count(b"HTTP/1.1 200 "), answers.count(b"HTTP/1.1 400 ")) == (41, 20)
    assert answers.endswith(b'{"Live":true}')


@pytest.mark.slow
async def test_many_pipelined_requests_with_small_bodies_are_answered() -> None:
    body = gzip.compress(b"x" * 3000)
    put = request(SIGN, "Content-Encoding: gzip", f"Content-Length: {len(body)}") + body
    async with running(dev=False) as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write((put * 3 + LIVE) * 500 + LAST)
        answers = await asyncio.wait_for(reader.read(), 30)
        await closed(writer)

    assert (answers.count(b"HTTP/1.1 200 "), answers.count(b"HTTP/1.1 400 ")) == (501, 1500)


async def test_a_large_body_after_another_request_arrives() -> None:
    body = b'{"CSR": "' + b"x" * (500 * KIB) + b'"}'
    async with running(dev=False) as world:
        index = (await world.fetch("GET", "/v1/connect/ca/roots")).headers["X-Consul-Index"]
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(request(f"/v1/connect/ca/roots?index={index}&wait=10s", method="GET"))
        writer.write(request(SIGN, f"Content-Length: {len(body)}") + body + LAST)
        await until(lambda: world.node.blocked.count)
        await world.clock.advance(20.0)
        answers = await asyncio.wait_for(reader.read(), 30)
        await closed(writer)

    assert [answers.count(b"HTTP/1.1 %d " % status) for status in (200, 400)] == [2, 1]


# -- answers before the body


async def test_a_refused_client_that_keeps_sending_can_read_the_error() -> None:
    async with guarded() as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(request("/v1/agent/reload", "Content-Length: 50000000"))
        sent = 0
        try:
            for _ in range(50):
                writer.write(b"x" * 1000000)
                sent += 1
                await asyncio.wait_for(writer.drain(), 1)
        except TimeoutError, ConnectionError:
            pass
        answer = parsed(await asyncio.wait_for(reader.read(), 10))
        await closed(writer)

    assert (answer.status, answer.headers["Connection"]) == (403, "close")
    assert "lacks permission 'agent:write'" in answer.text
    assert sent < 50


async def test_a_client_that_expects_100_continue_is_refused_before_its_body() -> None:
    async with guarded() as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(request("/v1/agent/reload", "Expect: 100-continue", "Content-Length: 100"))
        answer = parsed(await asyncio.wait_for(reader.read(), 10))
        await closed(writer)

    assert (answer.status, answer.headers["Connection"]) == (403, "close")


async def test_a_connection_survives_a_small_unread_body() -> None:
    async with guarded(dev=False) as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(request("/v1/agent/reload", "Content-Length: 30000"))
        refused = await asyncio.wait_for(reader.readuntil(b"Permission denied"), HANG_LIMIT)
        writer.write(b"x" * 30000)
        writer.write(request("/v1/agent/reload", f"X-Consul-Token: {MASTER}", "Content-Length: 0") + LAST)
        answers = await asyncio.wait_for(reader.read(), 10)
        await closed(writer)

    assert b"Connection: close" not in refused
    assert answers.count(b"HTTP/1.1 200 ") == 2


async def test_the_time_of_a_client_runs_only_after_a_long_wait_has_ended() -> None:
    async with running() as world:
        await serve(world, idle_deadline=0.5)
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(request("/v1/connect/ca/roots?index=1000000&wait=1m", method="GET"))
        await until(lambda: world.node.blocked.count == 1)
        await asyncio.sleep(0.6)  # the deadline goes by the event loop
        await world.clock.advance(61)

        assert (await asyncio.wait_for(reader.read(), 20)).startswith(b"HTTP/1.1 200 ")
        await closed(writer)


# -- clients that do not read


@pytest.mark.slow
async def test_a_client_that_does_not_read_its_answer_is_disconnected() -> None:
    async with running() as world:
        await serve(world, idle_deadline=0.2)
        (served,) = world.server._entrances
        connection = socket.socket()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2048)
        connection.connect(world.server.addresses[0])
        connection.setblocking(False)
        numbers = count()
        ask = request("/openapi.json", method="GET")
        loop = asyncio.get_running_loop()

        async def ask_on() -> None:
            while True:
                next(numbers)
                await loop.sock_sendall(connection, ask)

        asking = asyncio.ensure_future(ask_on())
        await until(lambda: served.listening.count == 1)
        await until(lambda: served.listening.count == 0)
        asking.cancel()
        await asyncio.gather(asking, return_exceptions=True)
        connection.close()
        answered = await world.fetch("GET", "/v1/status/live")

    assert answered.status == 200
    assert world.node.requests["/openapi.json", "GET", 200] < next(numbers)


# -- request smuggling

AMBIGUOUS = {
    "both lengths": ["Content-Length: 5", "Transfer-Encoding: chunked"],
    "two lengths": ["Content-Length: 5", "Content-Length: 6"],
    "the same length twice": ["Content-Length: 5", "Content-Length: 5"],
    "a list of lengths": ["Content-Length: 5, 5"],
    "a signed length": ["Content-Length: +5"],
    "a negative length": ["Content-Length: -1"],
    "a length in hex": ["Content-Length: 0x5"],
    "a length with blanks": ["Content-Length: 5 5"],
    "a huge length": ["Content-Length: 99999999999999999999999"],
    "an empty length": ["Content-Length: "],
    "two encodings": ["Transfer-Encoding: chunked", "Transfer-Encoding: chunked"],
    "not chunked at the end": ["Transfer-Encoding: chunked, identity"],
    "an unknown encoding": ["Transfer-Encoding: xchunked"],
    "a quoted encoding": ['Transfer-Encoding: "chunked"'],
    "a blank before the colon": ["Transfer-Encoding : chunked"],
    "a folded line": ["X-A: b", " Transfer-Encoding: chunked"],
    "a bare return": ["X-A: b\rTransfer-Encoding: chunked"],
    "a zero byte": ["X-A: b\0c"],
    "two hosts": ["Host: y"],
}
HIDDEN = b"0\r\n\r\nGET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n"


@pytest.mark.quick(cases=7)
@pytest.mark.parametrize("lines", AMBIGUOUS.values(), ids=AMBIGUOUS)
async def test_an_ambiguous_request_is_refused(lines: list[str]) -> None:
    async with running() as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(request(SIGN, *lines) + HIDDEN)
        answers = await asyncio.wait_for(reader.read(), 10)
        await closed(writer)

    assert answers.split(b" ")[1] == b"400"
    assert answers.count(b"HTTP/1.") == 1
    assert not world.node.requests["/v1/status/leader", "GET", 200]


BROKEN_CHUNKS = {
    "an invalid size": b"zz\r\nhello\r\n0\r\n\r\n",
    "a signed size": b"+5\r\nhello\r\n0\r\n\r\n",
    "a size with 0x": b"0x5\r\nhello\r\n0\r\n\r\n",
    "a huge size": b"ffffffffffffffffff\r\nhello\r\n0\r\n\r\n",
    "more data than the size": b"3\r\nhello\r\n0\r\n\r\n",
    "a bare newline": b"5\nhello\n0\n\n",
    "a blank before the size": b" 5\r\nhello\r\n0\r\n\r\n",
}


@pytest.mark.quick(cases=7)
@pytest.mark.parametrize("late", [False, True], ids=["with its head", "late"])
@pytest.mark.parametrize("body", BROKEN_CHUNKS.values(), ids=BROKEN_CHUNKS)
async def test_a_body_with_invalid_chunks_is_refused(body: bytes, late: bool) -> None:
    async with running() as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(request(SIGN, *CHUNKED, *(["Expect: 100-continue"] if late else [])))
        if late:
            assert b" 100 " in await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), HANG_LIMIT)
        writer.write(body + b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n")
        answers = await asyncio.wait_for(reader.read(), 10)
        await closed(writer)

    assert answers.split(b" ")[1] == b"400"
    assert answers.count(b"HTTP/1.") == 1
    assert not world.node.requests["/v1/status/leader", "GET", 200]


@pytest.mark.parametrize(
    "first",
    [
        request("/v1/status/live", "Content-Length: 5", method="HEAD") + b"hello",
        request("/v1/status/live", "Content-Length: 5", method="GET") + b"hello",
        request("/v1/status/live", "Content-Length: 5", method="OPTIONS") + b"hello",
        request("/v1/nope", *CHUNKED, method="DELETE") + b"5\r\nhello\r\n0\r\nX-Trailer: x\r\n\r\n",
        request("/v1/status/live", "Connection: Upgrade", "Upgrade: websocket", method="GET"),
    ],
    ids=["HEAD", "GET", "OPTIONS", "DELETE", "websocket"],
)
async def test_an_ignored_body_does_not_become_the_next_request(first: bytes) -> None:
    async with running(dev=False) as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(first + LAST)
        answers = await asyncio.wait_for(reader.read(), 10)
        await closed(writer)

    assert answers.count(b"HTTP/1.1") == 2
    assert answers.endswith(b'{"Live":true}')
