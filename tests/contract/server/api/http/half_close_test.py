"""A client that closes its sending side, as netcat does, still gets its answers."""

from __future__ import annotations

import asyncio
import re

import pytest

from tests.testkit.api.connections import until
from tests.testkit.api.world import closed, running
from tests.testkit.waiting import HANG_LIMIT

ROOTS = b"GET /v1/connect/ca/roots HTTP/1.1\r\nHost: x\r\n\r\n"
LEAF = b"GET /v1/agent/connect/ca/leaf/web?index=0 HTTP/1.1\r\nHost: x\r\n\r\n"
WRITE = b"PUT /v1/connect/ca/deny?service=db HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}"
BLOCKING = b"GET /v1/connect/ca/roots?stale&index=1000000 HTTP/1.1\r\nHost: x\r\n\r\n"
CASES = {
    "nothing": (b"", []),
    "read": (ROOTS, [200]),
    "write": (WRITE, [200]),
    "pipelined": (LEAF + ROOTS + WRITE + ROOTS, [200] * 4),
    "half a head": (LEAF + ROOTS[:-2], [200]),
    "half a body": (WRITE[:-1], [400]),
    "blocking query": (BLOCKING, []),
    "encoded blocking query": (BLOCKING.replace(b"index", b"%69ndex"), []),
    "blocking query for a leaf": (LEAF.replace(b"index=0", b"index=1000000"), []),
    "blocking query for the status": (BLOCKING.replace(b"roots", b"status"), []),
    "old index": (BLOCKING.replace(b"1000000", b"1"), [200]),
    "old index of a leaf": (LEAF.replace(b"index=0", b"index=1"), [200]),
    "index without a meaning": (b"GET /v1/status/leader?index=1000000 HTTP/1.1\r\nHost: x\r\n\r\n", [200]),
    "pipelined blocking query": (LEAF + BLOCKING, [200]),
}


@pytest.mark.quick(cases=5)
@pytest.mark.parametrize(("sent", "statuses"), CASES.values(), ids=CASES)
async def test_requests_before_a_half_close_are_answered_unless_they_block(sent: bytes, statuses: list[int]) -> None:
    async with running(dev=False, node="n2") as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(sent)
        writer.write_eof()
        answers = await asyncio.wait_for(reader.read(), 10)
        await closed(writer)

    assert [int(each) for each in re.findall(rb"HTTP/1.1 (\d+) ", answers)] == statuses


@pytest.mark.parametrize("path", [b"connect/ca/roots", b"agent/connect/ca/leaf/web", b"catalog/nodes"])
async def test_a_half_close_ends_a_query_that_already_waits(path: bytes) -> None:
    async with running(dev=False, node="n2") as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(b"GET /v1/%b?%%69ndex=1000000 HTTP/1.1\r\nHost: x\r\n\r\n" % path)
        await until(lambda: world.node.blocked.count)
        writer.write_eof()
        assert await asyncio.wait_for(reader.read(), 10) == b""
        await until(lambda: not world.node.blocked.count)
        await closed(writer)


async def test_a_former_blocking_query_does_not_cost_later_answers() -> None:
    async with running(dev=False, node="n2") as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(BLOCKING.replace(b"stale", b"wait=1s"))
        await until(lambda: world.node.blocked.count)
        await world.clock.advance(2)
        await asyncio.wait_for(reader.readuntil(b"200 OK"), HANG_LIMIT)
        writer.write(LEAF)
        writer.write_eof()
        assert b"200 OK" in await asyncio.wait_for(reader.read(), 10)
        await closed(writer)
