"""Ordinary work leaves holders behind that never move. A revocation gets past each kind without -force."""

import pytest

from caserver.pki.effect_report import PLACE_LENGTH
from tests.testkit.api.acl_world import get
from tests.testkit.api.led_fleet import QUIET, led_fleet
from tests.testkit.api.revoking import Agent, read


async def leaf_from_cert(fleet):
    read(await get(fleet.world, "/v1/agent/connect/ca/leaf/laptop"))


async def changed_state_path(fleet):
    former = await fleet.checked("web-1")
    await fleet.stop(former)
    await fleet.sibling(former, "1")


async def pod(fleet, token, letter):
    """Start an agent at the place of its predecessors, with a host name of its own."""
    agent = Agent(
        fleet.world,
        "web",
        token,
        name="web",
        reporter=("0" * PLACE_LENGTH).ljust(16, letter),
        run=f"{len(fleet.holders):016}",
    )
    fleet.holders.append(agent)
    await agent.follow()
    await fleet.pass_time(1)
    return agent


async def returning_name(fleet):
    token = (await fleet.token()).token
    for letter in "12":
        await fleet.stop(await pod(fleet, token, letter))
    await pod(fleet, token, "1")


async def pod_that_reports_after_its_successor(fleet):
    token = (await fleet.token()).token
    former = await pod(fleet, token, "1")
    await pod(fleet, token, "2")
    await fleet.stop(former)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    "story", [leaf_from_cert, changed_state_path, returning_name, pod_that_reports_after_its_successor]
)
async def test_skip_away_is_enough(story):
    async with led_fleet() as fleet:
        thief = await fleet.checked("shop-1", "shop")
        await story(fleet)
        await fleet.pass_time(QUIET)

        await fleet.finish("skip-away", host="shop-1")

        assert await fleet.run_for(400, step=8) is not None
        assert not await fleet.accepts(thief.leaf)
