"""Latencies of an authorized caller, first without load, then during each kind of flood.

Three servers with ACLs. The caller asks the leader for new and cached leaves at a low, steady rate. The flood comes from
other addresses and from a process of low priority. The ratio of the medians should stay below 3.

The columns "200", "429" and "other" count the caller's answers; "other" includes requests without an answer. "sent" counts
the requests of the flood, or its connections if they are idle.
"""

from __future__ import annotations

import argparse
import asyncio
import ctypes
import json
import math
import multiprocessing
import os
import resource
import statistics
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import ec

from caserver.pki.csr import make_csr
from caserver.pki.spiffe import ServiceID
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, Node, wait_for

DESCRIPTORS = 4096  # of each process; a server takes half as many connections
PER_ADDRESS = 200  # limits.http_max_conns_per_client
ADDRESSES = ("::1", *(f"127.0.0.{number}" for number in range(2, 14)))  # the caller has 127.0.0.1
CALLS_PER_SECOND = 5.0  # in each row; the new leaves of all rows stay far below CSRMaxPerSecond
TIMEOUT = 3.0  # seconds that the caller waits for an answer
START_TIMEOUT = 20.0  # seconds until every connection of a flood has sent something
OK, RATE_LIMITED, NO_ANSWER = 200, 429, 0
SIGN = "/v1/connect/ca/sign"


def request_bytes(method: str, path: str, headers: dict[str, str], body: str) -> bytes:
    """Return an HTTP/1.1 request."""
    lines = {"Host": "localhost", "Content-Length": str(len(body)), **headers}
    return (
        f"{method} {path} HTTP/1.1\r\n" + "".join(f"{a}: {b}\r\n" for a, b in lines.items()) + "\r\n" + body
    ).encode()


class Connection:
    """An HTTP connection for one request after another."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    @classmethod
    async def open(cls, port: int, source: str | None = None) -> Connection:
        """Connect to a port of this machine, from the address ``source``."""
        local = None if source is None else (source, 0)
        host = "::1" if source == "::1" else "127.0.0.1"
        return cls(*await asyncio.open_connection(host, port, local_addr=local))

    def close(self) -> None:
        """Close the connection without waiting for an answer."""
        self._writer.transport.abort()

    async def ask(self, request: bytes) -> int:
        """Send a request and return the status of the answer."""
        self._writer.write(request)
        head = await self._reader.readuntil(b"\r\n\r\n")
        length = int(head.lower().partition(b"content-length:")[2].partition(b"\r\n")[0] or 0)
        await self._reader.readexactly(length)
        return int(head[9:12])


@dataclass(frozen=True, slots=True)
class Client:
    """A client with a token for one service."""

    port: int
    trust_domain: str
    service: str
    token: str

    def request(self, method: str, path: str, body: str = "") -> bytes:
        """Return a request with the token."""
        return request_bytes(method, path, {"X-Consul-Token": self.token}, body)

    def csr(self, service: str) -> str:
        """Return a CSR with a new key."""
        return make_csr(ec.generate_private_key(ec.SECP256R1()), ServiceID(self.trust_domain, "dc1", service).uri)


# The floods


@dataclass(frozen=True, slots=True)
class Flood:
    """Connections that send a request, and the next one ``pause`` seconds after its answer."""

    requests: Sequence[bytes]  # the connections take them in turn
    connections: int
    pause: float = 0.0
    addresses: Sequence[str] = ("127.0.0.2",)


def invalid_json(_: Client) -> Flood:
    """Bodies of the maximum size: an array without an end, and one with a wrong last character."""
    requests = []
    for path, size in (("/v1/connect/ca/configuration", 64 << 10), ("/v1/acl/token", 512 << 10)):
        numbers = "[" + "1," * (size // 2 - 1)
        requests += [request_bytes("PUT", path, {}, body) for body in (numbers, numbers[:-1] + "}")]
    return Flood(requests, connections=16)


def foreign_csrs(greedy: Client) -> Flood:
    """Lists of 100 CSRs for services that the token does not cover."""
    csrs = [greedy.csr(f"other-{number}") for number in range(100)]
    return Flood([greedy.request("PUT", SIGN, json.dumps({"CSRs": csrs}))], connections=8)


def many_leaves(greedy: Client) -> Flood:
    """500 new leaves a second for the token's own service: ten times the default of CSRMaxPerSecond."""
    return Flood([greedy.request("PUT", SIGN, greedy.csr(greedy.service))], connections=200, pause=0.4)


def idle_connections(_: Client) -> Flood:
    """More connections than the server accepts; none sends anything."""
    return Flood([b""], connections=PER_ADDRESS * len(ADDRESSES), pause=1.0, addresses=ADDRESSES)


FLOODS = {"json": invalid_json, "csrs": foreign_csrs, "rate": many_leaves, "idle": idle_connections}


async def send(flood: Flood, port: int, sent: ctypes.c_ulong) -> None:
    """Keep every connection of the flood busy, replace closed ones, and count the requests."""
    parent = os.getppid()

    async def repeat(number: int) -> None:
        request = flood.requests[number % len(flood.requests)]
        address = flood.addresses[number % len(flood.addresses)]
        while os.getppid() == parent:  # the flood ends if the benchmark was killed
            with suppress(OSError, EOFError), closing(await Connection.open(port, address)) as connection:
                while True:
                    sent.value += 1
                    await connection.ask(request)
                    await asyncio.sleep(flood.pause)
            await asyncio.sleep(flood.pause)

    await asyncio.gather(*map(repeat, range(flood.connections)))


def run_flood(flood: Flood, port: int, sent: ctypes.c_ulong) -> None:
    """Body of the flood's process."""
    os.nice(10)
    asyncio.run(send(flood, port, sent))


