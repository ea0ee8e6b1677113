"""A denied service loses its leaves on every server."""

from __future__ import annotations

import asyncio

import pytest

from caserver.errors import PermissionDenied
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import ChangeDenial
from tests.testkit.rigs.in_process import Member, in_process_cluster


async def test_every_server_deletes_the_cached_key_of_a_denied_service() -> None:
    async with in_process_cluster() as cluster:
        await cluster.everywhere(lambda state: state.active_root is not None)
        members = cluster.running
        for service in ("old", "web"):
            await asyncio.gather(*(member.server.node.leaf_cache.leaf(Caller(), service) for member in members))
        leader = await cluster.leader()
        follower = next(member for member in members if member is not leader)

        await follower.execute(ChangeDenial("old", denied=True))
        await cluster.everywhere(lambda state: "old" in state.denied)

        for member in members:
            await refused(member, "old")
            assert member.server.node.leaf_cache.size == 1
            assert (await member.server.node.leaf_cache.leaf(Caller(), "web")).hit


async def refused(member: Member, service: str) -> None:
    with pytest.raises(PermissionDenied, match="caserver connect ca allow"):
        await member.server.node.leaf_cache.leaf(Caller(), service)
