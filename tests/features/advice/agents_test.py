"""Findings about workload agents name the real fault, and only risks that exist."""

import json

import pytest

from tests.testkit.api.acl_world import put
from tests.testkit.api.led_fleet import names
from tests.testkit.api.revoking import REPORT, Agent, read
from tests.testkit.operator.obeying import DOCTOR, STATUS, Hand, Operator, wrong

UNKNOWN = {"Roots": [], "Path": []}


async def findings(place):
    return [line for line in (await place.type(["doctor"])).text.splitlines() if "db on host db-1:" in line]


@pytest.mark.parametrize("shuts_down", [False, True])
async def test_the_last_report_of_another_process_does_not_end_a_connected_agent(place, shuts_down):
    fleet = place.fleet
    agent = await fleet.checked("db-1", "db")
    other = Agent(**vars(agent) | {"run": "b" * 16})
    read(await other.renew())
    await other.report(is_last=True, shuts_down=shuts_down)
    await place.clock.advance(60)  # the agent only waits in its query
    assert ((await fleet.presence())["db-1"], names((await fleet.survey())["Blockers"])) == ("connected", [])
    assert [each["Service"] for each in (await fleet.survey())["Unverified"]["Named"]] == ["db"]

    await fleet.stop(agent)

    assert (await fleet.presence())["db-1"] == ("gone" if shuts_down else "away")


async def test_a_single_run_of_another_service_is_away_beside_a_connected_agent(place):
    agent = await place.fleet.checked("db-1", "db")
    await place.run("caserver hosts update db-1 -service=db -service=job")
    job = Agent(**vars(agent) | {"run": "b" * 16, "service": "job"})
    read(await job.renew())
    await job.report(is_last=True)
    await place.clock.advance(60)

    assert [each["Service"] for each in (await place.fleet.survey())["Away"]["Named"]] == ["job"]


@pytest.mark.parametrize("rotates", [False, True])
@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.parametrize("obstacle", ["WriteFailed", "NotLoaded"])
async def test_only_a_host_or_program_from_before_a_withdrawal_may_trust_that_root(place, is_new, rotates, obstacle):
    fleet = place.fleet
    await fleet.checked("thief", "shop")
    db = None if is_new else await fleet.checked("db-1", "db")
    await fleet.finish(host="thief")
    assert await fleet.run_for(120, step=5)
    db = db or await fleet.checked("db-1", "db")
    if rotates:
        read(await put(place.world, "/v1/connect/ca/rotate"))

    await db.report(is_last=True, Obstacle=obstacle, **UNKNOWN)

    (line,) = await findings(place)
    assert ("withdrawn root" in line) == (obstacle == "NotLoaded" or not is_new)  # a program may be older than its host


async def test_the_failure_of_a_single_run_stays_named(place):
    db = await place.fleet.checked("db-1", "db")
    await db.report(is_last=True, Obstacle="WriteFailed", **UNKNOWN)
    db.is_running = False
    await place.wait(200)

    (holder,) = (await place.fleet.survey())["Holders"]

    assert "cannot write the files" in (await findings(place))[0]
    assert holder["Remedy"].index("free space") < holder["Remedy"].index("run it again")


async def test_a_program_that_loads_only_its_leaves_is_not_said_to_lose_them(place):
    db = await place.fleet.checked("db-1", "db")
    read(await put(place.world, "/v1/connect/ca/rotate"))
    await place.wait(10)

    await db.report(Obstacle="NotLoaded", Roots=[])  # a new agent does not know the former roots

    (line,) = await findings(place)
    assert "it may lack the active root" in line


async def test_an_unknown_certificate_at_the_checked_address_leads_to_that_setting(place):
    db = await place.fleet.checked("db-1", "db")

    await db.report(Obstacle="NotLoaded", **UNKNOWN)

    (holder,) = (await place.fleet.survey())["Holders"]
    assert holder["Remedy"].index("correct check") < holder["Remedy"].index("restart the program")
    assert holder["Risk"] == "its leaf will expire, unless the program loads a new one"


@pytest.mark.parametrize(
    "settings",
    [
        {"extra": {"Verified": False}},
        {"confirms": False, "extra": {"SelfReload": True}},
        {"extra": {"Verified": False}, "configured": None},
        None,
    ],
    ids=["delivered", "self_reload", "older agent", "no agent"],
)
async def test_the_remedy_of_an_unverified_program_is_a_check(place, settings):
    await (place.fleet.host("db-1", "db") if settings is None else place.fleet.checked("db-1", "db", **settings))

    (holder,) = (await place.fleet.survey())["Unverified"]["Named"]

    assert "set check to a port of the program that verifies client certificates" in holder["Remedy"]
    assert "doctor -tls" not in holder["Remedy"]


