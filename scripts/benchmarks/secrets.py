"""Time and memory of the signer while many Secrets follow a rotation, at the real API server of Kubernetes.

Each Secret has a service of its own. The signer has the Roles of the Helm chart, and three servers run with ACLs. A time ends
when a watch has seen the last Secret with a leaf of the new root. It is compared with the number of Secrets divided by
CSRMaxPerSecond. The row "confirmed" ends when the servers know that no holder is behind; secret_delay is one second.

With --check, each Secret has a Service with one pod. One TLS server plays all pods, and loads a Secret at once. It runs in a
network namespace of this program, because an EndpointSlice refuses loopback addresses. That needs root.
"""

from __future__ import annotations

import argparse
import json
import operator
import os
import shutil
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import Path
from statistics import median
from typing import Any

import requests
from cryptography import x509

from scripts.benchmarks.commit import processor_seconds
from scripts.benchmarks.pods import peak_megabytes
from tests.testkit.processes import netns
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, wait_for
from tests.testkit.programs.kubernetes import APIServer, SignerProcess, api_server, missing_programs
from tests.testkit.programs.kubernetes_secrets import (
    Files,
    endpoint,
    expose,
    files_of,
    grant,
    mounting_pod,
    signer_settings,
    tls_server,
)

PODS = IPv4Network("10.78.0.0/16")
PORT = 8443
WITHIN = 1800  # seconds for one step


@dataclass(frozen=True)
class Step:
    """The figures of one step."""

    seconds: float
    processor: float  # seconds of the signer
    everything: float  # the same of all programs, with this one
    writes: int


class Watched:
    """The present content of all Secrets."""

    def __init__(self, kubernetes: APIServer) -> None:
        self.files: dict[str, Files] = {}  # by NAMESPACE/NAME
        self.issuers: dict[str, str] = {}  # the same; the ID of the key that has signed the leaf
        self.writes = 0
        threading.Thread(target=self._watch, args=(kubernetes,), daemon=True).start()

    def _watch(self, kubernetes: APIServer) -> None:
        with requests.Session() as session, suppress(OSError):  # the API server ends first
            session.trust_env = False
            url = f"{kubernetes.url}/api/v1/secrets?watch=true&resourceVersion=0&timeoutSeconds=86400"
            headers = {"Authorization": "Bearer admin"}
            answer = session.get(url, headers=headers, verify=str(kubernetes.ca_file), stream=True, timeout=WITHIN)
            for line in answer.iter_lines(chunk_size=1 << 16):
                secret = json.loads(line)["object"]
                title = "{namespace}/{name}".format_map(secret["metadata"])
                self.files[title] = files_of(secret)
                leaf = x509.load_pem_x509_certificate(self.files[title]["tls.crt"])
                authority = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
                self.issuers[title] = (authority.key_identifier or b"").hex(":")
                self.writes += 1


@dataclass(frozen=True)
class Site:
    """The programs of one measurement."""

    cluster: Cluster
    signer: SignerProcess
    watched: Watched
    count: int  # of Secrets

    def stopwatch(self) -> Callable[[], Step]:
        """Return a function that tells the figures since this call."""

        def read() -> tuple[float, ...]:
            everything = processor_seconds([os.getpid()])
            return time.monotonic(), processor_seconds([self.signer.process.pid]), everything, self.watched.writes

        began = read()
        return lambda: Step(*map(operator.sub, read(), began, strict=True))

    def await_leaves(self) -> None:
        """Wait until each Secret has a leaf of the active root."""
        roots = self.cluster.leader().get("/v1/connect/ca/roots?consistent").json()["Roots"]
        key = next(root["SigningKeyID"] for root in roots if root["Active"])
        issuers = self.watched.issuers
        wait_for("all Secrets", lambda: [*issuers.values()].count(key) == self.count or None, within=WITHIN, poll=0.05)

    def await_holders(self) -> None:
        """Wait until the servers know that each Secret is in use."""
        leader = self.cluster.leader()

        def is_done() -> bool | None:
            found = leader.get("/v1/connect/ca/holders", token=MANAGEMENT).json()
            return (found["Confirmed"] + found["Written"], found["HoldersBehind"]) == (self.count, 0) or None

        wait_for("all reports", is_done, within=WITHIN, poll=0.5)


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--secrets", type=int, default=1000, help="default 1000")
    parser.add_argument("--namespaces", type=int, default=1, help="default 1")
    parser.add_argument("--check", action="store_true", help="give each Secret a check")
    parser.add_argument("--limit", type=int, default=50, help="CSRMaxPerSecond (default 50)")
    parser.add_argument("--rounds", type=int, default=3, help="rotations (default 3)")


