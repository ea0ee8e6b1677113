"""Restarts real servers with other cluster secrets, one after the other and under load."""

from __future__ import annotations

import http.client
import json
import threading
import time
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise

from tests.testkit.processes.cluster import Cluster, Node, wait_for

BETWEEN = 0.02  # seconds between two requests of a client


def list_secrets(node: Node, *secrets: str) -> None:
    config = json.loads(node.config_file.read_text())
    node.config_file.write_text(json.dumps({**config, "cluster_secret": list(secrets)}))


@dataclass
class Load:
    """Clients that fetch leaves of new services from the servers that should be up."""

    cluster: Cluster
    away: set[str] = field(default_factory=set)
    done: list[float] = field(default_factory=list)  # instants of successes
    failed: list[str] = field(default_factory=list)
    slowest: float = 0.0
    stopping: threading.Event = field(default_factory=threading.Event)

    def run(self, client: int) -> None:
        number = 0
        while not self.stopping.wait(BETWEEN):
            number += 1
            node = next(
                each for each in self.cluster.nodes[number % 3 :] + self.cluster.nodes if each.name not in self.away
            )
            began = time.monotonic()
            try:
                reply = node.get(f"/v1/agent/connect/ca/leaf/load-{client}-{number}")
            except OSError as exc:
                if node.name not in self.away:
                    self.failed.append(f"{node.name}: {exc!r}")
                continue
            if reply.status == http.client.OK:
                self.done.append(time.monotonic())
                self.slowest = max(self.slowest, time.monotonic() - began)
            elif node.name not in self.away:
                self.failed.append(f"{node.name}: {reply.status} {reply.text}")

    @property
    def longest_pause(self) -> float:
        instants = sorted(self.done)
        return max(after - before for before, after in pairwise(instants))


def roll(cluster: Cluster, load: Load, *secrets: str) -> None:
    """Restart all servers with a new list of secrets, one at a time."""
    for node in cluster:
        list_secrets(node, *secrets)
        load.away.add(node.name)
        assert cluster.stop(node) == 0
        cluster.restart(node)
        cluster.wait_ready(node)
        wait_for(f"{node.name} to vote", partial(_is_healthy, node))
        load.away.discard(node.name)


def _is_healthy(node: Node) -> bool | None:
    ready = node.try_get("/v1/status/ready")
    if ready is None or ready.status != http.client.OK:
        return None
    return True if ready.json()["Degraded"] == [] else None
