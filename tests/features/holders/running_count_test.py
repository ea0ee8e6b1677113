"""Between two censuses, reports move a running count. It agrees with a census, or says that it has news."""

import random

import pytest

from caserver.common.environment import epoch_seconds
from caserver.common.long_work import at_once
from caserver.server.holders.contacts import LINGER
from caserver.server.holders.evidence import Timing, weigh
from caserver.server.holders.reported import GRACE, Goal
from caserver.server.holders.running_count import RunningCount, lasts_in_change, watched_accounts
from tests.testkit.api.acl_world import MASTER, put
from tests.testkit.api.led_fleet import led_fleet
from tests.testkit.api.revoking import read

LONG = 1000  # seconds


async def counted(fleet, *, receipts=0):
    """Take a census, and return its running count."""
    state = fleet.state
    census = await fleet.world.node.receipts.census(state, always=True)
    census.receipts = receipts
    goal = Goal.of_today(state)
    timing = Timing.of(state, epoch_seconds(fleet.world.clock), 30)
    evidence = weigh(state, census, goal, timing)
    return RunningCount(
        state, census, evidence, goal, timing, watched=at_once(watched_accounts(census, evidence)), now=0.0, lasts=LONG
    )


def holds(fleet, count, now=0.0):
    at_once(count.following(fleet.state, fleet.world.node.receipts))
    return count.holds(now)


def named(findings):
    return sorted((finding.holder, finding.service, finding.reason) for finding in findings)


def healthy(evidence):
    numbers = evidence.confirmed, evidence.written, evidence.unable, evidence.unchecked, evidence.verified
    return numbers, evidence.serves_bundle, named(evidence.unverified)


def facts(count):
    """Return what a count knows as well as a census. It does not notice new holders that are healthy, or deleted ones."""
    evidence = count.evidence
    return (
        (evidence.moving, evidence.moving_reporters, evidence.awaited, evidence.unsure),
        [named(findings) for findings in (evidence.findings, evidence.blockers, evidence.away)],
        {service: set(holders) for service, holders in count.census.behind.items()},
    )


async def delete(fleet, agent):
    await fleet.world.fetch("DELETE", f"/v1/acl/host/{agent.id}", {"X-Consul-Token": MASTER})


async def fail(_fleet, agent):
    agent.obstacle = "CommandFailed"
    await agent.follow()


async def repair(_fleet, agent):
    agent.obstacle = ""
    await agent.follow()


async def order_without_reporting(fleet, agent):
    await fleet.holder(agent.service, agent.token, agent.id)
    fleet.holders.pop()


async def go_away(fleet, agent):
    agent.is_running = False
    fleet.connect()
    await fleet.world.clock.advance(LINGER)
    fleet.world.node.receipts.presence.close_lapsed()


MOVES = {
    "follow": lambda _fleet, agent: agent.follow(),
    "renew": lambda _fleet, agent: agent.renew(),
    "report": lambda _fleet, agent: agent.report(),
}
NEWS = {
    "fail": fail,
    "end": lambda _fleet, agent: agent.report(is_last=True),
    "delete": delete,
    "older agent": order_without_reporting,
    "go away": go_away,
}


async def rotated_fleet(fleet, hosts):
    agents = [
        await fleet.checked(f"web-{number}", confirms=number != 1, extra={"Unchecked": number == 2})
        for number in range(hosts)
    ]
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    return agents


async def test_the_count_follows_the_moves_of_healthy_holders_to_the_end():
    async with led_fleet() as fleet:
        agents = await rotated_fleet(fleet, 3)
        count = await counted(fleet)
        assert count.evidence.awaited == 3

        for agent in agents:
            for move in ("report", "renew", "follow", "report"):
                agent.extra["ServesBundle"] = agent.extra.get("ServesBundle") or move == "follow"
                await MOVES[move](fleet, agent)
                assert holds(fleet, count)
                exact = await counted(fleet)
                assert facts(count) == facts(exact)
                assert healthy(count.evidence) == healthy(exact.evidence)

        assert (count.evidence.awaited, count.has_followers, count.census.moved_at) == (0, False, exact.census.moved_at)
        assert not holds(fleet, count, LONG)


