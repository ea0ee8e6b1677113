"""The leader finishes a revocation by its stored job, and names each wait."""

import pytest
import pytest_asyncio

from caserver.common.text.fields import Secret
from caserver.server.acl.permissions import Caller
from caserver.server.internode.releases import Release
from caserver.server.operations.ca import ReadRevocation
from caserver.server.state.stored.holders import JobUpdate
from caserver.server.state.stored.model import Stolen
from caserver.server.state.stored.revocation_commands import BeginSteeredRevocation
from tests.testkit.api.acl_world import MASTER, get, made_token, put
from tests.testkit.api.fleet_changes import HEADERS, go_below_a_company, restore, save
from tests.testkit.api.holder_reports import add_file_partner
from tests.testkit.api.led_fleet import led_fleet, names
from tests.testkit.api.revoking import read


@pytest_asyncio.fixture
async def fleet():
    async with led_fleet() as found:
        found.thief = await found.checked("shop-1", "shop")
        found.web = await found.checked("web-1")
        yield found


def waits(report):
    return {wait["Cause"]: wait["Seconds"] for wait in report["Waits"]}


async def test_one_request_suffices_even_if_its_token_ends(fleet):
    token = await made_token(fleet.world, Policies=[{"Name": "global-management"}])
    read(await fleet.ask({"finish": "", "host": "shop-1"}, token["SecretID"]))
    await fleet.world.fetch("DELETE", f"/v1/acl/token/{token['AccessorID']}", HEADERS)

    assert (await fleet.run_for(10), fleet.web.accepts(fleet.thief.leaf)) == (4, False)
    for report in (await fleet.status(), await fleet.finish(), await fleet.finish("skip-away")):
        assert (report["RootIDs"], report["Verified"], report["Unverified"]["Total"]) == ([], 1, 0)
        assert "Mosquitto" not in str(report["Warnings"])


@pytest.mark.slow
async def test_a_released_request_keeps_its_manual_steps(fleet):
    read(await fleet.ask({"host": "shop-1"}))

    assert await fleet.run_for(100, step=20) is None
    report = await fleet.status()
    assert (report["Step"], report["MayWithdraw"], report["Finishes"]) == ("rotate", True, False)
    await fleet.finish()
    assert await fleet.run_for(10)


@pytest.mark.slow
async def test_the_leader_makes_the_rotation_that_a_lost_leader_has_left_out_and_shows_a_failure(fleet):
    log = fleet.world.leader_log
    roots = tuple(root.id for root in fleet.state.roots)
    now = int(fleet.world.clock.now().timestamp())
    log.commit(
        BeginSteeredRevocation("lost", now, fleet.state.roots_index, Stolen("host", fleet.thief.id), roots, JobUpdate())
    )
    log.fail_next()
    await fleet.pass_time(1)
    assert "simulated failure" in (await fleet.status())["Fault"]

    assert await fleet.run_for(20)
    assert ((await fleet.status())["Fault"], fleet.web.accepts(fleet.thief.leaf)) == ("", False)


