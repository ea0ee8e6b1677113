"""During an overload, a server refuses new leaves and answers everything else."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

from caserver.common.text.fields import Secret
from caserver.server.acl.permissions import Caller
from caserver.server.node.overload import FULL, PLACES
from tests.testkit.api.acl_world import MASTER, guarded, secret_of
from tests.testkit.api.world import Response, World, closed, parsed
from tests.testkit.rigs.leaf_rig import overload
from tests.testkit.waiting import HANG_LIMIT

LEAF = "/v1/agent/connect/ca/leaf/"
SIGN = "/v1/connect/ca/sign"
ROOTS = "/v1/connect/ca/roots"


@dataclass
class Client:
    """A client with one connection."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def ask(self, line: str, token: str = MASTER, *headers: str) -> Response:
        """Send the head of a request and return the answer."""
        lines = [f"{line} HTTP/1.1", "Host: localhost", f"X-Consul-Token: {token}", *headers, "", ""]
        self.writer.write("\r\n".join(lines).encode())
        head = await asyncio.wait_for(self.reader.readuntil(b"\r\n\r\n"), HANG_LIMIT)
        length = int(parsed(head).headers["Content-Length"])
        return parsed(head + await self.reader.readexactly(length))

    async def leaves(self, *services: str, token: str = MASTER) -> list[int]:
        """Request leaves and return the statuses."""
        return [(await self.ask(f"GET {LEAF}{service}", token)).status for service in services]


@asynccontextmanager
async def connected(world: World) -> AsyncIterator[Client]:
    reader, writer = await asyncio.open_connection(*world.server.addresses[0])
    try:
        yield Client(reader, writer)
    finally:
        await closed(writer)


def overloaded(world: World) -> str:
    """Let the management token want too many leaves for too long; return its name as a caller."""
    greedy = world.node.overload.name_of(Caller(Secret(MASTER)))
    overload(world.node.overload, world.clock, greedy, 2 * FULL)
    return greedy


async def test_new_leaves_are_refused_until_the_overload_ends() -> None:
    async with guarded() as world, connected(world) as client:
        greedy = overloaded(world)
        refused = await client.ask(f"GET {LEAF}a")
        during = await client.leaves("b", "c", "d")
        for _ in range(2 * FULL):
            world.node.overload.leave(greedy)
        after = await client.leaves("b", "c", "d")

    assert (refused.status, refused.headers["Retry-After"]) == (429, "1")
    assert (during, after) == ([429] * 3, [200] * 3)
    assert world.node.requests[LEAF, "GET", 429] == 4


async def test_a_client_behind_a_refused_fleet_is_told_to_return_later() -> None:
    async with guarded() as world, connected(world) as client:
        overloaded(world)
        last = [world.node.overload.retry_after(f"host {number}") for number in range(50)][-1]
        refused = await client.ask(f"GET {LEAF}a")

    assert (refused.status, refused.headers["Retry-After"]) == (429, str(last))
    assert last > 1


async def test_cached_leaves_and_roots_are_served_during_an_overload() -> None:
    async with guarded() as world, connected(world) as client:
        before = await client.leaves("cached")
        overloaded(world)
        during = await client.leaves("a", "cached", "b", "cached", "c%61ched", "c")
        roots = await client.ask(f"GET {ROOTS}")

    assert (before, during, roots.status) == ([200], [429, 200, 429, 200, 200, 429], 200)


async def test_a_caller_below_its_share_gets_a_leaf_during_an_overload() -> None:
    async with guarded() as world, connected(world) as client:
        modest = await secret_of(world, 'service_prefix "" { policy = "write" }')
        greedy = overloaded(world)
        for _ in range(2 * FULL - PLACES):
            world.node.overload.leave(greedy)
        statuses = [*await client.leaves("a", "b"), *await client.leaves("c", "d", token=modest)]

    assert statuses == [429, 429, 200, 200]


async def test_a_csr_is_refused_before_its_body_is_read() -> None:
    async with guarded() as world, connected(world) as client:
        overloaded(world)
        refused = await client.ask(f"PUT {SIGN}", MASTER, "Content-Length: 5")
        client.writer.write(b"later")
        roots = await client.ask(f"GET {ROOTS}")

    assert (refused.status, roots.status) == (429, 200)