async def with_stale_roots(place, *, are_known):
    """Rotate, while the program of db loads only its new leaf. Return its agent and the ID of the old root."""
    db = await place.fleet.checked("db-1", "db")
    old, roots = place.fleet.state.active_root.id, db.roots
    read(await put(place.world, "/v1/connect/ca/rotate"))
    await place.wait(10)
    db.roots, db.obstacle = roots if are_known else (), "NotLoaded"
    await db.report()
    await place.wait(60)
    return db, old


@pytest.mark.parametrize("are_known", [True, False])
async def test_a_withdrawal_says_that_a_program_with_stale_roots_rejects_its_peers(place, are_known):
    _, old = await with_stale_roots(place, are_known=are_known)

    plan = " ".join((await place.type(["roots", "withdraw", "-dry-run", old])).text.split())

    assert ("until they have a new leaf" in plan, "whose leaf proxies will reject" in plan) == (False, False)
    assert f"active root, and {'will' if are_known else 'would then'} reject their peers: db on host db-1" in plan


@pytest.mark.parametrize("flags", [[], ["-root=former"]])
async def test_a_service_with_stale_roots_is_listed_with_the_root_of_its_leaf(place, flags):
    await with_stale_roots(place, are_known=True)

    (row,) = [row for row in (await place.type(["services", *flags])).text.splitlines() if row.startswith("db ")]

    assert place.fleet.state.active_root.id.startswith(row.split()[2])


@pytest.mark.parametrize("are_known", [True, False])
async def test_after_a_withdrawal_a_program_with_only_that_root_refuses_its_peers(place, are_known):
    db, old = await with_stale_roots(place, are_known=are_known)
    read(await put(place.world, f"/v1/connect/ca/withdraw?root={old}"))
    db.path = db.path[:1]
    await place.wait(10)

    (line,) = await findings(place)

    assert f"it {'refuses' if are_known else 'may refuse'} its peers now" in line


@pytest.mark.parametrize("is_fetched_again", [False, True])
async def test_a_leaf_under_a_withdrawn_root_is_not_listed_as_current(place, is_fetched_again):
    old = place.fleet.state.active_root.id
    token = json.loads(await place.run("caserver tokens create -service-identity=job -format=json"))["SecretID"]
    await place.run(f"caserver cert job -cert-out=job.crt -token={token}")
    await place.run("caserver rotate -wait")
    await place.run(f"caserver roots withdraw {old}")
    await place.wait(60)
    advice = " ".join((await place.type(["doctor", "-cert=job.crt"])).text.split())
    if is_fetched_again:
        line = advice.partition("with the token that has fetched this leaf, run: caserver cert ")[2].partition(" job")[
            0
        ]
        await place.run(f"caserver cert -token={token} {line} job")
        await place.wait(10)

    (row,) = [row for row in (await place.run("caserver services")).splitlines() if row.startswith("job ")]

    assert (old.startswith(row.split()[2]), "current" in row) == (not is_fetched_again, is_fetched_again)
    assert ("job " in await place.run(f"caserver services -root={old[:11]}")) != is_fetched_again
    assert ("job on" in (await place.type(["doctor"])).text.partition("WARN")[2]) != is_fetched_again


@pytest.mark.parametrize("look", [STATUS, DOCTOR])
async def test_a_program_that_verifies_its_clients_with_another_ca(place, look):
    db = await place.fleet.checked("db-1", "db", confirms=False, extra={"OtherCAs": True})
    await place.wait(10)
    repair = Hand("verify its clients with roots.pem", lambda: vars(db).update(confirms=True, extra={}))

    await Operator(place, repair, wrong("set exec")).repair(look)

    assert db.confirms


@pytest.mark.parametrize("silence", [0, pytest.param(1200, marks=pytest.mark.slow)])
async def test_the_failing_orders_of_a_denied_service_get_no_advice_to_wait(place, silence):
    db = await place.fleet.checked("db-1", "db")
    await place.run("caserver services deny db")
    await place.run("caserver rotate")
    db.is_running = False
    await db.report(Obstacle="NoLeaf")
    await place.wait(silence)

    for command in ("holders", "hosts", "status", "doctor"):
        text = " ".join((await place.type([command])).text.split())
        assert ("its service is denied" in text, "tries again" in text) == (True, False), text
    assert (await place.run("caserver hosts read db-1")).count("Remedy:") == 1


async def test_a_denied_service_keeps_another_failure(place):
    await place.fleet.checked("db-1", "db", extra={"Obstacle": "WriteFailed"})
    await place.run("caserver services deny db")

    assert [holder["Reason"] for holder in (await place.fleet.survey())["Holders"]] == ["WriteFailed"]


