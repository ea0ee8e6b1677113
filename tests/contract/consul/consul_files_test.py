"""Load typical configuration files of Consul. Files of single servers work unchanged. Files of clusters need peer blocks."""

from __future__ import annotations

import json
import signal
import subprocess
from pathlib import Path

import pytest

from caserver.errors import InvalidConfig
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.listener_tls import check_files
from tests.testkit.builders.formats import parse_initial
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.processes.cluster import LOOPBACK, Node, agent_command, free_ports, wait_for
from tests.testkit.waiting import HANG_LIMIT

FILES = Path(__file__).parents[1] / "data" / "consul_files"
KUBERNETES = FILES / "single" / "kubernetes.json"  # serves HTTPS to every client
SINGLE = sorted(set((FILES / "single").iterdir()) - {KUBERNETES})
CLUSTER = sorted((FILES / "cluster").iterdir())
# Flags of a typical start script.
FLAGS = ("-server", "-ui", "-encrypt=x", "-pid-file", "/run/consul.pid", "-retry-max=3", "-node-meta", "rack:1")
SECRET = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="


def copy_to(file: Path, directory: Path) -> Path:
    """Copy ``file`` to ``directory`` and create the certificates that it names."""
    WebCA(directory).issue("server")
    copy = directory / file.name
    copy.touch(mode=0o600)
    copy.write_text(file.read_text().replace("@DIR@", str(directory)))
    return copy


def load(*files: Path) -> AgentConfig:
    return AgentConfig.load(
        [str(file) for file in files],
        flags={},
        environ={},
        hostname="consul-server-0",
        check_ca=lambda connect: parse_initial(connect.ca_provider, connect.ca_config),
        check_tls=check_files,
    )


@pytest.mark.parametrize("file", SINGLE, ids=lambda file: file.name)
def test_the_file_of_a_single_server_works_unchanged(tmp_path: Path, file: Path) -> None:
    config = load(copy_to(file, tmp_path))
    ignored = [line for line in config.warnings if "ignored settings of Consul" in line]

    assert config.connect.enabled
    assert config.peers == {}
    assert len(ignored) == 1
    assert " server" in ignored[0]


def unauthenticated_https(directory: Path) -> Path:
    """Write a file that allows HTTPS for unauthenticated clients."""
    file = directory / "allow.hcl"
    file.write_text("http_config { allow_unauthenticated_https = true }")
    return file


def test_https_for_every_client_must_be_allowed_explicitly(tmp_path: Path) -> None:
    file = copy_to(KUBERNETES, tmp_path)
    with pytest.raises(InvalidConfig) as refused:
        load(file)

    assert refused.value.detail.count("\n") == 0
    assert "allow_unauthenticated_https = true" in refused.value.detail
    assert load(file, unauthenticated_https(tmp_path)).connect.enabled


def test_settings_of_consul_files_take_effect(tmp_path: Path) -> None:
    guide = load(copy_to(FILES / "single" / "deployment_guide.hcl", tmp_path))
    kubernetes = load(copy_to(KUBERNETES, tmp_path), unauthenticated_https(tmp_path))
    cloud = load(copy_to(FILES / "single" / "cloud.hcl", tmp_path))
    acl = load(copy_to(FILES / "single" / "acl.json", tmp_path))

    assert guide.tls is not None
    assert (guide.tls.verify_incoming, guide.tls.cipher_suites) == (True, ("ECDHE-ECDSA-AES128-GCM-SHA256",))
    assert (guide.datacenter, guide.limits.http_max_conns_per_client) == ("site-a", 100)
    assert guide.http.block_endpoints == ("/v1/agent/reload",)
    assert kubernetes.tls is not None
    assert (kubernetes.tls.verify_incoming, kubernetes.tls.min_version) == (False, "tls12")
    assert kubernetes.exposed == ("0.0.0.0",)  # noqa: S104 - the address in the file
    assert acl.acl.initial_management is not None
    assert (acl.acl.enabled, acl.acl.default_allow) == (True, False)
    assert (cloud.listen.http, cloud.connect.authorize_default) == ((LOOPBACK,), "deny")