@pytest.mark.slow
async def test_the_settle_time_binds_other_callers_and_begins_again_with_a_new_leader(fleet):
    await fleet.finish(host="shop-1", settle="100s")
    await fleet.run_for(1)
    await fleet.pass_time(60)

    for query in ({"finish": ""}, {"step": "withdraw"}, {"step": "withdraw", "force": ""}):
        report = read(await fleet.ask(query))
        assert (report["Step"], report["MayWithdraw"], waits(report)) == ("rotate", False, {"Settle": 40})
    fleet.world.leader_log.become_leader()
    await fleet.pass_time(1)
    assert waits(await fleet.status())["Settle"] >= 99
    await fleet.finish(settle="0s")
    assert await fleet.run_for(10)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "reason", "seconds"),
    [
        ({"extra": {"Verified": False}}, "Delivered", 21),
        ({"extra": {"Unchecked": True}}, "Delivered", 7),
        ({"extra": {"Verified": False}, "configured": None}, "OlderAgent", 21),
        ({"extra": {}, "confirms": False}, "Written", 21),
        ({"extra": {"PortClosed": True}, "confirms": False}, "PortClosed", 21),
        ({"extra": {"OtherProtocol": True}, "confirms": False}, "OtherProtocol", 21),
    ],
)
async def test_an_unverified_holder_is_named_and_gets_time_for_each_step(fleet, settings, reason, seconds):
    await fleet.checked("db-1", "db", **settings)
    await fleet.finish(host="shop-1")

    assert await fleet.run_for(40) == 4 + seconds
    assert names((await fleet.status())["Unverified"]) == [("host db-1", reason)]
    hosts = read(await get(fleet.world, "/v1/acl/hosts"))
    assert [host["Name"] for host in hosts if host.get("Unverified")] == ["db-1"] * (
        "Unchecked" not in settings["extra"]
    )


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["an operator", "a restore"])
async def test_no_step_is_taken_on_hold(fleet, cause):
    await fleet.finish(host="shop-1")
    if cause == "a restore":
        await restore(fleet, await save(fleet))
    else:
        read(await fleet.ask({"hold": ""}))

    await fleet.run_for(100, step=20)

    report = await fleet.status()
    assert (report["Step"], report["OnHold"]) == ("rotate", True)
    assert (await fleet.ask({"step": "withdraw", "force": ""})).status == 409
    assert "on hold" in (await get(fleet.world, "/v1/status/ready")).text
    await fleet.finish()
    assert await fleet.run_for(10)


@pytest.mark.slow
async def test_the_result_warns_of_a_host_that_was_deleted_with_a_new_leaf(fleet):
    await fleet.finish(host="shop-1")
    await fleet.run_for(1)
    await fleet.world.fetch("DELETE", f"/v1/acl/host/{fleet.web.id}", HEADERS)

    assert f"revoke -host={fleet.web.id}" in str((await fleet.finish())["Warnings"])
    assert "keep valid leaves" not in str((await fleet.finish(host=fleet.web.id))["Warnings"])


async def test_an_undo_warns_that_the_revocation_goes_on(fleet):
    await fleet.finish(host="shop-1")

    assert "revocation" in str(read(await put(fleet.world, "/v1/connect/ca/undo?plan"))["Warnings"])


@pytest.mark.slow
@pytest.mark.parametrize("steps", [1, 2], ids=["before the withdrawal", "after it"])
async def test_a_holder_with_a_new_leaf_and_the_withdrawn_root_stays_at_risk_after_a_restart(fleet, steps):
    await fleet.finish(host="shop-1", settle="0s")
    await fleet.run_for(steps)
    await fleet.stop(fleet.web)
    await fleet.finish("skip-away")
    await fleet.run_for(10)
    read(await fleet.web.renew())

    fleet.restart_servers()
    await fleet.pass_time(100)

    survey = await fleet.survey()
    assert [holder["Risk"] for holder in survey["Holders"]] == ["it still trusts a withdrawn root"]
    assert names(survey["Blockers"]) == [("host web-1", "Away")]


@pytest.mark.slow
async def test_force_is_not_stored(fleet):
    await fleet.checked("db-1", "db")
    fleet.web.obstacle = "CommandFailed"
    await fleet.finish("force", host="shop-1")
    await fleet.run_for(4)
    assert read(await fleet.ask({"force": "", "step": "withdraw"}))["Step"] == "shorten"

    await fleet.run_for(100, step=20)

    report = await fleet.status()
    assert (report["Step"], names(report["Blockers"])) == ("shorten", [("host web-1", "CommandFailed")])


@pytest.mark.slow
async def test_a_delivery_counts_until_the_bundle_changes(fleet):
    await add_file_partner(fleet)
    first = await fleet.finish(host="shop-1", delivered="eu.example", settle="0s")
    assert (first["Undelivered"], str(first["Warnings"]).count("confirm nothing")) == (["eu.example"], 1)

    await fleet.finish(delivered="eu.example")
    await fleet.run_for(60, step=5)

    report = await fleet.status()
    assert (report["Step"], report["Undelivered"]) == ("withdraw", ["eu.example"])
    read(await fleet.ask({"hold": ""}))
    repeated = await fleet.finish(delivered="eu.example")  # by a script that has not seen the withdrawal
    assert (repeated["Undelivered"], "does not count this time" in repeated["Warnings"][0]) == (["eu.example"], True)
    assert (await fleet.finish(delivered="eu.example"))["RootIDs"] == []


