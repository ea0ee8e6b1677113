"""The faults of the trial of revocation and of the drills of theft. In the end, no honest program accepts the thief."""

import json

import pytest
import pytest_asyncio

from caserver.pki.effect_report import Obstacle
from caserver.pki.host_proof import make_proof
from tests.features.advice.hands import REPAIRS, STARTS_AGENT, hands_at, steal
from tests.testkit.api import machines
from tests.testkit.api.fleet_changes import go_below_a_company
from tests.testkit.api.led_fleet import QUIET
from tests.testkit.api.revoking import new_key, read
from tests.testkit.operator.obeying import DOCTOR, STATUS, Hand, Operator

REVOKE = "caserver revoke -host=thief"
GONE = r"gone for good|no longer (runs?|exists?)|is gone|cannot return now"


@pytest_asyncio.fixture
async def stolen(place):
    return await steal(place)


def require_refusals(place, leaf):
    assert not any(agent.accepts(leaf) for agent in place.callers)


async def begin(place):
    """Begin the revocation, as if its terminal were closed at once."""
    await place.fleet.finish(host="thief")
    await place.wait(10)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("obstacle", REPAIRS)
async def test_the_error_of_a_blocked_revocation_repairs_a_failing_host(place, stolen, obstacle):
    web, _ = place.callers
    web.obstacle = obstacle
    operator = Operator(place, *hands_at(web))

    await operator.achieve(REVOKE)
    await operator.repair()

    require_refusals(place, stolen)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("look", [STATUS, DOCTOR])
@pytest.mark.parametrize("obstacle", REPAIRS)
async def test_health_repairs_a_failing_host_that_blocks_a_revocation(place, stolen, obstacle, look):
    web, _ = place.callers
    web.obstacle = obstacle
    await begin(place)

    await Operator(place, *hands_at(web)).repair(look)

    require_refusals(place, stolen)


async def test_a_revocation_without_its_command_ends_within_the_promised_time(place, stolen):
    await place.fleet.finish(host="thief")

    await Operator(place).repair()

    require_refusals(place, stolen)


@pytest.mark.slow
async def test_a_reload_that_fails_only_at_the_withdrawal(place, stolen):
    web, _ = place.callers
    before = place.fleet.state.active_root.id

    async def break_once():
        if before not in [root.id for root in place.fleet.state.roots]:
            web.obstacle = Obstacle.COMMAND_FAILED
            place.fleet.before_holders.clear()

    place.fleet.before_holders.append(break_once)
    operator = Operator(place, *hands_at(web))

    await operator.achieve(REVOKE)
    await operator.repair()

    require_refusals(place, stolen)


@pytest.mark.slow
@pytest.mark.parametrize("silence", [0, QUIET], ids=["just stopped", "away"])
async def test_a_stopped_agent_whose_program_runs(place, stolen, silence):
    web, _ = place.callers
    web.is_running = False
    await place.wait(silence)
    await begin(place)

    await Operator(place, *hands_at(web)).repair()

    require_refusals(place, stolen)


@pytest.mark.slow
async def test_a_host_that_is_gone_for_good(place, stolen):
    await place.fleet.stop(await place.fleet.checked("scrapped"))
    await begin(place)

    await Operator(place, Hand(STARTS_AGENT, lambda: None), facts=[GONE]).repair()

    require_refusals(place, stolen)


@pytest.mark.slow
async def test_ephemeral_machines_that_have_vanished(place, stolen):
    world, fleet = place.world, place.fleet
    await machines.set_up(world)
    for name in ("vm-1", "vm-2"):
        proof = make_proof(new_key(), int(world.clock.now().timestamp()), {"ephemeral": "yes"})
        body = {"Proof": proof, "AuthMethod": "cloud", "BearerToken": machines.jwt_of(world, name)}
        token = read(await machines.post(world, machines.JOIN, body))["SecretID"]
        (await fleet.reporting(await fleet.holder("web", token, ""))).is_running = False
    await place.wait(QUIET)
    await begin(place)

    await Operator(place, facts=[GONE]).repair()

    require_refusals(place, stolen)


async def test_a_host_that_has_lost_its_grant(place, stolen):
    await place.run("caserver hosts update web-1 -service=metrics")
    await begin(place)

    await Operator(place, facts=["host may have this service"]).repair()

    assert set(place.fleet.state.acl.host(place.callers[0].id).services) == {"metrics", "web"}
    require_refusals(place, stolen)


