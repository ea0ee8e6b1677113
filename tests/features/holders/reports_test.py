"""A revocation goes by what the holders report, and says "finished" only after their last confirmation."""

import pytest
import pytest_asyncio

from caserver.cli.ca.follow import is_done
from caserver.pki.effect_report import HEADER, SERVICES_MAX, Obstacle
from caserver.server.authority.rotation.revocation_progress import unseen_holders
from caserver.server.holders.census import Census
from caserver.server.holders.evidence import Evidence
from caserver.server.holders.reasons import WORDS, Reason
from caserver.server.holders.report_table import BURST
from caserver.server.state.stored.commands import BeginRevocation
from tests.testkit.api.acl_world import get, made_token, put
from tests.testkit.api.fleet_changes import HEADERS, count, restore, save
from tests.testkit.api.holder_reports import OTHER_ID, add_file_partner, is_withdrawn, named, servers, timed, when
from tests.testkit.api.hosts import join, made, proof
from tests.testkit.api.revoking import REPORT, Agent, fleet_of, new_key, read
from tests.testkit.cli.narration import follow
from tests.testkit.rigs.receipts import record_leaves

ROOTS = "/v1/connect/ca/roots"
FAILURES = ["WriteFailed", "CommandFailed", "SecretRejected", "NotLoaded"]


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of() as found:
        yield found


def watch(fleet, *agents):
    """Check after each pause that the programs of these agents accept each other."""

    async def check():
        assert all(one.accepts(other.leaf) for one in agents for other in agents)

    fleet.each_second.append(check)


def is_shortened(fleet):
    return len(fleet.state.roots) == 2 and not fleet.state.active_root.intermediates


def test_every_reason_has_a_problem_and_a_remedy():
    assert set(WORDS) == {*Obstacle, *Reason}


@pytest.mark.slow
@pytest.mark.parametrize("leader", ["n1", "n2"])
async def test_confirmed_holders_need_no_timer(leader):
    async with fleet_of(dev=False, leader=leader) as fleet:
        thief, web, db = await fleet.agent("web-1"), await fleet.agent("web-2"), await fleet.agent("db-1", "db")
        watch(fleet, web, db)

        report, seconds = await timed(fleet, {"host": "web-1"})

        assert (report["RootIDs"], report["Confirmed"], report["Written"], report["Unable"]) == ([], 2, 0, 0)
        assert (seconds, web.accepts(thief.leaf), await fleet.codes()) == (3 * 0.25, False, [])


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(("confirms", "settle", "waits"), [(False, None, 21), (True, 20, 40), (False, 0, 0)])
async def test_written_files_and_an_explicit_settle_get_their_time(fleet, confirms, settle, waits):
    await fleet.agent("web-1")
    await fleet.agent("web-2", confirms=confirms)

    report, seconds = await timed(fleet, {"host": "web-1"}, settle=settle)

    assert (report["RootIDs"], report["Written"], int(seconds)) == ([], int(not confirms), waits)


@pytest.mark.slow
@pytest.mark.parametrize("other", ["an older agent", "a stolen token", "a deleted host", "a reader of the cache"])
async def test_a_holder_that_shows_nothing_keeps_the_routine_window(fleet, other):
    await fleet.agent("web-1")
    agent, query = await fleet.agent("web-2"), {"host": "web-1"}
    if other == "an older agent":
        await fleet.host("web-3")
    elif other == "a stolen token":
        query = {"accessor-id": (await made_token(fleet.world))["AccessorID"]}
    elif other == "a deleted host":
        await fleet.world.fetch("DELETE", f"/v1/acl/host/{(await fleet.agent('web-3')).id}", HEADERS)
    else:
        fleet.each_second.append(lambda: get(fleet.world, "/v1/agent/connect/ca/leaf/web", agent.token))

    report, seconds = await timed(fleet, query)

    assert (report["RootIDs"], seconds >= 30) == ([], True)
    assert report["Unable"] == int(other in {"an older agent", "a reader of the cache"})
    assert ("Waiting 7 s until services have loaded their new chains." in fleet.told) == bool(report["Unable"])


