"""Holders are connected, away or gone, and an operator gets past those that are away."""

import asyncio

import pytest

from caserver.cli.ca.command_lines import Retry
from caserver.health.holders import check_holders
from caserver.pki.host_proof import make_proof
from caserver.server.holders.contacts import LINGER
from caserver.server.internode.releases import Release
from tests.testkit.api import checked_fleet, machines
from tests.testkit.api.acl_world import MASTER, get, put
from tests.testkit.api.hosts import join, made, proof
from tests.testkit.api.led_fleet import QUIET, led_fleet, names
from tests.testkit.api.revoking import REPORT, new_key, read
from tests.testkit.api.world import waiting
from tests.testkit.cli.narration import FROZEN
from tests.testkit.rigs.receipts import record_leaves

fleet = checked_fleet.fleet

LEAF = "/v1/agent/connect/ca/leaf/web"


async def blockers(fleet):
    """Return the blockers on any day, which must be those of a plan."""
    found = names((await fleet.survey())["Blockers"])
    assert names((await fleet.finish("plan", host="shop-1"))["Blockers"]) == found
    return found


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("path", ["/v1/connect/ca/roots?", f"/v1/connect/ca/roots?reporter={'0' * 16}&", f"{LEAF}?"])
async def test_a_host_is_connected_while_its_query_waits(fleet, path):
    host = await fleet.host("web-1")
    if "reporter" in path:
        await fleet.stop(await fleet.reporting(host))
    read(await get(fleet.world, path, host.token))
    assert (await fleet.presence())["web-1"] == "away"

    query = await waiting(fleet.world, f"{path}index=9999&wait=100s&token={host.token}")
    await fleet.pass_time(99)
    assert (await blockers(fleet), (await fleet.presence())["web-1"]) == ([], "connected")
    await fleet.pass_time(2)
    await query
    await fleet.pass_time(LINGER - 2)
    assert await blockers(fleet) == []
    await fleet.pass_time(2)

    assert (await blockers(fleet), (await fleet.presence())["web-1"]) == ([("host web-1", "Away")], "away")


async def test_an_agent_is_connected_before_its_first_report(fleet):
    host = await fleet.host("web-1")

    query = await waiting(fleet.world, f"/v1/connect/ca/roots?reporter={'0' * 16}&index=9999&token={host.token}")

    assert (await blockers(fleet), (await fleet.presence())["web-1"]) == ([], "connected")
    query.cancel()


async def test_a_query_without_a_token_leaves_no_record(fleet):
    before = fleet.world.node.receipts.number

    query = await waiting(fleet.world, "/v1/connect/ca/roots?index=9999&wait=1s&holder=made-up")
    await fleet.world.clock.advance(2)

    assert ((await query).status, fleet.world.node.receipts.number) == (200, before)


async def test_the_next_query_of_an_idle_host_leaves_no_record(fleet):
    receipts = fleet.world.node.receipts
    before = receipts.number
    for client in fleet.queries:
        receipts.presence.end(*client)
        await fleet.world.clock.advance(1)
        receipts.presence.begin(*client)
    await fleet.world.clock.advance(QUIET)
    await fleet.survey()

    assert receipts.number == before


async def test_a_kept_survey_shows_a_stopped_agent_and_its_return(fleet):
    web = await fleet.checked("web-1")
    closing = asyncio.ensure_future(fleet.world.node.receipts.presence.run())
    seen = []
    for web.is_running in (True, False, True):
        await fleet.pass_time(LINGER + 1)
        seen.append((await fleet.presence())["web-1"])
    closing.cancel()

    assert seen == ["connected", "away", "connected"]


async def test_a_query_alone_ends_an_absence_in_a_kept_survey(fleet):
    surveyor = fleet.world.node.surveyor
    web = await fleet.checked("web-1")
    await fleet.stop(web)
    await surveyor.current(exact=True)
    assert (await surveyor.current()).evidence.away
    edition = surveyor.edition
    await surveyor.current(exact=True)

    web.is_running = True
    fleet.connect()

    assert ((await surveyor.current()).evidence.away, surveyor.edition) == ([], edition + 1)


