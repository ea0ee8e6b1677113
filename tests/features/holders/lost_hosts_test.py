"""After a restore, health and revocations name an agent that calls as an unknown host, if it proves the key of a valid leaf."""

import json
import shutil

import pytest
import pytest_asyncio

from caserver.cli.ca.command_lines import Retry
from caserver.client.leaf import read_leaf
from caserver.client.leaf_proofs import body_with_leaves
from caserver.pki.host_proof import SKEW_MAX, make_proof
from caserver.pki.keys import pkcs8_pem
from caserver.server.holders.lost_calls import PER_ADDRESS
from caserver.server.holders.lost_hosts import NOTED_EVERY, SILENT_AFTER
from tests.testkit.api import checked_fleet, machines
from tests.testkit.api.acl_world import MASTER
from tests.testkit.api.holder_restarts import start_from, stored
from tests.testkit.api.hosts import JOIN, proof
from tests.testkit.api.led_fleet import QUIET
from tests.testkit.api.lost_hosts import LateMachine, lose, warnings
from tests.testkit.api.restoring import change
from tests.testkit.api.revoking import new_key
from tests.testkit.cli.narration import PLAIN

fleet = checked_fleet.fleet


@pytest_asyncio.fixture
async def lost(fleet, tmp_path):
    await lose(fleet, machine := LateMachine(tmp_path / "late", "cache"))
    return machine


async def show(fleet, shown, leaves, **changes):
    """Send leaves with a proof, which never logs a host in."""
    body = json.dumps(json.loads(body_with_leaves(shown, leaves)) | changes).encode()
    assert (await fleet.world.fetch("POST", JOIN, {}, body)).status == 403


def codes(report):
    return [each["Code"] for each in report["WarningCodes"]]


async def test_health_names_the_service_and_the_address(fleet, lost):
    assert await warnings(fleet) == []

    await lost.call(fleet.world)

    (found,) = await warnings(fleet)
    assert (found["Severity"], found["Subject"].partition(" (")[0]) == ("warning", "cache at 127.0.0.1")
    assert found["Remedy"].startswith("only if the machine is yours and was never revoked, ")
    assert (await fleet.survey())["Blockers"]["Total"] == 0


async def test_a_plan_names_it_in_place_of_the_general_warning(fleet, lost):
    assert "HoldersUnknownAfterRestore" in codes(await fleet.finish("plan", host="shop-1"))

    await lost.call(fleet.world)

    plan = await fleet.finish("plan", host="shop-1")
    assert "HoldersUnknownAfterRestore" not in codes(plan)
    assert "cache at 127.0.0.1" in plan["Warnings"][codes(plan).index("HostsLost")]


