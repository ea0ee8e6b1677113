"""Processes that share the name of a holder do not hide each other, also after a restart of the servers."""

from datetime import datetime

import pytest
import pytest_asyncio

from caserver.cli.ca.follow import is_done
from caserver.pki.effect_report import lasting_name
from caserver.server.holders.report_table import REPORTERS_MAX
from tests.testkit.api.acl_world import put
from tests.testkit.api.holder_reports import (
    hidden_agent,
    is_withdrawn,
    named,
    process,
    stall_after_the_withdrawal,
    stopped_agent,
    when,
)
from tests.testkit.api.revoking import Agent, fleet_of, read
from tests.testkit.cli.narration import follow

pytestmark = pytest.mark.slow


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of() as found:
        yield found


@pytest.fixture(params=["servers run on", "servers restart"])
def maybe_restart(request, fleet):
    return fleet.restart_servers if request.param == "servers restart" else lambda: None


async def script(fleet, agent, number=1):
    """A Python program with the same credential gets a leaf, reports and closes."""
    other = await process(fleet, agent, number)
    other.is_running = False
    assert (await other.report(is_last=True)).status == 200


def reconnect_after(fleet, holder, seconds):
    holder.is_running, back = False, fleet.world.clock.monotonic() + seconds
    when(fleet, lambda: fleet.world.clock.monotonic() >= back, lambda: setattr(holder, "is_running", True))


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


@pytest.mark.parametrize("program", [script, process])
@pytest.mark.parametrize("is_host", [True, False])
async def test_a_python_program_does_not_hide_a_stopped_agent(fleet, maybe_restart, program, is_host):
    thief, _ = await fleet.agent("web-1"), await fleet.agent("web-3")
    stopped = await fleet.reporting(await (fleet.host("web-2") if is_host else fleet.token()))
    stopped.is_running = False
    await program(fleet, stopped)
    maybe_restart()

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


async def test_two_agents_behind_one_address_stay_apart_after_the_withdrawal(fleet, maybe_restart):
    thief, stopped = await fleet.agent("web-1"), await fleet.reporting(await fleet.token())
    await fleet.sibling(stopped, "1")
    await stall_after_the_withdrawal(fleet, stopped)
    stopped.is_running = False
    maybe_restart()

    report = await fleet.revoke({})

    assert (bool(report["RootIDs"]), len(named(report)), stopped.accepts(thief.leaf)) == (True, 1, True)


async def test_a_worker_gets_time_to_reconnect_after_the_agent_of_its_host(fleet, maybe_restart):
    thief, web = await fleet.agent("web-1"), await fleet.agent("web-2")
    worker = await process(fleet, web)
    maybe_restart()
    reconnect_after(fleet, worker, 10)

    assert ((await fleet.revoke({"host": "web-1"}))["RootIDs"], worker.accepts(thief.leaf)) == ([], False)


async def test_force_remembers_an_agent_behind_the_address_of_another(fleet, maybe_restart):
    await fleet.agent("web-1")
    stopped = await fleet.reporting(await fleet.token())
    await fleet.sibling(stopped, "1")
    stopped.is_running = False
    maybe_restart()

    report = await fleet.revoke({"host": "web-1"}, force=True)

    assert (report["RootIDs"], len(named(report)), len((await fleet.survey())["Holders"])) == ([], 1, 1)


@pytest.mark.parametrize("is_replaced_first", [True, False])
async def test_an_agent_that_is_replaced_by_an_older_one_moves_by_its_receipt(fleet, is_replaced_first):
    await fleet.agent("web-1")
    web = await fleet.agent("web-2")
    web.is_running = False
    if not is_replaced_first:
        fleet.restart_servers()
    await fleet.holder("web", web.token, web.id)
    if is_replaced_first:
        fleet.restart_servers()

    report = await fleet.revoke({"host": "web-1"})

    assert (report["RootIDs"], report["Unable"]) == ([], 1)


async def test_a_client_without_reports_does_not_hide_an_agent_at_its_address(fleet, maybe_restart):
    thief, stopped = await fleet.agent("web-1"), await fleet.reporting(await fleet.token())
    stopped.is_running = False
    await fleet.holder("web", stopped.token, stopped.id)
    maybe_restart()

    report = await fleet.revoke({"host": "web-1"})

    assert ([reason for _, reason in named(report)], stopped.accepts(thief.leaf)) == (["Silent"], True)


@pytest.mark.parametrize("name", ["", "web-2"])
async def test_an_agent_at_the_same_place_takes_over_on_a_host_or_under_its_name(fleet, maybe_restart, name):
    await fleet.agent("web-1")
    await process(fleet, await stopped_agent(fleet, name), is_transient=False)
    await fleet.pass_time(41)
    maybe_restart()

    report = await fleet.revoke({"host": "web-1"})

    (warning,) = (each for each in report["Warnings"] if "counts as replaced" in each)
    assert (report["RootIDs"], warning.endswith("web-2")) == ([], True)


