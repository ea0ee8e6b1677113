"""How cost grows with leaves, services, servers, waiting clients, and the length of the log.

The state and the log alone come first, then real servers. It takes six minutes, prints a table, and writes the figures and the
plots of the manual. Processor time varies less than other times when the machine is busy.
"""

from __future__ import annotations

import argparse
import io
import os
import statistics
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from functools import partial
from http.client import OK, HTTPConnection
from multiprocessing import get_context
from pathlib import Path

import msgspec

from caserver.server.keys.keyring import Keyring, decode_secret
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node import archive
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import decode_state, encode_state
from caserver.server.state.stored.sealed import NONCE_BYTES
from scripts.benchmarks import waiters
from scripts.benchmarks.chart import plot, short
from scripts.benchmarks.commit import processor_seconds
from scripts.benchmarks.ledger import MEGABYTE, issued, measure_entries, measure_ledger
from scripts.benchmarks.results import Curve
from scripts.benchmarks.waiters import memory
from tests.testkit.processes.cluster import Cluster, Node, keygen, wait_for

TO_A_MILLION = (1_000, 10_000, 100_000, 1_000_000)
TO_TEN_THOUSAND = (10, 100, 1_000, 10_000)
SERVERS = (1, 3, 5)
LEAVES = 200  # new leaves, one after another, after as many that are not measured
READERS = 8  # clients that fetch the leaves of many services
SLOW = 30.0  # seconds that a restore may take
GAUGE = "caserver.ledger.leaves"

Figures = dict[str, float]
SHOWN = {  # figure -> title and unit
    "memory": ("Memory of the ledger", "MB, by live leaves"),
    "pause": ("Longest wait during a snapshot", "ms, by live leaves"),
    "start": ("Start of a server", "ms of CPU, by live leaves"),
    "catch_up": ("Return of an absent follower", "ms, by live leaves"),
    "commit_cpu": ("Commit", "us of CPU, by entries of the log so far"),
    "log_start": ("Start of a server", "ms of CPU, by entries of the log so far"),
    "leaf": ("New leaf", "ms, by servers"),
    "leaf_cpu": ("New leaf", "us of CPU of all servers, by servers"),
    "service_leaf": ("New leaf", "ms, by services"),
    "service_memory": ("Memory of a server", "MB, by services"),
    "waiting_memory": ("Memory for blocking queries", "MB, by waiting HTTPS clients"),
    "waiting_last": ("New root reaches the last client", "ms, by waiting HTTPS clients"),
}


class Growth(msgspec.Struct, frozen=True):
    """The results, as ``--json`` writes them."""

    date: str
    cores: int
    curves: list[Curve]


