"""Time and memory of the signer for requests that wait at the real API server of Kubernetes, as after a restart of kubelets.

The time runs from the start of the signer's process to the last answer. It is compared with the number of requests divided by
CSRMaxPerSecond. Three servers run with ACLs. Rounds alternate between one signer and two.
"""

from __future__ import annotations

import argparse
import re
import statistics
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, wait_for
from tests.testkit.programs.kubernetes import APIServer, SignerProcess, api_server, missing_programs

SERVICES = 20
POLL = 0.1  # seconds between two looks at the metrics of the signers


@dataclass(frozen=True)
class Round:
    """The figures of one burst."""

    seconds: float
    megabytes: float  # peak of the largest signer
    leaves: int  # that the servers have signed


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--requests", type=int, default=1000, help="default 1000")
    parser.add_argument("--limit", type=int, default=50, help="CSRMaxPerSecond (default 50)")
    parser.add_argument("--rounds", type=int, default=3, help="default 3")


def issued(signer: SignerProcess) -> int:
    """Return the number of requests that a signer has answered with a leaf."""
    found = re.search(r'answers_total\{result="issued"\} (\d+)', signer.page("/metrics") or "")
    return int(found[1]) if found else 0


def peak_megabytes(signer: SignerProcess) -> float:
    """Return the most memory that a signer has had."""
    return int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{signer.process.pid}/status").read_text())[0]) * 1024 / 1e6


def burst(kubernetes: APIServer, pods: list[dict[str, Any]], signers: list[SignerProcess]) -> tuple[float, float]:
    """Return the seconds and megabytes in which the signers answer one request of each pod."""
    asked = [kubernetes.ask(each) for each in pods]
    with ExitStack() as stack:
        began = time.monotonic()
        for signer in signers:
            stack.enter_context(signer)
        wait_for("all answers", lambda: sum(map(issued, signers)) >= len(pods) or None, within=3600, poll=POLL)
        figures = time.monotonic() - began, max(map(peak_megabytes, signers))
    for each in asked:
        if not (kubernetes.status(each) or {}).get("certificateChain"):
            raise SystemExit(f"bench: {each.path} has no leaf")
        kubernetes.call("DELETE", each.path)
    return figures


def run(options: argparse.Namespace) -> None:
    """Measure all rounds, and print the medians."""
    if missing := missing_programs():
        raise SystemExit(f"bench: {' and '.join(missing)} must be on the PATH; scripts/test installs them")
    rounds = {1: list[Round](), 2: list[Round]()}
    connect = {"ca_config": {"csr_max_per_second": options.limit}}
    with (
        tempfile.TemporaryDirectory(prefix="caserver-bench-") as name,
        api_server(Path(name, "kubernetes")) as kubernetes,
        Cluster(Path(name, "servers"), connect=connect, settings={"acl": ACL_SETTINGS}) as cluster,
    ):
        leader, accounts = cluster.start_ready().leader(), [f"app-{number}" for number in range(SERVICES)]
        allowed = {"ServiceIdentities": [{"ServiceName": f"shop-{each}"} for each in accounts]}
        Path(name, "token").write_text(leader.put("/v1/acl/token", allowed, token=MANAGEMENT).json()["SecretID"])
        settings = {"servers": [each.url for each in cluster], "token_file": Path(name, "token")}
        settings |= {"namespace": {"shop": {"prefix": "shop-"}}}
        pods = [kubernetes.pod("shop", accounts[number % SERVICES]) for number in range(options.requests)]

        def live_leaves() -> int:
            return int(leader.get("/v1/connect/ca/status", token=MANAGEMENT).json()["Leaves"])

        for count in [*rounds] * options.rounds:
            before = live_leaves()
            signers = [SignerProcess(Path(name, f"signer-{each}"), kubernetes, settings) for each in range(count)]
            rounds[count].append(Round(*burst(kubernetes, pods, signers), live_leaves() - before))
    allowed_seconds = options.requests / options.limit
    print(f"{options.requests} requests; the signing limit allows them in {allowed_seconds:g} s")
    print(f"{'signers':<9}{'seconds':>8}{'times the limit':>24}{'most MB':>9}{'leaves':>8}")
    for count, found in rounds.items():
        ratios = sorted(each.seconds / allowed_seconds for each in found)
        ratio = f"{statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        seconds, leaves = statistics.median(each.seconds for each in found), max(each.leaves for each in found)
        print(f"{count:<9}{seconds:>8.1f}{ratio:>24}{max(each.megabytes for each in found):>9.0f}{leaves:>8}")
