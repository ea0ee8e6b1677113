"""Orders in the ledger show the agents and the calls that the records lack."""

import pytest

from tests.testkit.api import checked_fleet
from tests.testkit.api.holder_restarts import blockers, record_a_day_ahead, start_from, stored
from tests.testkit.api.led_fleet import QUIET, names
from tests.testkit.api.revoking import Agent, read
from tests.testkit.doubles.memory_disk import MemoryDisk

fleet = checked_fleet.fleet


async def unreported(fleet, **settings):
    host = await fleet.host("web-1")
    fleet.holders.remove(host)
    agent = Agent(**vars(host), **settings)
    read(await agent.renew())
    return agent


async def stand_ins(fleet):
    census = await fleet.world.node.receipts.census(fleet.state, always=True)
    return [report.service for report in census.lost]


async def test_an_agent_has_a_stand_in_from_its_loss_of_contact_until_its_leaf_expires(fleet):
    await unreported(fleet)
    assert await stand_ins(fleet) == []
    await fleet.pass_time(QUIET)
    assert await stand_ins(fleet) == ["web"]

    fleet.world.clock.set_wall(fleet.state.active_root.leaf_ttl_max)

    assert await stand_ins(fleet) == []


@pytest.mark.parametrize("query", ["", "?reporter=transient"])
async def test_an_order_of_another_kind_of_client_gets_no_stand_in(fleet, query):
    agent = await unreported(fleet)
    client = await fleet.holder("web", agent.token, agent.id)
    client.query = query
    read(await client.renew())

    await fleet.stop(client)

    assert await stand_ins(fleet) == []


async def test_the_latest_call_in_the_state_counts(fleet):
    web = await fleet.checked("web-1")
    await start_from(fleet, MemoryDisk())
    await web.report(is_last=True, shuts_down=True)
    await fleet.stop(web)
    outdated = await stored(fleet)
    await web.report(Obstacle="CommandFailed")
    await fleet.pass_time(1)

    await start_from(fleet, outdated)

    assert await blockers(fleet) == (["host web-1"], False)


@pytest.mark.slow
async def test_the_result_names_a_skipped_agent_without_a_first_report(fleet):
    await unreported(fleet)
    await fleet.pass_time(QUIET)

    await fleet.finish("skip-away", host="shop-1")

    assert await fleet.run_for(100, step=5) is not None
    assert "host web-1" in dict(names((await fleet.status())["Skipped"]))


@pytest.mark.slow
async def test_the_dismissal_of_an_agent_without_a_first_report_outlasts_the_withdrawal(fleet):
    await unreported(fleet)
    await fleet.pass_time(QUIET)
    read(await fleet.dismiss(name="web-1"))

    await fleet.finish(host="shop-1")

    assert await fleet.run_for(100, step=5) is not None
    assert (await fleet.presence())["web-1"] == "gone"


@pytest.mark.slow
async def test_the_report_of_another_agent_hides_no_agent_without_a_first_report(fleet):
    web = await fleet.checked("web-1")
    read(await Agent(**vars(web) | {"reporter": "1" * 16}).renew())
    await fleet.pass_time(QUIET)

    await fleet.finish(host="shop-1")

    assert await fleet.run_for(100, step=5) is None
    await fleet.finish("skip-away")
    assert await fleet.run_for(100, step=5) is not None
    assert "host web-1" in dict(names((await fleet.status())["Skipped"]))


@pytest.mark.slow
async def test_an_agent_without_a_first_report_is_still_awaited_when_it_reconnects(fleet):
    web = await fleet.checked("web-1")
    second = Agent(**vars(web) | {"reporter": "1" * 16, "run": "b" * 16})
    read(await second.renew())
    fleet.world.node.receipts.presence.begin(f"host {web.id} at 127.0.0.1", second.reporter)

    await fleet.finish("skip-away", host="shop-1")

    assert await fleet.run_for(100, step=5) is None
    fleet.holders.append(second)
    assert await fleet.run_for(100, step=5) is not None


@pytest.mark.slow
async def test_an_order_alone_replaces_no_agent_that_has_failed(fleet):
    web = await fleet.checked("web-1")
    await web.report(is_last=True, Obstacle="CommandFailed")
    await fleet.stop(web)
    read(await Agent(**vars(web) | {"reporter": "0" * 15 + "1"}).renew())
    await fleet.pass_time(QUIET)

    await fleet.finish("skip-away", host="shop-1")

    assert await fleet.run_for(100, step=5) is None


@pytest.mark.slow
async def test_the_later_leaf_of_another_agent_ends_no_dismissal(fleet):
    web = await fleet.checked("web-1")
    read(await Agent(**vars(web) | {"reporter": "1" * 16}).renew())
    await fleet.pass_time(QUIET)
    read(await fleet.dismiss(name="web-1"))

    for stolen in ("shop-1", "db-1"):
        await fleet.finish(host=stolen)
        assert await fleet.run_for(200, step=5) is not None


async def test_a_later_order_wins_over_a_shutdown_that_has_the_time_of_a_wrong_clock(fleet):
    record_a_day_ahead(fleet)
    web = await fleet.checked("web-1")
    await web.report(is_last=True, shuts_down=True)
    await fleet.stop(web)
    outdated = await stored(fleet)
    read(await web.renew())

    await start_from(fleet, outdated)

    assert await blockers(fleet) == (["host web-1"], False)


@pytest.mark.slow
@pytest.mark.parametrize("has_records", [True, False])
async def test_an_order_that_only_the_ledger_shows_replaces_no_agent_that_has_failed(fleet, has_records):
    web = await fleet.checked("web-1")
    await web.report(is_last=True, Obstacle="CommandFailed")
    await fleet.stop(web)
    outdated = await stored(fleet) if has_records else MemoryDisk()
    successor = Agent(**vars(web) | {"reporter": "0" * 15 + "1", "run": "b" * 16, "is_running": True})
    read(await successor.renew())
    await start_from(fleet, outdated)

    await fleet.finish("skip-away", host="shop-1")

    assert await fleet.run_for(100, step=5) is None
    fleet.holders.append(successor)
    assert await fleet.run_for(100, step=5) is not None


@pytest.mark.slow
async def test_a_connected_agent_can_drop_a_service_after_a_wrong_clock_and_a_lost_order(fleet):
    record_a_day_ahead(fleet)
    web = await fleet.checked("web-1")
    await fleet.stop(web)
    outdated = await stored(fleet)
    read(await web.renew())
    await start_from(fleet, outdated)
    presence = fleet.world.node.receipts.presence
    holder = f"host {web.id} at 127.0.0.1"
    presence.begin(holder, web.reporter)
    presence.note_services(holder, web.reporter, web.run, ("api",))

    await fleet.finish(host="shop-1")

    assert await fleet.run_for(100, step=5) is not None
