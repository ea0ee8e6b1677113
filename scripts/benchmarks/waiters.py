"""Clients that wait for new roots: memory of the server for each, and when a rotation reaches them.

All of them send a blocking query to the leader of three servers with ACLs. Then the root is rotated. Times count from the log
line of the leader about the new root.
"""

from __future__ import annotations

import argparse
import http.client
import json
import resource
import select
import socket
import statistics
import tempfile
import threading
import time
from contextlib import ExitStack, suppress
from datetime import datetime
from pathlib import Path

from scripts.benchmarks.flood import request_bytes
from tests.testkit.cluster import ACL_SETTINGS, CONFIGURATION, MANAGEMENT, Cluster, Node, wait_for

ROOTS = "/v1/connect/ca/roots"
TOKEN = {"X-Consul-Token": MANAGEMENT}
GAUGE = "caserver.http.blocked_queries"
DESCRIPTORS_PER_CLIENT = 2  # a server gives half of its files to clients
RESERVE = 4096  # descriptors for everything else
ROTATED = "CA rotated to new root"
READ_MAX = 1 << 16
ANSWERED_WITHIN = 60.0  # seconds
OTHER_KEY = {"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": 384}}


def memory(node: Node) -> int:
    """Return the resident memory of a server in bytes."""
    assert node.process is not None  # noqa: S101  for mypy
    return int(Path(f"/proc/{node.process.pid}/statm").read_text().split()[1]) * resource.getpagesize()


class Clients:
    """Clients that wait for the answer to one request each."""

    def __init__(self, node: Node, count: int, stack: ExitStack) -> None:
        index = node.get(ROOTS).headers["x-consul-index"]
        request = request_bytes("GET", f"{ROOTS}?index={index}&wait=10m", TOKEN, "")
        address = (node.address, node.http_port)
        sockets = [stack.enter_context(socket.create_connection(address)) for _ in range(count)]
        self._clients = {client.fileno(): client for client in sockets}
        self._poll = select.epoll()
        for client in sockets[1:]:
            client.sendall(request)
            self._poll.register(client, select.EPOLLIN)
        # Every place may be taken, so the first client asks for the others before it waits.
        self._first = http.client.HTTPConnection(*address)
        self._first.sock = sockets[0]
        wait_for("the clients to wait", lambda: self._waiting() >= count - 1 or None)
        sockets[0].sendall(request)
        self._poll.register(sockets[0], select.EPOLLIN)

    def _waiting(self) -> int:
        """Return how many blocking queries wait on the server."""
        if refused := self._poll.poll(0):
            raise SystemExit(f"bench: {len(refused)} clients refused; `caserver help configuration` names the limits")
        self._first.request("GET", "/v1/agent/metrics", headers=TOKEN)
        gauges = json.load(self._first.getresponse())["Gauges"]
        return next((int(gauge["Value"]) for gauge in gauges if gauge["Name"] == GAUGE), 0)

    def answer_times(self) -> list[float]:
        """Wait until every client has its whole answer, and return the times (Unix)."""
        received, times = dict.fromkeys(self._clients, b""), list[float]()
        while len(times) < len(received):
            ready = self._poll.poll(ANSWERED_WITHIN)
            if not ready:
                raise SystemExit(f"bench: {len(received) - len(times)} clients have no answer")
            for descriptor, _ in ready:
                data = self._clients[descriptor].recv(READ_MAX)
                received[descriptor] += data
                head, _, body = received[descriptor].partition(b"\r\n\r\n")
                if not data or not head.startswith(b"HTTP/1.1 200"):
                    raise SystemExit(f"bench: a client was refused: {head.decode()} {body.decode()}")
                if len(body) == int(head.lower().partition(b"content-length:")[2].split()[0]):
                    times.append(time.time())
                    self._poll.unregister(descriptor)
        return times


def rotation_time(node: Node) -> float:
    """Return the time (Unix) at which the leader logged the new root."""
    line = next(line for line in node.log.splitlines() if ROTATED in line)
    return datetime.fromisoformat(line.split()[0]).timestamp()


def measure(count: int) -> dict[str, float]:
    """Start the servers, let the clients wait, and rotate. KB for each client; ms to the first, median and last answer."""
    files = count * DESCRIPTORS_PER_CLIENT + RESERVE
    if resource.getrlimit(resource.RLIMIT_NOFILE)[1] < files:
        with suppress(ValueError):  # the servers inherit it
            resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    settings = {"acl": ACL_SETTINGS, "limits": {"http_max_conns_per_client": 0, "http_max_blocked_queries": count}}
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="caserver-bench-")))
        cluster = stack.enter_context(Cluster(directory, settings=settings)).start_ready()
        leader, follower = cluster.leader(), cluster.followers()[0]
        before = memory(leader)
        clients = Clients(leader, count, stack)
        each = (memory(leader) - before) / count
        change = threading.Thread(target=follower.put, args=(CONFIGURATION, OTHER_KEY), kwargs={"token": MANAGEMENT})
        change.start()
        times = clients.answer_times()
        change.join()
        rotated = rotation_time(leader)
    first, median, last = ((moment - rotated) * 1e3 for moment in (times[0], statistics.median(times), times[-1]))
    return {"each": each / 1e3, "first": first, "median": median, "last": last}


def run(options: argparse.Namespace) -> None:
    """Measure, and print the results."""
    found = measure(options.clients)
    print(
        f"{options.clients} clients, {found['each']:.1f} KB each; answered after "
        f"{found['first']:.0f} / {found['median']:.0f} / {found['last']:.0f} ms (first, median, last)"
    )