@pytest.mark.slow
@pytest.mark.parametrize("obstacle", FAILURES)
@pytest.mark.parametrize("step", ["rotate", "shorten", "withdraw"])
async def test_a_failing_host_stops_it_at_each_step_until_the_repair(fleet, step, obstacle):
    thief, web, db = await fleet.agent("web-1"), await fleet.agent("web-2"), await fleet.agent("db-1", "db")
    has_come = {"rotate": lambda _: True, "shorten": is_shortened, "withdraw": is_withdrawn}[step]
    when(fleet, lambda: has_come(fleet), lambda: setattr(db, "obstacle", obstacle))
    watch(fleet, web, db)

    report, seconds = await timed(fleet, {"host": "web-1"})

    assert (bool(report["RootIDs"]), report["Step"], named(report)) == (True, step, [("host db-1", obstacle)])
    assert (45 <= seconds < 50, await fleet.codes()) == (True, ["RevocationUnfinished"])
    assert any(str(WORDS[obstacle][1]) in line and "db-1" in line for line in fleet.told)
    assert db.accepts(thief.leaf)

    fleet.before_holders.clear()
    db.obstacle = ""
    report = await fleet.revoke({"host": "web-1"})
    assert (report["RootIDs"], count(fleet, BeginRevocation), await fleet.codes()) == ([], 1, [])
    assert not db.accepts(thief.leaf)


@pytest.mark.slow
async def test_a_stopped_agent_is_named_with_its_last_contact_until_it_is_deleted(fleet):
    await fleet.agent("web-1")
    stopped, seen = await fleet.agent("web-2"), fleet.world.clock.now()
    stopped.is_running = False

    (behind,) = (await fleet.revoke({"host": "web-1"}))["Behind"]
    assert (behind["Reason"], behind["LastContact"], behind["HostID"]) == ("Silent", f"{seen:%FT%TZ}", stopped.id)

    await fleet.world.fetch("DELETE", f"/v1/acl/host/{stopped.id}", HEADERS)
    assert (await fleet.revoke({}))["RootIDs"] == []


@pytest.mark.slow
async def test_a_stopped_agent_is_no_holder_after_its_leaf_has_expired(fleet):
    await fleet.agent("web-1")
    await fleet.world.clock.advance(72 * 3600)

    assert (await fleet.survey())["Confirmed"] == 0


@pytest.mark.slow
async def test_force_lists_failing_and_silent_holders_without_a_second_wait(fleet):
    thief, healthy, failing, stopped = [await fleet.agent(f"web-{number}") for number in range(1, 5)]
    failing.obstacle, stopped.is_running = "CommandFailed", False
    await fleet.revoke({"host": "web-1"})

    report, seconds = await timed(fleet, {}, force=True)

    assert (report["RootIDs"], seconds < 1, healthy.accepts(thief.leaf)) == ([], True, False)
    assert (named(report), await fleet.codes()) == ([("host web-3", "CommandFailed"), ("host web-4", "Silent")], [])
    await fleet.pass_time(30)
    assert named(await fleet.survey(), "Holders") == named(report)
    report = await fleet.revoke({"service": "web"})  # they have nothing more to lose
    assert (report["RootIDs"], report["Unable"]) == ([], 2)
    assert "cut off before, and may accept these stolen leaves, too: web on host web-3" in " ".join(report["Warnings"])


@pytest.mark.slow
@pytest.mark.parametrize("step", [lambda _: True, is_shortened, is_withdrawn], ids=["rotate", "shorten", "withdraw"])
async def test_force_gives_a_slow_agent_its_time(fleet, step):
    thief, slow, ends = await fleet.agent("web-1"), await fleet.agent("web-2"), []

    def load():
        ends.append(fleet.world.clock.monotonic() + 35)
        slow.obstacle = "Loading" if fleet.world.clock.monotonic() < ends[0] else ""

    when(fleet, lambda: step(fleet), load)
    report, seconds = await timed(fleet, {"host": "web-1"}, force=True)

    assert (report["Behind"], slow.accepts(thief.leaf), 35 < seconds < 37) == ([], False, True)


