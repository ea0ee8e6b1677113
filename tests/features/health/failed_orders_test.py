"""A failover of the provider fails some orders. While the present leaf is valid, that is only pending."""

import pytest

from caserver.common.environment import epoch_seconds
from caserver.health.ready_codes import GRACE
from caserver.pki.effect_report import REPEAT_AFTER
from caserver.server.holders.findings import NAMED_MAX
from caserver.server.holders.risks import MAY_TRUST_WITHDRAWN
from tests.features.health.site import site_of
from tests.testkit.api.acl_world import put
from tests.testkit.api.revoking import read


async def severity(site):
    """Return the worst severity of ``HolderFails``, after a new count; None without that finding."""
    await site.fleet.survey()
    found = (await site.checks())["Findings"]
    return next((check["Severity"] for check in found if check["Code"] == "HolderFails"), None)


@pytest.mark.slow
async def test_all_signals_show_a_failed_order_as_pending_and_then_as_a_failure(site):
    await site.world.clock.advance(100 - GRACE)
    agent = await site.fleet.agent("web-1")

    await agent.report(Obstacle="NoLeaf")
    await site.world.clock.advance(GRACE - 1)
    assert (await site.agreed())["HolderFails"] == "pending"

    await site.world.clock.advance(1)
    assert (await site.agreed())["HolderFails"] == "failure"


async def test_only_a_success_begins_a_new_grace(site):
    agent = await site.fleet.agent("web-1")
    await agent.report(Obstacle="NoLeaf")
    await site.world.clock.advance(REPEAT_AFTER)

    await agent.report(Obstacle="NoLeaf")
    assert await severity(site) == "failure"

    await agent.report()
    assert await severity(site) is None
    await agent.report(Obstacle="NoLeaf")
    assert await severity(site) == "pending"


async def test_an_agent_cannot_extend_its_grace(site):
    agent = await site.fleet.agent("web-1")

    await agent.report(Obstacle="NoLeaf", DueIn=3600)
    await site.world.clock.advance(GRACE)

    assert await severity(site) == "failure"


async def test_the_grace_ends_with_the_leaf(site):
    agent = await site.fleet.agent("web-1")
    await agent.report(Obstacle="NoLeaf", ExpiresAt=epoch_seconds(site.world.clock) + 5)
    assert await severity(site) == "pending"

    await site.world.clock.advance(5)
    await agent.report(Obstacle="NoLeaf", ExpiresAt=0)

    assert await severity(site) == "failure"


async def test_a_service_without_a_leaf_fails_at_once(site):
    agent = await site.fleet.agent("web-1")

    await agent.report(Obstacle="NoLeaf", ExpiresAt=0)

    assert await severity(site) == "failure"


async def test_a_failed_order_does_not_hide_the_failure_of_another_process(site):
    agent = await site.fleet.agent("web-1")
    other = await site.fleet.sibling(agent, "b")

    for failing, ordering in ((agent, other), (other, agent)):
        await failing.report(Obstacle="CommandFailed")
        await ordering.report(Obstacle="NoLeaf")
        assert await severity(site) == "failure"


async def test_an_order_that_fails_during_a_rotation_is_pending_and_no_planned_move(site):
    agent = await site.fleet.agent("web-1")
    read(await put(site.world, "/v1/connect/ca/rotate"))
    await site.fleet.survey()

    await agent.report(Obstacle="NoLeaf")

    found = await site.fleet.survey()
    assert (await severity(site), found["DueSeconds"], found["Holders"][0]["DueAt"]) == ("pending", 0, None)


async def test_a_holder_that_is_broken_already_fails_at_once(site):
    agent = await site.fleet.agent("web-1")

    await agent.report(Obstacle="NoLeaf", Path=["0" * 16])  # its leaf is under a root that is not in the trust bundle

    assert await severity(site) == "failure"


async def test_an_agent_that_has_just_started_gets_the_grace_after_a_withdrawal_too(site):
    former = site.fleet.state.active_root.id
    read(await put(site.world, f"/v1/connect/ca/distrust?root={former}"))
    read(await put(site.world, f"/v1/connect/ca/withdraw?root={former}"))
    agent = await site.fleet.reporting(await site.fleet.token())  # a new host cannot have the withdrawn root
    starting = {"Obstacle": "NoLeaf", "Roots": [], "Path": []}  # its first check has not ended yet

    await agent.report(**starting)
    assert await severity(site) == "pending"

    await site.world.clock.advance(GRACE)
    await agent.report(**starting)
    assert await severity(site) == "failure"
    assert (await site.fleet.survey())["Holders"][0]["Risk"] == MAY_TRUST_WITHDRAWN


@pytest.mark.slow
async def test_holders_that_are_too_many_to_name_get_the_grace_too():
    async with site_of(age=100) as site:
        agents = []
        for number in range(NAMED_MAX + 2):
            agents.append(await site.fleet.agent(f"web-{number:03}"))
            await site.world.clock.advance(1)  # for the signing limit
        for agent in agents:
            await agent.report(Obstacle="NoLeaf")
        assert await severity(site) == "pending"

        await agents[-1].report(Obstacle="CommandFailed")

        assert await severity(site) == "failure"
