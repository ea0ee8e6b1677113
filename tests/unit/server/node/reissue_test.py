"""After a rotation, the servers renew all leaves without a refusal for any client."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import pytest
from cryptography.x509 import DNSName, SubjectAlternativeName

from caserver.pki.certificates import extension, load_certificate
from caserver.server.acl.permissions import Caller
from caserver.server.authority.leaves.csr_limiter import CSRLimiter
from caserver.server.holders.reissue import HOLDER_LEAVES_MAX, RENEW_WINDOW_MIN, reissue_time
from caserver.server.node.leaf_cache import LeafCache
from caserver.server.operations.ca import LeavesSigned
from caserver.server.operations.request import Answer, Failure, Request
from caserver.server.state.stored.model import Effective
from tests.testkit.doubles.fakes import ManualClock, settle
from tests.testkit.rigs.leaf_rig import new_cache, new_receipts
from tests.testkit.rigs.nodes import Node, active, leading_node, split_chain
from tests.testkit.seeds import seeded

AWAY = 10  # seconds without a leader
CLIENTS = 0.4  # share of the signing limit that clients use meanwhile


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize("one_token", [False, True], ids=["a token for each service", "one token for all"])
@pytest.mark.parametrize(("services", "servers", "rate"), [(2000, 3, 50.0), (2000, 5, 50.0), (9000, 3, 350.0)])
def test_renewals_after_a_rotation_leave_room_for_clients(
    services: int, servers: int, rate: float, *, one_token: bool
) -> None:
    window = reissue_time(services * servers, rate)
    chance = random.Random(seeded(1))
    renewals = [(chance.uniform(0.0, window), f"s{number % services}") for number in range(services * servers)]
    requests = [(chance.uniform(0.0, window), "client") for _ in range(int(CLIENTS * rate * window))]
    clock = ManualClock()
    limiter, effective = CSRLimiter(clock), Effective(csr_max_per_second=rate)
    for at, caller in sorted(renewals + requests):
        clock.jump(at - clock.monotonic())
        limiter.admit("all" if one_token else caller, effective)  # raises RateLimited if the client had to wait


async def read_twice(cache: LeafCache, services: list[str]) -> None:
    """Read as one client that polls these services."""
    for _ in range(2):
        await asyncio.gather(*(cache.leaf(Caller(), service) for service in services))


class Leader:
    """The way of a cache to the leader; it counts refused leaves."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.refused = 0
        self.is_there = asyncio.Event()
        self.is_there.set()

    async def execute(self, caller: Caller, request: Request[Any]) -> Answer:
        await self.is_there.wait()
        answer = await self._node.execute(caller, request)
        assert isinstance(answer, LeavesSigned)
        self.refused += sum(isinstance(each, Failure) for each in answer.results)
        return answer


@pytest.mark.slow
async def test_three_servers_move_their_leaves_without_a_refusal_although_the_leader_changes() -> None:
    services = [f"s{number}" for number in range(400)]
    async with leading_node() as node, asyncio.TaskGroup() as group:
        leader, receipts = Leader(node), new_receipts(node.log, node.clock)
        node.log.links = {"n2": True, "n3": True}
        caches = [new_cache(node.log, leader, node.clock, seed=seed, receipts=receipts) for seed in range(3)]
        runs = [group.create_task(cache.run()) for cache in caches]
        for cache in caches:
            await read_twice(cache, services)
        await node.configure({"PrivateKeyBits": 384, "CSRMaxPerSecond": 50})
        new = node.state.active_root
        assert new is not None
        window = receipts.window(node.state)
        for second in range(int(window) + 2 * AWAY):
            if second == AWAY:
                leader.is_there.clear()
            elif second == 2 * AWAY:
                leader.is_there.set()
            await node.clock.advance(1.0)
            if leader.is_there.is_set():
                await caches[second % 3].leaf(Caller(), f"client-{second}")  # raises RateLimited if it is refused
        held = [cache.cached(Caller(), service) for cache in caches for service in services]
        for run in runs:
            run.cancel()

    assert (window, leader.refused) == (48.0, 0)
    assert {leaf and leaf.leaf.root_id for leaf in held} == {new.id}


async def test_other_dns_names_reach_the_leaves_in_a_cache() -> None:
    async with leading_node() as node, asyncio.TaskGroup() as group:
        cache = new_cache(node.log, Leader(node), node.clock, seed=1)
        run = group.create_task(cache.run())
        old = await cache.leaf(Caller(), "web")
        await node.configure({"LeafDNSNames": "{service}.service.consul", "CSRMaxPerSecond": 0})
        newer = group.create_task(cache.leaf(Caller(), "web", after=old.leaf.index))
        await node.clock.advance(RENEW_WINDOW_MIN)
        run.cancel()

    names = extension(load_certificate(split_chain(newer.result().leaf.chain_pem)[0]), SubjectAlternativeName)
    assert names is not None
    assert names.get_values_for_type(DNSName) == ["web.service.consul"]


@pytest.mark.slow
async def test_a_server_with_few_leaves_takes_as_long_as_the_others() -> None:
    services = [f"s{number}" for number in range(400)]
    async with leading_node() as node, asyncio.TaskGroup() as group:
        receipts, node.log.links = new_receipts(node.log, node.clock), {"n2": True}
        full, nearly_empty = (
            new_cache(node.log, Leader(node), node.clock, seed=seed, receipts=receipts) for seed in range(2)
        )
        runs = [group.create_task(cache.run()) for cache in (full, nearly_empty)]
        await read_twice(full, services)
        await asyncio.gather(*(nearly_empty.leaf(Caller(), service) for service in services[:20]))
        await node.configure({"PrivateKeyBits": 384, "CSRMaxPerSecond": 10})
        await settle()
        held = [nearly_empty.cached(Caller(), service) for service in services[:20]]
        for run in runs:
            run.cancel()

    assert 60 < max(leaf.renew_after for leaf in held if leaf) < 84


@pytest.mark.slow
async def test_a_loop_that_invents_names_neither_displaces_cached_leaves_nor_delays_their_renewal() -> None:
    honest, loop = Caller(source="honest:1"), Caller(source="loop:1")
    async with leading_node() as node, asyncio.TaskGroup() as group:
        receipts = new_receipts(node.log, node.clock)
        cache = new_cache(node.log, Leader(node), node.clock, receipts=receipts, max_entries=HOLDER_LEAVES_MAX + 51)
        run = group.create_task(cache.run())
        await cache.leaf(honest, "web")
        for number in range(2 * HOLDER_LEAVES_MAX):
            await cache.leaf(loop, f"s{number}")
        assert cache.cached(honest, "web") is not None

        await node.configure({"PrivateKeyBits": 384, "CSRMaxPerSecond": 0})
        await node.clock.advance(RENEW_WINDOW_MIN)
        assert receipts.reissued(node.state) == active(node).live_leaves == HOLDER_LEAVES_MAX + 1

        await cache.leaf(honest, f"s{number}")  # now somebody uses it
        await node.clock.advance(RENEW_WINDOW_MIN)
        assert (await cache.leaf(honest, f"s{number}")).leaf.root_id == active(node).id
        run.cancel()
