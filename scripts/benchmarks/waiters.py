"""Clients that wait for new roots: memory of the server for each, and when a rotation reaches them.

Each sends a blocking query with its own token over HTTPS to the leader of three servers. They connect in crowds, whose
handshakes overlap. Then the root is rotated, and they wait again. Times count from the log line of the leader about the new root.
"""

from __future__ import annotations

import argparse
import json
import resource
import select
import socket
import ssl
import statistics
import tempfile
import threading
import time
from contextlib import ExitStack, closing, suppress
from datetime import datetime
from pathlib import Path

from scripts.benchmarks.commit import processor_seconds
from scripts.benchmarks.flood import request_bytes
from tests.testkit.builders.web_certs import client_context
from tests.testkit.processes.cluster import ACL_SETTINGS, CONFIGURATION, MANAGEMENT, SLOW_POLL, Cluster, Node, wait_for

ROOTS = "/v1/connect/ca/roots"
GAUGE = "caserver.http.blocked_queries"
CROWD = 250  # clients whose handshakes overlap; all must end within the deadline of a new connection
SETTLE = 1.5  # seconds in which a server returns the memory of the handshakes
COMMANDS = 100  # unrelated ones, to measure their cost
RESERVE = 4096  # descriptors for everything else
ROTATED = "CA rotated to new root"
READ_MAX = 1 << 16
ANSWERED_WITHIN = 60.0  # seconds
OTHER_KEY = {"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": 384}}


def memory(node: Node) -> int:
    """Return the resident memory of a server in bytes."""
    assert node.process is not None  # noqa: S101  for mypy
    return int(Path(f"/proc/{node.process.pid}/statm").read_text().split()[1]) * resource.getpagesize()


def processor_time(node: Node) -> float:
    """Return the seconds of processor time that a server has used."""
    assert node.process is not None  # noqa: S101  for mypy
    return processor_seconds([node.process.pid])


def new_tokens(node: Node, count: int) -> list[str]:
    """Create a token for each of that many services."""
    tokens = []
    with closing(node.connection()) as connection:
        for number in range(count):
            body = json.dumps({"ServiceIdentities": [{"ServiceName": f"service-{number}"}]})
            connection.request("PUT", "/v1/acl/token", body, {"X-Consul-Token": MANAGEMENT})
            tokens.append(json.load(connection.getresponse())["SecretID"])
    return tokens


def command_cost(node: Node) -> float:
    """Return the processor time of a server for a command that leaves the roots as they are, in microseconds."""
    began = processor_time(node)
    new_tokens(node, COMMANDS)
    return (processor_time(node) - began) / COMMANDS * 1e6


class Clients:
    """Clients that wait for new roots, each with its own connection and token."""

    def __init__(self, node: Node, tokens: list[str], stack: ExitStack) -> None:
        self._node, self._poll = node, select.epoll()
        self._clients: dict[int, ssl.SSLSocket] = {}
        self._tokens: dict[int, str] = {}
        address, context, index = (node.address, node.http_port), client_context(None), self._index()
        for first in range(0, len(tokens), CROWD):
            crowd = {token: stack.enter_context(_greet(address, context)) for token in tokens[first : first + CROWD]}
            _wait_readable(next(reversed(crowd.values())))  # now the server is in all of these handshakes
            for token, client in crowd.items():
                client.settimeout(ANSWERED_WITHIN)
                client.do_handshake()
                client.setblocking(False)
                self._clients[client.fileno()], self._tokens[client.fileno()] = client, token
                self._ask(client.fileno(), index)
        wait_for("the clients to wait", self._all_wait, poll=SLOW_POLL)

    def wait_again(self) -> None:
        """Send the next blocking query of every client."""
        index = self._index()
        for descriptor in self._clients:
            self._ask(descriptor, index)
        wait_for("the clients to wait again", self._all_wait, poll=SLOW_POLL)

    def _index(self) -> str:
        return self._node.get(ROOTS).headers["x-consul-index"]

    def _ask(self, descriptor: int, index: str) -> None:
        headers = {"X-Consul-Token": self._tokens[descriptor]}
        self._clients[descriptor].sendall(request_bytes("GET", f"{ROOTS}?index={index}&wait=10m", headers, ""))
        self._poll.register(descriptor, select.EPOLLIN)

    def _all_wait(self) -> bool | None:
        if any(self._receive(descriptor) for descriptor, _ in self._poll.poll(0)):
            raise SystemExit("bench: clients were refused; `caserver help configuration` names the limits")
        gauges = self._node.get("/v1/agent/metrics", token=MANAGEMENT).json()["Gauges"]
        return any(gauge["Name"] == GAUGE and gauge["Value"] >= len(self._clients) for gauge in gauges) or None

    def _receive(self, descriptor: int) -> bytes:
        """Return the next part of an answer; empty if only session tickets have arrived."""
        try:
            if data := self._clients[descriptor].recv(READ_MAX):
                return data
        except ssl.SSLWantReadError:
            return b""
        raise SystemExit("bench: the server closed a connection")

    def answer_times(self) -> list[float]:
        """Wait until every client has its whole answer, and return the times (Unix)."""
        received, times = dict.fromkeys(self._clients, b""), list[float]()
        while len(times) < len(received):
            ready = self._poll.poll(ANSWERED_WITHIN)
            if not ready:
                raise SystemExit(f"bench: {len(received) - len(times)} clients have no answer")
            for descriptor, _ in ready:
                if not (data := self._receive(descriptor)):
                    continue
                received[descriptor] += data
                head, _, body = received[descriptor].partition(b"\r\n\r\n")
                if not head.startswith(b"HTTP/1.1 200"):
                    raise SystemExit(f"bench: a client was refused: {head.decode()} {body.decode()}")
                if len(body) == int(head.lower().partition(b"content-length:")[2].split()[0]):
                    times.append(time.time())
                    self._poll.unregister(descriptor)
        return times


