"""Clients that use a real cluster continuously while a test stops or kills its servers."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any

from tests.testkit.judges.invariants import Witness
from tests.testkit.processes.cluster import CONFIGURATION, Cluster, Node, wait_for

FETCHING_CLIENTS = 2  # for each server


@dataclass(slots=True)
class Load:
    """Threads that each use one server; they record answers and errors."""

    cluster: Cluster
    witness: Witness = field(default_factory=Witness)
    errors: list[str] = field(default_factory=list)
    fetched: int = 0
    changed: int = 0
    _stopped: set[str] = field(default_factory=set)  # servers that are down on purpose
    _ended: threading.Event = field(default_factory=threading.Event)

    def fetch(self, node: Node) -> None:
        """Fetch new leaves and roots until the end."""
        call = 0
        while not self._ended.is_set():
            call += 1
            with self._recorded(node):
                self.witness.leaf(node, f"{node.name}-{threading.get_ident()}-{call}")
                self.witness.roots(node)
                self.fetched += 1

    def change(self, node: Node) -> None:
        """Change the configuration until the end."""
        while not self._ended.wait(0.05):
            with self._recorded(node):
                reply = node.configure(CSRMaxPerSecond=0, LeafCertTTL=f"{24 + self.changed % 40}h")
                assert reply.status == HTTPStatus.OK, reply.text
                self.changed += 1

    @contextmanager
    def _recorded(self, node: Node) -> Iterator[None]:
        """Record an error, unless the server was down on purpose during the call."""
        was_stopped = node.name in self._stopped
        try:
            yield
        except (OSError, AssertionError) as exc:
            if not (was_stopped or node.name in self._stopped or self._ended.is_set()):
                self.errors.append(f"through {node.name}: {exc!r}")
            self._ended.wait(0.1)

    def more(self, count: int = 10) -> None:
        """Wait until the clients have fetched more leaves."""
        goal = self.fetched + count
        wait_for("more leaves", lambda: True if self.fetched >= goal else None)

    @contextmanager
    def without(self, node: Node) -> Iterator[None]:
        """Ignore errors of this server's clients until it is ready again."""
        self._stopped.add(node.name)
        yield
        self.cluster.wait_ready(node)
        self._stopped.discard(node.name)

    def end(self) -> None:
        self._ended.set()


@contextmanager
def under_load(cluster: Cluster, *, changes: bool = False) -> Iterator[Load]:
    """Run clients at every server; with ``changes``, some of them change the configuration."""
    assert cluster.nodes[0].configure(CSRMaxPerSecond=0).status == HTTPStatus.OK
    load = Load(cluster)
    actions = [load.fetch] * FETCHING_CLIENTS + [load.change] * changes
    threads = [threading.Thread(target=action, args=(node,)) for node in cluster for action in actions]
    for thread in threads:
        thread.start()
    try:
        yield load
    finally:
        load.end()
        for thread in threads:
            thread.join()


def change_ttl(node: Node, hours: int) -> dict[str, Any]:
    """Change the lifetime of leaves and return the shown configuration."""
    reply = node.configure(CSRMaxPerSecond=0, LeafCertTTL=f"{hours}h")
    assert reply.status == HTTPStatus.OK, reply.text
    shown: dict[str, Any] = node.get(CONFIGURATION).json()
    return shown
