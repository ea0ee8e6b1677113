"""When the leader ends skips and dismissals, and when it takes a census for that."""

import pytest
import pytest_asyncio
from msgspec.structs import replace

from caserver.server.authority.upkeep.holder_facts import ExemptionKeeper
from caserver.server.holders.census import Census
from caserver.server.holders.exemptions import Exempted
from caserver.server.holders.presence import Coverage
from tests.testkit.api.acl_world import put
from tests.testkit.api.fleet_changes import restore, save
from tests.testkit.api.holder_restarts import restart
from tests.testkit.api.led_fleet import led_fleet
from tests.testkit.api.revoking import Agent, read


@pytest_asyncio.fixture
async def fleet():
    async with led_fleet() as found:
        await found.checked("db-1", "db")
        yield found


async def dismissed_agent(fleet):
    web = await fleet.checked("web-1")
    await fleet.stop(web)
    read(await fleet.dismiss(name="web-1"))
    await fleet.pass_time(1)
    return web


async def test_only_a_new_dismissal_needs_a_census_while_other_holders_report(fleet):
    receipts = fleet.world.node.receipts
    taken = []

    async def census(state, *, always):
        taken.append(await receipts.census(state, always=always))
        return taken[-1]

    fleet.each_second.append(ExemptionKeeper(fleet.world.log, receipts, fleet.world.clock, census).look)
    await dismissed_agent(fleet)
    for _ in range(3):
        await fleet.pass_time(30)

    assert (len(taken), len(fleet.state.dismissed)) == (1, 1)


async def test_an_agent_that_has_not_reported_yet_does_not_stop_the_end_of_a_dismissal(fleet):
    web = await dismissed_agent(fleet)
    new = await fleet.host("new-1")
    fleet.world.node.receipts.presence.begin(f"host {new.id} at 127.0.0.1", "1" * 16)

    await web.report()
    await fleet.pass_time(1)

    assert not fleet.state.dismissed


@pytest.mark.parametrize("has_called", [False, True])
async def test_a_restore_does_not_revive_a_dismissal(fleet, has_called):
    web = await dismissed_agent(fleet)
    backup = await save(fleet)
    if has_called:
        await web.report()
    await restart(fleet)

    await restore(fleet, backup)

    assert (await fleet.survey())["Gone"] == (not has_called)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [["skip-away"], []], ids=["skip", "dismissal"])
async def test_a_call_from_another_address_ends_an_exemption(fleet, flags):
    receipts = fleet.world.node.receipts
    worker = await fleet.reporting(await fleet.token(), configured=("web",))
    report = receipts.reports_after(0)[-1]
    await fleet.stop(worker)
    await fleet.finish(*flags, service="db", settle="1h")
    if not flags:
        read(await fleet.dismiss(name=report.holder))
    await fleet.pass_time(1)
    assert not (await fleet.finish())["Blockers"]["Total"]

    receipts.note_reports([replace(report, holder=f"token {worker.id} at 192.0.2.9")])
    await restart(fleet)

    assert (await fleet.finish())["Blockers"]["Total"] == 1


async def test_a_call_for_one_of_two_services_ends_a_dismissal(fleet):
    web = await fleet.agent("web-1")
    read(await put(fleet.world, f"/v1/acl/host/{web.id}", {"Services": ["web", "api"]}))
    await Agent(**vars(web) | {"service": "api", "root_id": ""}).follow()
    await fleet.stop(web)
    read(await fleet.dismiss(name="web-1"))

    await web.report()
    await fleet.pass_time(1)

    assert not fleet.state.dismissed


async def test_a_client_of_another_service_does_not_end_a_dismissal(fleet):
    web = await fleet.host("web-1")
    read(await put(fleet.world, f"/v1/acl/host/{web.id}", {"Services": ["web", "api"]}))
    await fleet.stop(web)
    read(await fleet.dismiss(name="web-1"))

    await fleet.stop(await fleet.holder("api", web.token, web.id))

    assert [holder["Service"] for holder in (await fleet.survey())["Blockers"]["Named"]] == ["api"]


@pytest.mark.parametrize("is_whole", [False, True])
async def test_only_a_census_of_all_servers_ends_the_dismissal_of_a_missing_process(fleet, is_whole):
    await dismissed_agent(fleet)

    exempted = Exempted.of(fleet.state, Census(coverage=Coverage(is_whole=is_whole)))

    assert bool(exempted.outdated.ids) == is_whole
