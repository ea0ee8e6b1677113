"""Requests of one client do not harm others, and leave nothing behind."""

from __future__ import annotations

import asyncio
import gc
import ssl
import weakref
from pathlib import Path

import pytest

from caserver.server.api.serving.server import ApiServer, Listener
from tests.testkit.api.connections import over_tls
from tests.testkit.api.world import World, closed, running, waiting
from tests.testkit.builders.web_certs import WebCA, client_context
from tests.testkit.doubles.fakes import settle
from tests.testkit.waiting import until

ROOTS = b"GET /v1/connect/ca/roots HTTP/1.1\r\nHost: x\r\n\r\n"
RELOAD = b"PUT /v1/agent/reload HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n"
INVALID_HOST = b"GET http://[ HTTP/1.1\r\nHost: x\r\n\r\n"


async def send(world: World, raw: bytes) -> bytes:
    """Send bytes on a new connection, and return what arrives within half a second."""
    reader, writer = await asyncio.open_connection(*world.server.addresses[0])
    writer.write(raw)
    answers = b""
    try:
        async with asyncio.timeout(0.5):
            while part := await reader.read(65536):
                answers += part
    except TimeoutError:
        pass
    await closed(writer)
    return answers


@pytest.mark.parametrize("before", [b"", RELOAD, ROOTS], ids=["alone", "after a write", "after a read"])
async def test_a_target_with_an_invalid_host_is_refused(before: bytes) -> None:
    async with running(dev=False) as world:
        answers = await send(world, before + INVALID_HOST)
        assert answers.count(b" 400 Bad Request\r\n") == 1
        assert world.server._responder._running == 0


async def test_an_invalid_request_does_not_take_the_answers_of_other_clients() -> None:
    async with running(dev=False, node="n1", leader="n2") as world:
        answers = await asyncio.gather(send(world, ROOTS + INVALID_HOST), *(send(world, ROOTS) for _ in range(5)))
    assert all(each.startswith(b"HTTP/1.1 200 ") for each in answers)


async def test_requests_after_the_last_one_are_ignored() -> None:
    last = ROOTS.replace(b"Host", b"Connection: close\r\nHost")
    async with running(dev=False) as world:
        answers = await send(world, last + ROOTS * 20 + RELOAD)
        assert sum(world.node.requests.values()) == 1
        assert world.server._responder._running == 0
    assert answers.count(b"HTTP/1.1 200 ") == 1


async def test_a_tls_client_that_leaves_while_reading_is_paused_leaves_nothing_behind(tmp_path: Path) -> None:
    ca = WebCA(tmp_path)
    pair = ca.issue("server")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    async with running(dev=False) as world:
        await world.server.close()
        world.server = ApiServer(world.node, [Listener("127.0.0.1", 0, context)], idle_deadline=0.2)
        await world.server.start()
        blocking = b"GET /v1/connect/ca/roots?index=%d&wait=1s HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
        _, writer = await asyncio.open_connection(
            *world.server.addresses[0], ssl=client_context(ca.file), server_hostname="localhost"
        )
        writer.write(blocking % world.log.state.roots_index + b"x" * 40000)
        await asyncio.sleep(0.1)
        writer.transport.abort()
        await asyncio.sleep(0.1)
        await world.clock.advance(2.0)
        await asyncio.sleep(1.0)
        assert not world.server._front.connections


@pytest.mark.parametrize("query", [b"", b"?index=1000000"], ids=["read", "blocking query"])
async def test_a_closed_tls_connection_does_not_wait_for_the_garbage_collector(tmp_path: Path, query: bytes) -> None:
    async with running(dev=False) as world:
        reader, writer = await over_tls(world, tmp_path)
        writer.write(ROOTS + ROOTS.replace(b"roots", b"roots" + query))
        await reader.readuntil(b"\r\n\r\n")
        await until(lambda: world.node.blocked.count == bool(query))
        (connection,) = map(weakref.ref, world.server._front.connections)
        tls = weakref.ref(connection().transport.get_extra_info("ssl_object"))
        gc.disable()
        try:
            await closed(writer)
            await until(lambda: not (world.server._front.connections or world.node.blocked.count))
            await settle()

            assert (connection(), tls()) == (None, None)
        finally:
            gc.enable()


@pytest.mark.parametrize("query", ["", "?index=1000000"], ids=["read", "blocking query"])
async def test_a_bug_while_the_leader_is_asked_is_answered(query: str) -> None:
    def fail() -> None:
        raise LookupError("a defect")

    async with running(dev=False, node="n1", leader="n2") as world:
        world.hop.before = fail
        if query:
            asked = await waiting(world, f"/v1/connect/ca/roots{query}")
            await world.clock.advance(1)
        answered = await (asked if query else world.fetch("GET", "/v1/connect/ca/roots"))
        assert world.server._responder._running == 0

    assert answered.status == 500
