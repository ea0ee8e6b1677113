"""A client that keeps reading a cached leaf needs few receipts, and still counts as in contact."""

import pytest
import pytest_asyncio

from caserver.server.holders.recent_readers import LASTS
from caserver.server.holders.records import UPDATE_AT_REST
from tests.testkit.api.acl_world import get, made_token, put
from tests.testkit.api.led_fleet import QUIET, led_fleet
from tests.testkit.api.revoking import read
from tests.testkit.rigs.receipts import record_leaves

LEAF = "/v1/agent/connect/ca/leaf/web"


class Reader:
    def __init__(self, fleet, token):
        self.fleet, self.world, self._token = fleet, fleet.world, token
        self.receipts = fleet.world.node.receipts
        self.holder = f"token {token['AccessorID']} at 127.0.0.1"

    async def is_noted(self, query="", path=LEAF):
        """Read the leaf, and return whether that has caused a record."""
        before = self.receipts.number
        read(await get(self.world, path + query, self._token["SecretID"]))
        return self.receipts.number > before

    async def rotate(self):
        """Rotate, and let the cache follow."""
        read(await put(self.world, "/v1/connect/ca/rotate"))
        await self.world.clock.advance(60)
        assert await self.is_noted()

    async def listed(self):
        census = await self.receipts.census(self.fleet.state, always=True)
        return self.holder in [each.name for each in census.holdings]


async def reader_of(fleet):
    return Reader(
        fleet, await made_token(fleet.world, ServiceIdentities=[{"ServiceName": "web"}, {"ServiceName": "db"}])
    )


@pytest_asyncio.fixture
async def reader():
    async with led_fleet() as fleet:
        found = await reader_of(fleet)
        assert await found.is_noted()
        yield found


@pytest.mark.parametrize(("has_two_roots", "interval"), [(False, UPDATE_AT_REST), (True, LASTS)])
async def test_the_last_contact_follows_the_reads_with_few_receipts(reader, has_two_roots, interval):
    if has_two_roots:
        await reader.rotate()
    clock = reader.world.clock
    clock.jump(interval - 1)
    assert not await reader.is_noted()

    clock.jump(LASTS)

    assert [await reader.is_noted(), await reader.is_noted()] == [True, False]
    latest = max(each.at for each in reader.receipts.of_holder(reader.holder))
    assert latest == pytest.approx(clock.now().timestamp(), abs=0.5)


async def test_each_reader_is_noted_again(reader):
    other = await reader_of(reader.fleet)
    await reader.rotate()
    await other.is_noted()
    reader.world.clock.jump(LASTS)

    assert [await reader.is_noted(), await other.is_noted()] == [True, True]


async def test_a_second_leaf_of_a_reader_gets_its_own_receipt(reader):
    path = LEAF.replace("web", "db")
    await (await reader_of(reader.fleet)).is_noted(path=path)

    assert await reader.is_noted(path=path)


async def test_each_token_and_name_gets_its_own_receipt(reader):
    other = await reader_of(reader.fleet)

    assert [await other.is_noted(), await reader.is_noted("?holder=a"), await reader.is_noted("?holder=b")] == [
        True
    ] * 3
    assert (await get(reader.world, f"{LEAF}?holder=not%20valid")).status == 400


async def test_each_read_of_a_leaf_under_a_former_root_is_noted(reader):
    read(await put(reader.world, "/v1/connect/ca/rotate"))

    assert [await reader.is_noted() for _ in range(3)] == [True] * 3


async def test_a_read_outweighs_an_old_leaf_from_another_server_at_once(reader):
    (old,) = record_leaves(reader.world, "web")
    await reader.rotate()
    reader.receipts.note(old, reader.holder, cached=True)
    assert (await reader.fleet.survey())["HoldersBehind"] == 1

    assert await reader.is_noted()
    assert (await reader.fleet.survey())["HoldersBehind"] == 0


async def test_a_read_after_the_release_of_the_leaf_is_noted_at_once(reader):
    reader.receipts.release(reader.receipts.of_holder(reader.holder))

    assert await reader.is_noted()


@pytest.mark.parametrize("lag", [0, 5], ids=["same clock", "a clock behind the leader's"])
async def test_a_read_ends_a_dismissal_at_once(reader, lag):
    await reader.fleet.pass_time(QUIET)
    await reader.is_noted()
    read(await reader.fleet.dismiss(name=reader.holder))
    assert not await reader.listed()
    reader.world.clock.set_wall(-lag)

    assert await reader.is_noted()
    assert await reader.listed()


async def test_the_dismissal_of_another_holder_causes_one_receipt(reader):
    other = await reader_of(reader.fleet)
    await other.is_noted()
    await reader.fleet.pass_time(QUIET)
    read(await reader.fleet.dismiss(name=other.holder))
    noted = []
    for _ in range(3):
        reader.world.clock.jump(LASTS)
        noted.append(await reader.is_noted())

    assert noted == [True, False, False]


async def test_a_read_ends_a_skip_at_once(reader):
    fleet = reader.fleet
    await fleet.checked("stolen")
    await fleet.finish(host="stolen", settle="500s")
    await reader.world.clock.advance(60)
    await reader.is_noted()
    await fleet.finish("skip-away")
    assert fleet.state.revocation.job.skipped

    assert await reader.is_noted()


async def test_a_server_without_a_leader_notes_each_read():
    async with led_fleet(dev=False, leader="n2") as fleet:
        reader = await reader_of(fleet)
        await reader.is_noted()
        fleet.world.log.step_down()

        assert [await reader.is_noted() for _ in range(2)] == [True] * 2
