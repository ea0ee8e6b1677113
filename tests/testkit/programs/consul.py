"""A stock Consul: its program, and a cluster of three servers on loopback."""

from __future__ import annotations

import http.client
import json
import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.testkit.processes.cluster import MANAGEMENT, Cluster, Node, dies_with_us, give_back


def find_program() -> str | None:
    """Return the path of Consul 1.8, the release of the recordings. ``scripts/consul`` downloads it."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    for path in (str(cache / "caserver/consul/usr/bin/consul"), shutil.which("consul")):
        if path and Path(path).exists():
            version = subprocess.run([path, "version"], capture_output=True, text=True, check=False).stdout
            if version.startswith("Consul v1.8."):
                return path
    return None


class ConsulCluster(Cluster):
    """Consul servers on disk with ACLs, without a limit of CSRs."""

    def __init__(
        self, directory: Path, program: str, names: Sequence[str] = ("c1", "c2", "c3"), datacenter: str = "dc1"
    ) -> None:
        self._program, self._datacenter = program, datacenter
        super().__init__(directory, names, secret="unused")
        give_back(node.forward_port for node in self.nodes)  # gossip needs the UDP ports

    def _write_config(self, node: Node) -> None:
        config = {
            "server": True,
            "bootstrap_expect": len(self.nodes),
            "datacenter": self._datacenter,
            "node_name": node.name,
            "data_dir": str(node.data_dir),
            "bind_addr": node.address,
            "client_addr": node.address,
            "ports": {
                "http": node.http_port,
                "server": node.server_port,
                "serf_lan": node.forward_port,
                **dict.fromkeys(("serf_wan", "dns", "grpc", "https"), -1),
            },
            "retry_join": [f"{each.address}:{each.forward_port}" for each in self.nodes],
            "connect": {"enabled": True, "ca_config": {"csr_max_per_second": 0, "csr_max_concurrent": 0}},
            "acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": MANAGEMENT, "agent": MANAGEMENT}},
            "performance": {"raft_multiplier": 1},
            "disable_update_check": True,
            "log_level": "WARN",
        }
        node.config_file.write_text(json.dumps(config, indent=2))

    def command(self, node: Node) -> list[str]:
        return dies_with_us([self._program, "agent", f"-config-file={node.config_file}"])

    def _serves(self, node: Node) -> bool | None:
        roots = node.try_get("/v1/connect/ca/roots")
        if roots is None or roots.status != http.client.OK or not roots.json()["ActiveRootID"]:
            return None
        # The leader enters the servers into the catalog only after it has made the CA. A snapshot needs both.
        servers = node.get("/v1/catalog/service/consul", token=MANAGEMENT)
        return True if servers.status == http.client.OK and servers.json() else None


@contextmanager
def consul_server(directory: Path, default_policy: str = "deny", **connect: object) -> Iterator[Node]:
    """Run a single Consul; ``connect`` adds to that block of its configuration."""
    with ConsulCluster(directory / "consul", find_program(), ("n1",)) as cluster:
        (node,) = cluster.nodes
        config = json.loads(node.config_file.read_text())
        config["acl"]["default_policy"] = default_policy
        config["connect"] |= connect
        node.config_file.write_text(json.dumps(config))
        cluster.start_ready()
        assert node.get("/v1/catalog/service/consul", token=MANAGEMENT).json()
        yield node