@pytest.mark.slow
@pytest.mark.parametrize(("due_in", "force"), [(180, False), (30, True)])
async def test_a_planned_restart_is_waited_for_and_shown(fleet, due_in, force):
    await fleet.agent("web-1")
    etcd, due = await fleet.agent("etcd-1", "etcd"), fleet.world.clock.monotonic() + due_in

    def plan():
        left = int(due - fleet.world.clock.monotonic())
        etcd.obstacle, etcd.extra = ("RestartDue", {"DueIn": left}) if left > 0 else ("", {})

    when(fleet, lambda: True, plan)
    report, seconds = await timed(fleet, {"host": "web-1"}, force=force)

    assert (report["RootIDs"], report["Behind"], due_in - 1 < seconds < due_in + 2) == ([], [], True)
    assert any(
        "etcd on host etcd-1: its command waits for its time; that should end by 2026-11-23T12:0" in each
        for each in fleet.told
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "lie",
    [
        {"Obstacle": "RestartDue", "DueIn": 3600},
        {"Obstacle": "Loading"},
        {"Obstacle": "rm -rf /"},
        {"ServesBundle": True},
    ],
)
async def test_a_liar_neither_holds_up_force_nor_chooses_the_advice(fleet, lie):
    await fleet.agent("web-1")
    await fleet.agent("liar", extra={"Roots": [], "ExpiresAt": 2**40, **lie})

    report, seconds = await timed(fleet, {"host": "web-1"}, force=True)

    assert (report["RootIDs"], seconds < 2 * 45, "rm -rf" in f"{report}{fleet.told}") == ([], True, False)
    await fleet.world.clock.advance(73 * 3600)
    assert (await fleet.survey())["Holders"] == []


@pytest.mark.slow
async def test_a_liar_hides_no_other_holder(fleet):
    failing = await fleet.agent("web-2", obstacle="WriteFailed")
    liar = await fleet.reporting(await fleet.token("a"))
    for number in range(150):
        liar.name = f"a{number}"
        await liar.report(Obstacle="WriteFailed")
    read_only = await liar.report(Service="web", Roots=[], Obstacle="")
    await failing.report()

    found = await fleet.survey()

    assert (read_only.status, found["Failing"], len(found["Holders"])) == (200, 151, 100)
    assert [each["Holder"] for each in found["Holders"] if each["Service"] == "web"] == ["host web-2"]


@pytest.mark.slow
@pytest.mark.parametrize("has_partner", [False, True])
async def test_force_names_a_silent_host_beside_many_failures_of_one_token(fleet, has_partner):
    await fleet.agent("web-1")
    (await fleet.agent("web-2")).is_running = False
    shared = await fleet.reporting(await fleet.token("a"))
    for number in range(110):
        shared.name = f"a{number}"
        await shared.report(Obstacle="WriteFailed")
    if has_partner:
        await add_file_partner(fleet)

    behind = named(await fleet.revoke({"host": "web-1"}, force=True))

    assert (len(behind), behind[0][1], ("host web-2", "Silent") in behind) == (100, "WriteFailed", True)


async def test_a_grant_alone_makes_no_holder(fleet):
    agent = await fleet.agent("web-1")
    token = (await made_token(fleet.world, ServiceIdentities=[{"ServiceName": "web"}]))["SecretID"]

    await Agent(fleet.world, "web", token, chain=agent.chain, obstacle="WriteFailed", reporter="f" * 16).report()

    assert (await fleet.survey())["Holders"] == []


@pytest.mark.slow
async def test_a_healthy_process_does_not_hide_a_failing_one_of_the_same_name(fleet):
    await fleet.agent("web-1")
    failing = await fleet.reporting(await fleet.token())
    await fleet.sibling(failing, "1")
    failing.obstacle = "CommandFailed"

    assert [reason for _, reason in named(await fleet.revoke({"host": "web-1"}))] == ["CommandFailed"]


@pytest.mark.slow
@pytest.mark.parametrize("successor", ["another process", "an older agent"])
async def test_the_report_of_a_replaced_process_does_not_block_it(fleet, successor):
    await fleet.agent("web-1")
    if successor == "another process":
        former = await fleet.reporting(await fleet.token(), is_transient=True)
        former.reporter = former.run = "1" * 16
    else:
        former = await fleet.agent("web-2")
        former.is_running = False
        await fleet.holder("web", former.token, "")

    report, seconds = await timed(fleet, {"host": "web-1"})

    reasons = {reason for _, reason in named(report["Unverified"], "Named")}
    assert (report["RootIDs"], bool(reasons & {"Replaced", "NoReports"}), seconds >= 30) == ([], True, True)


@pytest.mark.slow
async def test_a_single_run_counts_as_written_and_is_named_at_the_end(fleet):
    await fleet.agent("web-1")
    once = await fleet.agent("web-2")
    once.is_running = False
    await once.report(is_last=True)
    assert named(await fleet.revoke({"host": "web-1"})) == [("host web-2", "Ended")]

    await once.follow()
    await once.report(is_last=True)
    report, seconds = await timed(fleet, {})

    assert (report["Step"], bool(report["RootIDs"]), seconds >= 14) == ("withdraw", True, True)
    assert named(report) == named(await fleet.survey(), "Holders") == [("host web-2", "Ended")]
    assert report["Behind"][0]["IsFetchedOnce"]

    once.confirms = False
    await once.follow()
    await once.report(is_last=True)
    report = await fleet.revoke({})

    assert (report["RootIDs"], report["Written"]) == ([], 1)


