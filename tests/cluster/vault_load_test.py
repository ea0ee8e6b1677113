"""Rotations between all kinds of CAs while proxies request leaves and connect to each other."""

from __future__ import annotations

import itertools
from collections.abc import Mapping

from caserver.common.environment import Clock, SystemEntropy
from caserver.common.workers import ThreadWorkers
from caserver.server.providers.ports import ProviderFactory
from caserver.server.providers.vault.factory import VaultFactory
from caserver.server.providers.vault.settings import VaultLocal
from tests.testkit.programs.vault import THREADS, VaultLab
from tests.testkit.rigs.in_process import InProcessCluster, in_process_cluster
from tests.testkit.rigs.vault_leader import matrix
from tests.testkit.traffic.proxies import Habit, Mesh, Sidecar, meshed

# Each kind of rotation in both directions. ``tests/contract/server/providers/vault/rotation_test.py`` has every pair, without load.
WALK = (
    "generated",
    "vault A",
    "own EC",
    "vault B",
    "own RSA",
    "vault A",
    "vault B",
    "vault B elsewhere",
    "vault A",
    "generated",
)


def load(cluster: InProcessCluster) -> list[Sidecar]:
    """Return two proxies for each server, one with a cached leaf and one with its own CSR, with all habits."""
    found = []
    for number, member in enumerate(cluster.members):
        habits = list(Habit)
        found.append(
            Sidecar(f"cached-{member.name}", member, habits[number], member.server.node.leaf_cache, spare=True)
        )
        found.append(Sidecar(f"signed-{member.name}", member, habits[number - 1], None, spare=False))
    return found


async def rotate_under_load(
    cluster: InProcessCluster, mesh: Mesh, configurations: Mapping[str, Mapping[str, object]]
) -> None:
    """Rotate from CA to CA, through each server in turn. All proxies catch up before the next rotation."""
    for number, (present, wanted) in enumerate(itertools.pairwise(WALK)):
        mesh.step = f"{present} -> {wanted}"
        changed = await cluster.configure(configurations[wanted], through=cluster.members[number % 3])
        await mesh.served()
        above = {each.root_id for each in mesh.sidecars}
        assert len(above) == (2 if changed.rotated else 1), mesh.step
        assert mesh.handshakes[mesh.step] > 0, mesh.step
        assert (mesh.mixed[mesh.step] > 0) or not changed.rotated, mesh.step
        mesh.catch_up()


async def test_no_request_and_no_handshake_fails_while_the_ca_is_rotated(vault: VaultLab) -> None:

    def external(clock: Clock) -> dict[str, ProviderFactory]:
        return {
            "vault": VaultFactory(
                VaultLocal(), clock=clock, entropy=SystemEntropy(), workers=vault.workers, pool_size=THREADS
            )
        }

    workers = ThreadWorkers(1)
    async with in_process_cluster(external=external) as cluster:
        await cluster.everywhere(lambda state: state.active_root is not None)
        trust_domain = cluster.members[0].state.trust_domain
        assert trust_domain is not None
        configurations = matrix(vault.server, trust_domain=trust_domain)
        assert set(WALK) == set(configurations)
        await cluster.configure(configurations[WALK[0]])
        async with meshed(load(cluster), workers) as mesh:
            await rotate_under_load(cluster, mesh, configurations)
        assert mesh.failures == []
        assert len(mesh.handshakes) >= len(WALK) - 1
        assert mesh.requests > len(WALK) * len(mesh.sidecars)
        workers.close()