@pytest.mark.parametrize("reloads", [(True, False), (False, True)])
async def test_a_holder_is_named_by_its_process_that_nothing_reloads(place, reloads):
    db = await place.fleet.checked("db-1", "db", confirms=False, extra={"SelfReload": reloads[0]})
    other = await place.fleet.sibling(db, "1")
    other.extra = {"SelfReload": reloads[1]}
    await place.wait(10)

    assert names((await place.fleet.survey())["Unverified"]) == [("host db-1", "Written")]


@pytest.mark.parametrize("reloads", [True, False])
async def test_a_forced_rotation_is_no_outage_if_all_programs_load_their_files(place, reloads):
    await place.fleet.checked("db-1", "db", confirms=False, extra={"SelfReload": reloads})
    await place.run("caserver rotate -force-without-cross-signing")
    await place.wait(60)

    (line,) = [line for line in (await place.type(["doctor"])).text.splitlines() if "reject new leaves" in line]

    assert (line.split()[0], "broken now" in line) == (("WARN", False) if reloads else ("FAIL", True))


async def without_its_second_service(place):
    """Let the agent of db-1 serve db and job, and then only db. Return the agent of job."""
    db = await place.fleet.checked("db-1", "db")
    await place.run("caserver hosts update db-1 -service=db -service=job")
    db.configured = ("db", "job")
    job = Agent(**vars(db) | {"service": "job"})
    read(await job.renew())
    await job.follow()
    await place.wait(10)
    db.configured = ("db",)
    await db.report()
    await place.wait(10)
    return db, job


@pytest.mark.parametrize("look", [STATUS, DOCTOR])
@pytest.mark.parametrize("still_runs", [True, False])
async def test_a_service_that_its_agent_has_dropped(place, look, still_runs):
    db, job = await without_its_second_service(place)

    def serve():
        db.configured = job.configured = ("db", "job")
        place.fleet.holders.append(job)
        return job.report()

    hand = Hand("let an agent serve it again", serve) if still_runs else wrong("let an agent serve it again")
    condition = "the program still runs" if still_runs else "the service has ended"
    assert "no agent renews the leaf of job on host db-1" in " ".join((await place.type(look.split()[1:])).text.split())

    await Operator(place, hand, facts=[condition]).repair(look)

    assert place.fleet.state.acl.host(db.id).services == (("db", "job") if still_runs else ("db",))


async def warns_of_job(place):
    return "no agent renews the leaf of job" in " ".join((await place.type(["doctor"])).text.split())


async def test_a_service_that_another_agent_has_taken_over_warns_only_a_revocation(place):
    _, job = await without_its_second_service(place)
    job.configured = ("job",)
    other = await place.fleet.sibling(job, "1")
    await place.wait(60)

    assert "WARN" not in await place.run("caserver doctor")
    assert "hosts update" not in await place.run("caserver holders -format=json")
    assert "may not reach these programs" in (await place.type(["revoke", "-dry-run", "-service=db"])).text

    await place.fleet.stop(other)
    assert await warns_of_job(place)


async def test_a_dropped_service_that_is_denied_needs_no_agent(place):
    await without_its_second_service(place)

    await place.run("caserver services deny job")
    await place.wait(60)

    assert not await warns_of_job(place)


@pytest.mark.parametrize("is_taken_over", [False, True])
async def test_a_dropped_service_that_has_missed_a_rotation_keeps_its_warning(place, is_taken_over):
    """The other agent may serve another program, and the first program would then keep a withdrawn root."""
    _, job = await without_its_second_service(place)
    if is_taken_over:
        job.configured = ("job",)
        await place.fleet.sibling(job, "1")
    await place.run("caserver rotate -wait")
    await place.wait(60)

    text = " ".join((await place.type(["doctor"])).text.split())

    assert ("without the present roots" in text, "no agent renews" in text, "hosts update" in text) == (
        True,
        False,
        False,
    )


@pytest.mark.parametrize("is_host", [True, False], ids=["the only service of a host", "a token"])
async def test_a_dropped_service_that_no_command_can_end(place, is_host):
    fleet = place.fleet
    holder = await (fleet.host("job-1", "job") if is_host else fleet.token("job"))
    job = await fleet.reporting(holder, configured=("job",))
    job.is_running = False
    await place.wait(1)

    await put(place.world, REPORT, {"Reporter": job.reporter, "Services": [], "Configured": ["other"]}, job.token)
    await place.wait(10)

    (named,) = (each for each in (await fleet.survey())["Unverified"]["Named"] if each["Service"] == "job")
    assert (named["LacksAgent"], named["Commands"], "until its leaf expires" in named["Remedy"]) == (True, [], True)


async def test_the_last_line_of_revoke_names_a_dropped_service(place):
    await without_its_second_service(place)
    await place.fleet.checked("thief", "shop")

    result = " ".join((await place.run("caserver revoke -host=thief")).rpartition("Revoked:")[2].split())

    assert "may accept the stolen leaves if they still run: job on host db-1" in result
