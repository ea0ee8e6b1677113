"""A denied service loses its leaves on every server."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

import pytest

from caserver.errors import PermissionDenied
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import ChangeDenial
from tests.testkit.rigs.in_process import Member, in_process_cluster
from tests.testkit.waiting import HANG_LIMIT


async def test_every_server_deletes_the_cached_key_of_a_denied_service() -> None:
    async with in_process_cluster() as cluster:
        await cluster.everywhere(lambda state: state.active_root is not None)
        members = cluster.running
        for service in ("old", "watched", "web"):
            await asyncio.gather(*(member.server.node.leaf_cache.leaf(Caller(), service) for member in members))
        leader = await cluster.leader()
        follower = next(member for member in members if member is not leader)
        readers = [await waiting_reader(member, "watched") for member in members]

        for service in ("old", "watched"):
            await follower.execute(ChangeDenial(service, denied=True))

        for member, reader in zip(members, readers, strict=True):
            # The state has a denial before the cache hears of it. This reader waits for the cache.
            await refused(reader)
            assert member.server.node.leaf_cache.size == 1
            await refused(member.server.node.leaf_cache.leaf(Caller(), "old"))
            assert (await member.server.node.leaf_cache.leaf(Caller(), "web")).hit


async def waiting_reader(member: Member, service: str) -> Awaitable[object]:
    """Start a blocking read for the next leaf of a service."""
    cache, blocked = member.server.node.leaf_cache, asyncio.Event()
    index = (await cache.leaf(Caller(), service)).index
    reader = asyncio.create_task(cache.leaf(Caller(), service, after=index, on_block=blocked.set))
    await asyncio.wait_for(blocked.wait(), HANG_LIMIT)
    return reader


async def refused(read: Awaitable[object]) -> None:
    with pytest.raises(PermissionDenied, match="caserver services allow"):
        await asyncio.wait_for(read, HANG_LIMIT)
