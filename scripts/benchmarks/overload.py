"""New leaves at twice the capacity of three servers: delay and memory must stay low.

A probe sends one request after the other. First it is alone. Then a thousand clients request half as many leaves as the servers
can issue, and at last twice as many. Refusals are expected; the delay is that of the accepted requests of the probe.

Memory grows until the leaf cache (10,000 services) and the ledger (100,000 leaves) are full, then it must stay the same.
"""

from __future__ import annotations

import argparse
import http.client
import json
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from pathlib import Path
from urllib.parse import urlsplit

from scripts.benchmarks.targets import Mesh, start_caserver
from scripts.benchmarks.waiters import memory
from scripts.benchmarks.wrk import Load, command, measure
from tests.testkit.processes.cluster import MANAGEMENT

CLIENTS = 1000
BEFORE = 5  # seconds of the probe without load, and with half of it
PARTS = 10  # of the overload; memory is read after each
PAUSE = 0.02  # seconds between two requests of the probe


@dataclass(slots=True)
class Probe:
    """Sends one request after the other over one connection."""

    load: Load
    delays: list[float] = field(default_factory=list)  # seconds, of accepted requests
    refused: int = 0
    numbers: int = 0

    def run(self, seconds: float) -> None:
        """Send requests for some time."""
        url = urlsplit(self.load.url)
        connection = http.client.HTTPConnection(url.netloc)
        end = time.monotonic() + seconds
        while (began := time.perf_counter()) and time.monotonic() < end:
            self.numbers += 1
            connection.request("GET", f"{url.path}probe-{self.numbers}", headers=dict(self.load.headers))
            response = connection.getresponse()
            response.read()
            if response.status == HTTPStatus.OK:
                self.delays.append(time.perf_counter() - began)
            elif response.status == HTTPStatus.TOO_MANY_REQUESTS and response.headers["Retry-After"]:
                self.refused += 1
            else:
                raise SystemExit(f"bench: the probe was answered {response.status}")
            time.sleep(PAUSE)

    def show(self, title: str) -> float:
        """Print the delays and forget them; return the 99th percentile."""
        cuts = statistics.quantiles(self.delays, n=100)
        share = self.refused / (self.refused + len(self.delays))
        print(
            f"{title:<12} p50 {cuts[49] * 1e3:6.1f} ms   p99 {cuts[98] * 1e3:6.1f} ms   refused {share:.0%}", flush=True
        )
        self.delays, self.refused = [], 0
        return cuts[98]


def term(mesh: Mesh) -> int:
    """Return the Raft term, which grows with each election."""
    described = mesh.cluster.leader().get("/v1/agent/self", token=MANAGEMENT).json()
    return int(described["Stats"]["raft"]["term"])


@contextmanager
def flood(load: Load, rate: float, seconds: int) -> Iterator[None]:
    """Request this many leaves per second meanwhile; then print how many were issued."""
    named = replace(load, url=f"{load.url}{rate:.0f}-", arguments=["names", str(int(CLIENTS / rate * 1e3))])
    with subprocess.Popen(command(named, CLIENTS, seconds), stdout=subprocess.PIPE, text=True) as process:
        yield
        output = process.communicate()[0]
    found = json.loads(next(line.partition(" ")[2] for line in output.splitlines() if line.startswith("FIGURES")))
    requested, refused = found["requests"] / seconds, found["refused"] / seconds
    print(f"requested {requested:.0f}/s, issued {requested - refused:.0f}/s")


def run(options: argparse.Namespace) -> None:
    """Start the servers and measure."""
    with tempfile.TemporaryDirectory(prefix="caserver-bench-") as directory, start_caserver(Path(directory)) as mesh:
        leader, load = mesh.cluster.leader(), mesh.load("new-leaf")
        assert load is not None  # noqa: S101  for mypy
        measure(load, 64, 2)
        capacity = measure(replace(load, url=f"{load.url}c-"), 64, 3).rate
        print(f"capacity {capacity:.0f} leaves/s", flush=True)
        probe = Probe(load)
        probe.run(BEFORE)
        alone = probe.show("alone")
        with flood(load, capacity / 2, BEFORE):
            probe.run(BEFORE - 1)
        half = probe.show("half load")
        used, elections = [memory(leader)], term(mesh)
        with flood(load, capacity * 2, options.seconds):
            for _ in range(PARTS):
                probe.run((options.seconds - 1) / PARTS)
                used.append(memory(leader))
        double = probe.show("double load")
        print(
            f"p99 at double load is {double / alone:.1f} x that of single requests, {double / half:.1f} x that at half load"
        )
        print(f"memory {' '.join(f'{each / 1e6:.0f}' for each in used)} MB, elections {term(mesh) - elections}")