def with_leaves(saved: bytes, leaves: int, keyring: Keyring) -> bytes:
    """Return a snapshot of a server with that many leaves added."""
    meta, encoded = archive.read(io.BytesIO(saved))
    state, now = decode_state(encoded), datetime.now(UTC)
    for command in issued(state, leaves, max(1, leaves // 10), now=int(now.timestamp())):
        state, _ = apply(state, command)
    making = archive.Making(encode_state(state), index=state.index)
    while making.advance():
        pass
    seal = SnapshotKeys(keyring).seal_hash(making.state_hash, nonce=os.urandom(NONCE_BYTES))
    return b"".join(making.finish(term=meta.term, servers=meta.configuration.servers, seal=seal, now=now))


def leaves_of(node: Node) -> int:
    """Return how many leaves the ledger of a server lists."""
    reply = node.try_get("/v1/agent/metrics")
    gauges = reply.json()["Gauges"] if reply is not None and reply.status == OK else []
    return next((int(gauge["Value"]) for gauge in gauges if gauge["Name"] == GAUGE), 0)


def fetch(node: Node, services: Iterable[str]) -> list[float]:
    """Fetch the leaves of services over one connection; return the milliseconds that each took."""
    connection, times = HTTPConnection(node.address, node.http_port), list[float]()
    for service in services:
        began = time.perf_counter()
        connection.request("GET", f"/v1/agent/connect/ca/leaf/{service}")
        answer = connection.getresponse()
        if answer.status != OK:
            raise SystemExit(f"bench: a leaf was refused: {answer.read().decode()}")
        answer.read()
        times.append((time.perf_counter() - began) * 1e3)
    connection.close()
    return times


def new_leaves(cluster: Cluster) -> Figures:
    """Fetch new leaves one after another; ms, and microseconds of processor time of all servers."""
    pids = [each.process.pid for each in cluster if each.process is not None]
    leader = cluster.leader()
    fetch(leader, [f"first-{number}" for number in range(LEAVES)])
    worked = processor_seconds(pids)
    times = fetch(leader, [f"new-{number}" for number in range(LEAVES)])
    return {"leaf": statistics.median(times), "leaf_cpu": (processor_seconds(pids) - worked) / LEAVES * 1e6}


def measure_catch_up(leaves: int) -> Figures:
    """Restore a state with many leaves while a follower is away, and let it return."""
    with tempfile.TemporaryDirectory(prefix="caserver-bench-") as directory:
        secret = keygen()
        with Cluster(Path(directory), secret=secret).start_ready() as cluster:
            leader, away = cluster.leader(), cluster.followers()[0]
            grown = with_leaves(leader.get("/v1/snapshot").body, leaves, Keyring([decode_secret(secret)]))
            cluster.stop(away)
            reply = leader.put("/v1/snapshot", grown, timeout=SLOW)
            if reply.status != OK:
                raise SystemExit(f"bench: the snapshot was refused: {reply.text}")
            listed = leaves_of(leader)
            began = time.perf_counter()
            cluster.restart(away)
            wait_for("the follower to catch up", lambda: True if leaves_of(away) >= listed else None)
            return {"catch_up": (time.perf_counter() - began) * 1e3}


def measure_servers(count: int) -> Figures:
    """Measure new leaves in a cluster of this size."""
    names = [f"n{number + 1}" for number in range(count)]
    with (
        tempfile.TemporaryDirectory(prefix="caserver-bench-") as directory,
        Cluster(Path(directory), names, connect={"ca_config": {"csr_max_per_second": 0}}).start_ready() as cluster,
    ):
        return new_leaves(cluster)


def service_names(count: int) -> list[list[str]]:
    """Return the names of services, divided among the readers."""
    return [[f"service-{number}" for number in range(first, count, READERS)] for first in range(READERS)]


def measure_services(count: int) -> Figures:
    """Let one server hold the leaves of this number of services."""
    with (
        tempfile.TemporaryDirectory(prefix="caserver-bench-") as directory,
        Cluster(Path(directory), connect={"ca_config": {"csr_max_per_second": 0}}).start_ready() as cluster,
        ThreadPoolExecutor(READERS) as readers,
    ):
        leader = cluster.leader()
        for _ in readers.map(partial(fetch, leader), service_names(count)):
            pass
        return {"service_leaf": new_leaves(cluster)["leaf"], "service_memory": memory(leader) / MEGABYTE}


def measure_waiting(count: int) -> Figures:
    """Let clients wait for a new root."""
    found = waiters.measure(count)
    return {"waiting_memory": found["again"] * count / 1e3, "waiting_last": found["last"]}


def measured(measure: Callable[[int], Figures], sizes: Sequence[int]) -> Iterator[Curve]:
    """Measure each size in a new process, so that its memory is its own, and yield the curves."""
    if not sizes:
        return
    with get_context("spawn").Pool(1, maxtasksperchild=1) as pool:
        found = [(size, pool.apply(measure, (size,))) for size in sizes]
    for name in found[0][1]:
        title, unit = SHOWN[name]
        yield Curve(name, title, unit, [(size, round(figures[name], 3)) for size, figures in found])


def run(options: argparse.Namespace) -> None:
    """Measure everything, print it, and write the files."""
    curves = list[Curve]()
    for measure, sizes in (
        (measure_ledger, TO_A_MILLION),
        (measure_catch_up, TO_A_MILLION[:3]),
        (measure_entries, TO_A_MILLION),
        (measure_servers, SERVERS),
        (measure_services, TO_TEN_THOUSAND),
        (measure_waiting, TO_TEN_THOUSAND),
    ):
        for curve in measured(measure, [size for size in sizes if size <= options.most]):
            points = "".join(f"{short(size):>6}: {value:<9,.4g}" for size, value in curve.points)
            print(f"{curve.title + ', ' + curve.unit:<60}{points}", flush=True)
            curves.append(curve)
    growth = Growth(datetime.now(UTC).isoformat(timespec="seconds"), os.cpu_count() or 1, curves)
    if options.json is not None:
        options.json.write_bytes(msgspec.json.format(msgspec.json.encode(growth)) + b"\n")
    if options.svg is not None:
        options.svg.write_text(plot(curves, f"{growth.date[:10]}, {growth.cores} cores that servers and clients share"))
