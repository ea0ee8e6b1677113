"""Servers with wrong wall clocks: the CA stops signing or moves to another leader, and the cluster stays together."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest

from caserver.common.text.fields import Secret
from caserver.errors import Unavailable
from caserver.server.operations.ca import ChangeConfiguration
from caserver.server.operations.cluster import ReadServers
from caserver.server.raft.ports import Leadership
from caserver.server.state.stored.model import CAState
from tests.testkit.judges.faults import degraded
from tests.testkit.rigs.in_process import InProcessCluster, Member, in_process_cluster
from tests.testkit.waiting import HANG_LIMIT

DAY = 24 * 3600.0


@asynccontextmanager
async def a_cluster() -> AsyncIterator[tuple[InProcessCluster, Member, list[Member]]]:
    async with in_process_cluster() as cluster:
        await cluster.everywhere(lambda state: state.active_root is not None)
        leader = await cluster.leader()
        await leader.sign()
        yield cluster, leader, [member for member in cluster.members if member is not leader]


async def until_reported(member: Member, *, reported: bool = True) -> None:
    async with asyncio.timeout(HANG_LIMIT):
        while ("ClockSkew" in degraded(member.authority)) != reported:  # noqa: ASYNC110  # each evaluation reads the clock
            await asyncio.sleep(0.05)


def _term(_: CAState, leadership: Leadership) -> int:
    return leadership.term


def _leads(_: CAState, leadership: Leadership) -> str | None:
    return leadership.leader


async def time_passes(cluster: InProcessCluster) -> None:
    """Let virtual time pass, so that servers compare their clocks, until cancelled."""
    while True:
        cluster.clock.step(timedelta(seconds=5))
        await asyncio.sleep(0.2)


@pytest.mark.parametrize("seconds", [DAY, -DAY])
async def test_a_leader_with_a_wrong_clock_refuses_to_sign_and_causes_no_election(
    seconds: float,
) -> None:
    async with a_cluster() as (cluster, leader, followers):
        term, index = leader.raft.leadership.term, leader.state.index
        leader.set_wall(seconds)
        for attempt in (
            leader.sign(),
            followers[0].sign(),
            followers[0].execute(ChangeConfiguration(body=Secret("{}"))),
        ):
            with pytest.raises(Unavailable, match="clock"):
                await attempt
        await until_reported(leader)
        await asyncio.sleep(2)  # longer than an election timeout
        await cluster.everywhere(lambda state: state.index >= index)

        for member in cluster.members:
            assert _term(member.state, member.raft.leadership) == term
            assert all(member.raft.leadership.peers.values())
            assert member.state.index == index
        assert all("ClockSkew" not in degraded(member.authority) for member in followers)

        leader.set_wall(0.0)
        with pytest.raises(Unavailable, match="steady"):
            await followers[0].sign()
        await asyncio.sleep(1.5)  # until it knows the clocks of the others again
        assert "ClockSkew" in degraded(leader.authority)
        cluster.clock.step(timedelta(seconds=61))
        await until_reported(leader, reported=False)
        assert await followers[0].sign()


async def test_a_follower_with_a_wrong_clock_reports_it_and_the_leader_signs() -> None:
    async with a_cluster() as (_, leader, followers):
        followers[0].set_wall(-45.0)
        await until_reported(followers[0])

        assert "from the other servers" in degraded(followers[0].authority)["ClockSkew"] or (
            "jumped" in degraded(followers[0].authority)["ClockSkew"]
        )
        assert await followers[0].sign()
        assert "ClockSkew" not in degraded(leader.authority)


async def wrong_clocks(member, *, count):
    async with asyncio.timeout(HANG_LIMIT):
        while True:  # no event tells that a clock was reported
            problems = (await member.execute(ReadServers())).problems
            if len(found := [reason for code, reason in problems if code == "ClockSkew"]) == count:
                return found
            await asyncio.sleep(0.05)


@pytest.mark.parametrize("seconds", [DAY, -45.0])
async def test_every_server_names_a_follower_with_a_wrong_clock(seconds):
    async with a_cluster() as (_, leader, (wrong, other)):
        wrong.set_wall(seconds)

        for member in (leader, other, wrong):
            (reason,) = await wrong_clocks(member, count=1)
            *_, name, _, _, difference, _ = reason.split()
            assert (name, float(difference)) == (wrong.name, pytest.approx(seconds, abs=10))
        wrong.set_wall(10.0)
        await wrong_clocks(other, count=0)


async def test_a_leader_with_a_wrong_clock_blames_no_follower():
    async with a_cluster() as (_, leader, _):
        leader.set_wall(DAY)
        async with asyncio.timeout(HANG_LIMIT):
            while (await leader.raft.status()).leadership.clock_outvoted < DAY / 2:  # noqa: ASYNC110 - as above
                await asyncio.sleep(0.05)

        assert [code for code, _ in (await leader.execute(ReadServers())).problems] == ["ClockSkew"]


async def test_leadership_moves_to_a_server_with_a_correct_clock() -> None:
    async with a_cluster() as (cluster, leader, followers):
        watch = asyncio.get_running_loop().create_task(
            leader.authority.clock_guard.watch(leader.raft.transfer_leadership)
        )
        leader.set_wall(DAY)
        await until_reported(leader)
        passing = asyncio.get_running_loop().create_task(time_passes(cluster))
        # Wait at the old leader: until it knows its successor, it refuses because of its own clock.
        successor = await leader.until(_leads, lambda name: name in {each.name for each in followers})
        passing.cancel()
        watch.cancel()

        assert successor != leader.name
        assert await leader.sign()
