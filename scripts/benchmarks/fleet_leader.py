"""Measures and slows the leader of a fleet."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from http import HTTPStatus
from pathlib import Path

from scripts.benchmarks.fleet_cluster import Release
from scripts.benchmarks.wrk import Failed
from tests.testkit.processes.cluster import MANAGEMENT, Node

_PERIOD = 0.05  # seconds in which a starved leader runs once; far below the election timeout
_PROBE_PAUSE = 0.002  # seconds
_REPETITIONS = 3
# The requests of the page whose work may grow with the fleet.
_PAGE = "/v1/connect/ca/status?stale", "/v1/connect/ca/leaves?stale", "/v1/acl/hosts/status", "/v1/operator/checks"
_SCRAPE = ("/v1/agent/metrics?format=prometheus",)


def _pid(node: Node) -> int:
    if node.process is None:
        raise Failed(f"{node.name} does not run")
    return node.process.pid


def main_thread_seconds(node: Node) -> float:
    """Return the processor time that the main thread of a server has used so far."""
    pid = _pid(node)
    fields = Path(f"/proc/{pid}/task/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:13])) / os.sysconf("SC_CLK_TCK")


@contextmanager
def starved(node: Node, share: float) -> Iterator[None]:
    """Let a server run only for a share of the time, as a busy neighbour on its machine would."""
    pid = _pid(node)
    has_ended = threading.Event()

    def starve() -> None:
        while share < 1 and not has_ended.wait(_PERIOD * share):
            os.kill(pid, signal.SIGSTOP)
            time.sleep(_PERIOD * (1 - share))
            os.kill(pid, signal.SIGCONT)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(starve)
        try:
            yield
        finally:
            has_ended.set()


def longest_holds(release: Release, leader: Node) -> dict[str, float]:
    """Return the longest wait of a trivial request in seconds, while an operator looks at the leader in each way."""
    status = partial(release.run, "status", at=leader, has_verdict=True)
    looks: dict[str, Callable[[], object]] = {
        "status": status,
        "page": partial(_read, leader, _PAGE),
        "scrape": partial(_read, leader, _SCRAPE),
    }
    return {name: _longest_wait(leader, look) for name, look in looks.items()}


def _read(node: Node, paths: Sequence[str]) -> None:
    for path in paths:
        if (status := node.get(path, token=MANAGEMENT).status) != HTTPStatus.OK:
            raise Failed(f"{path} has the status {status}")


def _longest_wait(node: Node, look: Callable[[], object]) -> float:
    longest = 0.0
    with ThreadPoolExecutor(1) as pool, closing(node.connection(60)) as connection:
        looks = [pool.submit(look) for _ in range(_REPETITIONS)]
        while not looks[-1].done():
            began = time.monotonic()
            connection.request("GET", "/v1/status/leader", headers={"X-Consul-Token": MANAGEMENT})
            connection.getresponse().read()
            longest = max(longest, time.monotonic() - began)
            time.sleep(_PROBE_PAUSE)
        for finished in looks:
            finished.result()
    return longest
