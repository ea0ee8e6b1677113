"""The part of ``scripts/soak`` that shows that the memory of a server stays flat, although full garbage collections are rare.

Waves of clients wait at the same three servers through a rotation, and then end in different ways. Their objects have become
old meanwhile, so only a full collection would free a cycle among them.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from itertools import cycle, islice, product
from statistics import median

from scripts.benchmarks.fleet_cluster import full_collections, releases, servers
from scripts.benchmarks.waiters import memory
from tests.testkit.processes.cluster import LOOPBACK, MANAGEMENT, Cluster, Node, free_ports

CLIENTS = 720  # in a wave
GROWTH_MAX = 1.05  # from the second quarter of the waves to the last one; the first quarter fills the caches
_REQUESTS = (
    f"GET /v1/connect/ca/roots?index=1000000 HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {MANAGEMENT}\r\n\r\n",
    f"GET /v1/agent/connect/ca/leaf/web?index=1000000 HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {MANAGEMENT}\r\n\r\n",
    "GET /v1/agent/connect/ca/leaf/web HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: unknown\r\n\r\n",
    f"PUT /v1/connect/ca/sign HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {MANAGEMENT}\r\nContent-Length: 9\r\n\r\n{{",
    "GET /v1/connect/ca/ro",
)

_Entrance = tuple[int, ssl.SSLContext | None]  # a port, and TLS if it needs that


def soak_memory(waves: int, tell: Callable[[str], None]) -> None:
    """Raise AssertionError if a server grows from wave to wave."""
    ports, tls = free_ports(3), ssl._create_unverified_context()  # noqa: S323, SLF001 - our own servers on loopback
    changed = {"http_max_conns_per_client": 0, "http_unauthenticated_per_second": 0}
    with releases(with_former=False, changed=changed) as (release,), servers(release, ports) as cluster:
        entrances: list[_Entrance] = [*((port, tls) for port in ports), *((node.http_port, None) for node in cluster)]
        sizes, collections = list[list[float]](), full_collections(cluster)
        for _ in range(waves):
            sizes.append(asyncio.run(_wave(cluster, entrances)))
        tell(f"{waves * CLIENTS:,} connections; full garbage collections: {full_collections(cluster) - collections}")
        quarter = max(1, waves // 4)
        for node, own in zip(cluster, zip(*sizes, strict=True), strict=True):
            early, late = median(own[-3 * quarter :][:quarter]), median(own[-quarter:])
            tell(f"memory of {node.name}: {early:.1f} MB in the second quarter, {late:.1f} MB in the last")
            if late > GROWTH_MAX * early:
                raise AssertionError(f"{node.name} grows: {' '.join(f'{each:.0f}' for each in own)} MB")


async def _wave(cluster: Cluster, entrances: list[_Entrance]) -> list[float]:
    """Return the memory of each server while the clients of one wave wait."""
    writers = list[asyncio.StreamWriter]()
    for (port, tls), request in islice(cycle(product(entrances, _REQUESTS)), CLIENTS):
        _, writer = await asyncio.open_connection(LOOPBACK, port, ssl=tls)
        writer.write(request.encode())
        writers.append(writer)
    await asyncio.to_thread(_replace_root, cluster.leader())
    sizes = [memory(node) / 1e6 for node in cluster]
    for writer, is_orderly in zip(writers, cycle((True, False)), strict=False):
        writer.close() if is_orderly else writer.transport.abort()
    await asyncio.gather(*(writer.wait_closed() for writer in writers), return_exceptions=True)
    return sizes


def _replace_root(leader: Node) -> None:
    former = leader.get("/v1/connect/ca/roots").json()["ActiveRootID"]
    leader.put("/v1/connect/ca/rotate", token=MANAGEMENT).json()
    leader.put(f"/v1/connect/ca/withdraw?root={former}", token=MANAGEMENT).json()
