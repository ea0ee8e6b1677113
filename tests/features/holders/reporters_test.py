"""How a revocation counts agents without a check, and agents with several processes or names."""

import pytest
import pytest_asyncio

from tests.testkit.api.holder_reports import named
from tests.testkit.api.revoking import fleet_of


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


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(("first", "later", "ends"), [("a", "a", True), ("a", "b", False), ("", "", False)])
async def test_a_process_ends_only_its_own_former_names(fleet, first, later, ends):
    await fleet.agent("web-1")
    agent = await fleet.agent("web-2", run=first * 16)
    agent.run = later * 16
    for letter in "12":
        await agent.rename(letter)

    report = await fleet.revoke({"host": "web-1"})

    assert (report["Confirmed"], named(report)) == ((1, []) if ends else (0, [("host web-2", "Silent")]))


@pytest.mark.slow
async def test_the_same_run_of_another_host_ends_no_name(fleet):
    await fleet.agent("web-1")
    (await fleet.agent("web-2")).is_running = False
    await fleet.agent("web-3", reporter="1" * 16)

    assert named(await fleet.revoke({"host": "web-1"})) == [("host web-2", "Silent")]


@pytest.mark.slow
@pytest.mark.parametrize("is_transient", [False, True])
@pytest.mark.parametrize("letters", ["1", "10", "0"])
async def test_an_agent_with_former_names_is_named_when_it_falls_silent(fleet, letters, is_transient):
    await fleet.agent("web-1")
    agent = await fleet.agent("web-2", is_transient=is_transient)
    for letter in letters:
        await agent.rename(letter)
    agent.is_running = False

    assert named(await fleet.revoke({"host": "web-1"})) == [("host web-2", "Silent")]


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_former_name_does_not_hide_the_next_agent_that_takes_it(fleet, restarts):
    await fleet.agent("web-1")
    first = await fleet.agent("web-2")
    await first.rename("1")
    second = await fleet.sibling(first, "0")
    second.obstacle = "CommandFailed"
    if restarts:
        fleet.restart_servers()
    await second.report()
    fleet.holders.reverse()  # the healthy agent reports last

    assert named(await fleet.revoke({"host": "web-1"})) == [("host web-2", "CommandFailed")]


async def test_a_former_name_stays_ended_after_a_restart_of_the_agent(fleet):
    await fleet.agent("web-1")
    agent = await fleet.agent("web-2")
    await agent.rename("1")
    agent.run = "b" * 16
    await agent.report()

    report = await fleet.revoke({"host": "web-1"})

    assert (report["RootIDs"], report["Confirmed"], report["Unable"]) == ([], 1, 0)


@pytest.mark.slow
async def test_after_a_restart_of_all_servers_a_stopped_agent_on_a_former_name_still_counts(fleet):
    await fleet.agent("web-1")
    first = await fleet.agent("web-2")
    await first.rename("1")
    (await fleet.sibling(first, "0")).is_running = False
    fleet.restart_servers()
    await first.report()

    assert named(await fleet.revoke({"host": "web-1"})) == [("host web-2", "Silent")]


@pytest.mark.slow
async def test_the_end_of_a_name_does_not_speak_for_a_later_order_under_it(fleet):
    await fleet.agent("web-1")
    first, receipts = await fleet.reporting(await fleet.token()), fleet.world.node.receipts
    await first.rename("1")
    passed_on = [*receipts._reports]
    await fleet.world.clock.advance(2)
    (await fleet.sibling(first, "0")).is_running = False
    fleet.restart_servers()  # the server of the second agent crashes
    receipts.note_reports(passed_on)

    assert [reason for _, reason in named(await fleet.revoke({"host": "web-1"}))] == ["Silent"]


async def test_a_process_with_a_check_does_not_hide_another_one_without(fleet):
    await fleet.agent("web-1")
    other = await fleet.sibling(await fleet.agent("web-2"), "1")
    other.extra = {"Unchecked": True}

    report = await fleet.revoke({"host": "web-1"})

    assert (report["Confirmed"], report["Unchecked"]) == (1, 1)
