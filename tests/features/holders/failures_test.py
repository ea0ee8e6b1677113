"""``-skip-away`` skips no holder whose last report was a failure, also after a restart of all servers."""

import pytest
import pytest_asyncio

from caserver.cli.ca.command_lines import Retry
from caserver.health.holders import names_of
from tests.testkit.api import checked_fleet
from tests.testkit.api.acl_world import put
from tests.testkit.api.holder_restarts import restart
from tests.testkit.api.led_fleet import names
from tests.testkit.api.revoking import REPORT, Agent, Holder, read
from tests.testkit.cli.narration import FROZEN

fleet = checked_fleet.fleet


@pytest_asyncio.fixture
async def web(fleet):
    """An agent that has reported a failure, and has stopped."""
    agent = await fleet.checked("web-1")
    agent.obstacle = "CommandFailed"
    await agent.report()
    await fleet.stop(agent)
    return agent


async def unskipped(fleet):
    """Return the last failure of each holder that blocks in spite of ``-skip-away``."""
    plan = await fleet.finish("plan", "skip-away", host="shop-1")
    return [holder["LastFailure"] for holder in plan["Blockers"]["Named"]]


async def order_without_reporting(agent):
    read(await Holder(agent.world, agent.service, agent.token).renew())


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("way", ["repair", "dismissal"])
async def test_a_revocation_waits_for_a_holder_that_has_failed_before_the_restart(fleet, web, way):
    await restart(fleet)

    await fleet.finish("skip-away", host="shop-1")

    assert await fleet.run_for(200, step=10) is None
    assert names((await fleet.status())["Blockers"]) == [("host web-1", "Away")]
    if way == "repair":
        web.obstacle = ""
        web.is_running = True
    else:
        read(await fleet.dismiss(name="web-1"))
    assert await fleet.run_for(100) is not None


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(("obstacle", "kept"), [("", []), ("Loading", []), ("WriteFailed", ["WriteFailed"])])
async def test_only_the_last_report_counts(fleet, web, obstacle, kept):
    await web.report(Obstacle=obstacle)

    await restart(fleet)

    assert await unskipped(fleet) == kept


async def test_a_repeated_failure_and_a_healthy_report_cause_no_log_entry(fleet, web):
    index = fleet.state.index

    web.is_running = True
    for _ in range(3):
        await fleet.pass_time(1)

    assert fleet.state.index == index


async def test_the_failure_follows_an_agent_that_changes_its_name(fleet, web):
    await web.rename("1")

    await restart(fleet)

    assert (await unskipped(fleet), len(fleet.state.failures)) == (["CommandFailed"], 1)


@pytest.mark.parametrize(("is_single_run", "kept"), [(False, []), (True, ["CommandFailed"])])
async def test_an_agent_that_drops_the_service_ends_only_its_own_failure(fleet, web, is_single_run, kept):
    await web.report(is_last=is_single_run)
    await put(fleet.world, REPORT, {"Reporter": web.reporter, "Services": [], "Configured": []}, web.token)

    await restart(fleet)

    assert await unskipped(fleet) == kept


async def test_a_service_that_was_refused_does_not_count_as_removed(fleet, web):
    read(await put(fleet.world, f"/v1/acl/host/{web.id}", {"Services": ["other"]}))
    await web.report(Obstacle="NoLeaf")

    await restart(fleet)

    assert await unskipped(fleet) == ["NoLeaf"]


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("had_leaf", [True, False])
async def test_the_refusal_of_an_agent_without_its_state_lasts_as_long_as_the_leaf(fleet, web, had_leaf):
    web.obstacle = ""
    await web.report()
    web.configured = ("web", "other")
    await web.report(Service="web" if had_leaf else "other", ExpiresAt=0, Obstacle="NoLeaf")

    await fleet.pass_time(600)
    assert await unskipped(fleet) == ["NoLeaf"] * had_leaf
    await restart(fleet)
    assert await unskipped(fleet) == ["NoLeaf"] * had_leaf


async def test_a_reboot_does_not_shorten_a_refusal(fleet, web):
    for shuts_down in (False, True, False):
        await web.report(ExpiresAt=0, Obstacle="NoLeaf", is_last=shuts_down, shuts_down=shuts_down)
        await fleet.pass_time(5)

    await fleet.pass_time(600)
    assert await unskipped(fleet) == ["NoLeaf"]
    await restart(fleet)
    assert await unskipped(fleet) == ["NoLeaf"]


async def test_a_refused_agent_does_not_borrow_the_leaf_of_another(fleet):
    served = await fleet.checked("web-1")
    await Agent(**vars(served) | {"reporter": "9" * 16, "run": "9" * 16}).report(ExpiresAt=0, Obstacle="NoLeaf")

    await fleet.pass_time(600)
    assert await unskipped(fleet) == []
    await restart(fleet)
    assert await unskipped(fleet) == []


@pytest.mark.parametrize("has_reported", [True, False])
async def test_the_refusal_of_a_later_agent_is_the_last_report_of_its_holder(fleet, has_reported):
    former = await (fleet.checked if has_reported else fleet.host)("web-1")
    await fleet.stop(former)
    await Agent(**vars(former) | {"reporter": "9" * 16, "run": "9" * 16}).report(ExpiresAt=0, Obstacle="NoLeaf")

    await fleet.pass_time(600)
    assert await unskipped(fleet) == ["NoLeaf"]
    await restart(fleet)
    assert await unskipped(fleet) == ["NoLeaf"]


async def test_the_plan_and_doctor_name_the_failure_of_a_holder_that_is_away(fleet, web):
    await restart(fleet)

    plan = await fleet.finish("plan", "skip-away", host="shop-1")

    shown = FROZEN.plan(plan, Retry(may_skip=True), force=False)
    assert ("by its last report, its command exec" in shown, "-skip-away" in shown) == (True, False)
    assert names_of(plan["Blockers"]) == "web on host web-1 (failing)"


async def test_a_client_that_cannot_report_takes_over_only_from_a_silent_agent(fleet, web):
    await order_without_reporting(web)
    await restart(fleet)
    assert await unskipped(fleet) == ["CommandFailed"]

    await order_without_reporting(web)

    assert await unskipped(fleet) == []


@pytest.mark.slow
async def test_a_revoked_host_leaves_no_trace_by_its_failure(fleet, web):
    await fleet.finish(host="web-1")
    assert await fleet.run_for(100) is not None
    before = await fleet.status()

    await restart(fleet)

    assert (await fleet.status())["Warnings"] == before["Warnings"]


async def test_a_failure_ends_with_the_leaf(fleet, web):
    assert fleet.state.failures

    fleet.world.clock.jump(73 * 3600)
    await fleet.world.clock.advance(3600)

    assert not fleet.state.failures
