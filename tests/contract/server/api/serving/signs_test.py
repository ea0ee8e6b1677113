"""A sign of life stands for an answer: it comes only while the leader confirms that the answer would be the same."""

import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager
from email.utils import parsedate_to_datetime

import pytest
import pytest_asyncio

from tests.testkit.api.acl_world import MASTER, guarded
from tests.testkit.api.connections import serve
from tests.testkit.api.world import World, closed, parsed
from tests.testkit.waiting import HANG_LIMIT

ROOTS, OPTIONS = "/v1/connect/ca/roots", "close, caserver-signs"


@pytest_asyncio.fixture
async def world():
    async with guarded(dev=False, node="n1", leader="n2") as found:
        yield found


async def query(world: World, parameters: str = "wait=25s&longest=10m") -> str:
    last = (await world.fetch("GET", ROOTS)).headers
    return f"{ROOTS}?index={last['X-Consul-Index']}&digest={last['X-Caserver-Digest']}&{parameters}"


@asynccontextmanager
async def waiting(world: World, path: str, options: str = OPTIONS, version: str = "1.1"):
    """Send a query, and wait until it blocks."""
    count = world.node.blocked.count
    reader, writer = await asyncio.open_connection(*world.server.addresses[0], local_addr=(f"127.0.0.{1 + count}", 0))
    writer.write(f"GET {path} HTTP/{version}\r\nHost: localhost\r\nConnection: {options}\r\n\r\n".encode())
    try:
        while world.node.blocked.count == count:
            await world.fetch("GET", "/v1/status/live")
        yield reader
    finally:
        await closed(writer)


async def head(reader: asyncio.StreamReader):
    return parsed(await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), HANG_LIMIT))


async def statuses(reader: asyncio.StreamReader) -> list[int]:
    found = [(await head(reader)).status]
    return found + await statuses(reader) if found == [100] else found


async def test_signs_carry_the_time_until_the_longest_wait_is_over(world: World) -> None:
    async with waiting(world, await query(world, "wait=25s&longest=60s")) as reader:
        began = world.clock.now()
        await world.clock.advance(61)
        heads = [await head(reader) for _ in range(3)]

    assert [each.status for each in heads] == [100, 100, 200]
    times = [(parsedate_to_datetime(each.headers["Date"]) - began).total_seconds() for each in heads[:2]]
    assert times == pytest.approx([25, 50], abs=1.5)


@pytest.mark.slow
async def test_no_query_waits_longer_than_half_an_hour(world: World) -> None:
    async with waiting(world, await query(world, "wait=12m&longest=10h")) as reader:
        await world.clock.advance(1801)

        assert await statuses(reader) == [100, 100, 200]


async def test_the_signs_end_when_the_token_expires(world: World) -> None:
    created = await world.fetch("PUT", f"/v1/acl/token?token={MASTER}", body=b'{"ExpirationTTL": "60s"}')
    token = json.loads(created.body)["SecretID"]

    async with waiting(world, await query(world, f"wait=25s&longest=10m&token={token}")) as reader:
        await world.clock.advance(601)

        assert await statuses(reader) == [100, 100, 200]


async def test_a_change_of_the_roots_ends_the_wait_at_once(world: World) -> None:
    async with waiting(world, await query(world)) as reader:
        await world.clock.advance(30)
        await world.fetch("PUT", f"/v1/connect/ca/rotate?token={MASTER}")

        assert await statuses(reader) == [100, 200]


async def test_a_changed_grant_ends_the_wait_only_in_place_of_the_next_sign(world: World) -> None:
    async with waiting(world, await query(world)) as reader:
        await world.clock.advance(30)
        granted = await world.fetch("PUT", f"/v1/connect/ca/service/web?token={MASTER}", body=b'{"TTL": "2h"}')
        await world.clock.advance(15)
        assert (granted.status, world.node.blocked.count) == (200, 1)

        await world.clock.advance(10)
        assert (await head(reader)).status == 100
        assert "X-Caserver-Grants" in (await head(reader)).headers


@pytest.mark.parametrize("reporter", ["", "0" * 16])
async def test_an_agent_with_an_invalid_token_is_asked_for_a_report_in_place_of_a_sign(world: World, reporter) -> None:
    usual = (await world.fetch("GET", ROOTS)).headers["X-Caserver-Reports"]
    path = await query(world, f"wait=25s&longest=60s&reporter={reporter}&token=expired")
    async with waiting(world, path) as reader:
        await world.clock.advance(26)
        first = await head(reader)

    assert first.status == (200 if reporter else 100)
    if reporter:  # with a digest, the signs of the next query would repeat this answer
        assert (first.headers["X-Caserver-Reports"] != usual, "X-Caserver-Digest" in first.headers) == (True, False)