@pytest.mark.parametrize("stops", ["the first", "the second"])
async def test_replicas_that_have_run_together_do_not_take_over_from_each_other(fleet, maybe_restart, stops):
    thief, first = await fleet.agent("web-1"), await stopped_agent(fleet, "web-2")
    first.is_running = True
    stopped = await process(fleet, first, is_transient=False)
    if stops == "the first":
        await fleet.world.clock.advance(10)
        read(await (stopped := first).renew())
        await stopped.report()
    stopped.is_running = False
    maybe_restart()

    report = await fleet.revoke({"host": "web-1"})

    assert ([reason for _, reason in named(report)], stopped.accepts(thief.leaf)) == (["Silent"], True)


async def test_a_replica_that_has_not_reported_yet_causes_no_warning(fleet):
    await fleet.agent("web-1")
    await process(fleet, await fleet.agent("web-2"), is_transient=False)

    reports = read(await fleet.ask({"host": "web-1"})), await fleet.revoke({})

    assert [each for report in reports for each in report["Warnings"] if "counts as replaced" in each] == []
    assert (reports[1]["RootIDs"], reports[1]["Confirmed"]) == ([], 1)


async def test_the_successor_of_an_agent_keeps_the_last_contact_of_its_holder(fleet):
    await fleet.agent("web-1")
    later = await process(fleet, await stopped_agent(fleet, ""), is_transient=False)
    await fleet.world.clock.advance(1800)
    read(await later.renew())
    later.is_running, renewed_at = False, fleet.world.clock.now()

    await fleet.revoke({"host": "web-1"})

    assert [datetime.fromisoformat(each["LastContact"]) for each in (await fleet.survey())["Holders"]] == [renewed_at]


@pytest.mark.parametrize(
    ("place", "obstacle", "reasons"), [("/a", "", []), ("/a", "NotLoaded", ["NotLoaded"]), ("/b", "", ["Silent"])]
)
async def test_a_new_container_takes_over_at_its_place_unless_the_former_one_still_fails(
    fleet, place, obstacle, reasons
):
    await fleet.agent("web-1")
    former = await stopped_agent(fleet, "web-2")
    former.reporter, former.obstacle, former.is_running = lasting_name("/a", "first"), obstacle, bool(obstacle)
    await former.report()
    own = {"reporter": lasting_name(place, "second"), "run": "b" * 16, "obstacle": "", "is_running": True}
    fleet.holders.append(Agent(**vars(former) | own))

    assert [reason for _, reason in named(await fleet.revoke({"host": "web-1"}))] == reasons


async def test_an_agent_at_the_same_place_does_not_take_over_behind_an_address(fleet, maybe_restart):
    await fleet.agent("web-1")
    stopped = await fleet.reporting(await fleet.token())
    stopped.is_running = False
    await process(fleet, stopped, is_transient=False)
    maybe_restart()

    assert [reason for _, reason in named(await fleet.revoke({"host": "web-1"}))] == ["Silent"]


@pytest.mark.parametrize("name", ["", "web-2"])
async def test_an_agent_at_another_place_does_not_hide_a_stopped_one(fleet, maybe_restart, name):
    thief, stopped = await fleet.agent("web-1"), await stopped_agent(fleet, name)
    stopped_at = fleet.world.clock.now()
    await fleet.pass_time(100)
    await fleet.sibling(stopped, "1")
    maybe_restart()

    report = await fleet.revoke({"host": "web-1"})

    assert ([reason for _, reason in named(report)], stopped.accepts(thief.leaf)) == (["Silent"], True)
    (shown,) = (await fleet.survey())["Holders"]
    assert datetime.fromisoformat(shown["LastContact"]) <= stopped_at
    stopped.is_running = True
    assert ((await fleet.revoke({}))["RootIDs"], stopped.accepts(thief.leaf)) == ([], False)


async def hidden_after_the_rotation(fleet):
    """The same during a revocation, when the agent has both roots. Return the thief and that agent."""
    thief, stopped = await fleet.agent("web-1"), await fleet.agent("web-2")
    read(await fleet.ask({"host": "web-1"}))
    await fleet.pass_time(1)
    stopped.is_running = False
    await fleet.pass_time(100)
    await fleet.sibling(stopped, "1")
    return thief, stopped


@pytest.mark.parametrize("name", ["", "web-2"])
async def test_an_agent_at_another_place_does_not_take_over_in_a_rotation_either(fleet, name):
    await fleet.agent("web-1")
    await hidden_agent(fleet, name)
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    await fleet.pass_time(100)
    assert (await fleet.survey())["HoldersBehind"] == 1

    report = await fleet.revoke({"host": "web-1"}, force=True)

    assert (report["RootIDs"], len(named(report)), (await fleet.survey())["AtRisk"]) == ([], 1, 1)