@pytest.mark.slow
async def test_skip_away_gets_past_all_but_the_failing_holders_which_come_first(fleet):
    off, once, failed, failing = [await fleet.checked(name) for name in ("a-off", "b-once", "y-failed", "z-failing")]
    await once.report(is_last=True)
    await failed.report(Obstacle="NotLoaded")
    failing.obstacle = "CommandFailed"
    read(await get(fleet.world, LEAF))
    await fleet.stop(off, once, failed)
    await fleet.pass_time(200)
    stuck = [("host y-failed", "Away"), ("host z-failing", "CommandFailed")]
    assert (await blockers(fleet))[:4] == [*stuck, ("host a-off", "Away"), ("host b-once", "Away")]
    assert (await fleet.survey())["Blockers"]["Skippable"] == 3

    for flags in (["plan"], []):
        report = await fleet.finish("skip-away", *flags, host="shop-1")
        assert (names(report["Blockers"]), report["Skipped"]["Total"]) == (stuck, 3)
    failing.obstacle = ""
    assert await fleet.run_for(60, step=10) is None
    read(await fleet.dismiss(name="y-failed"))

    assert await fleet.run_for(60, step=5)
    report = await fleet.status()
    assert (report["Skipped"]["Total"], report["HoldersBehind"], report["Gone"], report["Verified"]) == (3, 3, 1, 2)
    survey = await fleet.survey()
    assert (survey["HoldersBehind"], survey["CutOff"]["Total"], survey["Awaited"]) == (3, 3, 0)


@pytest.mark.slow
@pytest.mark.parametrize("event", ["it calls", "a further revocation", "it leaves later"])
async def test_a_skip_ends(fleet, event):
    web = await fleet.checked("web-1")
    await fleet.stop(*([] if event == "it leaves later" else [web]))
    await fleet.finish("skip-away", host="shop-1", settle="10s")
    if event == "it calls":
        await web.report()
    elif event == "a further revocation":
        await fleet.finish(service="db")
    web.is_running = False

    assert await fleet.run_for(80, step=10) is None
    report = await fleet.status()
    assert (report["Step"], names(report["Blockers"]), report["SettleSeconds"]) == (
        "rotate",
        [("host web-1", "Away")],
        10,
    )


@pytest.mark.slow
async def test_after_an_election_a_skip_waits_until_the_agents_could_reconnect(fleet):
    await fleet.stop(await fleet.checked("web-1"))
    fleet.world.leader_log.become_leader()

    report = await fleet.finish("skip-away", host="shop-1")

    assert (await fleet.presence())["web-1"] == "unknown"
    assert (report["Skipped"]["Total"], report["Blockers"]["Unsure"], report["Waits"][0]["Cause"]) == (
        0,
        1,
        "Reconnecting",
    )
    assert 40 < await fleet.run_for(60, step=4) < 60


@pytest.mark.parametrize("way", ["shutdown", "dismissal"])
async def test_a_holder_that_is_gone_is_counted_until_it_calls_again(fleet, way):
    web = await fleet.checked("web-1")
    await web.report(is_last=way == "shutdown", shuts_down=True)
    await fleet.stop(web)
    if way == "dismissal":
        totals = [
            read(await fleet.dismiss(name="host web-1", plan=plan))["Total"] for plan in ("true", "false", "false")
        ]
        assert totals == [1, 1, 0]
    assert (await blockers(fleet), (await fleet.survey())["Gone"], (await fleet.presence())["web-1"]) == ([], 1, "gone")

    web.is_running = True
    fleet.connect()
    await fleet.stop(web)

    assert await blockers(fleet) == [("host web-1", "Away")]


@pytest.mark.slow
async def test_a_dismissal_spares_the_connected_process_and_ends_with_the_leaf(fleet):
    former = await fleet.checked("web-1")
    await fleet.stop(former)
    moved = await fleet.sibling(former, "1")
    read(await fleet.dismiss(name=former.id))
    assert (await blockers(fleet), (await fleet.presence())["web-1"]) == ([], "connected")

    await fleet.stop(moved)
    assert await blockers(fleet) == [("host web-1", "Away")]
    fleet.world.clock.jump(73 * 3600)
    await fleet.world.clock.advance(3600)
    assert not fleet.state.dismissed