@pytest.mark.slow
@pytest.mark.parametrize("reports", [True, False])
async def test_a_holder_that_force_has_just_cut_off_is_not_moving(fleet, reports):
    await fleet.agent("web-1")
    stopped = await (fleet.agent if reports else fleet.host)("web-2")
    stopped.is_running = False
    await fleet.revoke({"host": "web-1"}, force=True)

    survey = await fleet.survey()

    assert (survey["Moving"], [each["Reason"] for each in survey["Holders"]]) == (
        0,
        ["Silent" if reports else "NoNewLeaf"],
    )


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(("days", "risk"), [(0, "it may still trust a withdrawn root"), (4, "its leaf will expire")])
async def test_a_failing_program_with_unknown_roots_may_accept_the_thief(fleet, days, risk):
    await fleet.agent("web-1")
    web = await fleet.reporting(await fleet.token())
    await fleet.revoke({"host": "web-1"})
    fleet.world.clock.jump(days * 86400)
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    read(await web.renew())

    await web.report(Roots=[], Obstacle="NotLoaded", ExpiresAt=2**40)

    assert [each["Risk"] for each in (await fleet.survey())["Holders"]] == [risk]


async def test_a_released_name_is_no_holder(fleet):
    sidecar = await fleet.token()
    sidecar = Agent(**vars(sidecar), obstacle="CommandFailed", name="pod-1")
    await sidecar.renew()
    await sidecar.report()
    assert (await fleet.survey())["Failing"] == 1

    await put(fleet.world, "/v1/connect/ca/release?holder=pod-1", token=sidecar.token)

    assert (await fleet.survey())["Failing"] == 0


@pytest.mark.slow
async def test_the_leader_ends_a_revocation_that_nobody_continues(fleet):
    await fleet.agent("web-1")
    agent = await fleet.agent("web-2")
    when(fleet, lambda: is_withdrawn(fleet), lambda: setattr(agent, "is_running", False))
    await fleet.revoke({"host": "web-1"})
    assert await fleet.codes() == ["RevocationUnfinished"]

    await agent.follow()
    await fleet.world.clock.advance(31)

    assert await fleet.codes() == []


async def test_one_request_cannot_skip_the_confirmation_of_the_chains(fleet):
    await fleet.agent("web-1")
    agent = await fleet.agent("web-2")
    read(await fleet.ask({"host": "web-1"}))
    await agent.follow()

    report = read(await fleet.ask({"step": "withdraw"}))

    assert (report["Step"], report["MayWithdraw"], len(fleet.state.roots)) == ("shorten", False, 2)


@pytest.mark.slow
@pytest.mark.parametrize("is_stopped", [False, True])
async def test_the_holders_of_a_backup_are_known_in_a_new_cluster(fleet, is_stopped):
    thief, agent, late = await fleet.agent("web-1"), await fleet.agent("web-2"), await fleet.token("db")
    backup = await save(fleet)
    await late.renew()
    async with fleet_of(seed=2, cluster_id=OTHER_ID) as new:
        await restore(new, backup)
        new.holders = [agent, late]
        agent.world = late.world = new.world
        agent.is_running = not is_stopped

        report = await new.revoke({"host": "web-1"})

        assert (named(report), report["Unknown"]) == ([("host web-2", "Silent")] * is_stopped, "")
        assert (bool(report["RootIDs"]), agent.accepts(thief.leaf)) == (is_stopped, is_stopped)
        assert "after the restored backup" in " ".join(report["Warnings"])


@pytest.mark.parametrize(
    ("census", "waits"),
    [
        (Census(unlisted={"old": "the ledger is full"}), True),
        (Census(has_gaps=True), True),
        (Census(unlisted={"other": "the ledger is full"}), False),
    ],
)
def test_holders_that_the_ledger_lacks_get_the_fixed_time_although_all_others_report(census, waits):
    assert bool(unseen_holders(census, Evidence(reporting_hosts={"web-2"}), ["old"], ())) == waits


@pytest.mark.slow
async def test_holders_from_after_the_backup_get_the_routine_window(fleet):
    await fleet.agent("web-1")
    await fleet.agent("web-2")
    await restore(fleet, await save(fleet))

    report, seconds = await timed(fleet, {"host": "web-1"})

    assert (report["RootIDs"], report["Confirmed"], 30 <= seconds < 32) == ([], 1, True)