def _greet(address: tuple[str, int], context: ssl.SSLContext) -> ssl.SSLSocket:
    """Connect, and send the first message of the handshake."""
    client = context.wrap_socket(socket.create_connection(address), do_handshake_on_connect=False)
    client.setblocking(False)
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return client


def _wait_readable(client: socket.socket) -> None:
    poll = select.poll()
    poll.register(client, select.POLLIN)
    poll.poll(ANSWERED_WITHIN * 1e3)


def rotation_time(node: Node) -> float:
    """Return the time (Unix) at which the leader logged the new root."""
    line = next(line for line in node.log.splitlines() if ROTATED in line)
    return datetime.fromisoformat(line.split()[0]).timestamp()


def measure(count: int) -> dict[str, float]:
    """Start the servers, let the clients wait, and rotate.

    KB for each client; ms to the first, median and last answer; microseconds of the leader's processor time.
    """
    files = count + RESERVE
    if resource.getrlimit(resource.RLIMIT_NOFILE)[0] < files:
        with suppress(ValueError):  # the servers inherit it
            resource.setrlimit(
                resource.RLIMIT_NOFILE, (files, max(files, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
            )
    settings = {"acl": ACL_SETTINGS, "limits": {"http_max_conns_per_client": 0, "http_max_blocked_queries": count}}
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="caserver-bench-")))
        cluster = stack.enter_context(Cluster(directory, settings=settings | {"tls": {"auto": True}}))
        for node in cluster:  # without HTTP, which would get half of the connections
            node.extra, node.tls = ["-http-port=-1", f"-https-port={node.http_port}"], client_context(None)
        cluster.start_ready()
        leader, follower = cluster.leader(), cluster.followers()[0]
        tokens = new_tokens(leader, count)
        found = {"command_alone": command_cost(leader)}
        before, began = memory(leader), processor_time(leader)
        try:
            clients = Clients(leader, tokens, stack)
        except OSError as exc:
            raise SystemExit(f"bench: a new connection was closed ({exc}); is the machine too busy?") from exc
        found["arrive"] = (processor_time(leader) - began) / count * 1e6
        time.sleep(SETTLE)
        found["each"] = (memory(leader) - before) / count / 1e3
        found["command"] = command_cost(leader)
        change = threading.Thread(target=follower.put, args=(CONFIGURATION, OTHER_KEY), kwargs={"token": MANAGEMENT})
        began = processor_time(leader)
        change.start()
        times = clients.answer_times()
        change.join()
        found["wake"] = (processor_time(leader) - began) / count * 1e6
        began = processor_time(leader)
        clients.wait_again()
        found["ask"] = (processor_time(leader) - began) / count * 1e6
        found["again"] = (memory(leader) - before) / count / 1e3
        rotated = rotation_time(leader)
    first, median, last = ((moment - rotated) * 1e3 for moment in (times[0], statistics.median(times), times[-1]))
    return found | {"first": first, "median": median, "last": last}


def run(options: argparse.Namespace) -> None:
    """Measure, and print the results."""
    report = (
        "{clients} clients, {each:.1f} KB each, {again:.1f} KB when they wait again\n"
        "answered after {first:.0f} / {median:.0f} / {last:.0f} ms (first, median, last)\n"
        "us of CPU for each client: {arrive:.0f} to connect and ask, {wake:.0f} to answer, {ask:.0f} to ask again\n"
        "us of CPU for another command: {command:.0f} while they wait, {command_alone:.0f} without them"
    )
    print(report.format(clients=options.clients, **measure(options.clients)))