async def test_new_leaves_do_not_change_the_digest(world: World) -> None:
    before = await query(world)
    assert (await world.fetch("GET", f"/v1/agent/connect/ca/leaf/web?token={MASTER}")).status == 200

    assert await query(world) == before


@pytest.mark.parametrize("isolated_at", [0.0, 24.6])
async def test_an_isolated_server_sends_an_error_and_no_sign(world: World, isolated_at: float) -> None:
    async with waiting(world, await query(world)) as reader:
        await world.clock.advance(isolated_at)
        del world.hop.servers["n2"]
        await world.clock.advance(35)

        (status,) = await statuses(reader)
        assert status >= 500


@pytest.mark.parametrize(
    ("parameters", "options", "version"),
    [
        ("wait=25s", "close", "1.1"),  # a proxy has removed the option
        ("wait=25s", OPTIONS, "1.0"),
        ("wait=25s&stale", OPTIONS, "1.1"),
        ("wait=25s&consistent", OPTIONS, "1.1"),
        ("wait=1s", OPTIONS, "1.1"),
    ],
)
async def test_any_other_query_is_a_poll(world: World, parameters: str, options: str, version: str) -> None:
    async with waiting(world, await query(world, f"{parameters}&longest=10m"), options, version) as reader:
        await world.clock.advance(26)

        assert await statuses(reader) == [200]


@pytest.mark.slow
async def test_queries_share_the_confirmation_of_their_signs(world: World) -> None:
    async def questions(count: int) -> int:
        if count:
            async with waiting(world, await query(world, f"wait=25s&longest={600 - count}s")) as reader:
                found = await questions(count - 1)
                assert (await head(reader)).status == 100
                return found
        before = world.hop.sent
        await world.clock.advance(26)
        return world.hop.sent - before

    assert await questions(30) <= 26 + 1  # a waiting server asks once in a second anyway


async def test_queries_of_different_seconds_get_their_signs_together_and_never_late(world: World) -> None:
    await world.clock.advance(-world.clock.monotonic() % 5)
    began = world.clock.now()
    async with AsyncExitStack() as stack:
        readers = []
        for _ in range(6):
            readers.append(await stack.enter_async_context(waiting(world, await query(world))))
            await world.clock.advance(1)
        await world.clock.advance(25)
        dates = [parsedate_to_datetime((await head(each)).headers["Date"]) for each in readers]

    assert [(each - began).total_seconds() for each in dates] == pytest.approx([25] * 5 + [30], abs=0.99)


@pytest.mark.slow
async def test_each_of_many_queries_gets_a_sign_only_for_its_own_digest(world: World) -> None:
    path = await query(world)
    outdated, with_list = path.replace("digest=", "digest=0"), f"{path}&servers={world.log.leadership.list_index}"
    paths = [outdated, with_list, *[path] * 220, outdated, with_list]
    async with AsyncExitStack() as stack:
        readers = [await stack.enter_async_context(waiting(world, each)) for each in paths]
        await world.clock.advance(26)

        assert [(await head(each)).status for each in readers] == [200, 200, *[100] * 220, 200, 200]


async def test_a_connection_that_had_signs_is_closed_when_it_idles(world: World) -> None:
    await serve(world, idle_deadline=0.5)
    async with waiting(world, await query(world, "wait=25s&longest=30s"), "caserver-signs") as reader:
        await world.clock.advance(31)

        assert (await statuses(reader))[-2:] == [100, 200]
        assert b"Roots" in await asyncio.wait_for(reader.read(), 10)


async def test_a_client_that_leaves_costs_nothing_more(world: World) -> None:
    async with waiting(world, await query(world)):
        await world.clock.advance(30)
    while world.node.blocked.count:
        await world.fetch("GET", "/v1/status/live")
    before = world.hop.sent
    await world.clock.advance(60)

    assert world.hop.sent == before


async def test_a_server_that_shuts_down_closes_the_connection(world: World) -> None:
    async with waiting(world, await query(world)) as reader:
        await world.server.close()

        assert await asyncio.wait_for(reader.read(), 10) == b""


async def test_a_wrong_duration_is_named(world: World) -> None:
    answer = await world.fetch("GET", await query(world, "longest=soon"))

    assert (answer.status, answer.body) == (400, b'Invalid longest value "soon"; use a duration such as 10m')