@pytest.mark.slow
@pytest.mark.parametrize("joins", ["before the end", "after the end"])
async def test_a_repeated_command_spares_the_host_that_has_replaced_the_thief(fleet, joins):
    await fleet.finish(host="shop-1")
    await fleet.run_for(10 if joins == "after the end" else 0)
    new = await fleet.checked("shop-1", "shop")
    await fleet.run_for(10)

    answer = await fleet.ask({"finish": "", "host": "shop-1"})

    assert (answer.status, new.id in answer.text) == (200 if joins == "after the end" else 409, True)
    assert (await fleet.finish(host=new.id))["RootIDs"]


@pytest.mark.slow
async def test_the_settle_time_begins_again_after_a_hold_which_needs_no_right_clock(fleet):
    await fleet.finish(host="shop-1", settle="100s")
    await fleet.run_for(3)
    fleet.world.leader_log.clock_offset = 1000
    read(await fleet.ask({"hold": ""}))
    fleet.world.leader_log.clock_offset = 0
    await fleet.pass_time(200)

    assert waits(await fleet.finish()) == {"Settle": 100}


@pytest.mark.parametrize(("ago", "left"), [(10, 20), (30, None)])
async def test_the_time_for_a_deleted_host_counts_from_its_deletion(fleet, ago, left):
    await fleet.world.fetch("DELETE", f"/v1/acl/host/{(await fleet.checked('old-1')).id}", HEADERS)
    await fleet.pass_time(ago)

    assert waits(await fleet.finish(host="shop-1")).get("Deletion") == left


async def test_a_reader_of_the_bundle_cannot_delay_force(fleet):
    read(await get(fleet.world, "/.well-known/spiffe-bundle", ""))
    assert waits(await fleet.finish(host="shop-1"))["Readers"] == 75

    for _ in range(3):
        await fleet.pass_time(1)
        report = read(await fleet.ask({"force": "", "step": "withdraw"}))

    assert report["RootIDs"] == []


async def test_the_audit_names_each_decision(fleet):
    await fleet.stop(fleet.web)
    await fleet.finish(host="shop-1")
    await fleet.ask({"hold": ""})
    await fleet.dismiss(name="web-1")

    text = (await get(fleet.world, "/v1/operator/audit", MASTER)).text

    assert all(words in text for words in ("revoked host", "put the revocation on hold", "dismissed host web-1"))


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize(
    "query",
    [
        "settle=1s",
        "skip-away",
        "finish&hold",
        "hold&step=shorten",
        *(f"finish&settle={value}" for value in ("", "2h", "-1s", "x")),
    ],
)
async def test_contradictory_orders_change_nothing(fleet, query):
    answer = await put(fleet.world, f"/v1/connect/ca/revoke?host=shop-1&{query}")

    assert (answer.status, (await get(fleet.world, "/v1/connect/ca/revocation")).status) == (400, 404)


async def test_orders_and_dismissals_need_level_5():
    async with led_fleet(dev=False, releases={"n3": Release("0.4.0", 4)}) as fleet:
        await fleet.checked("shop-1")

        answers = await fleet.ask({"finish": "", "host": "shop-1"}), await fleet.dismiss(name="shop-1")

        assert [(answer.status, "level 5" in answer.text) for answer in answers] == [(409, True)] * 2
        assert (await fleet.ask({"finish": "", "plan": "", "host": "shop-1"})).status == 409
        assert "Blockers" not in read(await fleet.ask({"host": "shop-1"}))