@pytest.mark.parametrize("has_moved", [False, True])
@pytest.mark.parametrize("event", ["fail", "end", "older agent", "go away"])
async def test_any_other_change_of_a_holder_is_news(event, has_moved):
    async with led_fleet() as fleet:
        agent, _ = await rotated_fleet(fleet, 2)
        count = await counted(fleet)
        if has_moved:
            await agent.follow()
        assert holds(fleet, count)

        await NEWS[event](fleet, agent)

        assert not holds(fleet, count)


@pytest.mark.parametrize("obstacle", ["CommandFailed", "NoLeaf"])
async def test_the_failure_of_a_follower_shows_before_the_next_census(obstacle):
    async with led_fleet() as fleet:
        agent, _ = await rotated_fleet(fleet, 2)
        count = await counted(fleet)

        await agent.report(Obstacle=obstacle)

        assert (holds(fleet, count), count.evidence.findings[0].reason) == (False, obstacle)
        exact = await counted(fleet)
        assert facts(count) == facts(exact)


@pytest.mark.parametrize("has_failed", [False, True])
async def test_the_deletion_of_an_awaited_host_is_news(has_failed):
    async with led_fleet() as fleet:
        (agent,) = await rotated_fleet(fleet, 1)
        if has_failed:
            await fail(fleet, agent)
        count = await counted(fleet)

        await delete(fleet, agent)

        assert (fleet.state.acl.host(agent.id), holds(fleet, count)) == (None, False)


@pytest.mark.parametrize(
    ("event", "has_moved", "seconds"),
    [("fail", True, 5), ("delete", False, 5), ("fail", False, 20), ("go away", False, 20)],
)
async def test_only_urgent_news_cause_a_census_soon_while_followers_are_left(event, has_moved, seconds):
    async with led_fleet() as fleet:
        agent, other = await rotated_fleet(fleet, 2)
        count = await counted(fleet, receipts=50_000)  # such a census is followed by a pause of 5 s
        if has_moved:
            await agent.follow()

        await NEWS[event](fleet, agent)

        assert [holds(fleet, count, moment) for moment in (seconds - 1, seconds)] == [True, False]
        await other.follow()
        await agent.follow()
        assert not holds(fleet, count, 5)


async def test_one_report_does_not_count_for_a_holder_with_two_agents():
    async with led_fleet() as fleet:
        agent = await fleet.checked("web-1")
        await fleet.sibling(agent, "1")
        fleet.connect()
        read(await put(fleet.world, "/v1/connect/ca/rotate"))
        count = await counted(fleet)

        await agent.follow()

        assert (holds(fleet, count), count.evidence.awaited) == (False, 1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(25))
async def test_a_count_without_news_says_what_a_census_says(seed):
    chance = random.Random(seed)
    events = [*MOVES.values()] * 4 + [*NEWS.values(), repair, repair]
    async with led_fleet() as fleet:
        agents = await rotated_fleet(fleet, 5)
        count = await counted(fleet)
        for _ in range(25):
            agent = chance.choice(agents)
            event = chance.choice(events)
            await event(fleet, agent)
            if event in {delete, go_away}:
                agents.remove(agent)
            exact = await counted(fleet)
            if not agents:
                break
            if holds(fleet, count):
                assert facts(count) == facts(exact)
            else:
                count = exact


@pytest.mark.parametrize(
    ("holders", "waited", "seconds"),
    [(99, 0, 0), (1000, 0, 10), (10_000, 0, 60), (10_000, 5 + GRACE, 25), (10_000, 30 + GRACE, 60)],
)
def test_a_count_lasts_longer_in_a_large_fleet_but_not_beyond_the_time_of_its_holders(holders, waited, seconds):
    assert lasts_in_change(holders, Timing(0, 30, waited, waited)) == seconds
