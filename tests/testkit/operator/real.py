"""A place for the operator: three server processes, on the real clock."""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from pathlib import Path

from tests.testkit.operator.obeying import Printed
from tests.testkit.operator.terminal import typed
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, Node, free_ports, give_back, wait_for

ROOTS = "/v1/connect/ca/roots?stale"


class Real:
    """Honest calls need the first root, so they break if a server hands out a trust bundle without it."""

    patience = 3.0

    def __init__(self, cluster: Cluster, terminal: Node) -> None:
        self.cluster = cluster
        self.terminal = terminal  # the server that commands ask
        self._root = terminal.get(ROOTS).json()["ActiveRootID"]

    async def type(self, words: list[str]) -> Printed:
        environ = {"CONSUL_HTTP_ADDR": self.terminal.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}
        return await asyncio.to_thread(typed, words, environ)

    async def wait(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def broken_calls(self) -> set[str]:
        replies = {node.name: node.try_get(ROOTS) for node in self.cluster.answering}
        bundles = {
            name: reply.json()["Roots"] for name, reply in replies.items() if reply and reply.status == HTTPStatus.OK
        }
        return {f"hosts of {name}" for name, roots in bundles.items() if roots and self._root not in str(roots)}

    def start(self, *nodes: Node) -> None:
        """Start those that do not run, and return when each one listens or has ended, like ``systemctl start``."""
        for node in nodes:
            if not node.running:
                self.cluster.start(node)
        for node in nodes:
            wait_for(f"{node.name} to start", partial(_has_started, node))

    def restart(self, node: Node) -> None:
        self.cluster.kill(node)
        self.start(node)

    def lose(self, *nodes: Node) -> None:
        """Kill servers, and delete their data and backups."""
        for node in nodes:
            self.cluster.kill(node)
        for node in nodes:
            node.wipe()
            shutil.rmtree(_backups(node), ignore_errors=True)


def _has_started(node: Node) -> object:
    return not node.running or node.try_get("/v1/status/live")


def _backups(node: Node) -> Path:
    return node.directory / f"{node.name}-backups"


@contextmanager
def real(directory: Path, **settings: object) -> Iterator[Real]:
    """Start a cluster that is fit for production. Commands ask a follower."""
    ports = free_ports(3)
    try:
        settings = {"acl": ACL_SETTINGS, "tls": {"auto": True}, **settings}
        with Cluster(directory, ("ca1", "ca2", "ca3"), settings=settings) as cluster:
            for node, port in zip(cluster, ports, strict=True):
                config = json.loads(node.config_file.read_text())
                config["ports"]["https"] = port
                node.config_file.write_text(json.dumps(config | {"snapshot": {"dir": str(_backups(node))}}))
            cluster.start_ready().wait_applied()
            yield Real(cluster, cluster.followers()[0])
    finally:
        give_back(ports)
