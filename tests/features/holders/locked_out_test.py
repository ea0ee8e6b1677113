"""An agent that calls without a valid token still runs, so ``-skip-away`` must not cut it off."""

import asyncio

import pytest

from caserver.server.holders.attendance import LINGER, WITHOUT_TOKEN
from caserver.server.holders.reported import GRACE
from tests.testkit.api import checked_fleet
from tests.testkit.api.led_fleet import QUIET, names
from tests.testkit.api.revoking import read
from tests.testkit.api.world import waiting

fleet = checked_fleet.fleet

REPORTER = "c" * 16
FAILING = [("host web-1", "NoToken")]


async def knock(fleet, reporter=REPORTER, more="&token=expired"):
    return await waiting(fleet.world, f"/v1/connect/ca/roots?index=9999&wait=600s&reporter={reporter}{more}")


async def locked_out(fleet, **last_report):
    web = await fleet.checked("web-1", reporter=REPORTER)
    await web.report(**last_report)
    await fleet.stop(web)
    return web


async def blockers(fleet):
    return names((await fleet.survey())["Blockers"])


@pytest.mark.parametrize("more", ["&token=expired", "", "&holder=web-1"])
@pytest.mark.parametrize("last_report", [{}, {"is_last": True, "shuts_down": True}])
async def test_an_agent_without_a_valid_token_fails_after_the_grace(fleet, last_report, more):
    await locked_out(fleet, **last_report)
    await fleet.survey()

    query = await knock(fleet, more=more)
    await fleet.pass_time(GRACE - 1)
    assert ((await fleet.presence())["web-1"], await blockers(fleet)) == ("connected", [])
    await fleet.pass_time(GRACE)

    found = await fleet.survey()
    assert (await blockers(fleet), found["Failing"], found["Away"]["Total"], found["Blockers"]["Unsure"]) == (
        FAILING,
        1,
        0,
        0,
    )
    query.cancel()


@pytest.mark.slow
async def test_a_revocation_does_not_skip_it_and_ends_after_its_login(fleet):
    web = await locked_out(fleet)
    query = await knock(fleet)

    await fleet.finish("skip-away", host="shop-1")
    assert await fleet.run_for(200, step=10) is None
    assert names((await fleet.status())["Blockers"]) == FAILING
    query.cancel()
    web.is_running = True

    assert await fleet.run_for(200, step=5) is not None


@pytest.mark.slow
async def test_a_skip_does_not_outlast_its_calls(fleet):
    await locked_out(fleet)
    query = await knock(fleet)
    await fleet.finish("skip-away", host="shop-1")
    await fleet.run_for(600, step=20)

    await asyncio.wait([query])  # as if the operator rebooted it

    assert await fleet.run_for(200, step=20) is None
    assert names((await fleet.status())["Blockers"]) == [("host web-1", "Away")]


async def test_the_calls_count_for_the_latest_token_of_an_agent(fleet):
    former = await fleet.reporting(await fleet.token(), reporter=REPORTER)
    former.is_running = False
    latest = await fleet.reporting(await fleet.token(), reporter=REPORTER)
    await fleet.pass_time(QUIET)
    latest.is_running = False

    query = await knock(fleet)
    await fleet.pass_time(QUIET)

    assert [latest.id in holder for holder, reason in await blockers(fleet) if reason == "NoToken"] == [True]
    query.cancel()


async def test_it_is_known_after_a_loss_of_the_records(fleet):
    await locked_out(fleet)
    fleet.restart_servers()

    query = await knock(fleet)
    await fleet.pass_time(2 * QUIET)

    assert await blockers(fleet) == FAILING
    query.cancel()


async def test_it_fails_although_none_of_its_contacts_lasts(fleet):
    web = await locked_out(fleet)
    contacts = fleet.world.node.receipts.presence
    contacts.note_call(f"host {web.id} at 192.0.2.7", WITHOUT_TOKEN + REPORTER)
    await fleet.pass_time(LINGER + 1)

    query = await knock(fleet)
    await fleet.pass_time(LINGER)

    assert await blockers(fleet) == FAILING
    query.cancel()


async def test_it_is_away_again_when_its_calls_end(fleet):
    await locked_out(fleet)
    query = await knock(fleet)
    await fleet.pass_time(QUIET)
    assert await blockers(fleet) == FAILING

    await fleet.pass_time(600)
    await asyncio.wait([query])
    await fleet.pass_time(QUIET)

    assert await blockers(fleet) == [("host web-1", "Away")]


async def test_calls_without_a_token_do_not_undo_a_dismissal(fleet):
    await locked_out(fleet)
    read(await fleet.dismiss(name="web-1"))

    query = await knock(fleet)
    await fleet.pass_time(QUIET)

    assert await blockers(fleet) == []
    query.cancel()


async def test_a_connected_agent_is_not_blamed_for_calls_under_its_name(fleet):
    await fleet.checked("web-1", reporter=REPORTER)

    query = await knock(fleet)
    await fleet.pass_time(QUIET)

    assert await blockers(fleet) == []
    query.cancel()


@pytest.mark.parametrize(
    ("reporter", "name", "has_twin", "is_noted"),
    [
        (REPORTER, "a", True, True),
        (REPORTER, "moved", False, True),
        (REPORTER, "moved", True, False),
        ("d" * 16, "a", False, False),
    ],
)
async def test_only_a_call_that_fits_one_known_agent_leaves_a_record(fleet, reporter, name, has_twin, is_noted):
    agents = [await fleet.reporting(await fleet.token(), reporter=REPORTER, name=each) for each in "ab"[: 1 + has_twin]]
    await fleet.stop(*agents)
    before = fleet.world.node.receipts.number

    query = await knock(fleet, reporter, f"&holder={name}")
    assert (fleet.world.node.receipts.number > before) == is_noted
    await fleet.pass_time(QUIET)

    assert [holder[-4:] for holder, reason in await blockers(fleet) if reason == "NoToken"] == ["on a"] * is_noted
    query.cancel()
