"""A token names a holder, so an agent with a new token is a new holder. Its former holder must not stay behind."""

import pytest
import pytest_asyncio

from tests.testkit.api.acl_world import MASTER, made_token
from tests.testkit.api.led_fleet import QUIET, led_fleet, names
from tests.testkit.api.revoking import Holder

AGENT = {"reporter": "c" * 16, "name": "db-1", "configured": ("db",)}


@pytest_asyncio.fixture
async def fleet():
    async with led_fleet() as found:
        yield found


async def start(fleet, service="db", **changes):
    token = await made_token(fleet.world, ServiceIdentities=[{"ServiceName": service}])
    fleet.holders.append(holder := Holder(fleet.world, service, token["SecretID"], token["AccessorID"]))
    return await fleet.reporting(holder, **AGENT | changes)


async def offline(fleet):
    return [name for name, _ in names((await fleet.survey())["Away"])]


@pytest.mark.parametrize("obstacle", ["", "CommandFailed"])
async def test_a_revocation_does_not_wait_for_the_former_token_of_an_agent(fleet, obstacle):
    thief = await fleet.checked("thief")
    former = await start(fleet)
    await former.report(Obstacle=obstacle)
    former.is_running = thief.is_running = False
    await fleet.pass_time(1)
    agent = await start(fleet)
    await fleet.stop()

    assert (await fleet.survey())["Gone"] == 0
    await fleet.finish(host="thief")

    assert await fleet.run_for(60) is not None
    assert not agent.accepts(thief.leaf)


async def test_an_agent_that_stops_after_a_new_token_is_offline_once(fleet):
    await fleet.stop(await start(fleet))
    await fleet.stop(agent := await start(fleet))

    assert await offline(fleet) == [f"token {agent.id} on db-1"]


@pytest.mark.parametrize(
    "other",
    [
        {"name": "db-2"},
        {"reporter": "c" * 8 + "d" * 8},
        {"service": "web", "configured": ("web",)},
        {"is_transient": True},
    ],
    ids=["machine", "agent", "service", "program without files"],
)
async def test_another_holder_does_not_end_a_stopped_agent(fleet, other):
    await fleet.stop(former := await start(fleet))
    await start(fleet, **other)

    assert await offline(fleet) == [f"token {former.id} on db-1"]


async def test_containers_with_equal_names_that_ran_together_stay_apart(fleet):
    first = await start(fleet)
    await fleet.pass_time(5)
    await start(fleet)
    await fleet.world.clock.advance(QUIET)  # both only wait in their queries

    await fleet.stop(first)

    assert await offline(fleet) == [f"token {first.id} on db-1"]


async def test_a_deleted_token_cannot_hide_a_stopped_agent(fleet):
    await fleet.stop(former := await start(fleet))
    await fleet.stop(thief := await start(fleet))

    await fleet.world.fetch("DELETE", f"/v1/acl/token/{thief.id}", {"X-Consul-Token": MASTER})

    assert await offline(fleet) == [f"token {former.id} on db-1"]
