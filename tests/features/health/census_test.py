"""The route starts no census, and still shows the present faults of holders."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from caserver.health.ready_codes import GRACE
from caserver.server.daemon.supervision import Supervisor
from caserver.server.holders.census_keeper import CensusKeeper
from caserver.server.node.survey import REFRESH, Surveyor
from tests.features.health.site import site_of
from tests.testkit.api.acl_world import get, put
from tests.testkit.api.revoking import read
from tests.testkit.doubles.fakes import settle


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("query", ["", "?try&details"])
async def test_the_route_starts_no_census_during_a_rotation(site, query):
    await site.fleet.agent("web-1")
    await put(site.world, "/v1/connect/ca/rotate")
    await settle()
    before = site.world.node.surveyor.taken

    assert "HoldersNotCounted" not in str(await site.checks(query))
    assert site.world.node.surveyor.taken == before


async def test_a_count_for_former_roots_is_no_evidence():
    async with site_of(age=100, surveys=False) as site:
        assert (await site.checks())["Verdict"] == "unknown"
        await site.run("status")
        assert await site.of_route() == {}

        await put(site.world, "/v1/connect/ca/rotate")

        assert await site.of_route() == {"HoldersNotCounted": "pending"}


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize("words", ["status", "doctor", "connect ca doctor"])
async def test_a_command_does_not_wait_for_the_count_in_the_background(site, words):
    await site.world.clock.advance(100)
    agent = await site.fleet.agent("web-1")

    await agent.report(Obstacle="CommandFailed")

    assert (await site.of_command(words))["HolderFails"] == "failure"


async def test_an_idle_server_rarely_counts_its_holders():
    async with site_of(age=100) as site:
        await site.world.clock.advance(500)

        assert site.world.node.surveyor.taken == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "orders", [None, {"finish": ""}, {"hold": ""}], ids=["by a command", "by the leader", "on hold"]
)
async def test_the_route_starts_no_census_during_a_revocation(orders):
    async with site_of(age=100) as site:
        await site.fleet.agent("web-1")
        honest = await site.fleet.agent("web-2")
        read(await site.fleet.ask({"host": "web-1"}))
        if orders:
            read(await site.fleet.ask(orders))
        await honest.report(Obstacle="CommandFailed")
        await site.world.clock.advance(29)
        answers = []
        site.world.hop.alter_answer = lambda frame: answers.append(frame) or frame

        details = (await site.checks("?details"))["Details"]

        assert "CommandFailed" in str(details["Revocation"]["Blockers"])
        assert b"ReceiptPage" not in b"".join(answers)  # each census begins with an exchange of receipts
        await get(site.world, "/v1/connect/ca/holders")
        assert b"ReceiptPage" in b"".join(answers)


@pytest.mark.slow
@pytest.mark.parametrize("is_held", [False, True])
async def test_the_looks_of_a_waiting_leader_do_not_use_up_the_settle_time(is_held):
    async with site_of(age=100) as site:
        fleet = site.fleet
        await fleet.agent("web-1")
        await fleet.agent("web-2")
        read(await fleet.ask({"host": "web-1"} | ({"hold": ""} if is_held else {})))
        for _ in range(62):
            await fleet.pass_time(1)
        before = fleet.state.roots_index

        read(await fleet.ask({"finish": "", "settle": "20s"}))

        await fleet.pass_time(19)
        assert fleet.state.roots_index == before
        await fleet.pass_time(6)
        assert fleet.state.roots_index != before


async def test_a_rotation_during_a_census_causes_another_one():
    async with site_of(age=100, surveys=False) as site:
        rotated = asyncio.Event()
        async with surveying(site, rotated.wait) as surveyor:
            await put(site.world, "/v1/connect/ca/rotate")
            rotated.set()

            assert await surveyor.latest() is None
            await settle()
            assert await surveyor.latest() is not None


async def test_a_census_that_fails_ends_the_former_survey_but_not_the_server():
    errors = []

    async def fail():
        if errors:
            raise errors.pop()

    async with site_of(surveys=False) as site, surveying(site, fail) as surveyor:
        errors.append(RuntimeError("a bug"))
        while errors:
            await site.world.clock.advance(REFRESH)
        assert await surveyor.latest() is None

        await site.world.clock.advance(GRACE)

        assert await surveyor.latest() is not None


@asynccontextmanager
async def surveying(site, before_census):
    node = site.world.node

    async def census(state, *, always):
        await before_census()
        return await node.receipts.census(state, always=always)

    censuses = CensusKeeper(node.log, census=census, records=node.receipts, clock=node.clock)
    surveyor = Surveyor(node.log, node.receipts, censuses, node.clock)
    async with Supervisor().running("survey", surveyor.run):
        await settle()
        yield surveyor
