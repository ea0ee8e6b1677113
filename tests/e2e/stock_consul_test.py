"""The stock Consul 1.8.7 client and caserver's own commands print the same about a real cluster."""

from __future__ import annotations

import http.client
import json
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.contract.consul.differences import NO_ROUTE
from tests.testkit.builders import jwts
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, Node, run_cli, wait_for
from tests.testkit.programs.consul import find_program
from tests.testkit.waiting import HANG_LIMIT

CLIENT = find_program()
pytestmark = pytest.mark.skipif(CLIENT is None, reason="no Consul 1.8 client; scripts/consul downloads one")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("stock")).start_ready() as found:
        yield found


@pytest.fixture
def node(cluster: Cluster) -> Node:
    return cluster.followers()[0]


def at(node: Node) -> str:
    return f"-http-addr={node.address}:{node.http_port}"


def theirs(tmp_path: Path, *arguments: str, **environ: str) -> subprocess.CompletedProcess[str]:
    """Run the stock client."""
    assert CLIENT is not None
    environment = {"PATH": os.environ.get("PATH", ""), "HOME": str(tmp_path), **environ}
    return subprocess.run(
        [CLIENT, *arguments],
        capture_output=True,
        text=True,
        timeout=HANG_LIMIT,
        check=False,
        cwd=tmp_path,
        env=environment,
    )


def ours(*arguments: str) -> subprocess.CompletedProcess[str]:
    return run_cli(*arguments)


def written(tmp_path: Path, text: str) -> str:
    path = tmp_path / "ca.json"
    path.write_text(text)
    return f"-config-file={path}"


@pytest.mark.parametrize(
    "words",
    [
        ("connect", "ca", "get-config"),
        ("connect", "ca", "get-config", "-stale", "-datacenter=dc1"),
        ("connect", "ca", "get-config", "-datacenter=nope"),
        ("operator", "raft", "list-peers"),
        ("operator", "raft", "list-peers", "-stale"),
        ("operator", "raft", "remove-peer", "-id=n9"),
        ("operator", "raft", "remove-peer", "-address=1.2.3.4:5"),
        ("operator", "autopilot", "get-config"),
        ("members",),
        ("members", "-detailed", "-wan"),
        ("members", "-status=failed"),
        ("reload",),
    ],
    ids=" ".join,
)
def test_reading_commands_print_the_same(tmp_path: Path, node: Node, words: tuple[str, ...]) -> None:
    verb = [word for word in words if not word.startswith("-")]
    rest = words[len(verb) :]  # Go reads no flags after the first argument
    expected, found = theirs(tmp_path, *verb, at(node), *rest), ours(*verb, at(node), *rest)

    assert (found.returncode, found.stdout) == (expected.returncode, expected.stdout), found.stderr
    assert found.stderr.startswith(expected.stderr.rstrip("\n"))


def test_the_stock_client_removes_servers_by_id_and_by_address(tmp_path: Path) -> None:
    with Cluster(tmp_path / "own").start_ready() as cluster:
        leader, (asked, last) = cluster.leader(), cluster.followers()

        def remove(flag: str, node: Node) -> tuple[int, str]:
            done = theirs(tmp_path, "operator", "raft", "remove-peer", at(node), flag)
            return done.returncode, done.stdout + done.stderr

        assert remove("-id=n9", asked)[1].endswith('(id "n9" was not found in the Raft configuration)\n')
        assert remove(f"-id={leader.name}", leader) == (0, f'Removed peer with id "{leader.name}"\n')
        address = asked.server_address
        assert remove(f"-address={address}", asked) == (0, f'Removed peer with address "{address}"\n')

        wait_for("the end of the removed servers", lambda: not (leader.running or asked.running) or None)
        assert remove(f"-address={address}", last)[0] == 0
        assert f"409 ({last.name} is the only server" in remove(f"-id={last.name}", last)[1]
        assert last.get("/v1/status/peers").json() == [last.server_address]


@pytest.mark.parametrize(
    ("command", "printed"),
    [
        ("intention check web db", f"404 ({NO_ROUTE})"),
        ("catalog services", f"404 ({NO_ROUTE})"),
        ("kv put a b", f"404 ({NO_ROUTE})"),
        ("kv get a", "No key exists"),  # consul-compatibility.md warns of it
    ],
)
def test_other_commands_of_consul_fail(tmp_path: Path, node: Node, command: str, printed: str) -> None:
    done = theirs(tmp_path, *command.split(), CONSUL_HTTP_ADDR=node.url)

    assert done.returncode != 0
    assert printed in done.stderr


def test_info_prints_the_same_keys(tmp_path: Path, node: Node) -> None:
    expected, found = theirs(tmp_path, "info", at(node)).stdout, ours("info", at(node)).stdout
    names = [line.partition("=")[0] for line in expected.rstrip("\n").splitlines()]

    assert [line.partition("=")[0] for line in found.splitlines()] == names
    assert found.splitlines()[:4] == expected.splitlines()[:4]


