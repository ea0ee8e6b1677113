"""Cost of the state and the log of one server, measured in processes without clients or other servers."""

from __future__ import annotations

import asyncio
import os
import resource
import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from caserver.common.environment import SystemClock, SystemEntropy
from caserver.pki.serials import SERIAL_BYTES, serial_from
from caserver.server.daemon.process import collect_garbage_rarely
from caserver.server.keys.raft_keys import RaftKeys
from caserver.server.raft.ports import Committed, Leadership
from caserver.server.raft.storage.file_names import SNAPSHOT_FILE
from caserver.server.raft.thread import RaftSettings, RaftThread
from caserver.server.state.machine.state_machine import CAStateMachine
from caserver.server.state.stored.commands import Command, ExpireLeaves, IssueLeaves
from caserver.server.state.stored.model import HOUR, CAState, LeafBatch
from caserver.server.state.stored.results import Result
from scripts.benchmarks.floor import KEYRING
from tests.testkit.builders.states import initialized

MEGABYTE = 1e6
LIFE = 72 * HOUR
BETWEEN_SNAPSHOTS = 256  # entries
AT_ONCE = 1000  # commands that are proposed together
Log = RaftThread[Command, CAState, Result]


def resident() -> float:
    """Return the resident memory of this process in bytes."""
    return float(int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize())


def issued(state: CAState, leaves: int, services: int, *, now: int) -> Iterator[IssueLeaves]:
    """Yield commands that record leaves one by one, as an unhurried cluster does, over one leaf lifetime until ``now``."""
    root = state.active_root
    if root is None:
        raise ValueError("the state has no active root")
    for number in range(leaves):
        at = now - LIFE + (number + 1) * LIFE // leaves
        serial = serial_from(os.urandom(SERIAL_BYTES))
        batch = LeafBatch(root.id, at - 60, at + LIFE, (f"service-{number % services}",), (serial,))
        yield IssueLeaves(at, state.ca_epoch, batch)


def leads(_: CAState, leadership: Leadership) -> bool:
    """Select whether this server leads."""
    return leadership.is_leader


async def started(directory: str, machine: CAStateMachine, every: int) -> tuple[Log, float]:
    """Start a single server; return its log, and the processor time until it led."""
    began = time.process_time()
    settings = RaftSettings("n1", data_dir=Path(directory), snapshot_every=every)
    log: Log = RaftThread(settings, machine, keys=RaftKeys(KEYRING), clock=SystemClock(), entropy=SystemEntropy())
    await log.start()
    await log.changed(leads, seen=False)
    return log, time.process_time() - began


async def commit(log: Log) -> float:
    """Commit a small command and return the seconds that it took."""
    began = time.perf_counter()
    if not isinstance(await log.propose(ExpireLeaves(0), deadline=60), Committed):
        raise SystemExit("bench: a command was not committed")
    return time.perf_counter() - began


async def _ledger(leaves: int) -> dict[str, float]:
    machine, now = CAStateMachine(initialized()), int(time.time())
    before = resident()
    for command in issued(machine.state, leaves, max(1, leaves // 10), now=now):
        machine.apply(machine.encode(command))
    memory = resident() - before
    with tempfile.TemporaryDirectory(prefix="caserver-bench-") as directory:
        log, _ = await started(directory, machine, BETWEEN_SNAPSHOTS)
        collect_garbage_rarely()
        usual = statistics.median([await commit(log) for _ in range(BETWEEN_SNAPSHOTS // 2)])
        during, file = [0.0], Path(directory) / SNAPSHOT_FILE
        while not file.exists():
            during.append(await commit(log))
        await log.stop()
        log, start = await started(directory, CAStateMachine(), BETWEEN_SNAPSHOTS)
        await log.stop()
    return {
        "memory": memory / MEGABYTE,
        "pause": (max(during) - usual) * 1e3,
        "start": start * 1e3,
    }


async def _entries(count: int) -> dict[str, float]:
    with tempfile.TemporaryDirectory(prefix="caserver-bench-") as directory:
        log, _ = await started(directory, CAStateMachine(initialized()), RaftSettings("n1").snapshot_every)
        began = time.process_time()
        for _ in range(0, count, AT_ONCE):
            await asyncio.gather(*(commit(log) for _ in range(AT_ONCE)))
        worked = time.process_time() - began
        await log.stop()
        log, start = await started(directory, CAStateMachine(), RaftSettings("n1").snapshot_every)
        await log.stop()
    return {"commit_cpu": worked / count * 1e6, "log_start": start * 1e3}


def measure_ledger(leaves: int) -> dict[str, float]:
    """Measure a ledger with this number of live leaves: memory (MB), pause and start (ms)."""
    return asyncio.run(_ledger(leaves))


def measure_entries(count: int) -> dict[str, float]:
    """Measure a log that has had this number of entries: processor time of a commit (us), of a start (ms)."""
    return asyncio.run(_entries(count))