@pytest.mark.slow
@pytest.mark.parametrize("has_run", [False, True])
async def test_a_stopped_host_is_named_although_the_backup_lacks_its_leaf(fleet, has_run):
    key, agent = new_key(), await fleet.agent("web-1")
    read(
        await join(fleet.world, proof(fleet.world, key), (await made(fleet.world, "db", HostName="db-1"))["JoinToken"])
    )
    await fleet.world.clock.advance(60)
    if has_run:
        read(await join(fleet.world, proof(fleet.world, key)))
    async with fleet_of(seed=2, cluster_id=OTHER_ID, start=fleet.world.clock.now()) as new:
        await restore(new, await save(fleet))

        report = await new.revoke({"host": agent.id})

        assert (bool(report["RootIDs"]), "db-1 (last contact: 2026-11-23T12:01" in report["Unknown"]) == (
            has_run,
            has_run,
        )


@pytest.mark.slow
async def test_the_handover_of_a_lost_root_is_waited_for(fleet):
    await fleet.agent("web-1")
    agent, backup = await fleet.agent("web-2"), await save(fleet)
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    await agent.follow()
    await restore(fleet, backup)
    ends = fleet.world.clock.monotonic() + 120
    when(fleet, lambda: True, lambda: setattr(agent, "is_running", fleet.world.clock.monotonic() > ends))

    assert (await fleet.revoke({"host": "web-1"}))["RootIDs"] == []
    assert any("web-2: it still trusts a root that a restore has lost" in each for each in fleet.told)


@pytest.mark.slow
async def test_a_leaf_that_only_the_ledger_knows_confirms_nothing(fleet):
    """The agent got its new leaf, could not write it, and stopped. Then all servers lost their memory."""
    await fleet.agent("web-1")
    agent = await fleet.agent("web-2")
    agent.obstacle = "WriteFailed"
    await fleet.revoke({"host": "web-1"})
    async with fleet_of(seed=2, cluster_id=OTHER_ID, start=fleet.world.clock.now()) as new:
        await restore(new, await save(fleet))

        assert named(await new.revoke({})) == [("host web-2", "Silent")]


async def test_a_failure_shows_on_any_day_and_ends_with_the_repair(fleet):
    agent = await fleet.agent("web-1")
    await agent.report(Obstacle="CommandFailed")

    (found,) = (await fleet.survey())["Holders"]
    assert (found["Reason"], found["IsFailing"], found["IsBehind"]) == ("CommandFailed", True, False)
    await agent.report()
    assert (await fleet.survey())["Holders"] == []


async def test_a_service_has_moved_only_when_its_program_has(fleet):
    agent, old = await fleet.agent("web-1"), fleet.state.active_root.id
    agent.obstacle = "WriteFailed"
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    await agent.follow()

    rotation = read(await get(fleet.world, "/v1/connect/ca/status"))["Rotation"]
    warnings = read(await put(fleet.world, f"/v1/connect/ca/withdraw?plan&root={old}"))["Warnings"]
    assert (rotation["Moved"], [each["RootID"] for each in rotation["Behind"]]) == (0, [old])
    assert f"web on host web-1: {'; '.join(map(str, WORDS['WriteFailed']))}" in warnings

    await fleet.world.clock.advance(600)
    agent.obstacle, repaired = "", fleet.world.clock.now()
    await agent.follow()
    await fleet.pass_time(600)
    rotation = read(await get(fleet.world, "/v1/connect/ca/status"))["Rotation"]
    assert (rotation["Moved"], rotation["MovedAt"]) == (1, f"{repaired:%FT%TZ}")


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("obstacle", ["", "CommandFailed"])
async def test_a_rotation_is_followed_in_the_same_way(fleet, obstacle):
    agent = await fleet.agent("web-1")
    agent.obstacle = obstacle
    read(await put(fleet.world, "/v1/connect/ca/rotate"))

    report = await fleet.in_thread(lambda call, pause: follow(lambda: call(fleet.survey()), fleet.told.append, pause))

    assert (is_done(report), named(report, "Holders")) == (not obstacle, [("host web-1", obstacle)] * bool(obstacle))
    assert ("status -watch" in fleet.told[-1]) == bool(obstacle)
    assert ("".join(fleet.told).count(": its command"), "1 confirmed" in fleet.told[-1]) == (
        bool(obstacle),
        not obstacle,
    )