@pytest.mark.parametrize(
    "text",
    [
        '{"Provider":"consul","Config":{"LeafCertTTL":"48h"}}',
        '{"Provider":"consul","Config":{"LeafCertTTL":"1m"}}',
        '{"Provider":"nope","Config":{}}',
        '{"Provider":"consul","Config":{},"Extra":1}',
    ],
)
def test_set_config_begins_with_the_same_line(tmp_path: Path, node: Node, text: str) -> None:
    flag = written(tmp_path, text)
    expected = theirs(tmp_path, "connect", "ca", "set-config", at(node), flag)
    found = ours("connect", "ca", "set-config", at(node), flag)

    assert (found.returncode, found.stdout.splitlines()[:1]) == (expected.returncode, expected.stdout.splitlines())
    assert expected.returncode == (0 if "48h" in text or "Extra" in text else 1)
    assert expected.stderr.splitlines()[:1] in (
        [],
        [line for line in found.stderr.splitlines() if "Ignoring" not in line][:1],
    )


@pytest.mark.parametrize("text", ["{broken", ""])
def test_both_clients_reject_broken_json(tmp_path: Path, node: Node, text: str) -> None:
    flag = written(tmp_path, text)
    for done in (
        theirs(tmp_path, "connect", "ca", "set-config", at(node), flag),
        ours("connect", "ca", "set-config", at(node), flag),
    ):
        assert (done.returncode, done.stdout) == (1, "")
        assert done.stderr.startswith("Error parsing config file: ")


def test_set_config_accepts_the_output_of_get_config(tmp_path: Path, node: Node) -> None:
    printed = theirs(tmp_path, "connect", "ca", "get-config", at(node)).stdout
    before = node.get("/v1/connect/ca/roots").json()
    done = theirs(tmp_path, "connect", "ca", "set-config", at(node), written(tmp_path, printed))

    assert (done.returncode, done.stdout) == (0, "Configuration updated!\n")
    assert node.get("/v1/connect/ca/roots").json()["ActiveRootID"] == before["ActiveRootID"]


def test_a_snapshot_reverts_a_rotation(tmp_path: Path, node: Node) -> None:
    before = node.get("/v1/connect/ca/roots").json()
    saved = theirs(tmp_path, "snapshot", "save", at(node), "backup.snap")
    index = node.get("/v1/snapshot?stale").headers["x-consul-index"]
    assert (saved.returncode, saved.stderr) == (0, "")
    assert saved.stdout == f"Saved and verified snapshot to index {index}\n"

    rotated = written(tmp_path, json.dumps({"Provider": "consul", "Config": {"PrivateKeyBits": 384}}))
    assert theirs(tmp_path, "connect", "ca", "set-config", at(node), rotated).returncode == 0
    assert node.get("/v1/connect/ca/roots").json()["ActiveRootID"] != before["ActiveRootID"]

    restored = theirs(tmp_path, "snapshot", "restore", at(node), "backup.snap")
    assert (restored.returncode, restored.stdout, restored.stderr) == (0, "Restored snapshot\n", "")
    after = node.get("/v1/connect/ca/roots").json()
    assert [root["ID"] for root in after["Roots"]] == [root["ID"] for root in before["Roots"]]
    assert node.get("/v1/agent/connect/ca/leaf/web").status == http.client.OK


@pytest.mark.parametrize("save", [theirs, lambda _, *words: ours(*words)], ids=["theirs", "ours"])
def test_both_clients_inspect_snapshots_of_each_other(tmp_path: Path, node: Node, save: object) -> None:
    path = tmp_path / "backup.snap"
    done = save(tmp_path, "snapshot", "save", at(node), "-stale", str(path))  # type: ignore[operator]
    assert done.returncode == 0, done.stderr
    expected, found = theirs(tmp_path, "snapshot", "inspect", str(path)), ours("snapshot", "inspect", str(path))

    consuls_rows = found.stdout.partition("Saved ")[0] + "\n"  # date, trust domain and roots follow them
    assert (found.returncode, consuls_rows, found.stderr) == (0, expected.stdout, expected.stderr)


def test_both_clients_reject_a_damaged_snapshot(tmp_path: Path, node: Node) -> None:
    path = tmp_path / "backup.snap"
    assert ours("snapshot", "save", at(node), str(path)).returncode == 0
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 0xFF
    path.write_bytes(bytes(data))
    for inspected in (theirs(tmp_path, "snapshot", "inspect", str(path)), ours("snapshot", "inspect", str(path))):
        assert (inspected.returncode, inspected.stdout) == (1, "")
        assert inspected.stderr.startswith("Error verifying snapshot: ")
    refused = theirs(tmp_path, "snapshot", "restore", at(node), str(path))

    assert refused.returncode == 1
    assert refused.stderr.startswith("Error restoring snapshot: Unexpected response code: 400 (the snapshot")


