"""Idle clients that open as many connections as they can."""

from __future__ import annotations

import http.client
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.testkit.processes.cluster import LOOPBACK, Cluster, Node
from tests.testkit.waiting import HANG_LIMIT

LIMIT = 256  # descriptors of the server


def hold(stack: ExitStack, node: Node, count: int, source: int) -> None:
    for _ in range(count):
        connection = stack.enter_context(socket.socket())
        connection.settimeout(HANG_LIMIT)
        connection.bind((f"127.0.0.{source}", 0))
        connection.connect((LOOPBACK, node.http_port))


def test_idle_connections_leave_descriptors_for_the_server_and_other_clients(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, ("n1",))
    (node,) = cluster
    node.prefix = ["prlimit", f"--nofile=100:{LIMIT}"]  # the soft limit is even lower; the server raises it
    with cluster.start_ready(), ExitStack() as stack:
        assert node.process is not None
        early = http.client.HTTPConnection(LOOPBACK, node.http_port, timeout=HANG_LIMIT)
        stack.callback(early.close)
        early.request("GET", "/v1/status/live")
        early.getresponse().read()

        for source in (2, 3, 4):
            hold(stack, node, 150, source)
        late = node.try_get("/v1/status/live")
        statuses = []
        for number in range(20):
            early.request("GET", f"/v1/agent/connect/ca/leaf/s{number}")
            response = early.getresponse()
            response.read()
            statuses.append(response.status)
        held = len(list(Path(f"/proc/{node.process.pid}/fd").iterdir()))

        assert late is not None
        assert late.status == http.client.OK
        assert statuses == [http.client.OK] * 20
        assert LIMIT // 2 < held < LIMIT * 3 // 4
        assert node.log.count("closed a connection to accept another one") == 1
        assert "Traceback" not in node.log

        stack.close()
        cluster.wait_ready()
        assert cluster.stop(node) == 0


@pytest.mark.parametrize(
    ("waiting", "files", "warning"),
    [
        (5000, 2000, ""),
        (50_000, 2000, "1000 connections: restart the server with at least 58192 open files"),
        (9000, 14_000, "9904 connections: restart the server with at least 17192 open files"),
        (9000, 17_192, ""),
    ],
)
def test_a_server_names_the_files_that_a_larger_fleet_needs(tmp_path: Path, waiting, files, warning) -> None:
    cluster = Cluster(tmp_path, ("n1",), settings={"limits": {"http_max_blocked_queries": waiting}})
    (node,) = cluster
    node.prefix = ["prlimit", f"--nofile={files}"]
    with cluster.start_ready():
        assert ("a listener takes only" in node.log) == bool(warning)
        assert warning in node.log
