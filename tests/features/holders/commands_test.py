"""The commands in an untidy fleet: one host is off, and two machines have vanished."""

import json

import pytest
import pytest_asyncio

from caserver.cli.ca.follow import is_done
from caserver.pki.host_proof import make_proof
from tests.testkit.api import machines
from tests.testkit.api.acl_world import put
from tests.testkit.api.led_fleet import led_fleet
from tests.testkit.api.revoking import REPORT, Agent, new_key, read
from tests.testkit.cli import at_leader
from tests.testkit.cli.at_leader import watch
from tests.testkit.cli.narration import follow

run = at_leader.run
VANISHED = "2 holders on vanished machines"


@pytest_asyncio.fixture
async def fleet():
    async with led_fleet() as found:
        world = found.world
        await machines.set_up(world)
        await found.checked("web-1")
        await found.checked("shop-1", "shop")
        away = [await found.checked("off-1")]
        for name in ("vm-1", "vm-2"):
            proof = make_proof(new_key(), int(world.clock.now().timestamp()), {"ephemeral": "yes"})
            body = {"Proof": proof, "AuthMethod": "cloud", "BearerToken": machines.jwt_of(world, name)}
            token = read(await machines.post(world, machines.JOIN, body))["SecretID"]
            away.append(await found.reporting(await found.holder("web", token, "")))
        await found.stop(*away)
        yield found


@pytest.fixture
def world(fleet):
    return fleet.world


async def findings(run):
    """Return the warnings and failures of doctor about holders."""
    checks = json.loads(await run("doctor -format=json", None))["Checks"]
    return [check for check in checks if check["Remedy"] and check["Name"] in {"holders", "revocation"}]


async def test_dry_runs_and_doctor_name_the_blockers_until_they_are_dismissed(run):
    for words, flags in {"revoke -host=shop-1": "-skip-away", "rotate": "-wait -skip-away"}.items():
        plan = await run(f"{words} -dry-run")
        assert ("host off-1" in plan, plan.count(VANISHED), "web-1" in plan, "-force" in plan) == (
            True,
            1,
            False,
            False,
        )
        assert f"\n  caserver {words} {flags}\n" in plan
        assert "block" not in await run(f"{words} {flags} -dry-run")
    vanished, blocked = await findings(run)
    assert (vanished["IsWarning"], blocked["IsWarning"], "host off-1" in blocked["Result"]) == (True, True, True)

    assert "web on host off-1" in await run("holders dismiss off-1")
    assert VANISHED in await run("holders dismiss -vanished -dry-run")
    assert (await findings(run), VANISHED in await run("holders")) == ([vanished], True)
    await run("holders dismiss -vanished")
    assert (await findings(run), "2 current (2 checked), 3 dismissed or shut down" in await run("holders")) == (
        [],
        True,
    )


@pytest.mark.slow
async def test_doctor_warns_of_a_closed_port(fleet, run):
    await fleet.checked("db-1", "db", extra={"PortClosed": True}, confirms=False)

    assert [check["IsWarning"] for check in await findings(run) if "db-1" in check["Result"]] == [True]


@pytest.mark.slow
async def test_another_protocol_is_shown_as_unverified_and_not_as_a_failure(fleet, run):
    await fleet.checked("db-1", "db", extra={"OtherProtocol": True}, confirms=False)

    (warning,) = (check for check in await findings(run) if "db-1" in check["Result"])
    assert (warning["IsWarning"], "remove check" in warning["Remedy"]) == (True, True)
    hosts = await run("hosts", None)
    assert next(line.split()[3:5] for line in hosts.splitlines() if line.startswith("db-1")) == ["current", "no"]


@pytest.mark.slow
async def test_a_blocked_revocation_is_shown_and_ends_with_0_after_the_repair(fleet, run):
    fleet.holders[0].obstacle = "CommandFailed"
    assert (await watch(fleet, {"host": "shop-1", "skip-away": "true"}))["RootIDs"]
    for words in ("status", "connect ca status"):
        shown = " ".join((await run(words, None)).split())
        assert "step 1 of 3, holders get new leaves; the leader finishes it Blocked by web on host web-1" in shown
        assert "-continue" not in shown
    await run("revoke -hold")
    assert "new leaves; on hold" in await run("status", 1)

    await fleet.finish()
    fleet.holders[0].obstacle = ""
    assert await fleet.run_for(60)

    for words in ("revoke -host=shop-1", "revoke -continue"):
        result = await run(words)
        assert "1 checked, 3 skipped" in result
        assert (result.count(" host off-1"), result.count(VANISHED), "Mosquitto" in result) == (1, 1, False)


@pytest.mark.slow
async def test_force_names_the_failing_host_before_the_others_that_it_cuts_off(fleet, run):
    fleet.holders[0].obstacle = "CommandFailed"
    await watch(fleet, {"host": "shop-1"}, force=True)

    result = await run("revoke -continue")

    assert result.index("are cut off") < result.index("web-1") < result.index("off-1") < result.index(VANISHED)


@pytest.mark.slow
@pytest.mark.parametrize("title", ["is behind", "was skipped", "was cut off earlier"])
async def test_a_rotation_waits_for_holders_that_are_away_unless_they_are_skipped_or_cut_off(fleet, run, title):
    skips_away = title == "was skipped"
    if title == "was cut off earlier":
        await watch(fleet, {"host": "shop-1", "skip-away": "true"})
    await run("rotate")

    report = await fleet.in_thread(
        lambda call, pause: follow(lambda: call(fleet.survey()), fleet.told.append, pause, skips_away=skips_away)
    )

    result = fleet.told[-1]
    assert is_done(report, skips_away=skips_away) == (title != "is behind")
    assert (
        f"Holder that {title}" in result,
        result.count(" host off-1"),
        result.count(VANISHED),
    ) == (True, 1, 1)
    assert ("caserver holders -wait -skip-away\n" in result) == (title == "is behind")
    assert "Finished" in await run("holders -wait -skip-away")


@pytest.mark.slow
@pytest.mark.parametrize(("service", "state"), [("web", "current"), ("billing", "failing")])
async def test_a_machine_is_not_current_without_a_leaf(world, run, service, state):
    async def shown():
        return next(line.split()[3] for line in (await run("hosts")).splitlines() if line.startswith("cloud-new "))

    _, token, _ = await machines.joined(world, "new")
    assert await shown() == "updating"

    await Agent(world, service, token, configured=(service,)).follow()
    if state == "failing":
        refused = {
            "Service": service,
            "ExpiresAt": 0,
            "Roots": [],
            "Path": [],
            "Confirmed": False,
            "Verified": False,
            "Obstacle": "NoLeaf",
        }
        await put(world, REPORT, {"Reporter": "0" * 16, "Services": [refused], "Configured": [service]}, token)
    assert await shown() == state
