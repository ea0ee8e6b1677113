"""A token names a holder, so an agent with a new token is a new holder. It keeps the leaf of its former holder."""

import pytest
import pytest_asyncio

from tests.testkit.api.acl_world import MASTER, made_token, put
from tests.testkit.api.led_fleet import QUIET, led_fleet, names
from tests.testkit.api.revoking import Holder, read

AGENT = {"reporter": "c" * 16, "name": "db-1", "configured": ("db",)}


@pytest_asyncio.fixture
async def fleet():
    async with led_fleet() as found:
        yield found


async def start(fleet, **changes):
    token = await made_token(fleet.world, ServiceIdentities=[{"ServiceName": "db"}])
    fleet.holders.append(holder := Holder(fleet.world, "db", token["SecretID"], token["AccessorID"]))
    return await fleet.reporting(holder, **AGENT | changes)


async def listed(fleet, group):
    return names((await fleet.survey())[group])


@pytest.mark.parametrize("name", ["db-1", "renamed"])
async def test_an_agent_stays_a_holder_when_its_former_token_is_deleted(fleet, name):
    agent = await start(fleet)
    former, agent.name = agent.id, name
    await fleet.give_new_token(agent)
    read(await fleet.world.fetch("DELETE", f"/v1/acl/token/{former}", {"X-Consul-Token": MASTER}))

    await fleet.stop(agent)

    assert await listed(fleet, "Blockers") == [(f"token {agent.id} on {name}", "Away")]


async def test_another_agent_inherits_no_leaf(fleet):
    agent = await start(fleet)
    former, agent.reporter = agent.id, "d" * 16
    await fleet.give_new_token(agent)

    await fleet.pass_time(QUIET)

    assert await listed(fleet, "Checked") == []
    assert await listed(fleet, "Blockers") == [(f"token {former} on db-1", "Away")]


async def test_the_former_holder_is_named_as_such_while_the_agent_runs(fleet):
    agent = await start(fleet)
    former = agent.id
    await fleet.give_new_token(agent)
    await fleet.pass_time(QUIET)

    assert await listed(fleet, "Checked") == [(f"token {agent.id} on db-1", "Verified")]
    assert await listed(fleet, "Blockers") == [(f"token {former} on db-1", "OtherToken")]

    await fleet.stop(agent)

    assert [reason for _, reason in await listed(fleet, "Blockers")] == ["Away", "Away"]


async def test_a_revocation_waits_for_a_stopped_container_whose_name_another_one_has(fleet):
    thief, first = await fleet.checked("thief"), await start(fleet)
    await fleet.stop(thief, first)
    await start(fleet)

    await fleet.finish(host="thief")

    assert await fleet.run_for(QUIET, step=5) is None
    assert names((await fleet.status())["Blockers"]) == [(f"token {first.id} on db-1", "OtherToken")]


@pytest.mark.parametrize("has_other_token", [False, True])
async def test_a_single_run_beside_an_agent_is_no_former_holder(fleet, has_other_token):
    once = await start(fleet)
    await once.report(is_last=True)
    once.is_running = False
    await fleet.pass_time(1)
    token = await made_token(fleet.world, ServiceIdentities=[{"ServiceName": name} for name in ("db", "web")])
    if not has_other_token:
        read(await put(fleet.world, f"/v1/acl/token/{once.id}", {"ServiceIdentities": token["ServiceIdentities"]}))
    fleet.holders.append(web := Holder(fleet.world, "web", token["SecretID"] if has_other_token else once.token))
    await fleet.reporting(web, **AGENT | {"configured": ("web",), "run": "b" * 16})

    await fleet.pass_time(QUIET)

    assert [holder["IsFetchedOnce"] for holder in (await fleet.survey())["Blockers"]["Named"]] == [True]


async def test_an_agent_that_was_a_host_blocks_the_revocation_of_that_host(fleet):
    agent = await fleet.checked("db-1", "db", reporter="c" * 16)
    agent.reporter = "c" * 8 + "d" * 8  # with a token, the name of its machine enters the second half
    await fleet.give_new_token(agent)
    await fleet.stop(agent)

    await fleet.finish(host="db-1")

    assert await fleet.run_for(QUIET, step=5) is None
    assert names((await fleet.status())["Blockers"]) == [(f"token {agent.id} at 127.0.0.1", "Away")]
