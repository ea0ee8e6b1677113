"""Audit trails of real servers: issued leaves, changes, and full disks."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from tests.testkit.judges.leaks import ANY_KEY, files_in, leaks
from tests.testkit.processes.cluster import ACL_SETTINGS, CONFIGURATION, MANAGEMENT, Cluster, Node, run_cli, wait_for
from tests.testkit.waiting import HANG_LIMIT

LEAF = "/v1/agent/connect/ca/leaf/"


def trail(node: Node) -> Path:
    return node.directory / f"{node.name}-audit.log"


def audited(cluster: Cluster, file: Path | None = None, *, required: bool = False) -> Cluster:
    for node in cluster:
        flag = "true" if required else "false"
        node.extra = ["-hcl", f'audit {{ file = "{file or trail(node)}", required = {flag} }}']
    return cluster


def find(node: Node, event: str, **fields: object) -> dict[str, Any]:
    """Wait for a line with these fields, and return it."""

    def probe() -> dict[str, Any] | None:
        lines = [json.loads(line) for line in trail(node).read_text().splitlines()]
        return next((line for line in lines if {**line, **fields, "event": event} == line), None)

    return wait_for(f"{event} {fields} in the trail of {node.name}", probe)


def as_operator(node: Node, method: str, path: str, body: object = None) -> Any:
    reply = node.request(method, path, body, token=MANAGEMENT)
    assert reply.status == 200, reply.text
    return json.loads(reply.text or "null")


def test_the_trails_contain_issued_leaves_and_changes_with_their_callers(tmp_path: Path) -> None:
    with audited(Cluster(tmp_path, settings={"acl": ACL_SETTINGS})).start_ready() as cluster:
        leader, follower = cluster.leader(), cluster.followers()[0]
        token = as_operator(follower, "PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})
        leaf = follower.get(f"{LEAF}web", token=token["SecretID"]).json()
        shown = as_operator(leader, "GET", CONFIGURATION)
        config = {**shown["Config"], "LeafCertTTL": "48h", "PrivateKeyBits": 384}
        as_operator(follower, "PUT", CONFIGURATION, {"Provider": "consul", "Config": config})

        owner = {"accessor": token["AccessorID"], "through": follower.name, "serial": leaf["SerialNumber"]}
        assert find(leader, "leaf issued", service="web", **owner)["address"].startswith("127.0.0.1:")
        find(follower, "key delivered", service="web", **owner)
        denied = follower.get(f"{LEAF}db", token=token["SecretID"])
        assert denied.status == 403
        find(follower, "refused", needs="service:write on db", accessor=token["AccessorID"], count=1)
        made = find(leader, "change", operation="SetToken", token=token["AccessorID"], through=follower.name)
        assert made["changed"]["services"] == [None, ["web"]]
        assert made["accessor"]
        changed = find(leader, "change", operation="ActivateRoot", accessor=made["accessor"])["changed"]
        assert changed["LeafCertTTL"] == ["72h", "48h"]
        assert changed["active_root"][0] == shown_root(leader, active=False)
        assert changed["active_root"][1] == shown_root(leader, active=True)

        snapshot = leader.get("/v1/snapshot", token=MANAGEMENT)
        restored = follower.request("PUT", "/v1/snapshot", snapshot.body, token=MANAGEMENT)
        assert restored.status == 200, restored.text
        find(leader, "change", operation="RestoreCommit", accessor=made["accessor"], through=follower.name)

        cluster.kill(follower)
        cluster.restart(follower)
        cluster.wait_ready(follower)
        files = [str(trail(node)) for node in cluster]
        verified = run_cli("audit", "verify", f"-config-file={leader.config_file}", *files)
        assert verified.returncode == 0, verified.stderr
        secret = json.loads(leader.config_file.read_text())["cluster_secret"]
        hidden = MANAGEMENT, token["SecretID"], secret, leaf["PrivateKeyPEM"], ANY_KEY
        assert not leaks(files_in(*map(trail, cluster)), *hidden)

        trail(leader).write_text(trail(leader).read_text().replace(token["AccessorID"], made["accessor"], 1))
        verified = run_cli("audit", "verify", f"-config-file={leader.config_file}", *files)
        assert verified.returncode == 1
        assert f"{trail(leader)}: line" in verified.stderr


def shown_root(node: Node, *, active: bool) -> str:
    return next(
        str(root["ID"]) for root in node.get("/v1/connect/ca/roots").json()["Roots"] if root["Active"] is active
    )


def test_a_full_disk_is_reported_and_stops_signing_only_if_the_trail_is_required(tmp_path: Path) -> None:
    for required, status in ((False, 200), (True, 503)):
        directory = tmp_path / str(required)
        settings = {
            "performance": {"rpc_hold_timeout": "1s"}
        }  # seconds that a request waits for a leader that can write
        alone = Cluster(directory, ("n1",), settings=settings)
        with audited(alone, Path("/dev/full"), required=required).start_ready() as cluster:
            (node,) = cluster
            assert node.get(f"{LEAF}web").status == status
            degraded = node.get("/v1/status/ready").json()["Degraded"]
            assert [each["Code"] for each in degraded] == ["AuditFailed"]
            assert "No space left on device" in json.dumps(degraded)


def test_leadership_moves_to_the_only_server_that_can_write_its_required_trail(tmp_path: Path) -> None:
    with audited(Cluster(tmp_path), required=True) as cluster:
        *full, good = cluster.nodes
        for node in full:
            node.extra = ["-hcl", 'audit { file = "/dev/full", required = true }']
        cluster.start_ready()
        moved = good.put(f"/v1/operator/raft/transfer-leader?id={full[0].name}")
        assert moved.status == 200, moved.text

        wait_for("a leader that can write", lambda: cluster.leader() is good or None)
        assert good.get(f"{LEAF}web").status == 200


def test_a_missing_directory_is_reported_at_the_start(tmp_path: Path) -> None:
    cluster = audited(Cluster(tmp_path, ("n1",)), tmp_path / "missing" / "audit.log")
    with cluster:
        cluster.start()
        (node,) = cluster
        assert node.process is not None
        assert node.process.wait(timeout=HANG_LIMIT) == 1
        assert "this directory does not exist; create the directory" in node.log


def test_the_trail_of_a_single_server_is_verified_with_its_generated_secret(tmp_path: Path) -> None:
    with audited(Cluster(tmp_path, ("n1",))).start_ready() as cluster:
        (node,) = cluster
        find(node, "change", operation="ActivateRoot")
        verified = run_cli("audit", "verify", f"-config-file={node.config_file}", str(trail(node)))

    assert verified.returncode == 0, verified.stderr


def test_doctor_names_a_follower_that_cannot_write_its_trail_and_refusals_do_not_wait(tmp_path: Path) -> None:
    with audited(Cluster(tmp_path), required=True) as cluster:
        full, *good = cluster.nodes
        full.extra = ["-hcl", 'audit { file = "/dev/full", required = true }']
        cluster.start_ready()
        assert good[0].put(f"/v1/operator/raft/transfer-leader?id={good[0].name}").status == 200

        for node in cluster:
            report = run_cli("connect", "ca", "doctor", f"-http-addr={node.url}")
            named = "" if node is full else f"on {full.name}: "
            assert (report.returncode, report.stdout.count("AuditFailed")) == (1, 1), report.stdout
            assert f"AuditFailed: {named}the audit trail is not written" in report.stdout
            refused = node.request("PUT", "/v1/connect/ca/sign", {"CSR": "none"})
            assert refused.status == 400, refused.text