@pytest.mark.parametrize(
    "words",
    [
        ("snapshot", "save"),
        ("snapshot", "save", "a", "b"),
        ("snapshot", "inspect"),
        ("snapshot", "restore"),
        ("snapshot", "restore", "nope.tgz"),
        ("snapshot", "inspect", "nope.tgz"),
        ("operator", "raft", "remove-peer"),
        ("connect", "ca", "set-config"),
        ("connect", "ca", "set-config", "-config-file=nope.json"),
        ("connect", "ca", "get-config", "-http-addr=127.0.0.1:1"),
        ("operator", "raft", "list-peers", "-http-addr=127.0.0.1:1"),
        ("snapshot", "save", "-http-addr=127.0.0.1:1", "x"),
    ],
    ids=" ".join,
)
def test_wrong_arguments_lead_to_the_same_error(tmp_path: Path, words: tuple[str, ...]) -> None:
    expected, found = theirs(tmp_path, *words), ours(*words)

    assert (found.returncode, found.stdout) == (expected.returncode, expected.stdout) == (1, "")
    assert found.stderr.startswith(expected.stderr.rstrip("\n"))


def test_the_stock_client_manages_acls(tmp_path: Path) -> None:
    settings = {"acl": {"enabled": True, "default_policy": "deny"}}
    with Cluster(tmp_path / "guarded", ("n1",), settings=settings).start_ready() as guarded:
        (node,) = guarded

        def run(*words: str, token: str = "") -> subprocess.CompletedProcess[str]:
            address = f"{node.address}:{node.http_port}"
            return theirs(tmp_path, *words, CONSUL_HTTP_ADDR=address, CONSUL_HTTP_TOKEN=token)

        assert run("acl", "bootstrap").returncode == 1
        file = node.data_dir / "acl-bootstrap-secret"
        written = wait_for("the secret", lambda: file.read_text().strip() if file.exists() else None)
        boot = run("acl", "bootstrap", token=written)
        assert boot.returncode == 0, boot.stderr
        secret = _value(boot.stdout, "SecretID")
        rules = 'service "web" { policy = "write" }'
        policy = run("acl", "policy", "create", "-name=web", "-rules", rules, token=secret)
        assert (policy.returncode, rules in policy.stdout) == (0, True), policy.stderr
        token = _value(run("acl", "token", "create", "-policy-name=web", token=secret).stdout, "SecretID")
        denied = "Unexpected response code: 403 (Permission denied: "
        for limited in ("", token):
            assert f"Error saving snapshot: {denied}" in run("snapshot", "save", "backup.snap", token=limited).stderr
        assert run("snapshot", "save", "backup.snap", token=secret).returncode == 0
        assert f"Error restoring snapshot: {denied}" in run("snapshot", "restore", "backup.snap", token=token).stderr
        deleted = run("acl", "policy", "delete", "-name=web", token=secret)
        assert (deleted.returncode, "deleted successfully" in deleted.stdout) == (0, True)
        assert run("snapshot", "restore", "backup.snap", token=secret).stdout == "Restored snapshot\n"
        assert "web:" in run("acl", "policy", "list", token=secret).stdout
        leaf = node.get("/v1/agent/connect/ca/leaf/web", token=token)
        assert leaf.status == http.client.OK


def test_the_stock_client_logs_in_and_out(tmp_path: Path) -> None:
    (tmp_path / "config.json").write_text(json.dumps(jwts.config()))
    (tmp_path / "jwt").write_text(jwts.sign(jwts.claims_at(time.time())))
    with Cluster(tmp_path / "guarded", ("n1",), settings={"acl": ACL_SETTINGS}).start_ready() as guarded:
        (node,) = guarded

        def run(*words: str, token: str = "") -> str:
            address = f"{node.address}:{node.http_port}"
            ended = theirs(tmp_path, *words, CONSUL_HTTP_ADDR=address, CONSUL_HTTP_TOKEN=token)
            assert ended.returncode == 0, ended.stderr
            return ended.stdout

        method = run("acl", "auth-method", "create", "-type=jwt", "-name=m1", "-config=@config.json", token=MANAGEMENT)
        rule = run("acl", "binding-rule", "create", "-method=m1", "-bind-name=${value.service}", token=MANAGEMENT)
        assert ("MaxTokenTTL:   1h0m0s" in method, "BindName:     ${value.service}" in rule) == (True, True)
        shown = run("acl", "auth-method", "read", "-name=m1", token=MANAGEMENT)
        assert shown == ours("acl", "auth-method", "read", "-name=m1", at(node), f"-token={MANAGEMENT}").stdout
        listed = run("acl", "binding-rule", "list", "-meta", token=MANAGEMENT)
        assert listed == ours("acl", "binding-rule", "list", "-meta", at(node), f"-token={MANAGEMENT}").stdout
        run("login", "-method=m1", "-bearer-token-file=jwt", "-token-sink-file=sink", "-meta=pod=web-1")
        token = (tmp_path / "sink").read_text()
        assert node.get("/v1/agent/connect/ca/leaf/web", token=token).status == http.client.OK
        run("logout", "-token-file=sink")
        assert node.get("/v1/agent/connect/ca/leaf/web", token=token).status == http.client.FORBIDDEN


def _value(shown: str, name: str) -> str:
    """Return the value that a command prints for a name."""
    return next(line.split()[1] for line in shown.splitlines() if line.startswith(f"{name}:"))
