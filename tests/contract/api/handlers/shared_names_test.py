"""Processes that share the name of a holder do not hide each other, also after a restart of the servers."""

import pytest
import pytest_asyncio

from caserver.node.report_table import REPORTERS_MAX
from tests.contract.acl_world import put
from tests.contract.api.handlers.reports_test import is_withdrawn, named, when
from tests.contract.revoking import fleet_of, read


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of() as found:
        yield found


async def script(fleet, agent, number=1):
    """A Python program with the same credential gets a leaf, reports and closes."""
    other = type(agent)(**vars(agent) | {"reporter": f"{number + 1:016x}", "is_transient": True})
    await fleet.world.clock.advance(1)
    read(await other.renew())
    await other.follow()
    assert (await other.report(is_last=True)).status == 200


async def test_a_running_worker_is_awaited_after_a_long_step(fleet):
    thief = await fleet.agent("web-1")
    slow = await fleet.reporting(await fleet.token(), is_transient=True)
    await fleet.sibling(slow, "1")
    since = []

    def lag():  # it follows the withdrawal 5 s after its sibling
        since.append(fleet.world.clock.monotonic())
        slow.is_running = since[-1] - since[0] >= 5

    when(fleet, lambda: is_withdrawn(fleet), lag)
    # Agents report only changes, unlike those of the rig.
    follow, seen = slow.follow, []

    async def quiet():
        if not seen or seen[-1] != fleet.state.roots:
            seen.append(fleet.state.roots)
            await follow()

    slow.follow = quiet
    report = await fleet.revoke({"host": "web-1"}, settle=45)

    assert (report["RootIDs"], slow.accepts(thief.leaf)) == ([], False)


async def test_a_closed_script_does_not_hide_the_stopped_agent_of_its_host(fleet):
    thief, stopped, _ = [await fleet.agent(f"web-{n}") for n in (1, 2, 3)]
    stopped.is_running = False
    await script(fleet, stopped)

    report = await fleet.revoke({"host": "web-1"})

    assert ([reason for _, reason in named(report)], stopped.accepts(thief.leaf)) == (["Silent"], True)


async def test_closed_scripts_do_not_evict_an_agent(fleet):
    thief, _ = await fleet.agent("web-1"), await fleet.agent("web-2")
    stopped = await fleet.reporting(await fleet.token())
    stopped.is_running = False
    for number in range(REPORTERS_MAX):
        await script(fleet, stopped, number)

    report = await fleet.revoke({"host": "web-1"})

    assert ([reason for _, reason in named(report)], stopped.accepts(thief.leaf)) == (["Silent"], True)


async def test_a_restart_does_not_hide_an_agent_behind_the_address_of_another(fleet):
    thief = await fleet.agent("web-1")
    stopped = await fleet.reporting(await fleet.token())
    await fleet.sibling(stopped, "1")
    stopped.is_running = False
    fleet.restart_servers()

    report = await fleet.revoke({"host": "web-1"})

    assert ([reason for _, reason in named(report)], stopped.accepts(thief.leaf)) == (["Silent"], True)


async def test_an_agent_that_announced_reports_does_not_move_by_its_receipt(fleet):
    thief, web, _ = [await fleet.agent(f"web-{n}") for n in (1, 2, 3)]
    web.is_running = False
    read(await fleet.ask({"host": "web-1"}))
    fleet.restart_servers()
    read(await web.renew())  # and it dies before it writes or reports

    report = await fleet.revoke({})

    assert ([reason for _, reason in named(report)], web.accepts(thief.leaf)) == (["Silent"], True)


async def test_force_gives_a_healthy_agent_its_time_after_a_restart(fleet):
    thief, web = await fleet.agent("web-1"), await fleet.agent("web-2")
    read(await fleet.ask({"host": "web-1"}))
    await fleet.pass_time(100)
    read(await fleet.ask({"step": "shorten"}))
    await fleet.pass_time(1)
    read(await fleet.ask({"step": "withdraw"}))
    fleet.restart_servers()

    await fleet.revoke({}, force=True)  # the agent follows at the first pause

    assert not web.accepts(thief.leaf)


async def test_a_worker_without_the_new_root_is_not_awaited_beside_a_later_one(fleet):
    await fleet.agent("web-1")
    killed = await fleet.reporting(await fleet.token(), is_transient=True)
    killed.is_running = False
    await fleet.sibling(killed, "1")
    read(await fleet.ask({"host": "web-1"}))
    await fleet.pass_time(1)

    assert read(await fleet.ask({}))["HoldersBehind"] == 0


@pytest.mark.parametrize("name", ["", "true", "0123456789abcdef+host"])
async def test_an_order_with_an_invalid_reporter_is_refused(fleet, name):
    holder = await fleet.token()
    before = fleet.state.ledger

    answer = await put(fleet.world, f"/v1/connect/ca/sign?reporter={name}", {"CSR": "none"}, holder.token)

    assert (answer.status, "Invalid reporter" in answer.text, fleet.state.ledger) == (400, True, before)
