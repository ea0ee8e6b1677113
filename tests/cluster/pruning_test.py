"""Old roots are removed when all leaves under them have expired, also by a later leader.

docs: "The old root certificate will be automatically removed once enough time has elapsed for any leaf certificates
signed by it to expire."
"""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.testkit.rigs.in_process import InProcessCluster, Member, in_process_cluster

LEAF_TTL = timedelta(hours=72)


async def rotated(cluster: InProcessCluster) -> Member:
    """Issue a leaf under the first root, rotate, and return a follower."""
    await cluster.everywhere(lambda state: len(state.roots) == 1)
    leader = await cluster.leader()
    follower = next(member for member in cluster.running if member is not leader)
    await follower.sign()
    assert (await cluster.configure({"PrivateKeyBits": 384}, through=follower)).rotated
    return follower


@pytest.mark.parametrize("leader_leaves", [False, True])
async def test_the_old_root_is_removed_after_its_leaves_expired(*, leader_leaves: bool) -> None:
    async with in_process_cluster() as cluster:
        follower = await rotated(cluster)
        old = next(root for root in follower.state.roots if not root.active)
        assert old.sealed_key is not None

        cluster.clock.step(timedelta(days=7) + LEAF_TTL - timedelta(minutes=10))
        await follower.sign("api")  # any command: the leader works on the state after it
        assert len(follower.state.roots) == 2

        if leader_leaves:
            await (await cluster.leader()).stop()
        cluster.clock.step(timedelta(minutes=20))
        await cluster.running[0].sign("db")
        cluster.clock.step(timedelta(minutes=2))  # a new leader observes its clock before it removes anything
        await cluster.everywhere(lambda state: [root.active for root in state.roots] == [True])

        survivor = await cluster.running[0].sign()
        assert survivor.root_id != old.id