async def test_a_host_that_a_restore_has_lost_is_dismissed_by_its_id(fleet):
    backup = await machines.save(fleet.world)
    lost = await fleet.checked("web-1")
    await machines.restore(fleet.world, backup)
    assert await blockers(fleet) == [(f"host {lost.id}", "NoToken")]
    await fleet.stop(lost)
    assert (f"host {lost.id}", "Away") in await blockers(fleet)

    read(await fleet.dismiss(name=lost.id.upper()))

    assert (f"host {lost.id}", "Away") not in await blockers(fleet)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("query", "status"),
    [
        ({"name": "db-1"}, 409),
        ({"name": "db"}, 409),
        ({"name": "d"}, 404),
        ({"name": ""}, 400),
        ({}, 400),
        ({"name": "db-1", "vanished": ""}, 400),
    ],
)
async def test_a_wrong_dismissal_is_refused(fleet, query, status):
    assert ((await fleet.dismiss(**query)).status, bool(fleet.state.dismissed)) == (status, False)


async def test_a_running_service_fails_at_once_without_its_grant(fleet):
    web = await fleet.checked("web-1")
    await fleet.survey()

    read(await put(fleet.world, f"/v1/acl/host/{web.id}", {"Services": ["metrics"]}))

    assert read(await get(fleet.world, "/v1/acl/hosts/status"))["Failing"] == 1
    assert await blockers(fleet) == [("host web-1", "NoGrant")]


@pytest.mark.slow
@pytest.mark.parametrize("still_serves", [True, False])
async def test_an_older_agent_without_the_grant_blocks_only_if_it_asks_for_the_service(fleet, still_serves):
    web = await fleet.agent("web-1")
    read(await put(fleet.world, f"/v1/acl/host/{web.id}", {"Services": ["metrics"]}))
    await fleet.finish(host="shop-1")
    await fleet.run_for(20, step=4)
    if still_serves:
        await web.report(Obstacle="NoLeaf")

    assert (await fleet.run_for(80, step=8) is None) == still_serves


async def test_a_refused_service_fails_until_its_agent_drops_it(fleet):
    web = await fleet.checked("web-1", configured=("web", "billing"))
    await web.report(Service="billing", ExpiresAt=0, Roots=[], Path=[], Obstacle="NoLeaf")
    survey = await fleet.survey()
    assert (await blockers(fleet), survey["Failing"], survey["AtRisk"]) == ([("host web-1", "NoGrant")], 1, 0)

    web.configured = ("web",)
    await web.report()

    assert (await blockers(fleet), (await fleet.survey())["Unverified"]["Total"]) == ([], 0)


@pytest.mark.slow
async def test_vanished_machines_are_only_counted_and_are_dismissed_together(fleet):
    world = fleet.world
    await machines.set_up(world)
    agents = [await fleet.checked("off-1")]
    for name in ("vm-1", "vm-2"):
        signed = make_proof(new_key(), int(world.clock.now().timestamp()), {"ephemeral": "yes"})
        body = {"Proof": signed, "AuthMethod": "cloud", "BearerToken": machines.jwt_of(world, name)}
        token = read(await machines.post(world, machines.JOIN, body))["SecretID"]
        agents.append(await fleet.reporting(await fleet.holder("web", token, "")))
    await fleet.stop(*agents)
    read(await put(world, "/v1/connect/ca/rotate"))
    await fleet.pass_time(1)

    survey = await fleet.survey()
    hosts = read(await get(world, "/v1/acl/hosts/status"))
    assert (names(survey["Blockers"]), survey["Blockers"]["Vanished"], survey["AtRisk"]) == (
        [("host off-1", "Away")],
        2,
        1,
    )
    assert (hosts["Away"], hosts["Vanished"], hosts["Hosts"][0]["Name"]) == (1, 2, "off-1")
    assert read(await get(world, "/v1/connect/ca/status"))["Rotation"]["Behind"][0]["Holder"] == "host off-1"
    assert read(await fleet.dismiss(vanished="")) == {"Total": 2, "Vanished": 2, "Named": []}
    assert (await fleet.survey())["Blockers"]["Total"] == 1


async def test_doctor_warns_until_the_holders_have_reconnected(fleet):
    fleet.restart_servers()
    seen = []
    for _ in range(2):
        seen += [check.is_warning for check in check_holders(await fleet.survey(), fleet.world.clock.now())]
        await fleet.pass_time(1)

    assert seen == [True, False]


async def test_a_refusal_does_not_hide_a_valid_leaf(fleet):
    web = await fleet.checked("web-1")
    await web.report(ExpiresAt=0, Obstacle="NoLeaf")
    await fleet.stop(web)

    assert await blockers(fleet) == [("host web-1", "NoLeaf")]