def start(options: argparse.Namespace, directory: Path, stack: ExitStack) -> Site:
    """Start all programs; the signer is the last one."""
    blocks: dict[str, Any] = {
        f"team-{number % options.namespaces}/app-{number}": {"service": f"app-{number}"}
        | ({"check": [f"app-{number}:https"]} if options.check else {})
        for number in range(options.secrets)
    }
    kubernetes = stack.enter_context(api_server(directory / "kubernetes", pod_certificates=False))
    grant(kubernetes, blocks)
    watched = Watched(kubernetes)
    if options.check:
        titles = dict(zip(map(str, PODS.hosts()), blocks, strict=False))
        for address, title in titles.items():
            expose(kubernetes, title, PORT, [endpoint(mounting_pod(kubernetes, title, "app"), address, ready=True)])
        stack.enter_context(
            tls_server(("", PORT), lambda host: wait_for("the Secret", lambda: watched.files.get(titles[host])))
        )
    connect = {"ca_config": {"csr_max_per_second": options.limit}}
    cluster = stack.enter_context(Cluster(directory / "servers", connect=connect, settings={"acl": ACL_SETTINGS}))
    leader = cluster.start_ready().leader()
    policy = {"Name": "signer", "Rules": 'service_prefix "app-" { policy = "write" }'}
    leader.put("/v1/acl/policy", policy, token=MANAGEMENT)
    token = leader.put("/v1/acl/token", {"Policies": [{"Name": "signer"}]}, token=MANAGEMENT).json()["SecretID"]
    (directory / "token").write_text(token)
    settings = {"servers": [node.url for node in cluster], "token_file": directory / "token", "secret_delay": "1s"}
    signer = SignerProcess(directory / "signer", kubernetes, settings | signer_settings(kubernetes, blocks))
    return Site(cluster, stack.enter_context(signer), watched, len(blocks))


def measure(site: Site, rounds: int) -> dict[str, list[Step]]:
    """Return the figures of the first start, and those of each rotation."""
    figures = site.stopwatch()
    site.await_leaves()
    steps = {"first start": [figures()], "rotation": [], "confirmed": []}
    site.await_holders()
    for _ in range(rounds):
        figures = site.stopwatch()
        answer = site.cluster.leader().put("/v1/connect/ca/rotate", token=MANAGEMENT)
        if answer.status != requests.codes.ok:
            raise SystemExit(f"bench: the rotation has failed: {answer.text}")
        site.await_leaves()
        steps["rotation"].append(figures())
        site.await_holders()
        steps["confirmed"].append(figures())
    return steps


def run(options: argparse.Namespace) -> None:
    """Measure all rounds, and print the medians."""
    if missing := missing_programs() + ([] if shutil.which("helm") else ["helm"]):
        raise SystemExit(f"bench: {' and '.join(missing)} must be on the PATH; scripts/test installs them")
    if options.check:
        if reason := netns.unavailable():
            raise SystemExit(f"bench: --check needs a network namespace; {reason}")
        netns.reexecute()
        netns.make_local(str(PODS))
    with tempfile.TemporaryDirectory(prefix="caserver-bench-") as name, ExitStack() as stack:
        site = start(options, Path(name), stack)
        steps = measure(site, max(1, options.rounds))
        megabytes = peak_megabytes(site.signer)
    allowed = options.secrets / options.limit
    print(f"{options.secrets} Secrets; the signing limit allows their leaves in {allowed:g} s")
    print(f"{'step':<12}{'seconds':>8}{'times the limit':>24}{'processor: signer':>19}{'all':>7}{'writes':>8}")
    for title, found in steps.items():
        ratios = sorted(step.seconds / allowed for step in found)
        ratio = f"{median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        seconds = median(step.seconds for step in found)
        processor = median(step.processor for step in found)
        everything = median(step.everything for step in found)
        writes = max(step.writes for step in found)
        print(f"{title:<12}{seconds:>8.1f}{ratio:>24}{processor:>19.1f}{everything:>7.1f}{writes:>8}")
    print(f"the signer has used at most {megabytes:.0f} MB")