@contextmanager
def flooding(flood: Flood, port: int, sent: ctypes.c_ulong) -> Iterator[None]:
    """Flood the server from another process until the block ends."""
    process = multiprocessing.get_context("spawn").Process(target=run_flood, args=(flood, port, sent), daemon=True)
    process.start()
    try:
        wait_for("the flood to begin", lambda: sent.value >= flood.connections or None, within=START_TIMEOUT)
        yield
    finally:
        process.kill()
        process.join()


# The authorised caller


@dataclass(frozen=True, slots=True)
class Answers:
    """Latencies in seconds of the requests that were answered with 200, and the status of all others."""

    latencies: list[float] = field(default_factory=list)
    failures: list[int] = field(default_factory=list)

    def quantile(self, percent: int) -> float:
        """Milliseconds; infinite if fewer than two requests were answered."""
        if len(self.latencies) < 2:  # noqa: PLR2004  what quantiles() needs
            return math.inf
        return statistics.quantiles(self.latencies, n=100, method="inclusive")[percent - 1] * 1e3


async def call(port: int, request: bytes, seconds: float, connection: Connection | None) -> Answers:
    """Send a request at regular times, over a new connection each time if none is given.

    Latencies count from the time at which the request was due, so that no stall is hidden.
    """
    answers, reconnect = Answers(), connection is None
    due = time.perf_counter()
    end = due + seconds
    while (now := time.perf_counter()) < end:
        await asyncio.sleep(due - now)
        try:
            async with asyncio.timeout(TIMEOUT):
                connection = connection or await Connection.open(port)
                status = await connection.ask(request)
        except OSError, EOFError:
            status = NO_ANSWER
        if status == OK:
            answers.latencies.append(time.perf_counter() - due)
        else:
            answers.failures.append(status)
        if connection is not None and (reconnect or status != OK):
            connection.close()
            connection = None
        due += 1 / CALLS_PER_SECOND
    if connection is not None:
        connection.close()
    return answers


async def measure(web: Client, seconds: float, flood: AbstractContextManager[object]) -> dict[str, Answers]:
    """Measure all rows at the same time. Permanent connections are opened before the flood begins."""
    requests = {
        "new leaf": web.request("PUT", SIGN, web.csr(web.service)),
        "cached leaf": web.request("GET", f"/v1/agent/connect/ca/leaf/{web.service}"),
    }
    kept = {name: await Connection.open(web.port) for name in requests}
    for name, connection in kept.items():
        await connection.ask(requests[name])
    with flood:
        async with asyncio.TaskGroup() as group:
            calls = {
                f"{name}, {how}": group.create_task(call(web.port, request, seconds, connection))
                for name, request in requests.items()
                for how, connection in (("same connection", kept[name]), ("new connection", None))
            }
    return {row: task.result() for row, task in calls.items()}


# The table


def print_rows(
    kind: str, quiet: Mapping[str, Answers], during: Mapping[str, Answers], *, sent: int, logged: int
) -> None:
    """Print the rows of one flood."""
    for row, flooded in during.items():
        alone, p50, alone_99, p99 = (each.quantile(part) for part in (50, 99) for each in (quiet[row], flooded))
        limited = flooded.failures.count(RATE_LIMITED)
        print(
            f"{kind:<6}{row:<30}{alone:>9.1f}{p50:>9.1f}{p50 / alone:>8.1f}{alone_99:>9.1f}{p99:>9.1f}"
            f"{len(flooded.latencies):>6}{limited:>6}"
            f"{len(flooded.failures) - limited:>7}{sent:>8}{logged / 1024:>8.0f}",
            flush=True,
        )


def new_client(leader: Node, service: str) -> Client:
    """Create a token for the service."""
    identity = {"ServiceIdentities": [{"ServiceName": service}]}
    token = leader.put("/v1/acl/token", identity, token=MANAGEMENT).json()["SecretID"]
    return Client(leader.http_port, leader.get("/v1/connect/ca/roots").json()["TrustDomain"], service, token)


def log_size(cluster: Cluster) -> int:
    """Return the size of all log files."""
    return sum(node.log_file.stat().st_size for node in cluster)


def run(options: argparse.Namespace) -> None:
    """Measure without load, then during each kind of flood."""
    seconds = options.seconds
    resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTORS, DESCRIPTORS))  # the servers and the flood inherit it
    settings = {"acl": ACL_SETTINGS, "client_addr": "localhost"}  # 127.0.0.1 and, if there is one, ::1
    with (
        tempfile.TemporaryDirectory(prefix="caserver-bench-") as temporary,
        Cluster(Path(temporary), settings=settings).start_ready() as cluster,
    ):
        web, greedy = (new_client(cluster.leader(), service) for service in ("web", "greedy"))
        quiet = asyncio.run(measure(web, seconds, nullcontext()))
        print(
            f"{'flood':<6}{'caller':<30}{'p50 ms':>9}{'flooded':>9}{'ratio':>8}{'p99 ms':>9}{'flooded':>9}"
            f"{'200':>6}{'429':>6}{'other':>7}{'sent':>8}{'log KB':>8}",
            flush=True,
        )
        for kind in options.kind or FLOODS:
            cluster.wait_ready()
            port, before, sent = cluster.leader().http_port, log_size(cluster), multiprocessing.RawValue(ctypes.c_ulong)
            flood = flooding(FLOODS[kind](greedy), port, sent)
            during = asyncio.run(measure(replace(web, port=port), seconds, flood))
            print_rows(kind, quiet, during, sent=sent.value, logged=log_size(cluster) - before)
