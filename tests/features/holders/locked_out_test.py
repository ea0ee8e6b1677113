"""An agent that calls without a valid token still runs, so ``-skip-away`` must not cut it off."""

import asyncio

import pytest

from caserver.pki.effect_report import TRANSIENT
from caserver.server.holders.contacts import LINGER, WITHOUT_TOKEN
from caserver.server.holders.reported import GRACE
from tests.testkit.api import checked_fleet, machines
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


async def test_the_calls_count_for_each_token_that_an_agent_has_had(fleet):
    former = await fleet.reporting(await fleet.token(), reporter=REPORTER)
    former.is_running = False
    latest = await fleet.reporting(await fleet.token(), reporter=REPORTER)
    await fleet.pass_time(QUIET)
    latest.is_running = False

    query = await knock(fleet)
    await fleet.pass_time(QUIET)

    assert {(holder.split()[1], reason) for holder, reason in await blockers(fleet)} == {
        (each.id, "NoToken") for each in (former, latest)
    }
    query.cancel()


async def test_a_host_that_a_restore_has_dropped_fails_without_a_grace(fleet):
    backup = await machines.save(fleet.world)
    web = await fleet.checked("web-1", reporter=REPORTER)
    web.is_running = False
    await machines.restore(fleet.world, backup)

    query = await knock(fleet)

    (failing,) = (each for each in (await fleet.survey())["Holders"] if each["IsFailing"])
    assert failing["Problem"].startswith("a restore has dropped its host")
    query.cancel()


async def test_an_agent_with_a_token_has_the_grace_too(fleet):
    await fleet.stop(await fleet.reporting(await fleet.token(), reporter=REPORTER))

    query = await knock(fleet)

    assert (await fleet.survey())["Failing"] == 0
    query.cancel()


async def test_it_is_known_after_a_loss_of_the_records(fleet):
    await locked_out(fleet)
    fleet.restart_servers()

    query = await knock(fleet)
    await fleet.pass_time(2 * QUIET)

    assert await blockers(fleet) == FAILING
    query.cancel()


async def test_it_fails_although_none_of_its_contacts_lasts(fleet):
    await locked_out(fleet)
    contacts = fleet.world.node.receipts.presence
    contacts.note_call("address 192.0.2.7", WITHOUT_TOKEN + REPORTER)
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


async def test_a_connected_twin_at_its_address_does_not_hide_it(fleet):
    web = await fleet.checked("web-1", reporter=REPORTER)
    await fleet.pass_time(5)
    await fleet.checked("web-2", reporter=REPORTER)
    await fleet.stop(web)

    query = await knock(fleet)
    await fleet.pass_time(QUIET)

    assert await blockers(fleet) == FAILING
    query.cancel()


async def test_a_new_agent_is_known_at_once(fleet):
    stranger = await knock(fleet, "d" * 16)
    web = await fleet.checked("web-1", reporter=REPORTER)
    web.is_running = False

    query = await knock(fleet)
    await fleet.pass_time(2 * QUIET)

    assert await blockers(fleet) == FAILING
    query.cancel()
    stranger.cancel()


@pytest.mark.parametrize(("name", "failing"), [("a", "a"), ("b", "b"), ("moved", "ab")])
async def test_a_call_counts_for_the_twin_at_its_place_or_else_for_all(fleet, name, failing):
    await fleet.stop(*[await fleet.reporting(await fleet.token(), reporter=REPORTER, name=each) for each in "ab"])

    query = await knock(fleet, more=f"&holder={name}")
    await fleet.pass_time(QUIET)

    assert sorted(holder[-1] for holder, reason in await blockers(fleet) if reason == "NoToken") == [*failing]
    query.cancel()


async def test_twins_are_told_apart_after_a_loss_of_the_records(fleet):
    await fleet.stop(*[await fleet.reporting(await fleet.token(), reporter=REPORTER, name=each) for each in "ab"])
    fleet.restart_servers()

    query = await knock(fleet, more="&holder=a")
    await fleet.pass_time(2 * QUIET)

    assert [holder[-1] for holder, reason in await blockers(fleet) if reason == "NoToken"] == ["a"]
    query.cancel()


@pytest.mark.parametrize("has_moved_on", [False, True])
async def test_it_may_get_the_address_of_a_twin_that_is_connected_or_has_moved_on(fleet, has_moved_on):
    await locked_out(fleet)
    twin = await fleet.checked("web-2", reporter=REPORTER)
    await fleet.stop(twin)
    contacts, address = fleet.world.node.receipts.presence, "192.0.2.7"
    contacts.begin(f"host {twin.id} at {address}", REPORTER)
    if has_moved_on:
        contacts.end(f"host {twin.id} at {address}", REPORTER)
        contacts.note_call(f"host {twin.id} at 192.0.2.8", REPORTER)

    contacts.begin(f"address {address}", WITHOUT_TOKEN + REPORTER)
    await fleet.pass_time(QUIET)

    assert FAILING[0] in await blockers(fleet)


async def test_an_ended_call_from_another_place_does_not_hide_a_lasting_one(fleet):
    await locked_out(fleet)
    contacts = fleet.world.node.receipts.presence

    contacts.begin("address 192.0.2.7", WITHOUT_TOKEN + REPORTER)
    contacts.note_call("address 192.0.2.8", WITHOUT_TOKEN + REPORTER)
    await fleet.pass_time(QUIET)

    assert await blockers(fleet) == FAILING


@pytest.mark.parametrize("reporter", ["d" * 16, TRANSIENT, ""])
async def test_a_call_without_the_name_of_a_known_agent_leaves_no_record(fleet, reporter):
    web = await locked_out(fleet)
    for each in (TRANSIENT, ""):
        fleet.world.node.receipts.presence.note_call(f"host {web.id} at 192.0.2.7", each)
    before = fleet.world.node.receipts.number

    query = await knock(fleet, reporter)

    assert fleet.world.node.receipts.number == before
    query.cancel()
