"""A blocking query ends with confirmed state or with an error, unless it may be stale."""

import asyncio

import pytest

from tests.testkit.api.acl_world import MASTER, guarded
from tests.testkit.api.world import Response, World, waiting

ROOTS, CACHED_ROOTS, LEAF = "/v1/connect/ca/roots", "/v1/agent/connect/ca/roots", "/v1/agent/connect/ca/leaf/web"
PATHS = [
    ROOTS,
    CACHED_ROOTS,
    LEAF,
    "/v1/connect/ca/status",
    "/v1/catalog/nodes",
    "/v1/health/node/n1",
    "/v1/acl/tokens",
]


def follower():
    return guarded(dev=False, node="n1", leader="n2")


async def query(world: World, path: str, options: str) -> str:
    """Return a query that waits for the next change."""
    path += f"?token={MASTER}"
    return f"{path}&index={(await world.fetch('GET', path)).headers['X-Consul-Index']}&{options}"


def sends_to_another_server(answer: Response) -> bool:
    return answer.status >= 500 and "Retry-After" not in answer.headers


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize("options", ["wait=5m", "wait=500ms", "wait=500ms&consistent"])
@pytest.mark.parametrize("path", PATHS)
async def test_an_isolated_server_ends_the_query(path: str, options: str) -> None:
    async with follower() as world:
        asked = await waiting(world, await query(world, path, options))
        del world.hop.servers["n2"]
        await world.clock.advance(9)

        assert sends_to_another_server(await asked)
        assert world.node.blocked.count == 0


async def test_a_new_holder_wakes_no_unconfirmed_status() -> None:
    async with follower() as world:
        await query(world, LEAF, "")
        await world.fetch("PUT", f"/v1/connect/ca/rotate?token={MASTER}")
        asked = await waiting(world, await query(world, "/v1/connect/ca/status", "wait=5m&consistent"))
        del world.hop.servers["n2"]
        await world.clock.advance(3)
        await query(world, LEAF, "")
        await world.clock.advance(15)

        assert sends_to_another_server(await asked)


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize("path", PATHS)
async def test_a_stale_query_needs_no_leader(path: str) -> None:
    async with follower() as world:
        asked = await waiting(world, await query(world, path, "wait=20s&stale"))
        del world.hop.servers["n2"]
        await world.clock.advance(20)

        assert (await asked).status == 200


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize("wait", [2, 20])
@pytest.mark.parametrize("path", PATHS)
async def test_an_election_does_not_fail_the_query(path: str, wait: int) -> None:
    async with follower() as world:
        asked = await waiting(world, await query(world, path, f"wait={wait}s"))
        world.log.step_down()
        await world.clock.advance(5)
        world.log.become_leader()
        await world.clock.advance(15)

        assert (await asked).status == 200


@pytest.mark.parametrize("path", [CACHED_ROOTS, LEAF])
async def test_without_a_leader_the_cache_serves_what_the_caller_does_not_have(path: str) -> None:
    async with follower() as world:
        await query(world, path, "")
        world.log.step_down()

        for options in ("", "&index=0", "&index=1"):
            assert (await world.fetch("GET", f"{path}?token={MASTER}{options}")).status == 200


async def test_queries_share_their_questions_to_the_leader() -> None:
    async with follower() as world:
        path = await query(world, ROOTS, "wait=5m")
        asked = asyncio.gather(*(world.fetch("GET", path) for _ in range(50)))
        while world.node.blocked.count < 50:
            await world.fetch("GET", "/v1/status/live")
        before = world.hop.sent
        await world.clock.advance(3)
        await world.fetch("PUT", f"/v1/connect/ca/rotate?token={MASTER}")

        assert {each.status for each in await asked} == {200}
        await world.clock.advance(20)
        assert world.hop.sent - before <= 6


@pytest.mark.parametrize("path", [ROOTS, CACHED_ROOTS])
async def test_a_query_for_roots_is_not_confirmed_before_its_wait(path: str) -> None:
    async with follower() as world:
        path = await query(world, path, "wait=500ms")
        before = world.hop.sent
        asked = await waiting(world, path)
        assert world.hop.sent == before

        await world.clock.advance(0.5)
        assert ((await asked).status, world.hop.sent) == (200, before + 1)


async def test_the_leader_announces_new_leaves_when_a_follower_reads() -> None:
    async with follower() as world:
        await query(world, LEAF, "")
        assert world.rafts["n2"].announced < world.log.state.index

        await query(world, ROOTS, "")
        assert world.rafts["n2"].announced == world.log.state.index
