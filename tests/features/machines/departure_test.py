"""A machine that shuts down is no holder, but keeps its host until its leaves have expired."""

import pytest
import pytest_asyncio

from caserver.pki.host_proof import make_proof
from caserver.server.replication.key_change import hosts_behind, steps_for_clients
from caserver.server.state.views.lifecycle import EXPIRED_KEPT
from tests.testkit.api.acl_world import MASTER, at, get, put
from tests.testkit.api.hosts import JOIN, hosts
from tests.testkit.api.logging_in import post
from tests.testkit.api.machines import delete, join, joined, jwt_of, log_in, prove, restore, save, set_up
from tests.testkit.api.revoking import fleet_of, read

LEAVE = "/v1/acl/leave"


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of() as found:
        await set_up(found.world)
        yield found


async def machine(fleet, name):
    """Return the key and the reporting agent of a new machine."""
    key, token, host = await joined(fleet.world, name)
    return key, await fleet.reporting(await fleet.holder("web", token, host.id))


async def shut_down(fleet, agent):
    agent.is_running = False
    read(await post(fleet.world, LEAVE, token=agent.token))


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("has_left", [False, True])
async def test_a_revocation_waits_for_a_stopped_machine_unless_it_has_left(fleet, has_left):
    _, _, (_, stopped) = [await machine(fleet, each) for each in ("thief", "honest", "stopped")]
    stopped.is_running = False
    if has_left:
        await shut_down(fleet, stopped)
    began = fleet.world.clock.monotonic()

    report = await fleet.revoke({"host": "cloud-thief"})

    assert (report["RootIDs"] == [], report["HoldersBehind"]) == (has_left, 0 if has_left else 1)
    assert (fleet.world.clock.monotonic() - began < 30) == has_left  # no fixed time for an unknown holder
    named = [each.rpartition(": ")[2] for each in report["Warnings"] if "have reported a shutdown" in each]
    assert named == ["cloud-stopped"] * has_left


async def test_the_plan_of_a_withdrawal_names_a_machine_that_has_left(fleet):
    await shut_down(fleet, (await machine(fleet, "vm-1"))[1])
    old = fleet.state.active_root.id
    read(await put(fleet.world, "/v1/connect/ca/rotate"))

    plan = read(await put(fleet.world, f"/v1/connect/ca/withdraw?plan&root={old}"))

    assert [each.rpartition(": ")[2] for each in plan["Warnings"] if "reported a shutdown" in each] == ["cloud-vm-1"]


async def test_a_copy_of_the_key_cannot_end_the_wait_for_the_original(fleet):
    world, (key, original) = fleet.world, await machine(fleet, "vm-1")
    for disk in "ab":
        await world.clock.advance(1)
        shown = make_proof(key, int(world.clock.now().timestamp()), {"disk": disk * 8})
        token = read(await post(world, JOIN, {"Proof": shown}))["SecretID"]

    answer = await post(world, LEAVE, token=token)

    assert (answer.status, "several machines" in answer.text, (await original.renew()).status) == (409, True, 200)


async def test_after_a_shutdown_a_new_key_needs_the_consent_of_an_operator(fleet):
    """Stolen credentials of a cloud outlast the shutdown, so even a later JWT may be a thief's."""
    world = fleet.world
    await shut_down(fleet, (await machine(fleet, "vm-1"))[1])
    await world.clock.advance(1)

    assert "caserver hosts delete -rejoin cloud-vm-1" in (await join(world, jwt_of(world))).text
    read(await delete(world, f"host/{(await hosts(world))[0]['ID']}?rejoin"))
    read(await join(world, jwt_of(world)))


@pytest.mark.slow
async def test_a_machine_that_starts_again_is_a_holder_again(fleet):
    _, (key, restarted) = [await machine(fleet, each) for each in ("thief", "restarted")]
    await shut_down(fleet, restarted)
    assert (await restarted.renew()).status == 403

    read(await prove(fleet.world, key))

    assert (await fleet.revoke({"host": "cloud-thief"}))["HoldersBehind"] == 1
    assert ["KeptUntil" in each for each in await hosts(fleet.world)] == [False]


@pytest.mark.slow
async def test_a_thief_cannot_hide_by_leaving_and_a_copied_jwt_cannot_take_the_place(fleet):
    _, thief = await machine(fleet, "vm-1")

    await shut_down(fleet, thief)

    assert [(await send(fleet.world, jwt_of(fleet.world))).status for send in (join, log_in)] == [403, 403]
    assert (await fleet.revoke({"host": "cloud-vm-1"}))["RootIDs"] == []
    assert not await fleet.accepts(thief.chain)


@pytest.mark.slow
@pytest.mark.parametrize(("ttl", "hours"), [("72h", 72), ("1h", 24)])
async def test_the_host_ends_after_its_leaves_and_jwts_and_the_machine_can_then_join_again(fleet, ttl, hours):
    world = fleet.world
    read(
        await world.fetch(
            "PATCH",
            "/v1/connect/ca/configuration",
            {"X-Consul-Token": MASTER},
            b'{"Config": {"LeafCertTTL": "%b"}}' % ttl.encode(),
        )
    )
    read(await put(world, "/v1/connect/ca/rotate"))
    await fleet.revoke({"all": "true"})  # no root with longer leaves is left
    key, agent = await machine(fleet, "vm-1")
    await shut_down(fleet, agent)
    (host,) = await hosts(world)
    assert at(host["KeptUntil"]) - world.clock.now().timestamp() == hours * 3600

    await world.clock.advance(hours * 3600 - 1)
    assert len(await hosts(world)) == 1
    await world.clock.advance(EXPIRED_KEPT + 60)

    assert (await hosts(world), (await prove(world, key)).status) == ([], 403)
    assert (await join(world, jwt_of(world))).status == 200


async def test_nothing_else_waits_for_a_machine_that_has_left(fleet):
    world, (_, agent) = fleet.world, await machine(fleet, "vm-1")
    await shut_down(fleet, agent)
    await world.clock.advance(7200)

    status = read(await get(world, "/v1/acl/hosts/status"))

    assert [status[each] for each in ("Joined", "Silent", "JoinTokens")] == [0, 0, 0]
    assert hosts_behind(fleet.state, int(world.clock.now().timestamp())) == []
    assert steps_for_clients(fleet.state, 0)[-1].endswith("caserver invite -method=cloud")


@pytest.mark.slow
async def test_a_machine_that_has_left_does_not_hold_up_a_revocation_after_a_restore(fleet):
    key, agent = await machine(fleet, "vm-1")
    agent.token = read(await prove(fleet.world, key))["SecretID"]
    backup = await save(fleet.world)
    await shut_down(fleet, agent)
    await restore(fleet.world, backup)

    report = await fleet.revoke({"all": "true"})

    assert (report["RootIDs"], report["Unknown"]) == ([], "")


async def test_only_the_host_of_a_machine_can_leave(fleet):
    login = read(await log_in(fleet.world, jwt_of(fleet.world)))["SecretID"]
    tokens = ((await fleet.host("web-1")).token, login, MASTER, "", "11111111-2222-3333-4444-555555555555")

    assert [(await post(fleet.world, LEAVE, token=each)).status for each in tokens] == [400, 403, 403, 403, 403]
