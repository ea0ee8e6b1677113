"""One rule decides for how long a server keeps its census."""

import asyncio
from math import inf

import pytest

from caserver.server.holders.census import Census
from caserver.server.holders.census_keeper import PAUSES_AT_REST, CensusKeeper
from tests.testkit.api.acl_world import guarded, put
from tests.testkit.api.revoking import read
from tests.testkit.doubles.fakes import settle

LARGE = 50_000  # receipts
PAUSE = 5  # seconds, with so many
LASTS = 600


class Server:
    """A server whose census only claims a size."""

    def __init__(self, world):
        self.world = world
        self.receipts = LARGE
        self.presence_lasts = inf
        self.may_end = asyncio.Event()
        self.may_end.set()
        node = world.node
        self.keeper = CensusKeeper(node.log, census=self._census, records=node.receipts, clock=node.clock)

    async def _census(self, _state, *, always):
        assert always
        number = self.world.node.receipts.number
        await self.may_end.wait()
        return Census(number=number, receipts=self.receipts, presence_lasts=self.presence_lasts)

    async def kept_for(self, event, lasts):
        """Take a census, let the event happen, and return the seconds until the next census."""
        first = await self.keeper.fresh(self.keeper.taken)
        await event(self.world)
        seconds = 0
        while await self.keeper.recent(self.keeper.taken, lasts=lasts) is first:
            self.world.clock.jump(1)
            seconds += 1
        return seconds


@pytest.fixture
async def server():
    async with guarded() as world:
        yield Server(world)


async def nothing(_world):
    pass


async def contact(world):
    world.node.receipts.presence.begin("address 192.0.2.1", "c" * 16)


async def new_token(world):
    read(await put(world, "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]}))


async def rotation(world):
    read(await put(world, "/v1/connect/ca/rotate"))


async def election(world):
    world.leader_log.become_leader()


@pytest.mark.parametrize(
    ("event", "lasts", "seconds"),
    [
        (nothing, LASTS, LASTS),
        (nothing, 0, PAUSE),
        (contact, LASTS, PAUSES_AT_REST * PAUSE),
        (contact, 0, PAUSE),
        (new_token, LASTS, PAUSES_AT_REST * PAUSE),
        (rotation, LASTS, 0),
        (election, LASTS, 0),
    ],
)
async def test_the_age_of_a_large_census(server, event, lasts, seconds):
    assert await server.kept_for(event, lasts) == seconds


@pytest.mark.parametrize(("event", "lasts", "seconds"), [(nothing, LASTS, LASTS), (nothing, 0, 0), (contact, LASTS, 0)])
async def test_a_small_census_has_no_pause(server, event, lasts, seconds):
    server.receipts = 100

    assert await server.kept_for(event, lasts) == seconds


async def test_a_census_ends_when_time_may_change_a_presence(server):
    server.presence_lasts = 12

    assert await server.kept_for(nothing, LASTS) == 12


async def test_callers_share_a_fresh_census_only_if_it_began_after_their_request(server):
    keeper = server.keeper
    server.may_end.clear()
    early = asyncio.ensure_future(keeper.fresh(keeper.taken))
    await settle()
    late = [asyncio.ensure_future(keeper.fresh(keeper.taken)) for _ in range(3)]
    await settle()
    server.may_end.set()

    assert [kept.serial for kept in await asyncio.gather(early, *late)] == [1, 2, 2, 2]


async def test_a_census_from_before_a_rotation_is_not_fresh(server):
    await server.keeper.fresh(0)
    await rotation(server.world)

    assert (await server.keeper.fresh(0)).state.roots_index == server.world.log.state.roots_index


async def revocation(world):
    await new_token(world)
    read(await put(world, "/v1/connect/ca/revoke?service=web"))


async def shortening(world):
    former = next(root.id for root in world.log.state.roots if not root.active)
    read(await put(world, f"/v1/connect/ca/withdraw?shorten&root={former}"))


@pytest.mark.parametrize(
    ("event", "is_kept"), [(shortening, True), (rotation, False), (election, False), (revocation, False)]
)
async def test_a_revocation_keeps_its_census_only_across_its_later_steps(server, event, is_kept):
    keeper = server.keeper
    await rotation(server.world)
    first = await keeper.fresh(0)
    await event(server.world)

    assert (await keeper.for_revocation(keeper.taken) is first) == is_kept
    assert (await keeper.recent(keeper.taken) is first) is False