@pytest.mark.slow
@pytest.mark.parametrize("evidence", ["a read", "a report"])
async def test_readers_of_the_bundle_get_their_refresh_hint(fleet, evidence):
    await fleet.agent("web-1")
    await fleet.agent("web-2", extra={"ServesBundle": evidence == "a report"})
    token = "" if evidence == "a read" else HEADERS["X-Consul-Token"]
    hint = read(await get(fleet.world, "/.well-known/spiffe-bundle", token))["spiffe_refresh_hint"]

    report, seconds = await timed(fleet, {"host": "web-1"})

    assert (report["RootIDs"], hint < seconds < 2 * hint) == ([], True)
    assert "bundle_endpoint" in " ".join(report["Warnings"])


@pytest.mark.slow
async def test_a_partner_with_a_file_needs_the_new_root_and_then_the_withdrawal(fleet):
    await fleet.agent("web-1")
    await fleet.agent("web-2")
    await add_file_partner(fleet)
    delivered = {"delivered": "eu.example"}

    early = await fleet.revoke({"host": "web-1", **delivered})  # that file cannot have had the new root
    first = await fleet.revoke(delivered)
    again = read(await fleet.ask({"step": "withdraw", **delivered}))  # as after a lost answer

    assert [(each["Step"], each["Undelivered"]) for each in (early, first, again)] == [
        (step, ["eu.example"]) for step in ("rotate", "withdraw", "withdraw")
    ]
    assert (await fleet.codes(), (await fleet.revoke(delivered))["RootIDs"]) == (["RevocationUnfinished"], [])
    refusal = await fleet.ask({"delivered": "us.example"})
    assert (refusal.status, "name one of: eu.example" in refusal.text, await fleet.codes()) == (400, True, [])


@pytest.mark.slow
async def test_reports_work_at_level_3_once_all_servers_know_them():
    async with fleet_of(dev=False, leader="n2", releases=servers(4, 4, 3)) as fleet:
        agent = await fleet.agent("web-2")
        await fleet.host("web-1")
        assert ((await agent.report()).status, HEADER in (await get(fleet.world, ROOTS)).headers) == (409, False)
        assert (await fleet.ask({"delivered": "eu.example"})).status == 409
        for log in (fleet.world.log, fleet.world.leader_log):
            log.releases = servers(4, 4, 4)
        when(fleet, lambda: is_withdrawn(fleet), lambda: setattr(agent, "obstacle", "WriteFailed"))

        assert (await agent.report()).headers[HEADER] == (await get(fleet.world, ROOTS)).headers[HEADER]
        assert (named(await fleet.revoke({"host": "web-1"})), fleet.state.level) == ([("host web-2", "WriteFailed")], 3)
        assert (await fleet.revoke({}, force=True))["RootIDs"] == []
        assert (await fleet.revoke({}))["RootIDs"] == []


async def test_size_and_rate_of_reports_are_bounded(fleet):
    agent, other = await fleet.agent("web-1"), await fleet.agent("web-2")
    entry = {"Service": "web", "ExpiresAt": 1, "Roots": [], "Path": [], "Confirmed": True}

    async def send(services):
        return await put(fleet.world, REPORT, {"Reporter": "0" * 16, "Services": services}, agent.token)

    faults = [
        [entry] * (SERVICES_MAX + 1),
        *([entry | each] for each in ({"Roots": ["x"]}, {"DueIn": 3601}, {"Service": ""})),
    ]
    assert [(await send(each)).status for each in faults] == [400] * 4
    statuses = [(await send([entry] * SERVICES_MAX)).status for _ in range(BURST // SERVICES_MAX + 1)]
    assert (statuses[0], statuses[-1], (await other.report()).status) == (200, 429, 200)
    await fleet.world.clock.advance(1)
    assert (await agent.report()).status == 200


@pytest.mark.slow
async def test_made_up_names_lengthen_the_window_only_a_little_and_not_after_the_deletion():
    async with fleet_of(config={"CSRMaxPerSecond": 10}) as fleet:
        thief, receipts = await fleet.token(), fleet.world.node.receipts
        for number, leaf in enumerate(record_leaves(fleet.world, *["web"] * 2000)):
            receipts.note(leaf, f"token {thief.id} on name-{number}")
        assert receipts.reissued(fleet.state) == 1 + 500

        assert read(await fleet.ask({"accessor-id": thief.id}))["ReissueSeconds"] == 30
        assert (await get(fleet.world, ROOTS)).headers["X-Caserver-Reissue-Window"] == "3"