@pytest.mark.parametrize("file", CLUSTER, ids=lambda file: file.name)
def test_the_file_of_a_cluster_needs_peer_blocks(tmp_path: Path, file: Path) -> None:
    with pytest.raises(InvalidConfig) as caught:
        load(copy_to(file, tmp_path))

    assert "servers find each other by peer blocks" in caught.value.detail
    assert 'peer "<node_name of 10.' in caught.value.detail


@pytest.mark.parametrize("file", CLUSTER, ids=lambda file: file.name)
def test_peer_blocks_and_a_secret_complete_the_file_of_a_cluster(tmp_path: Path, file: Path) -> None:
    added = tmp_path / "z.hcl"
    added.touch(mode=0o600)
    blocks = "\n".join(f'peer "n{each}" {{ address = "10.0.0.{each}" }}' for each in (1, 2, 3))
    added.write_text(f'node_name = "n1"\ncluster_secret = "{SECRET}"\n{blocks}\n')

    config = load(copy_to(file, tmp_path), added)

    assert sorted(config.peers) == ["n1", "n2", "n3"]
    assert config.warnings[-1].count("bootstrap_expect") == 1


@pytest.mark.parametrize(
    "joins",
    [
        {"retry_join": ["10.9.9.9"], "bootstrap_expect": 1},
        {"retry_join": ["127.0.0.1", "other.example"], "bootstrap": True},
        {"retry_join": ["127.0.0.1"]},
        {"start_join": ["127.0.0.1"], "bootstrap_expect": 2},
    ],
)
def test_a_file_that_joins_other_servers_needs_peer_blocks(tmp_path: Path, joins: dict[str, object]) -> None:
    file = tmp_path / "n.json"
    file.write_text(json.dumps({"data_dir": str(tmp_path / "d"), **joins}))

    with pytest.raises(InvalidConfig, match="servers find each other by peer blocks"):
        load(file)


def test_older_acl_keys_are_refused(tmp_path: Path) -> None:
    file = tmp_path / "n.json"
    older = {"acl_master_token": "x" * 36, "acl_default_policy": "deny", "acl_datacenter": "dc1"}
    file.write_text(json.dumps({"data_dir": str(tmp_path / "d"), **older}))

    with pytest.raises(InvalidConfig) as caught:
        load(file)

    lines = caught.value.detail.splitlines()
    assert len(lines) == 3
    assert any("acl { tokens { initial_management = ... } }" in line for line in lines)
    assert "xxx" not in caught.value.detail


@pytest.mark.slow
def test_a_server_runs_with_a_consul_file_and_consul_flags(tmp_path: Path) -> None:
    file = copy_to(FILES / "single" / "configuration_management.json", tmp_path)
    http, server, forward = free_ports(3)
    ports = tmp_path / "ports.json"
    ports.write_text(json.dumps({"ports": {"http": http, "server": server, "forward": forward}}))
    node = Node("lab-1", tmp_path, http_port=http, server_port=server, forward_port=forward)
    with (tmp_path / "log").open("wb") as log:
        command = agent_command("agent", f"-config-file={file}", f"-config-file={ports}", *FLAGS)
        process = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT)
    try:
        leaf = wait_for("a leaf", lambda: node.try_get("/v1/agent/connect/ca/leaf/web"))
        has_socket = (tmp_path / "http.sock").is_socket()
        process.send_signal(signal.SIGINT)
        code = process.wait(timeout=HANG_LIMIT)
    finally:
        process.kill()
        process.wait()

    assert leaf.json()["Service"] == "web"
    assert "/dc/lab/" in leaf.json()["ServiceURI"]
    assert has_socket
    assert code == 0
