"""A revocation of a host that shares its join token with others, or whose machine has joined before."""

import pytest
import pytest_asyncio

from caserver.pki.host_proof import credential_of, make_proof
from tests.testkit.api.acl_world import MASTER
from tests.testkit.api.hosts import KEY, OTHER_KEY, join, made, proof
from tests.testkit.api.revoking import fleet_of, read

HEADERS = {"X-Consul-Token": MASTER}


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of() as found:
        yield found


async def group_of(fleet, uses, *keys):
    """Return a join token for several hosts, and the ID of the first one."""
    world, group = fleet.world, await made(fleet.world, "web", HostName="web", Uses=uses)
    answers = [await join(world, proof(world, each), group["JoinToken"]) for each in keys]
    return group, fleet.state.acl.tokens[read(answers[0])["AccessorID"]].subject


async def delete(fleet, host_id):
    read(await fleet.world.fetch("DELETE", f"/v1/acl/host/{host_id}", HEADERS))


@pytest.mark.parametrize("was_deleted", [False, True])
async def test_the_thief_of_a_host_in_a_group_cannot_join_with_its_join_token(fleet, was_deleted):
    world, (group, stolen) = fleet.world, await group_of(fleet, 5, KEY)
    other = await made(world, "db", Uses=5)
    if was_deleted:
        await delete(fleet, stolen)

    assert "the join token web ends, too" in (await fleet.ask({"host": stolen})).text
    joins = [await join(world, proof(world, OTHER_KEY), each["JoinToken"]) for each in (group, other)]
    assert [each.status for each in joins] == [403, 200]


async def test_the_other_hosts_of_a_used_up_join_token_may_belong_to_the_thief(fleet):
    _, stolen = await group_of(fleet, 2, KEY, OTHER_KEY)

    assert "other hosts with the same join token: 1" in (await fleet.ask({"host": stolen})).text


async def test_a_deleted_join_token_does_not_stand_for_its_hosts(fleet):
    group, _ = await group_of(fleet, 5, KEY)
    await delete(fleet, group["ID"])

    answer = await fleet.ask({"host": group["ID"]})

    assert (answer.status, "revoke each" in answer.text, len(fleet.state.roots)) == (400, True, 1)


@pytest.mark.slow
async def test_the_other_hosts_of_a_group_outlast_the_revocation_of_one(fleet):
    world, (_, stolen) = fleet.world, await group_of(fleet, 5, KEY, OTHER_KEY)

    await fleet.revoke({"host": stolen})

    assert [(await join(world, proof(world, each))).status for each in (KEY, OTHER_KEY)] == [403, 200]


async def test_the_open_join_token_of_any_deleted_host_is_named(fleet):
    group, member = await group_of(fleet, 5, KEY)
    await fleet.host("db-1", "db")
    assert "join token" not in (await fleet.ask({"host": "db-1", "plan": "true"})).text
    await delete(fleet, member)

    assert f"hosts delete -id={group['ID']}" not in (await fleet.ask({"host": member, "plan": "true"})).text  # it ends
    assert f"hosts delete -id={group['ID']}" in (await fleet.ask({"host": "db-1"})).text


async def test_a_repeated_command_still_warns_of_the_other_hosts_of_the_group(fleet):
    _, stolen = await group_of(fleet, 5, KEY, OTHER_KEY)
    read(await fleet.ask({"host": stolen}))

    assert "other hosts with the same join token: 1" in (await fleet.ask({"host": stolen})).text


async def test_the_former_host_of_a_stolen_machine_is_named_but_stays(fleet):
    """Only the machine says that it was that host."""
    world, machine = fleet.world, {"disk": "d", "boot": "b"}
    now, (old, new) = int(world.clock.now().timestamp()), [await made(world, "web") for _ in range(2)]
    read(await join(world, make_proof(KEY, now, machine), old["JoinToken"]))
    machine["former"] = credential_of(KEY).hex()
    read(await join(world, make_proof(OTHER_KEY, now, machine), new["JoinToken"]))

    assert f"revoke -host={old['ID']}" in (await fleet.ask({"host": new["ID"]})).text
    assert fleet.state.acl.host(old["ID"])
