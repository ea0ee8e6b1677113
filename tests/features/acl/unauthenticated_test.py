"""With ACLs on, unauthenticated clients change nothing and do not slow down others."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from caserver.server.api.http.pace import BURST
from caserver.server.api.serving.server import ApiServer, Listener
from caserver.server.state.machine.codec import encode_state
from tests.testkit.api.acl_world import MASTER, UNKNOWN, guarded
from tests.testkit.api.permissions import LINES
from tests.testkit.api.world import Response, World, closed, parsed, running
from tests.testkit.waiting import HANG_LIMIT

ROOTS = "/v1/connect/ca/roots"
SIGN = "/v1/connect/ca/sign"


@pytest_asyncio.fixture
async def world() -> AsyncIterator[World]:
    async with guarded() as found:
        yield found


async def serve_at(world: World, unauthenticated_per_second: float) -> None:
    """Replace the server by one with a rate limit for unauthenticated requests."""
    await world.server.close()
    world.server = ApiServer(
        world.node, [Listener("127.0.0.1", 0)], unauthenticated_per_second=unauthenticated_per_second
    )
    await world.server.start()


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("token", ["", UNKNOWN], ids=["none", "unknown"])
async def test_no_unauthenticated_call_changes_anything(world: World, token: str) -> None:
    before = b"".join(encode_state(world.log.state))
    for (method, path), line in LINES.items():
        body = b"" if line.body is None else json.dumps(line.body).encode()
        await world.fetch(method, line.path or path, {"X-Consul-Token": token} if token else {}, body)

        assert b"".join(encode_state(world.log.state)) == before, f"{method} {path}"
    assert world.reloads.count == 0


async def test_only_unauthenticated_requests_wait(world: World) -> None:
    await serve_at(world, 10.0)
    requests = [asyncio.ensure_future(world.fetch("GET", ROOTS)) for _ in range(BURST)]
    assert {each.status for each in await asyncio.gather(*requests)} == {200}
    late = [asyncio.ensure_future(world.fetch("GET", path)) for path in (ROOTS, "/v1/nope", ROOTS + "?index=x")]

    for headers, query in (
        ({"X-Consul-Token": MASTER}, ""),
        ({"Authorization": f"Bearer {MASTER}"}, ""),
        ({}, f"?token={MASTER}"),
    ):
        answered = await world.fetch("GET", "/v1/connect/ca/configuration" + query, headers)
        assert answered.status == 200
    assert not any(each.done() for each in late)
    while not all(each.done() for each in late):
        await world.clock.advance(0.1)
        await asyncio.sleep(0.001)

    assert sorted(each.result().status for each in late) == [200, 400, 404]


async def test_without_acls_no_request_waits() -> None:
    async with running() as world:
        await serve_at(world, 0.001)
        answers = [await world.fetch("GET", ROOTS) for _ in range(2 * BURST)]

    assert {each.status for each in answers} == {200}


async def test_a_closing_server_cancels_waiting_requests(world: World) -> None:
    await serve_at(world, 0.001)
    waiting = [asyncio.ensure_future(world.fetch("GET", ROOTS)) for _ in range(BURST + 3)]
    done, late = set[asyncio.Task[Response]](), set(waiting)
    while len(done) < BURST:
        done, late = await asyncio.wait(waiting, timeout=0.01)
    await world.server.close()

    for each in late:
        with pytest.raises((IndexError, ConnectionError)):  # closed without an answer
            await each


@pytest.mark.quick(cases=7)
@pytest.mark.parametrize("node", ["n1", "n2"], ids=["leader", "follower"])
@pytest.mark.parametrize(
    ("method", "path"), [each for each, line in LINES.items() if ":" in line.needs and each[0] != "GET"]
)
async def test_a_refused_request_needs_no_body(node: str, method: str, path: str) -> None:
    async with guarded(dev=False, node=node, leader="n1") as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        head = f"{method} {path} HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 60000\r\n\r\n"
        writer.write(head.encode())
        answered = parsed(await asyncio.wait_for(reader.readuntil(b"Permission denied"), HANG_LIMIT))
        await closed(writer)

    assert answered.status == 403


async def test_the_permission_is_checked_before_the_body(world: World) -> None:
    for path in ("/v1/connect/ca/configuration", SIGN, "/v1/acl/token", "/v1/acl/policy"):
        for token, text in (("", "Permission denied"), (UNKNOWN, "ACL not found")):
            answered = await world.fetch("PUT", path, {"X-Consul-Token": token} if token else {}, b"{")

            assert (answered.status, answered.text.partition(":")[0]) == (403, text), path
