"""The ACL mode is the same on all servers, whatever their files say."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, Node, run_cli, wait_for
from tests.testkit.rigs.nodes import csr_for

SIGN = "/v1/connect/ca/sign"


def configure(node: Node, acl: object) -> None:
    """Give one server an ``acl`` block of its own."""
    node.config_file.write_text(json.dumps(json.loads(node.config_file.read_text()) | {"acl": acl}))


def differs(node: Node) -> bool:
    """Return whether the server reports that its file differs from the stored mode."""
    return "ACLModeDiffers" in node.get("/v1/status/ready").text


def signed(node: Node, token: str = "") -> int:
    """Request a leaf and return the status."""
    trust_domain = node.get("/v1/connect/ca/roots").json()["TrustDomain"]
    return node.put(SIGN, {"CSR": csr_for("payments", trust_domain=trust_domain)}, token=token).status


def command(node: Node, *words: str, token: str = MANAGEMENT) -> str:
    """Run a command at this server and return its output; it must succeed."""
    done = run_cli(*words, f"-http-addr={node.url}", f"-token={token}")
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three servers; only the file of the first one enables ACLs."""
    with Cluster(tmp_path_factory.mktemp("mode")) as found:
        configure(found.node("n1"), ACL_SETTINGS)
        found.start_ready()
        for node in (found.node("n2"), found.node("n3")):
            wait_for(f"the mode at {node.name}", lambda: differs(node) or None)  # noqa: B023 - called at once
        yield found


def test_a_leader_without_acls_in_its_file_requires_tokens(cluster: Cluster) -> None:
    silent = cluster.node("n3")
    if cluster.leader() is not silent:
        command(silent, "operator", "raft", "transfer-leader", "-id=n3")
        wait_for("n3 to lead", lambda: cluster.leader() is silent or None)

    for node in cluster:
        assert (signed(node), signed(node, MANAGEMENT)) == (403, 200), node.name
        assert node.get("/v1/agent/metrics").status == 403
    assert not differs(cluster.node("n1"))


def test_the_mode_survives_a_restart_and_is_changed_by_a_command(cluster: Cluster) -> None:
    silent = cluster.node("n2")
    assert cluster.stop(silent) == 0
    cluster.restart(silent)
    cluster.wait_ready(silent)
    assert signed(silent) == 403

    refused = run_cli("acl", "disable", f"-http-addr={silent.url}")
    assert (refused.returncode, "lacks permission 'acl:write'" in refused.stderr) == (1, True)
    assert command(silent, "acl", "disable") == "ACLs are disabled on all servers\n"
    assert [signed(node) for node in cluster] == [200] * 3
    assert command(silent, "acl", "enable") == "ACLs are enabled on all servers, default policy deny\n"
    assert [signed(node) for node in cluster] == [403] * 3


def test_a_reload_reads_the_corrected_file(cluster: Cluster) -> None:
    node = cluster.node("n3")
    configure(node, ACL_SETTINGS)
    command(node, "reload")

    assert not differs(node)
