"""How a revocation counts agents without a check, and agents with several processes or names."""

import pytest
import pytest_asyncio

from tests.contract.api.handlers.reports_test import named
from tests.contract.revoking import fleet_of


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of() as found:
        yield found


async def test_a_revocation_counts_the_holders_that_no_check_has_seen(fleet):
    await fleet.agent("web-1", extra={"Unchecked": True})
    await fleet.agent("web-2", extra={"Unchecked": True})
    await fleet.agent("web-3", extra={"Unchecked": True}, confirms=False)
    await fleet.agent("web-5", confirms=False)
    await fleet.agent("web-4")

    report = await fleet.revoke({"host": "web-1"})

    assert (report["Confirmed"], report["Unchecked"], report["Written"]) == (2, 2, 2)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("has_ended", [False, True])
async def test_a_former_name_of_an_agent_counts_until_it_has_ended(fleet, has_ended, restarts):
    await fleet.agent("web-1")
    agent = await fleet.agent("web-2")
    agent.reporter, agent.formerly = "1" * 16, [agent.reporter] * has_ended
    await agent.report()
    if restarts:
        fleet.restart_servers()
        await agent.report()

    report = await fleet.revoke({"host": "web-1"})

    assert (report["RootIDs"], report["Confirmed"], report["Unable"]) == ([], has_ended, not has_ended)


@pytest.mark.parametrize("names", [("01", "10"), ("00",)])
async def test_names_that_end_each_other_do_not_hide_their_holder(fleet, names):
    await fleet.agent("web-1")
    agent = await fleet.agent("web-2")
    for name, former in names:
        agent.reporter, agent.formerly = name * 16, [former * 16]
        await agent.report()
    agent.is_running = False

    assert named(await fleet.revoke({"host": "web-1"})) == [("host web-2", "Silent")]


async def test_a_process_with_a_check_does_not_hide_another_one_without(fleet):
    await fleet.agent("web-1")
    other = await fleet.sibling(await fleet.agent("web-2"), "1")
    other.extra = {"Unchecked": True}

    report = await fleet.revoke({"host": "web-1"})

    assert (report["Confirmed"], report["Unchecked"]) == (1, 1)