async def test_a_run_that_has_ended_with_a_failure_yields_to_the_next_one(fleet):
    await fleet.agent("web-1")
    failed = await fleet.agent("web-2")
    await failed.report(is_last=True, Obstacle="CommandFailed")
    failed.is_running = False
    await process(fleet, failed, is_transient=False)

    assert (await fleet.revoke({"host": "web-1"}))["RootIDs"] == []


async def test_running_scripts_and_repeated_reports_do_not_evict_an_agent(fleet):
    thief, stopped = await fleet.agent("web-1"), await fleet.reporting(await fleet.token())
    stopped.is_running = False
    workers = [await process(fleet, stopped, number) for number in range(REPORTERS_MAX)]
    await workers[-1].report()
    census = await fleet.world.node.receipts.census(fleet.state, always=True)

    kept = max(({each.reporter for each in holding.reports} for holding in census.holdings), key=len)
    assert (len(kept), stopped.reporter in kept, stopped.accepts(thief.leaf)) == (REPORTERS_MAX, True, True)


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


async def test_a_worker_that_is_away_is_named_but_not_awaited_beside_a_later_one(fleet):
    await fleet.agent("web-1")
    killed = await fleet.reporting(await fleet.token(), is_transient=True)
    killed.is_running = False
    await fleet.sibling(killed, "1")
    await fleet.pass_time(60)
    read(await fleet.ask({"host": "web-1"}))
    await fleet.pass_time(1)

    report = read(await fleet.ask({}))
    assert (report["HoldersBehind"], report["Unverified"]["Named"][0]["Reason"]) == (0, "Replaced")


@pytest.mark.parametrize("name", ["", "true", "0123456789abcdef+host"])
async def test_an_order_with_an_invalid_reporter_is_refused(fleet, name):
    holder = await fleet.token()
    before = fleet.state.ledger

    answer = await put(fleet.world, f"/v1/connect/ca/sign?reporter={name}", {"CSR": "none"}, holder.token)

    assert (answer.status, "Invalid reporter" in answer.text, fleet.state.ledger) == (400, True, before)


@pytest.mark.parametrize("earlier", ["withdraw", "revoke -force"])
async def test_an_agent_with_a_root_that_left_earlier_is_named_beside_one_at_another_place(fleet, earlier):
    thief, _ = await fleet.agent("web-1"), await fleet.agent("web-3")
    stopped, root = await hidden_agent(fleet), fleet.state.active_root
    if earlier == "withdraw":
        read(await put(fleet.world, "/v1/connect/ca/rotate"))
        await fleet.pass_time(100)
        read(await put(fleet.world, f"/v1/connect/ca/withdraw?root={root.id}"))
    else:
        await fleet.revoke({"host": "web-3"}, force=True)
    await fleet.pass_time(100)
    assert (await fleet.survey())["AtRisk"] == 1

    stolen = thief.leaf
    report = await fleet.revoke({"host": "web-1"})

    assert (named(report["CutOff"], "Named"), stopped.accepts(stolen)) == ([("host web-2", "Silent")], True)


async def test_a_skipped_agent_stays_at_risk_beside_one_at_another_place(fleet, maybe_restart):
    thief, stopped = await hidden_after_the_rotation(fleet)
    await fleet.revoke({}, force=True)
    maybe_restart()
    await fleet.pass_time(100)

    assert ((await fleet.survey())["AtRisk"], stopped.accepts(thief.leaf)) == (1, True)


async def follow_rotation(fleet):
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    return await fleet.in_thread(lambda call, pause: follow(lambda: call(fleet.survey()), fleet.told.append, pause))


async def test_a_rotation_does_not_name_an_agent_with_a_successor_at_its_place(fleet):
    successor = await process(fleet, await stopped_agent(fleet, "node"), is_transient=False)
    report = await follow_rotation(fleet)
    assert (is_done(report), report["Unattended"], report["Moving"]) == (True, [], 0)

    successor.is_running = False  # it has nothing to report
    await fleet.pass_time(100)
    await fleet.sibling(successor, "1")

    assert (await fleet.survey())["HoldersBehind"] == 0


async def test_a_script_that_has_gone_silent_causes_no_warning(fleet):
    agent = await fleet.agent("web-2")
    script = await fleet.sibling(agent, "1")
    script.is_running, script.is_transient = False, True
    await script.report()
    await follow_rotation(fleet)
    await fleet.pass_time(100)

    assert (await fleet.survey())["Holders"] == []


async def test_the_name_of_a_silent_agent_stays_text(fleet):
    report, told = await fleet.survey() | {"Unattended": ["web on \x1b[2J"]}, []

    follow(lambda: report, told.append, lambda _: None)

    assert ("Warning: web on " in told[-1], "\x1b" in told[-1]) == (True, False)