@pytest.mark.slow
@pytest.mark.parametrize("end", ["roots", "time"])
async def test_status_names_the_stolen_leaves_below_a_company_while_they_work(place, end):
    await go_below_a_company(place.fleet)
    await place.wait(QUIET)
    stolen = await steal(place)
    await place.run(REVOKE)
    assert await place.fleet.accepts(stolen)

    operator = Operator(place, facts=["must end earlier"], runbooks={"stolen-root": None})
    await operator.repair()

    assert operator.runbook == "stolen-root"
    if end == "roots":
        await place.run("caserver revoke -all -leave-root")
    else:
        await place.clock.advance(place.fleet.state.revocation.valid_until - place.clock.now().timestamp() + 1)
    assert not await place.fleet.accepts(stolen)
    assert "stolen leaves" not in (await place.type(["status"])).text


@pytest.mark.slow
async def test_a_leaf_that_was_fetched_by_hand(place, stolen):
    await place.run("caserver cert debug -cert-out=debug.crt -key-out=debug.key")
    await place.wait(QUIET)
    await begin(place)

    await Operator(place, facts=[GONE]).repair()

    require_refusals(place, stolen)


@pytest.mark.slow
async def test_a_job_that_runs_once(place, stolen):
    job = await place.fleet.checked("job", "shop")
    job.is_running = False
    await job.report(is_last=True)
    await place.wait(QUIET)
    await begin(place)

    async def run_job():
        await job.follow()
        await job.report(is_last=True)

    again = Hand(r"run it again|repeat the command that fetched", run_job)

    await Operator(place, again).repair()

    require_refusals(place, stolen)


@pytest.mark.slow
async def test_all_faults_at_once_and_a_new_leader(place, stolen):
    broken = [await place.host(f"host-{number}", f"service-{number}") for number in range(len(REPAIRS))]
    for agent, obstacle in zip(broken, REPAIRS, strict=True):
        agent.obstacle = obstacle
    place.callers[0].is_running = False
    await begin(place)
    place.world.log.become_leader()
    await place.wait(QUIET)

    await Operator(place, *hands_at(place.callers[0], *broken)).repair()

    require_refusals(place, stolen)


@pytest.mark.slow
async def test_a_revocation_after_all_servers_were_killed(place, stolen):
    web, _ = place.callers
    web.obstacle = Obstacle.COMMAND_FAILED
    await begin(place)
    place.fleet.restart_servers()

    await Operator(place, *hands_at(web)).repair()

    require_refusals(place, stolen)


@pytest.mark.slow
@pytest.mark.parametrize("stolen_part", ["-service=api", "-all"])
async def test_a_stolen_key_and_a_failing_host(place, stolen_part):
    web, api = place.callers
    web.obstacle, leaf = Obstacle.WRITE_FAILED, api.leaf
    operator = Operator(place, *hands_at(web))

    await operator.achieve(f"caserver revoke {stolen_part}")
    await operator.repair()

    require_refusals(place, leaf)


async def test_a_revocation_on_hold(place, stolen):
    await place.fleet.finish(host="thief")
    await place.run("caserver revoke -hold")

    await Operator(place).repair()

    require_refusals(place, stolen)


@pytest.mark.slow
async def test_a_revocation_after_a_restore(place, stolen):
    await place.run("caserver backup backup.snap")
    await place.run("caserver rotate")
    await place.wait(30)
    await place.run("caserver restore backup.snap")
    await begin(place)

    await Operator(place).repair()

    require_refusals(place, stolen)


@pytest.mark.slow
async def test_a_backup_from_before_the_revocation_is_restored(place, stolen):
    await place.run("caserver backup backup.snap")
    await place.run(REVOKE)
    await place.run("caserver restore backup.snap")

    await Operator(place).repair()

    require_refusals(place, stolen)


@pytest.mark.parametrize("obstacle", ["", Obstacle.COMMAND_FAILED], ids=["tidy", "failing host"])
async def test_a_distrusted_root_is_withdrawn_without_breaking_a_call(place, stolen, obstacle):
    web, _ = place.callers
    web.obstacle = obstacle
    await place.run("caserver hosts delete thief")
    await place.run("caserver roots distrust")

    await Operator(place, *hands_at(web)).repair()

    require_refusals(place, stolen)


async def test_an_operator_revokes_the_token_of_the_own_shell(place, tmp_path):
    token = json.loads(await place.run("caserver tokens create -policy-name=global-management -format=json"))
    (tmp_path / "own.token").write_text(token["SecretID"])
    await place.run("caserver cert job -token-file=own.token")
    place.token = ""
    operator = Operator(place, facts=["cannot return now"])

    await operator.achieve(f"caserver revoke -token-file=own.token -accessor-id={token['AccessorID']}")

    assert operator.typed[0] == "caserver tokens replace -token-file=own.token"
    assert token["AccessorID"] not in place.fleet.state.acl.tokens
    assert [each.id for each in place.fleet.state.revocation.stolen] == [token["AccessorID"]]
