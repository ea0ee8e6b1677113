"""A CA in a Vault cluster: standbys lag behind, and the active server changes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.testkit.processes.cluster import Cluster, Node, run_cli
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.programs.vault_cluster import Balancer, VaultCluster, wait_serving
from tests.testkit.trials.vault_cluster import SIGNS_WITHIN, fail_over, failed_leaves, move, move_and_renew

pytestmark = pytest.mark.story


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with Cluster(tmp_path, ("n1",)).start_ready() as cluster:
        yield cluster.nodes[0]


@pytest.mark.parametrize("vault_server", ["at_standby", "behind_haproxy"], indirect=True)
def test_moves_and_renewals_through_standbys_all_succeed(node: Node, vault_server: Server) -> None:
    move_and_renew(node, vault_server, changes=10)


def test_a_failover_between_two_leaves_fails_neither(
    node: Node, vault_cluster: VaultCluster, vault_balancer: Balancer
) -> None:
    move(node, vault_balancer.to_active)
    assert failed_leaves(node) == []
    vault_cluster.active().seal()
    try:
        wait_serving(vault_balancer.to_active)
        assert failed_leaves(node) == []
    finally:
        vault_cluster.repair()


@pytest.mark.parametrize("loss", ["sealed", "killed"])
def test_leaves_are_signed_soon_after_a_failover_behind_haproxy(
    node: Node, vault_cluster: VaultCluster, vault_balancer: Balancer, loss: str
) -> None:
    assert fail_over(node, vault_cluster, vault_balancer.to_active, loss) < SIGNS_WITHIN


def test_leaves_are_signed_soon_after_a_failover_at_a_standby(
    node: Node, vault_cluster: VaultCluster, at_standby: Server
) -> None:
    assert fail_over(node, vault_cluster, at_standby, "sealed") < SIGNS_WITHIN


def test_a_standby_signs_leaves_while_the_active_server_hangs(
    node: Node, vault_cluster: VaultCluster, at_standby: Server
) -> None:
    move(node, at_standby)
    vault_cluster.wait_replicated()
    vault_cluster.active().pause()
    try:
        assert failed_leaves(node) == []
    finally:
        vault_cluster.repair()


def test_the_dry_run_names_a_mount_that_would_shorten_the_root(node: Node, at_standby: Server) -> None:
    root = unique("root")
    at_standby.ask("POST", f"sys/mounts/{root}", {"type": "pki"})
    access = (f"Address={at_standby.address}", f"Token={at_standby.token}")
    paths = (f"RootPKIPath={root}", f"IntermediatePKIPath={unique('intermediate')}")

    done = run_cli("config", "set", f"-http-addr={node.url}", "-dry-run", "Provider=vault", *access, *paths)

    assert done.returncode == 1
    assert f"RootPKIPath: {root} has the max_lease_ttl 768h" in done.stdout
