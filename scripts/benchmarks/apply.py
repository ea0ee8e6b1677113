"""Time and requests of ``caserver apply`` for an unchanged file, with few and with many services.

Each size has a real server of its own, and the runs take turns. The time is that of the whole command, with its start.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from tests.testkit.processes.cluster import Cluster, Node

SIZES = (500, 5000)
ROUNDS = 7


def run(_options: argparse.Namespace) -> None:
    """Print one line for each size, and the ratio."""
    with TemporaryDirectory() as directory, ExitStack() as stack:
        servers = {size: stack.enter_context(Cluster(Path(directory, str(size)), ["n1"])) for size in SIZES}
        nodes = {size: cluster.start_ready().nodes[0] for size, cluster in servers.items()}
        first = {size: _first_run(node, size) for size, node in nodes.items()}
        before = {size: _requests(node) for size, node in nodes.items()}
        rounds = [{size: _timed(node, "No changes") for size, node in nodes.items()} for _ in range(ROUNDS)]
        times = {size: median(seconds[size] for seconds in rounds) for size in SIZES}
        print("services  first run  unchanged  requests")
        for size, node in nodes.items():
            requests = (_requests(node) - before[size]) / ROUNDS
            print(f"{size:8,} {first[size]:8.1f} s {times[size]:8.2f} s {requests:9g}")
        print(f"ratio of the unchanged runs: {times[SIZES[1]] / times[SIZES[0]]:.1f}")


def _first_run(node: Node, size: int) -> float:
    blocks = (
        f'service "s{number}" {{\n  dns_names = ["s{number}.example.org"]\n  ttl = "1h"\n}}\n' for number in range(size)
    )
    (node.directory / "mesh.hcl").write_text("".join(blocks))
    return _timed(node, f"Applied: {size} created")


def _timed(node: Node, expected: str) -> float:
    command = [
        sys.executable,
        "-m",
        "caserver",
        "apply",
        f"-http-addr={node.url}",
        "-prune",
        str(node.directory / "mesh.hcl"),
    ]
    began = time.monotonic()
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    if ended.returncode or expected not in ended.stdout:
        raise SystemExit(ended.stderr or ended.stdout[-1000:])
    return time.monotonic() - began


def _requests(node: Node) -> int:
    metrics = node.get("/v1/agent/metrics?format=prometheus").text
    counters = re.findall(r'(?m)^caserver_http_requests_total\{.*"/v1/connect/.*\} (\S+)', metrics)
    return round(sum(map(float, counters)))
