"""Servers that stop although a disk hangs or a client does not finish its request."""

from __future__ import annotations

import http.client
import signal
import socket
import time
from contextlib import suppress
from pathlib import Path

from tests.testkit.processes.bad_disk import HANGS, control_disks, control_file
from tests.testkit.processes.cluster import CONFIGURATION, ENDS_WITHIN, LOOPBACK, Cluster, Node, wait_for


def hang(node: Node) -> None:
    control_file(node).write_text(HANGS)
    with suppress(OSError):
        node.put(CONFIGURATION, {"Provider": "consul", "Config": {"LeafCertTTL": "48h"}}, timeout=1)


def not_ready(node: Node) -> str | None:
    reply = node.try_get("/v1/status/ready")
    return reply.text if reply is not None and reply.status == http.client.SERVICE_UNAVAILABLE else None


def terminate(node: Node) -> None:
    assert node.process is not None
    node.process.send_signal(signal.SIGTERM)


def test_a_server_with_a_hanging_disk_is_not_ready_and_stops(tmp_path: Path) -> None:
    one, two = Cluster(tmp_path / "one", ("n1",)), Cluster(tmp_path / "two", ("n2",))
    control_disks((*one, *two))
    with one.start_ready(), two.start_ready():
        (once,), (twice,) = one, two
        for node in (once, twice):
            hang(node)
        said = wait_for("a server that is not ready", lambda: not_ready(once))
        for node in (once, twice):
            assert node.process is not None
            terminate(node)
        started = time.monotonic()
        wait_for("the effect of the first signal", lambda: True if "stopping" in twice.log else None)
        terminate(twice)
        assert twice.process is not None
        assert twice.process.wait(timeout=ENDS_WITHIN) == 1
        assert once.process is not None
        assert once.process.wait(timeout=ENDS_WITHIN) == 1

        assert "LogStalled" in said
        assert "the disk of data_dir hangs" in said
        assert time.monotonic() - started > 5
        assert "a second signal: the agent ends at once" in twice.log
        assert "the log did not stop within 10 s" in once.log
        assert "Traceback" not in once.log + twice.log


def test_a_stopping_leader_transfers_leadership_before_it_waits_for_requests(tmp_path: Path) -> None:
    with Cluster(tmp_path).start_ready() as cluster:
        leader = cluster.leader()
        other = cluster.followers()[0]
        with socket.create_connection((LOOPBACK, leader.http_port), timeout=ENDS_WITHIN) as unfinished:
            unfinished.sendall(
                b"PUT /v1/connect/ca/sign HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n"
            )
            assert unfinished.recv(100).startswith(b"HTTP/1.1 100"), "the request is in progress"
            terminate(leader)
            wait_for(
                "another leader",
                lambda: True if other.get("/v1/status/leader").json() not in {"", leader.server_address} else None,
            )
            unfinished.sendall(b"ab")  # within the time that requests in progress are given
            answer = unfinished.recv(100)
        assert leader.process is not None

        assert leader.process.wait(timeout=ENDS_WITHIN) == 0
        assert answer.startswith(b"HTTP/1.1 400")