@pytest.mark.parametrize("shuts_down", [True, False])
async def test_an_order_without_a_report_is_a_call(fleet, shuts_down):
    web = await fleet.checked("web-1")
    await web.report(is_last=shuts_down, shuts_down=True)
    await fleet.stop(web)
    read(await fleet.dismiss(name="web-1"))

    read(await web.renew())
    await fleet.pass_time(QUIET)

    assert await blockers(fleet) == [("host web-1", "Away")]


async def test_only_a_running_agent_removes_a_service_and_only_until_its_next_report(fleet):
    web = await fleet.checked("web-1")
    listing = {"Reporter": web.reporter, "Run": web.run, "Services": [], "Configured": ["other"]}
    web.configured = None
    seen = []
    for change in (
        put(fleet.world, REPORT, listing | {"IsLast": True}, web.token),
        put(fleet.world, REPORT, listing, web.token),
        web.report(),
    ):
        await change
        seen.append("host web-1" in FROZEN.plan(await fleet.finish("plan", host="shop-1"), Retry(), force=False))

    assert seen == [False, True, False]


async def test_doctor_warns_of_a_removed_service_that_has_missed_a_change(fleet):
    web = await fleet.checked("web-1")
    await put(fleet.world, REPORT, {"Reporter": web.reporter, "Services": [], "Configured": ["other"]}, web.token)
    read(await put(fleet.world, f"/v1/acl/host/{web.id}", {"Services": ["other"]}))
    await fleet.stop(web)
    warned = []
    for _ in range(2):
        warned.append(any(check.is_warning for check in check_holders(await fleet.survey(), fleet.world.clock.now())))
        await fleet.finish(host="shop-1")
        await fleet.pass_time(1)

    assert warned == [False, True]


async def test_the_order_of_another_client_does_not_end_a_dismissal(fleet):
    dead = await fleet.reporting(await fleet.token())
    await fleet.stop(dead)
    read(await fleet.dismiss(name=f"token {dead.id} at 127.0.0.1"))

    await fleet.holder("web", dead.token, dead.id)

    assert (await fleet.survey())["Gone"] == 1


async def test_an_agent_does_not_speak_for_a_single_run_with_its_state(fleet):
    once = await fleet.checked("web-1")
    await once.report(is_last=True)
    await fleet.stop(once)

    await put(fleet.world, REPORT, {"Reporter": once.reporter, "Services": [], "Configured": ["other"]}, once.token)

    assert await blockers(fleet) == [("host web-1", "Away")]


async def test_a_host_is_connected_at_its_login(fleet):
    invited = await made(fleet.world, "web", HostName="web-1")
    read(await join(fleet.world, proof(fleet.world), invited["JoinToken"]))

    assert (await fleet.presence())["web-1"] == "connected"


async def test_a_watcher_of_the_roots_does_not_stand_for_a_leaf_from_the_cache(fleet):
    read(await get(fleet.world, LEAF))

    query = await waiting(fleet.world, f"/v1/connect/ca/roots?index=9999&token={MASTER}")

    assert (await fleet.survey())["Blockers"]["Skippable"] == 1
    query.cancel()


async def test_a_denied_service_is_foreseen(fleet):
    read(await put(fleet.world, "/v1/connect/ca/deny?service=db"))

    assert await blockers(fleet) == [("host db-1", "Denied")]


async def test_a_skipped_holder_does_not_block_although_its_service_is_denied(fleet):
    await fleet.stop(fleet.holders[1])
    read(await put(fleet.world, "/v1/connect/ca/deny?service=db"))

    report = await fleet.finish("skip-away", host="shop-1")

    assert (names(report["Blockers"]), report["Skipped"]["Total"]) == ([], 1)
    assert await fleet.run_for(100) is not None


@pytest.mark.slow
async def test_a_leaf_that_a_pod_may_have_is_foreseen_and_outlasts_force(fleet):
    record_leaves(fleet.world, "web")
    assert "no record" in (await fleet.survey())["Blockers"]["Unknown"]
    assert "no record" in (await fleet.finish("plan", host="shop-1"))["Blockers"]["Unknown"]

    await fleet.revoke({"host": "shop-1"}, force=True, settle=0)

    assert names((await fleet.survey())["CutOff"]) == [("unknown holders", "NoNewLeaf")]
    read(await fleet.dismiss(name="unknown holders"))
    assert (await fleet.survey())["Holders"] == []


