"""The servers of a fleet, of this release or of the former one, and the commands of their operator."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import ec

from caserver.pki.csr import make_csr
from caserver.pki.host_proof import make_proof
from caserver.pki.spiffe import ServiceID
from caserver.server.config.agent_config import AgentConfig
from scripts.benchmarks.flood import SIGN
from scripts.benchmarks.targets import ROOTS
from scripts.benchmarks.wrk import Failed
from tests.testkit.processes import other_releases
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, WITHOUT_RICH, Cluster, Node

FORMER_NAME = other_releases.FORMER.version  # the simulated hosts can behave like its agents
_LIMITS = "http_max_blocked_queries", "leaf_cache_max", "http_unauthenticated_per_second"
_SIGNING_DEFAULT = 50
COMMAND_MAX = 900.0  # seconds
_PROBE, _COLLECTIONS = Path(__file__).with_name("probe"), "full-collections"


@dataclass(frozen=True, slots=True)
class Release:
    """A release with the settings of its servers."""

    name: str
    variables: Mapping[str, str]  # that make Python run it
    settings: Mapping[str, int]

    @property
    def is_former(self) -> bool:
        """Whether it is the former release."""
        return self.name == FORMER_NAME

    def run(self, *arguments: str, at: Node | None = None, has_verdict: bool = False) -> str:
        """Run a command of this release, as the operator of a server, and return what it prints.

        With ``has_verdict``, a finding may change the exit code. Then only an error message shows a failure.
        """
        environ = {**os.environ, **self.variables}
        environ |= {"CONSUL_HTTP_ADDR": at.url, "CONSUL_HTTP_TOKEN": MANAGEMENT} if at else {}
        command = [sys.executable, "-m", "caserver", *arguments]
        done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=COMMAND_MAX, check=False)
        if done.returncode and (done.stderr or not has_verdict):
            raise Failed(f"caserver {' '.join(arguments)} has failed: {done.stdout}{done.stderr}")
        return done.stdout


@contextmanager
def releases(*, with_former: bool, changed: Mapping[str, int]) -> Iterator[list[Release]]:
    """Return this release, and on request the former one. Both have the limits of ``caserver init``."""
    with tempfile.TemporaryDirectory(prefix="caserver-bench-") as directory:
        Release("", {}, {}).run("init", f"-out={directory}/init", "a=127.0.0.1")
        file = Path(directory, "init/a/agent.hcl")
        limits = AgentConfig.load([str(file)], flags={}, environ={}, hostname="a").limits
        signing = re.search(r"csr_max_per_second\s*=\s*(\d+)", file.read_text())
        settings = {"csr_max_per_second": int(signing[1]) if signing else _SIGNING_DEFAULT}
        settings |= {name: getattr(limits, name) for name in _LIMITS}
        settings |= changed
        found = [Release("this release", {}, settings)]
        if with_former:
            variables = other_releases.installed(other_releases.FORMER.commit)
            found.append(Release(FORMER_NAME, variables, settings))
        yield found


@contextmanager
def servers(release: Release, ports: Sequence[int]) -> Iterator[Cluster]:
    """Start three servers like those of ``caserver init``, with HTTPS at the ports."""
    limits = {name: value for name, value in release.settings.items() if not name.startswith("csr_")}
    ca_config = {name: value for name, value in release.settings.items() if name not in limits}
    settings = {"acl": ACL_SETTINGS, "tls": {"auto": True}, "limits": limits, "performance": {}}
    with (
        tempfile.TemporaryDirectory(prefix="caserver-bench-") as directory,
        Cluster(Path(directory), settings=settings, connect={"ca_config": ca_config}) as cluster,
    ):
        paths = filter(None, (release.variables.get("PYTHONPATH"), WITHOUT_RICH["PYTHONPATH"], str(_PROBE)))
        probe = {"PYTHONPATH": os.pathsep.join(paths), "FULL_COLLECTIONS": f"{directory}/{_COLLECTIONS}"}
        for node, port in zip(cluster, ports, strict=True):
            node.extra = ["-hcl", f'ports {{ https = {port} }} audit {{ file = "{directory}/{node.name}-audit.log" }}']
            node.environ = {**release.variables, **probe}
        yield cluster.start_ready()


def full_collections(cluster: Cluster) -> int:
    """Return the number of full garbage collections in all servers, with one at the start of each."""
    return (cluster.directory / _COLLECTIONS).stat().st_size


def join_tokens(leader: Node, hosts: int) -> list[str]:
    """Create a join token for each host."""

    def create(number: int) -> str:
        body = json.dumps({"Services": [f"service-{number}"]})
        return str(leader.put("/v1/acl/join-token", body, token=MANAGEMENT).json()["JoinToken"])

    with ThreadPoolExecutor(16) as pool:
        return list(pool.map(create, range(hosts)))


def stolen_host(leader: Node) -> str:
    """Let a further host join and get a leaf; return its ID."""
    host = leader.put("/v1/acl/join-token", {"Services": ["stolen"]}, token=MANAGEMENT).json()
    key, domain = ec.generate_private_key(ec.SECP256R1()), leader.get(ROOTS).json()["TrustDomain"]
    proof = {"Proof": make_proof(key, int(time.time())), "JoinToken": host["JoinToken"]}
    token = leader.request("POST", "/v1/acl/join", proof).json()["SecretID"]
    leader.put(SIGN, {"CSR": make_csr(key, ServiceID(domain, "dc1", "stolen").uri)}, token=token).json()
    return str(host["ID"])


def revoke(release: Release, leader: Node, host_id: str) -> None:
    """Run the command that an operator would."""
    release.run("connect", "ca", "revoke", f"-host={host_id}", at=leader)
