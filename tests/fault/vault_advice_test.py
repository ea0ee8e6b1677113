"""The advice for faults of a real Vault names only causes that are there, and works when it is followed."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.testkit.processes.cluster import Cluster, Node, run_cli, wait_for
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.programs.vault_cluster import Balancer, VaultCluster, wait_serving
from tests.testkit.programs.vault_proxy import proxy
from tests.testkit.trials.vault_cluster import failed_leaves, move


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with Cluster(tmp_path, ("n1",)).start_ready() as cluster:
        yield cluster.nodes[0]


def typed(node: Node, line: str, *, fails: bool = False) -> str:
    done = run_cli(*shlex.split(line), environ={"CONSUL_HTTP_ADDR": node.url})
    assert bool(done.returncode) is fails, done.stdout + done.stderr
    return done.stdout + done.stderr


def move_to(address: str, token: str) -> str:
    paths = f"RootPKIPath={unique('root')} IntermediatePKIPath={unique('intermediate')}"
    return f"config set Provider=vault Address={address} Token={token} {paths}"


def test_a_passing_fault_of_the_old_root_is_repaired_by_repeating(node: Node, openbao: Server) -> None:
    failing: list[str] = []

    def rule(path: str, body: bytes) -> bytes | int:
        return 500 if any(path.startswith(each) and path.endswith("sign-intermediate") for each in failing) else body

    with proxy(openbao, rule) as address:
        typed(node, first := move_to(address, openbao.token))
        failing.append("/v1/" + first.partition("RootPKIPath=")[2].split()[0])
        line = f"config set RootPKIPath={unique('root')} Token={openbao.token}"

        advice = typed(node, line, fails=True)
        failing.clear()
        typed(node, line)

        assert re.search("status 500.*then repeat the command; only if .* lost for good, add -force-without", advice)
        assert failed_leaves(node, 1) == []


@pytest.mark.parametrize("path", ["/ui/", "/ui/vault/secrets", "/v1"])
def test_an_address_from_a_browser_is_corrected(node: Node, openbao: Server, path: str) -> None:
    advice = typed(node, move_to(openbao.address + path, openbao.token), fails=True)

    assert "does not answer as Vault's API" in advice
    (address,) = re.findall(r"use the address (\S+), without the path", advice)
    typed(node, move_to(address, openbao.token))


@pytest.mark.story
def test_a_balancer_without_servers_is_not_called_sealed(
    node: Node, vault_cluster: VaultCluster, vault_balancer: Balancer
) -> None:
    move(node, vault_balancer.to_all)
    try:
        for server in vault_cluster.servers:
            server.stop()
        failure = wait_for(
            "status 503", lambda: next((each for each in failed_leaves(node, 1) if "status 503" in each), None)
        )
    finally:
        vault_cluster.repair()
    wait_serving(vault_balancer.to_all)

    assert ("sealed" in failure, "check that Vault runs behind" in failure) == (False, True)
    assert failed_leaves(node, 1) == []


@pytest.mark.story
def test_a_standby_without_a_quorum_needs_no_other_address(
    node: Node, vault_cluster: VaultCluster, at_standby: Server
) -> None:
    move(node, at_standby)
    try:
        for server in vault_cluster.servers:
            if server.port != at_standby.port:
                server.stop()
        advice = typed(node, "roots renew-intermediate", fails=True)
    finally:
        vault_cluster.repair()

    assert re.search(r"; check that the cluster of Vault at \S+ has a quorum.*repeat the command", advice)
    typed(node, "roots renew-intermediate")