async def test_it_blocks_no_revocation_and_stays_named_after_the_withdrawal(fleet, lost):
    await lost.keep_calling(fleet)
    former = fleet.state.active_root.id

    await fleet.finish(host="shop-1")

    assert await fleet.run_for(300, step=10) is not None
    assert fleet.state.root(former) is None
    lost.leaves = []
    for _ in range(SILENT_AFTER // 30 + 1):
        await fleet.pass_time(30)
    assert len(await warnings(fleet)) == 1


async def test_a_leaf_under_a_withdrawn_root_names_no_further_host(fleet, lost):
    await fleet.finish(host="shop-1")
    assert await fleet.run_for(300, step=10) is not None

    await show(fleet, proof(fleet.world, new_key()), lost.leaves)

    assert await warnings(fleet) == []


async def test_a_leaf_under_a_root_from_after_the_backup_counts_by_its_cross_signed_certificate(fleet, tmp_path):
    await lose(fleet, late := LateMachine(tmp_path), before_join=lambda world: change(world, "rotate"))
    assert len(late.leaves[0].chain) > 1

    await late.call(fleet.world)

    assert len(await warnings(fleet)) == 1


async def test_the_warning_ends_when_the_calls_end(fleet, lost):
    await lost.call(fleet.world)
    await fleet.pass_time(SILENT_AFTER - 1)
    assert await warnings(fleet)

    await fleet.pass_time(1)

    assert await warnings(fleet) == []


async def test_the_warning_ends_with_the_leaf(fleet, lost):
    await lost.call(fleet.world)
    fleet.holders.clear()
    fleet.world.clock.set_wall(lost.leaves[0].not_after - fleet.world.clock.now().timestamp() - 30)
    await lost.call(fleet.world)
    assert await warnings(fleet)

    await fleet.pass_time(31)
    await lost.call(fleet.world)

    assert await warnings(fleet) == []


async def test_a_new_join_ends_the_warning_at_once_but_not_for_a_copy(fleet, lost, tmp_path):
    copy = LateMachine(tmp_path / "copy")
    shutil.copy(lost.key_file, copy.key_file)
    await lost.call(fleet.world)

    await lost.join(fleet)
    assert await warnings(fleet) == []

    await fleet.pass_time(NOTED_EVERY)
    await copy.call(fleet.world)
    assert len(await warnings(fleet)) == 1


async def test_the_warning_outlasts_a_restart_of_the_servers(fleet, lost):
    await lost.call(fleet.world)

    await start_from(fleet, await stored(fleet))

    assert len(await warnings(fleet)) == 1


async def test_later_calls_need_no_leaves_and_make_few_records(fleet, lost):
    await lost.call(fleet.world)
    lost.bodies.clear()
    before = fleet.world.node.receipts.number

    await lost.call(fleet.world)

    assert fleet.world.node.receipts.number == before
    assert not any(b"Leaves" in body for body in lost.bodies)


async def test_without_a_restore_no_server_asks_for_leaves(fleet, tmp_path):
    late = LateMachine(tmp_path)
    agent = await late.join(fleet)
    await fleet.world.fetch("DELETE", f"/v1/acl/host/{agent.id}", {"X-Consul-Token": MASTER})

    await late.call(fleet.world)

    assert not any(b"Leaves" in body for body in late.bodies)


@pytest.mark.parametrize("has_new_key", [False, True])
@pytest.mark.parametrize("has_records", [False, True])
async def test_a_deleted_host_is_never_named(fleet, tmp_path, has_new_key, has_records):
    thief = LateMachine(tmp_path)
    agent = await thief.join(fleet)
    await fleet.world.fetch("DELETE", f"/v1/acl/host/{agent.id}", {"X-Consul-Token": MASTER})
    fleet.holders.remove(agent)
    await lose(fleet)
    if not has_records:
        fleet.restart_servers()

    await (show(fleet, proof(fleet.world, new_key()), thief.leaves) if has_new_key else thief.call(fleet.world))

    assert await warnings(fleet) == []


async def test_the_leaf_of_a_known_holder_names_no_host(fleet, lost):
    known = await fleet.token()

    await show(fleet, proof(fleet.world, new_key()), [read_leaf(known.chain, pkcs8_pem(known.key))])

    assert await warnings(fleet) == []


async def test_a_signature_counts_only_with_its_own_fresh_proof(fleet, lost):
    shown = proof(fleet.world, new_key())
    await show(fleet, shown, lost.leaves, Proof=proof(fleet.world, new_key()))
    await fleet.pass_time(SKEW_MAX + 1)
    await show(fleet, shown, lost.leaves)

    assert await warnings(fleet) == []


async def test_one_leaf_names_one_host(fleet, lost):
    for _ in range(3):
        await show(fleet, proof(fleet.world, new_key()), lost.leaves)
        await fleet.pass_time(1)

    assert len(await warnings(fleet)) == 1


async def test_an_address_gets_few_checks_in_a_second(fleet, lost):
    for _ in range(PER_ADDRESS):
        await show(fleet, "no proof", lost.leaves)
    await lost.call(fleet.world)
    assert await warnings(fleet) == []

    await fleet.pass_time(1)
    await lost.call(fleet.world)

    assert await warnings(fleet)


@pytest.mark.parametrize(("label", "shown"), [("db-7.example", " (calls itself db-7.example)"), ("a; run `b`", "")])
async def test_only_a_plain_name_of_the_machine_is_shown(fleet, lost, label, shown):
    now = int(fleet.world.clock.now().timestamp())

    await show(fleet, make_proof(new_key(), now, {"label": label}), lost.leaves)

    assert [each["Subject"] for each in await warnings(fleet)] == [f"cache at 127.0.0.1{shown}"]


async def dropped(fleet, tmp_path):
    """Return a machine whose host a restore into the running cluster has dropped, and that host."""
    backup = await machines.save(fleet.world)
    late = LateMachine(tmp_path / "late")
    former = await late.join(fleet)
    former.is_running = False
    await machines.restore(fleet.world, backup)
    await fleet.survey()
    await late.keep_calling(fleet)
    await fleet.pass_time(QUIET)
    assert (await warnings(fleet), (await fleet.survey())["Blockers"]["Total"]) == ([], 1)
    late.is_running = False
    return late, former


async def delete(fleet, host_id):
    assert (await fleet.world.fetch("DELETE", f"/v1/acl/host/{host_id}", {"X-Consul-Token": MASTER})).status == 200


async def test_a_dropped_host_stays_replaced_if_its_successor_is_deleted_right_after_the_join(fleet, tmp_path):
    late, former = await dropped(fleet, tmp_path)

    await delete(fleet, (await late.use_join_token(fleet.world)).headers["X-Caserver-Host"])

    assert former.id not in json.dumps(await fleet.survey())


async def test_a_dropped_host_stays_replaced_if_the_first_of_two_successors_is_deleted(fleet, tmp_path):
    late, former = await dropped(fleet, tmp_path)
    first = await late.join(fleet)
    first.is_running = False
    await fleet.pass_time(30)
    await late.join(fleet)
    await fleet.pass_time(QUIET)

    await delete(fleet, first.id)

    assert former.id not in json.dumps(await fleet.survey())


@pytest.mark.parametrize("is_clone", [False, True])
async def test_a_host_that_the_running_cluster_has_dropped_needs_only_its_join(fleet, tmp_path, is_clone):
    late, former = await dropped(fleet, tmp_path)
    joining = LateMachine(tmp_path / "clone") if is_clone else late
    if is_clone:
        shutil.copy(late.key_file, joining.key_file)
    successor = await joining.join(fleet)

    assert (former.id in json.dumps(await fleet.survey())) == is_clone
    await fleet.finish(host=successor.id)
    await fleet.pass_time(1)
    assert (former.id in json.dumps(await fleet.survey())) == is_clone
    assert await warnings(fleet) == []


async def test_no_result_claims_more_than_it_knows_of_a_lost_host(fleet, lost):
    await lost.keep_calling(fleet)

    assert "A restore has lost 1 further host" in PLAIN.holders.counts(await fleet.survey())[-1]
    await fleet.finish(host="shop-1")
    warned = await fleet.status()
    await fleet.run_for(300, step=10)
    done = await fleet.status() | {name: warned[name] for name in ("Warnings", "WarningCodes")}
    assert (
        "But the hosts that a restore has lost are cut off, unless they have joined again: cache at "
        in PLAIN.result(done, Retry()).splitlines()[-1]
    )