@pytest.mark.parametrize("is_held", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_a_root_of_a_company_that_cross_signs_a_revoked_root_stops_the_revocation_but_no_leader(fleet, is_held):
    company = await go_below_a_company(fleet)
    read(await fleet.ask({"host": "shop-1", "hold" if is_held else "finish": ""}))
    read(await put(fleet.world, "/v1/connect/ca/undo"))
    fleet.world.leader_log.become_leader()
    assert await fleet.run_for(60, step=20) is None

    remedy = f"caserver roots withdraw {company}"
    remedy = f"run `caserver rotate`; then run: {remedy}"
    assert (await fleet.status())["Fault"].endswith(remedy)
    assert (await fleet.ask({"finish": "", "force": ""})).text.endswith(remedy)
    assert fleet.state.root(company)

    withdraw = f"/v1/connect/ca/withdraw?root={company}"
    assert "first, run: caserver rotate" in (await put(fleet.world, withdraw)).text
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    await fleet.pass_time(1)
    assert "caserver rotate" not in (await fleet.status())["Fault"]
    read(await put(fleet.world, withdraw))
    await fleet.finish()
    assert await fleet.run_for(120, step=5) is not None
    assert not await fleet.accepts(fleet.thief.leaf)


async def test_status_names_the_root_that_blocks_a_revocation_on_hold(fleet):
    company = await go_below_a_company(fleet)
    read(await fleet.ask({"host": "shop-1", "hold": ""}))
    read(await put(fleet.world, "/v1/connect/ca/undo"))

    findings = read(await get(fleet.world, "/v1/operator/checks"))["Findings"]

    (remedy,) = (each["Remedy"] for each in findings if each["Code"] == "RevocationUnfinished")
    assert (
        remedy.index("caserver rotate") < remedy.index(f"roots withdraw {company}") < remedy.index("revoke -continue")
    )


async def test_the_grace_of_a_failed_order_is_not_sent_as_a_planned_move(fleet):
    """A follower of 0.5.0 shows each ``due_at`` as one, and ``revoke`` then prints a time in place of the remedy."""
    fleet.web.is_running = False
    await fleet.finish(host="shop-1")
    await fleet.web.report(Obstacle="NoLeaf")
    await fleet.world.clock.advance(5)

    report = await fleet.world.node.leader.execute(Caller(token=Secret(MASTER)), ReadRevocation())

    for findings in (report.details.behind, report.details.blockers.named, report.confirmations.findings):
        assert [(each.reason, each.due_at) for each in findings] == [("NoLeaf", 0)]


async def test_a_holder_gets_time_for_the_withdrawal_before_it_is_at_risk(fleet):
    await fleet.pass_time(1000)
    await fleet.finish(host="shop-1")
    await fleet.world.clock.advance(1000)
    while (await fleet.status())["Step"] != "withdraw":
        await fleet.web.follow()
        await fleet.world.clock.advance(1)

    async def signals():
        survey = await fleet.survey()
        return [holder["Risk"] for holder in survey["Holders"] if holder.get("Risk")], names(survey["Blockers"])

    assert await signals() == ([], [])
    await fleet.world.clock.advance(100)
    assert await signals() == (["it still trusts a withdrawn root"], [("host web-1", "Silent")])


async def test_the_end_of_the_settle_time_ends_a_longer_pause(fleet):
    await fleet.finish(host="shop-1", settle="5s")
    await fleet.world.clock.advance(200)
    await fleet.web.follow()
    index = fleet.state.roots_index

    await fleet.world.clock.advance(4.9)
    assert fleet.state.roots_index == index
    await fleet.world.clock.advance(0.2)
    assert fleet.state.roots_index > index


async def test_a_holder_that_has_missed_the_rotation_gets_no_time_in_the_last_step(fleet):
    late = await fleet.checked("late")
    await fleet.stop(late)
    await fleet.finish("skip-away", host="shop-1")
    while (await fleet.status())["Step"] != "withdraw":
        await fleet.web.follow()
        await fleet.world.clock.advance(1)
    late.is_running = True
    await late.report()

    at_risk = [holder["Holder"] for holder in (await fleet.survey())["Holders"] if holder.get("Risk")]
    assert at_risk == ["host late"]
