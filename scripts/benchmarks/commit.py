"""Durable commits of the replicated log alone, one at a time and 64 at a time.

Three processes use real disks and mutual TLS. For comparison: one fdatasync, one TLS round trip, and both together
without Raft (``floor.py``). They are measured before and after, because the load of the machine varies.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from caserver.common.environment import SystemClock, SystemEntropy
from caserver.server.internode.addresses import ServerAddress
from caserver.server.keys.raft_keys import RaftKeys
from caserver.server.raft.ports import Committed, Leadership
from caserver.server.raft.thread import RaftSettings, RaftThread
from scripts.benchmarks.floor import COMMAND, KEYRING, NAMES, ROUNDS, floor
from tests.testkit.processes.cluster import LOOPBACK, agent_command, free_ports
from tests.testkit.processes.family import children_of

IN_FLIGHT = 64
SETTLE = 1.0  # seconds between the election and the first measurement
FIGURES = "figures.json"  # written by the leader


class Counter:
    """A state machine that counts commands."""

    def __init__(self) -> None:
        self.state = 0

    def encode(self, command: bytes) -> bytes:
        """Return the command unchanged."""
        return command

    def apply(self, command: bytes) -> int:
        """Count the command."""
        self.state += 1
        return self.state

    def dump(self) -> Iterator[bytes]:
        """Return the count."""
        yield str(self.state).encode()

    def load(self, snapshot: bytes) -> None:
        """Restore the count."""
        self.state = int(snapshot)


Log = RaftThread[bytes, int, int]


def leads(_: int, leadership: Leadership) -> bool:
    """Select whether this server leads."""
    return leadership.is_leader


async def commit(log: Log, latencies: list[float], end: float) -> None:
    """Commit commands one after another until ``end``."""
    while (began := time.perf_counter()) < end:
        if not isinstance(await log.propose(COMMAND), Committed):
            raise SystemExit("bench: a command was not committed")
        latencies.append(time.perf_counter() - began)


async def measure(log: Log, pids: Sequence[int], *, callers: int, seconds: float) -> dict[str, float]:
    """Return commits per second, latencies and processor time with this number of callers."""
    latencies: list[float] = []
    worked, began = processor_seconds(pids), time.perf_counter()
    await asyncio.gather(*(commit(log, latencies, began + seconds) for _ in range(callers)))
    took, worked = time.perf_counter() - began, processor_seconds(pids) - worked
    cuts = statistics.quantiles(latencies, n=100)
    return {
        "callers": callers,
        "rate": len(latencies) / took,
        "p50": cuts[49],
        "p99": cuts[98],
        "cpu": worked / len(latencies),
    }


def written_pids(directory: str) -> list[int]:
    """Return the process IDs of the servers."""
    return [int(file.read_text()) for file in Path(directory).glob("*.pid")]


def with_children(pids: Iterable[int]) -> list[int]:
    """Return these process IDs and those of their children, such as the check process of a leader."""
    return [member for pid in pids for member in (pid, *children_of(pid))]


def processor_seconds(pids: Iterable[int]) -> float:
    """Return the processor time that processes and their children have used so far."""
    ticks = 0
    for pid in with_children(pids):
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        ticks += sum(map(int, fields[11:15]))  # with the children that have ended
    return ticks / os.sysconf("SC_CLK_TCK")


async def run_node(directory: str, name: str, seconds: float, ports: list[int]) -> None:
    """Run one server. The leader measures and writes the results to a file."""
    peers = {each: ServerAddress(LOOPBACK, port) for each, port in zip(NAMES, ports, strict=True)}
    settings = RaftSettings(node=name, peers=peers, bind=peers[name][:2], multiplier=3, data_dir=Path(directory) / name)
    log: Log = RaftThread(settings, Counter(), keys=RaftKeys(KEYRING), clock=SystemClock(), entropy=SystemEntropy())
    await log.start()
    (Path(directory) / f"{name}.pid").write_text(str(os.getpid()))
    await log.changed(leads, seen=False)
    await log.barrier()
    await asyncio.sleep(SETTLE)
    pids = written_pids(directory)
    await measure(log, pids, callers=IN_FLIGHT, seconds=0.5)
    figures = [await measure(log, pids, callers=callers, seconds=seconds) for callers in (1, IN_FLIGHT)]
    draft = Path(directory) / f"{name}.draft"
    draft.write_text(json.dumps(figures))
    draft.rename(Path(directory) / FIGURES)
    await log.fatal


def fsync_time(directory: Path) -> float:
    """Return the median seconds of one append with fdatasync."""
    times = []
    with (directory / "fsync").open("ab", buffering=0) as file:
        for _ in range(ROUNDS):
            began = time.perf_counter()
            file.write(COMMAND)
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - began)
    return statistics.median(times)


@dataclass(frozen=True, slots=True)
class Floor:
    """Lower bounds for a commit: medians in seconds."""

    flush: float
    round_trip: float
    both: float

    @classmethod
    def measure(cls, directory: Path) -> Floor:
        """Measure them on this machine."""
        with tempfile.TemporaryDirectory(dir=directory) as temporary:
            place = Path(temporary)
            flush = fsync_time(place)
            round_trip = floor(place, NAMES[:2], flushed=False)
            return cls(flush, round_trip, floor(place, NAMES, flushed=True))


def run(options: argparse.Namespace) -> None:
    """Start three servers and print the results of the leader."""
    seconds = options.seconds
    with tempfile.TemporaryDirectory(prefix="caserver-bench-") as temporary:
        before = Floor.measure(Path(temporary))
        ports = [str(port) for port in free_ports(len(NAMES))]
        nodes = [start_node(temporary, name, seconds, ports) for name in NAMES]
        try:
            sequential, parallel = leaders_figures(Path(temporary) / FIGURES, within=seconds * 2 + 30)
        finally:
            for node in nodes:
                node.kill()
                node.wait()
        after = Floor.measure(Path(temporary))
    for bound in (before, after):
        print(
            f"fdatasync {bound.flush * 1e3:.2f} ms, round trip over mutual TLS {bound.round_trip * 1e3:.2f} ms,"
            f" both in three processes without Raft {bound.both * 1e3:.2f} ms (medians)"
        )
    for figures in (sequential, parallel):
        print(
            f"{figures['callers']:>3.0f} at a time: {figures['rate']:8.0f} commits/s,"
            f" p50 {figures['p50'] * 1e3:6.2f} ms, p99 {figures['p99'] * 1e3:6.2f} ms, processor time {figures['cpu'] * 1e6:5.0f} us"
        )
    for bound, when in ((before, "before"), (after, "after")):
        alone = sequential["p50"] / (bound.flush + bound.round_trip)
        print(
            f"sequential commit = {alone:.1f} x (fdatasync + round trip),"
            f" {sequential['p50'] / bound.both:.1f} x three processes without Raft, as measured {when}"
        )


def start_node(directory: str, name: str, seconds: float, ports: list[str]) -> subprocess.Popen[bytes]:
    """Start a server that ends with this program."""
    command = agent_command("agent", module=["scripts.benchmarks.commit"])[:-1]
    return subprocess.Popen(
        [*command, directory, name, str(seconds), *ports],
        stdout=subprocess.DEVNULL,
        cwd=Path(__file__).resolve().parents[2],
    )


def leaders_figures(file: Path, *, within: float) -> list[dict[str, float]]:
    """Wait for the results of the leader, for one and for many commands at a time."""
    end = time.monotonic() + within
    while not file.exists():
        if time.monotonic() > end:
            raise SystemExit("bench: no server finished in time")
        time.sleep(0.05)
    found: list[dict[str, float]] = json.loads(file.read_text())
    return found


if __name__ == "__main__":
    asyncio.run(run_node(sys.argv[1], sys.argv[2], float(sys.argv[3]), [int(port) for port in sys.argv[4:]]))