@pytest.mark.slow
async def test_a_leaf_that_a_pod_may_have_is_never_skipped_but_can_be_dismissed(fleet):
    record_leaves(fleet.world, "web")
    await fleet.finish("skip-away", host="shop-1")
    assert await fleet.run_for(80, step=20) is None

    read(await fleet.dismiss(name="unknown holders"))

    assert await fleet.run_for(60, step=5)
    record_leaves(fleet.world, "db")
    assert names((await fleet.status())["Unverified"]) == [("unknown holders", "NoReports")]


@pytest.mark.slow
@pytest.mark.parametrize("way", ["skip", "dismissal"])
@pytest.mark.parametrize("has_called", [False, True])
async def test_a_restart_of_all_servers_keeps_an_exemption_unless_a_call_has_ended_it(fleet, way, has_called):
    web = await fleet.checked("web-1")
    await fleet.stop(web)
    await fleet.finish(*["skip-away"] * (way == "skip"), host="shop-1", settle="1h")
    if way == "dismissal":
        read(await fleet.dismiss(name="web-1"))
    if has_called:
        await web.report()
    await fleet.pass_time(1)

    fleet.restart_servers()
    await fleet.pass_time(QUIET)

    assert names((await fleet.finish())["Blockers"]) == [("host web-1", "Away")] * has_called


async def test_the_dismissal_of_an_agent_that_stays_connected_leaves_the_state(fleet):
    web = await fleet.checked("web-1")
    await fleet.stop(web)
    read(await fleet.dismiss(name="web-1"))

    web.is_running = True
    await fleet.pass_time(QUIET)

    assert not fleet.state.dismissed


async def test_a_host_with_a_failing_and_a_stopped_agent_cannot_be_skipped(fleet):
    web = await fleet.checked("web-1")
    stopped = await fleet.sibling(web, "1")
    web.obstacle = "CommandFailed"
    await fleet.stop(stopped)

    assert await blockers(fleet) == [("host web-1", "CommandFailed")]


@pytest.mark.slow
async def test_a_restart_that_waits_for_its_turn_is_no_blocker(fleet):
    web = await fleet.checked("web-1", extra={"DueIn": 600})
    web.obstacle = "RestartDue"
    await fleet.finish(host="shop-1")
    await fleet.run_for(2 * QUIET, step=QUIET)

    report = await fleet.status()
    assert (report["HoldersBehind"], names(report["Blockers"])) == (1, [])


async def test_a_server_that_is_lost_in_a_revocation_leaves_no_doubt_about_an_unread_leaf():
    async with led_fleet(dev=False, leader="n2") as fleet:
        await fleet.checked("shop-1", "shop")
        read(await get(fleet.world, LEAF))
        await fleet.pass_time(QUIET)
        await fleet.finish(host="shop-1")

        fleet.world.leader_log.link("n1", up=False)

        census = await fleet.world.hop.servers["n2"].node.receipts.census(fleet.state)
        assert (census.next_doubt(), [*census.behind]) == ("", ["web"])


async def test_the_agents_of_a_lost_server_get_time_to_reach_another():
    async with led_fleet(dev=False, leader="n2") as fleet:
        log = fleet.world.leader_log
        log.link("n3", up=False)
        await fleet.checked("web-1")
        await fleet.pass_time(QUIET)
        leader = fleet.world.hop.servers["n2"].node.surveyor
        seen = []
        for is_linked, seconds in ((True, LINGER), (False, 0), (False, 39), (False, 1), (True, 0)):
            log.link("n1", up=is_linked)
            await fleet.world.clock.advance(seconds)
            survey = await leader.current(exact=True)
            (last_seen,) = survey.census.hosts.values()
            seen.append(last_seen.presence)
            assert last_seen.presence != "away" or survey.timing.now - last_seen.last_at == 40

        assert (seen, survey.evidence.verified) == (["connected", "unknown", "unknown", "away", "connected"], 1)


@pytest.mark.parametrize("other", ["is older", "does not answer"])
async def test_nobody_is_away_who_may_be_at_another_server(other):
    releases = {"n3": Release("0.4.0", 4)} if other == "is older" else {}
    async with led_fleet(dev=False, leader="n2", releases=releases) as fleet:
        fleet.world.log.link("n3", up=other == "does not answer")

        await fleet.stop(await fleet.checked("web-1"))

        assert ((await fleet.survey())["Away"]["Total"], await fleet.presence()) == (0, {"web-1": "unknown"})
