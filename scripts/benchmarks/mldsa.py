"""Leaves below an ML-DSA-65 root, beside the bare signature; reads and heartbeats meanwhile.

Three durable servers with ACLs and audit trails run on the Python of scripts/new-openssl. The requests come from 500 clients
in turn, each with its own token and CSR, over plain HTTP. No limit of CSRs is set.

Before and after each measurement, one thread signs with ML-DSA-65 while the servers are idle. "of bare" is the rate of leaves
divided by the mean of these two rates. "cpu" is the processor time of all servers for a leaf, in bare signatures; it depends
least on other work of the machine. Rounds alternate the order. The table shows medians, and the lowest and highest round.

Meanwhile, a probe reads the roots from the leader ("read"), and also with ?consistent, which needs a round of heartbeats
("quorum"). "silence" is the longest time since a follower heard from the leader, as far as the probe saw it.
"""

from __future__ import annotations

import argparse
import http.client
import statistics
import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path
from urllib.parse import urlsplit

from caserver.common.key_types import MLDSA_KEYS
from scripts.benchmarks.compare import measure_once, say
from scripts.benchmarks.overload import term
from scripts.benchmarks.targets import ROOTS, SERVICES, Mesh, start_caserver
from scripts.benchmarks.wrk import Failed
from tests.testkit.programs.new_openssl import CASERVER

CONFIG = {"private_key_type": "mldsa", "private_key_bits": 65, "leaf_key_type": "mldsa-65"}
KINDS = {  # the work of ``compare``, and whether its CSRs have ML-DSA keys
    "P-256 CSR": ("sign", False),
    "ML-DSA CSR": ("sign", True),
    "ML-DSA CSR, follower": ("sign-follower", True),
    "new ML-DSA leaf": ("new-leaf", True),
    "new ML-DSA leaf, follower": ("new-leaf-follower", True),
}
BARE_SIGNATURES = 400  # the time of one varies widely
PAUSE = 0.02  # seconds between two rounds of the probe
_KEY = MLDSA_KEYS[65].generate()


def add_options(command: argparse.ArgumentParser) -> None:
    """Declare the options besides ``--seconds``."""
    command.add_argument("--rounds", type=int, default=5, help="default 5")
    command.add_argument("--connections", type=int, default=32, help="default 32")
    command.add_argument("--clients", type=int, default=len(SERVICES), help=f"default and most: {len(SERVICES)}")


def bare() -> tuple[float, float]:
    """Return the signatures per second of one thread, and the processor seconds of each."""
    began, used = time.perf_counter(), time.thread_time()
    for _ in range(BARE_SIGNATURES):
        _KEY.sign(bytes(2500))  # the size of an unsigned leaf
    return BARE_SIGNATURES / (time.perf_counter() - began), (time.thread_time() - used) / BARE_SIGNATURES


@dataclass(slots=True)
class Probe:
    """The delays of one kind of load, in milliseconds."""

    read: list[float] = field(default_factory=list)
    quorum: list[float] = field(default_factory=list)
    silence: float = 0.0

    def run(self, mesh: Mesh, seconds: float) -> None:
        """Send one request after the other."""
        leader = mesh.cluster.leader()
        follower = next(each for each in mesh.cluster if each is not leader)
        near, far = (http.client.HTTPConnection(urlsplit(each.url).netloc) for each in (leader, follower))
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.read.append(_get(near, ROOTS, mesh)[0])
            self.quorum.append(_get(near, f"{ROOTS}?consistent", mesh)[0])
            time.sleep(PAUSE)
            self.silence = max(self.silence, _get(far, f"{ROOTS}?stale", mesh)[1])
        near.close()
        far.close()

    def __str__(self) -> str:
        cuts = (statistics.quantiles(each, n=100, method="inclusive") for each in (self.read, self.quorum))
        return "".join(f"{f'{each[49]:.1f}/{each[98]:.1f}':>16}" for each in cuts) + f"{self.silence:>9.0f}"


def _get(connection: http.client.HTTPConnection, path: str, mesh: Mesh) -> tuple[float, float]:
    """Return the milliseconds of a read, and those since the server heard from the leader."""
    began = time.perf_counter()
    connection.request("GET", path, headers=mesh.headers)
    response = connection.getresponse()
    body = response.read()
    if response.status != HTTPStatus.OK:
        raise Failed(f"{response.status} for {path}: {body!r}")
    return (time.perf_counter() - began) * 1e3, float(response.headers["X-Consul-LastContact"])


def _measure(mesh: Mesh, kind: str, probe: Probe, options: argparse.Namespace) -> tuple[float, float, float, float]:
    """Return leaves per second, bare signatures per second, their ratio, and the cost of a leaf in signatures."""
    work, is_mldsa = KINDS[kind]
    mesh.make_csrs(MLDSA_KEYS[65].generate if is_mldsa else None)
    load = mesh.load(work)
    assert load is not None  # noqa: S101  for mypy
    before = bare()
    with ThreadPoolExecutor(1) as pool:
        probing = pool.submit(probe.run, mesh, options.seconds - 0.1)  # not while the answers are checked
        found = measure_once(mesh, load, options.connections, options.seconds)
        probing.result()
    rate, seconds = map(statistics.fmean, zip(before, bare(), strict=True))
    return found.rate, rate, found.rate / rate, found.cpu_us / 1e6 / seconds


def run(options: argparse.Namespace) -> None:
    """Start the servers, measure, and print the table."""
    found, probes = defaultdict[str, list[tuple[float, ...]]](list), defaultdict[str, Probe](Probe)
    with (
        tempfile.TemporaryDirectory(prefix="caserver-bench-") as directory,
        start_caserver(Path(directory), CASERVER, SERVICES[: options.clients], config=CONFIG) as mesh,
    ):
        first_term = term(mesh)
        probes["no load"].run(mesh, options.seconds)
        for number in range(options.rounds):
            say(f"round {number + 1} of {options.rounds}")
            for kind in [*KINDS][:: -1 if number % 2 else 1]:
                try:
                    found[kind].append(_measure(mesh, kind, probes[kind], options))
                except Failed as exc:
                    raise SystemExit(f"bench: {kind}: {exc}") from exc
        elections = term(mesh) - first_term
    columns = "", "leaves/s", "bare/s", "of bare", "cpu", "read p50/p99", "quorum p50/p99", "silence"
    print("{:<26}{:>9}{:>8}{:>22}{:>6}{:>16}{:>16}{:>9}".format(*columns))
    print(f"{'no load':<71}{probes['no load']}")
    for kind, rounds in found.items():
        rate, limit, ratio, cost = map(statistics.median, zip(*rounds, strict=True))
        ratios = f"{ratio:.2f} ({min(each[2] for each in rounds):.2f} to {max(each[2] for each in rounds):.2f})"
        print(f"{kind:<26}{rate:>9.0f}{limit:>8.0f}{ratios:>22}{cost:>6.1f}{probes[kind]}")
    print(f"delays in ms; elections {elections}")
