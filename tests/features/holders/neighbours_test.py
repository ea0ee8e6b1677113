"""Several clients of one host: the calls of one neither hide another nor speak for it."""

import pytest
import pytest_asyncio

from tests.testkit.api.hosts import join, made, proof
from tests.testkit.api.led_fleet import QUIET, led_fleet, names
from tests.testkit.api.revoking import read
from tests.testkit.api.world import waiting


@pytest_asyncio.fixture
async def fleet():
    async with led_fleet() as found:
        await found.checked("shop-1", "shop")
        yield found


async def agent_after_a_last_report(fleet, *, shuts_down):
    """End a process that has ``web``, and start an agent with its state and another service. Return the first."""
    host = await made(fleet.world, "web", "other", HostName="web-1")
    token = read(await join(fleet.world, proof(fleet.world), host["JoinToken"]))["SecretID"]
    former = await fleet.reporting(await fleet.holder("web", token, host["ID"]), configured=("web",))
    await former.report(is_last=True, shuts_down=shuts_down)
    await fleet.stop(former)
    await fleet.reporting(await fleet.holder("other", token, host["ID"]), configured=("other",), run="b" * 16)
    await fleet.pass_time(QUIET)
    return former


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("flags", [["skip-away"], []], ids=["skip", "dismissal"])
async def test_an_agent_does_not_end_the_exemption_of_a_single_run(fleet, flags):
    await agent_after_a_last_report(fleet, shuts_down=False)
    if not flags:
        read(await fleet.dismiss(name="web-1"))

    await fleet.finish(*flags, host="shop-1", settle="30s")

    assert await fleet.run_for(160, step=2) is not None


async def test_the_next_order_of_a_single_run_ends_its_dismissal(fleet):
    once = await agent_after_a_last_report(fleet, shuts_down=False)
    read(await fleet.dismiss(name="web-1"))
    await fleet.pass_time(1)

    read(await once.renew())
    await fleet.pass_time(QUIET)

    assert names((await fleet.survey())["Blockers"]) == [("host web-1", "Away")]


@pytest.mark.slow
async def test_a_service_is_unverified_if_its_machine_boots_without_it(fleet):
    await agent_after_a_last_report(fleet, shuts_down=True)

    await fleet.finish(host="shop-1")

    assert await fleet.run_for(100) is not None
    assert ("host web-1", "Removed") in names((await fleet.status())["Unverified"])


@pytest.mark.parametrize("shuts_down", [True, False], ids=["shutdown", "dismissal"])
async def test_a_watcher_of_the_roots_does_not_hide_the_order_of_a_gone_agent(fleet, shuts_down):
    web = await fleet.reporting(await fleet.host("web-1"), configured=("web",))
    await web.report(is_last=shuts_down, shuts_down=shuts_down)
    await fleet.stop(web)
    if not shuts_down:
        read(await fleet.dismiss(name="web-1"))
    query = await waiting(fleet.world, f"/v1/connect/ca/roots?index=9999&wait=5s&token={web.token}")

    read(await web.renew())
    await fleet.pass_time(2 * QUIET)
    await query

    assert names((await fleet.survey())["Blockers"]) == [("host web-1", "Away")]
