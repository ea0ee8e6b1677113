"""Many idle connections do not keep clients out: new connections replace unauthenticated ones."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from caserver.server.api.serving.server import ApiServer, Listener
from tests.testkit.api.acl_world import MASTER, get, guarded, put
from tests.testkit.api.world import Response, World, closed, parsed, running
from tests.testkit.waiting import HANG_LIMIT

PLACES = 20
LIVE = "/v1/status/live"
ROOTS = "/v1/connect/ca/roots"
POLICIES = "/v1/acl/policies"


async def serve(world: World, **options: float) -> None:
    """Replace the server by one that accepts few connections."""
    await world.server.close()
    world.server = ApiServer(world.node, [Listener("127.0.0.1", 0)], connections=PLACES, **options)  # type: ignore[arg-type]
    await world.server.start()


def request(path: str, token: str = "") -> bytes:
    shown = f"X-Consul-Token: {token}\r\n" if token else ""
    return f"GET {path} HTTP/1.1\r\nHost: x\r\n{shown}\r\n".encode()


@contextmanager
def crowd(world: World, count: int, sent: bytes = b"") -> Iterator[None]:
    """``count`` connections, ten from each address, that send ``sent`` and stay."""
    with ExitStack() as stack:
        for number in range(count):
            connection = stack.enter_context(socket.socket())
            connection.bind((f"127.0.1.{1 + number // 10}", 0))
            connection.connect(world.server.addresses[0])
            connection.sendall(sent)
        yield


async def answer(reader: asyncio.StreamReader) -> Response:
    answered = parsed(await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), HANG_LIMIT))
    answered.body = await asyncio.wait_for(reader.readexactly(int(answered.headers["Content-Length"])), HANG_LIMIT)
    return answered


async def blocked(world: World, path: str, token: str = "") -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a connection with a running blocking query."""
    reader, writer = await asyncio.open_connection(*world.server.addresses[0])
    writer.write(request(path, token))
    index = (await answer(reader)).headers["X-Consul-Index"]
    writer.write(request(f"{path}?index={index}", token))
    async with asyncio.timeout(10):
        while not world.node.blocked.count:  # noqa: ASYNC110 - the count has no event to await
            await asyncio.sleep(0.001)
    return reader, writer


async def test_idle_connections_do_not_displace_a_client_with_a_valid_token() -> None:
    async with guarded() as world:
        await serve(world)
        reader, writer = await blocked(world, POLICIES, MASTER)
        with crowd(world, 15 * PLACES):
            answered = await get(world, POLICIES)
            await put(world, "/v1/acl/policy", {"Name": "fresh", "Rules": ""})
            changed = await answer(reader)
        await closed(writer)

    assert (answered.status, changed.status) == (200, 200)
    assert "fresh" in changed.text


async def test_unauthenticated_blocking_queries_do_not_keep_out_a_client_with_a_valid_token() -> None:
    async with guarded() as world:
        await serve(world)
        index = (await get(world, ROOTS)).headers["X-Consul-Index"]
        with crowd(world, 3 * PLACES, request(f"{ROOTS}?index={index}")):
            answered = await get(world, POLICIES)

    assert answered.status == 200


async def test_idle_connections_do_not_end_a_blocking_query_while_acls_are_off() -> None:
    async with running() as world:
        await serve(world)
        _, writer = await blocked(world, ROOTS)
        with crowd(world, 5 * PLACES), crowd(world, 5 * PLACES, request(LIVE)):
            answered = await world.fetch("GET", LIVE)
            waiting = world.node.blocked.count
        await closed(writer)

    assert (answered.status, waiting) == (200, 1)


async def test_a_connection_whose_first_request_is_late_is_closed() -> None:
    async with running() as world:
        await serve(world, opening_deadline=0.1)
        _, writer = await blocked(world, ROOTS)
        for begun in (b"", request(LIVE)[:-2]):
            late, late_writer = await asyncio.open_connection(*world.server.addresses[0])
            late_writer.write(begun)
            assert await asyncio.wait_for(late.read(), 10) == b""
            await closed(late_writer)
        waiting = world.node.blocked.count
        await closed(writer)

    assert waiting == 1
