"""Services of a mesh that use their identities all the time while the CA rotates and its leaders are killed.

Each service follows its leaf and the trust bundle with blocking queries, as a Connect proxy does. Pairs of services
complete real mutual TLS handshakes with what they hold at that moment. ``tests/fault/soak_test.py`` runs a few rotations
with some services, ``scripts/soak`` all of them with many.
"""

from __future__ import annotations

import asyncio
import json
import random
import ssl
import threading
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from http import HTTPStatus
from typing import Any, Self

import aiohttp

from caserver.pki.certificates import make_root
from tests.testkit.judges.invariants import Witness, check_invariants
from tests.testkit.keys import key_pem, private_key
from tests.testkit.processes.cluster import CONFIGURATION, Cluster, Node, wait_for
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.programs.vault import now
from tests.testkit.traffic.handshake import Proxy, shake

SIGNING_LIMIT = 100  # leaves a second; the services of a lost server request new leaves elsewhere at once
BURST = 2 * SIGNING_LIMIT  # the limiter lets all callers together get two seconds ahead
HANDSHAKES = 100  # a second, if the machine keeps up
KILL_WITHIN = 0.4  # seconds from the request to the kill; a rotation takes 50 to 300 ms
_WINDOW = 5  # seconds over which the signing rate is judged
_RETRY = 0.2  # seconds after a lost connection

Change = tuple[str, str, Mapping[str, Any] | None]  # name, path, body


def changes(vault: Server, trust_domain: str) -> list[Change]:
    """Return the rotations: an own RSA root, Vault, a generated root, another key."""
    day = 24 * 3600
    own = make_root(
        private_key("rsa-2048"),
        trust_domain=trust_domain,
        common_name="Root of the operator",
        serial=4711,
        not_before=datetime.fromtimestamp(now().timestamp() - day, now().tzinfo),
        not_after=datetime.fromtimestamp(now().timestamp() + 3650 * day, now().tzinfo),
    )
    limit = {"CSRMaxPerSecond": SIGNING_LIMIT}
    paths = {"RootPKIPath": unique("soak-root"), "IntermediatePKIPath": unique("soak-intermediate")}
    return [
        (
            "the operator's RSA root",
            CONFIGURATION,
            {"Provider": "consul", "Config": {**limit, "RootCert": own, "PrivateKey": key_pem("rsa-2048")}},
        ),
        (
            "a root in Vault",
            CONFIGURATION,
            {"Provider": "vault", "Config": {**limit, **paths, "Address": vault.address, "Token": vault.token}},
        ),
        ("a generated root", CONFIGURATION, {"Provider": "consul", "Config": limit}),
        ("a new key", "/v1/connect/ca/rotate", None),
    ]


@dataclass(slots=True)
class Service:
    """One service with the identity that it holds now."""

    name: str
    leaf: dict[str, Any] = field(default_factory=dict)
    bundle: str = ""

    @property
    def proxy(self) -> Proxy:
        return Proxy(self.leaf["CertPEM"], self.leaf["PrivateKeyPEM"], self.bundle)

    @property
    def is_ready(self) -> bool:
        return bool(self.leaf and self.bundle)


class Mesh:
    """Runs the services on an event loop in a thread of its own; use it as a context manager."""

    def __init__(self, cluster: Cluster, *, services: int, seed: int, handshakes: int) -> None:
        self.services = [Service(f"service-{number}") for number in range(services)]
        self.failures: list[str] = []
        self.counts: Counter[str] = Counter()
        self.witness = Witness()
        self._nodes = cluster.nodes
        self._interval = 1 / handshakes
        self._chance = random.Random(seed)
        self._down: set[str] = set()  # servers that are killed on purpose
        self._back_at: dict[str, float] = {}  # monotonic; when each of them was ready again
        self._issued: dict[str, float] = {}  # serial number -> beginning of its validity
        self._ended = False
        self._thread = threading.Thread(target=lambda: asyncio.run(self._main()), daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended = True
        self._thread.join()

    @contextmanager
    def without(self, node: Node) -> Iterator[None]:
        """Accept that this server closes its connections."""
        self._down.add(node.name)
        yield
        self._back_at[node.name] = time.monotonic()
        self._down.discard(node.name)

    def all_newer_than(self, index: int) -> bool | None:
        """Return whether every service has a leaf that was issued after ``index``, for ``wait_for``."""
        return all(each.leaf.get("ModifyIndex", 0) > index for each in self.services) or None

    def check(self) -> None:
        """Fail unless every request and handshake succeeded, within the signing limit."""
        assert not self.failures, f"{len(self.failures)} failures: " + "\n".join(self.failures[:20])
        times = sorted(self._issued.values())
        most = max(bisect_left(times, first + _WINDOW) - place for place, first in enumerate(times))
        assert most <= _WINDOW * SIGNING_LIMIT + BURST, f"{most} leaves were signed within {_WINDOW} seconds"

    async def _main(self) -> None:
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:
            followers = [
                asyncio.create_task(self._follow(session, service, path, store))
                for service in self.services
                for path, store in (
                    (f"/v1/agent/connect/ca/leaf/{service.name}", self._store_leaf),
                    ("/v1/agent/connect/ca/roots", self._store_roots),
                )
            ]
            try:
                await self._shake_hands()
            finally:
                for task in followers:
                    task.cancel()
                await asyncio.gather(*followers, return_exceptions=True)
        for task in followers:
            if not task.cancelled() and (error := task.exception()) is not None:
                self.failures.append(repr(error))

    async def _follow(
        self,
        session: aiohttp.ClientSession,
        service: Service,
        path: str,
        store: Callable[[Service, dict[str, Any]], None],
    ) -> None:
        """Read a document, then wait for the next one; ask another server if the connection is lost."""
        while True:
            index = 0  # another server may have another leaf
            node = self._chance.choice([each for each in self._nodes if each.name not in self._down])
            try:
                while True:
                    began = time.monotonic()
                    async with session.get(f"{node.url}{path}?index={index}") as response:
                        text = await response.text()
                    if response.status != HTTPStatus.OK:
                        self._failed(node, began, f"{path}: {response.status} {text}")
                        break
                    self.counts[path.split("/")[5]] += 1
                    index = int(response.headers["X-Consul-Index"])
                    store(service, json.loads(text))
            except (aiohttp.ClientError, OSError) as exc:
                self._failed(node, began, f"{path}: {exc!r}")
            await asyncio.sleep(_RETRY)

    def _failed(self, node: Node, began: float, what: str) -> None:
        """Note a failed request. On a busy machine, this thread may hear of it only after its server is back."""
        if node.name in self._down or began < self._back_at.get(node.name, began):
            self.counts["excused"] += 1
        else:
            self.failures.append(f"through {node.name}: {what}")

    def _store_leaf(self, service: Service, leaf: dict[str, Any]) -> None:
        service.leaf = leaf
        self._issued[leaf["SerialNumber"]] = datetime.fromisoformat(leaf["ValidAfter"]).timestamp()
        self.witness.saw_leaf(leaf)

    def _store_roots(self, service: Service, document: dict[str, Any]) -> None:
        service.bundle = "".join(root["RootCert"] for root in document["Roots"])

    async def _shake_hands(self) -> None:
        while not self._ended:
            began = time.monotonic()
            ready = [each for each in self.services if each.is_ready]
            if ready:
                self._handshake(*self._chance.choices(ready, k=2))
            await asyncio.sleep(max(0.0, began + self._interval - time.monotonic()))

    def _handshake(self, client: Service, server: Service) -> None:
        self.counts["handshakes"] += 1
        try:
            shake(client.proxy, server.proxy)
        except (ssl.SSLError, AssertionError) as exc:
            self.failures.append(f"handshake of {client.name} and {server.name}: {exc!r}")


def soak(
    cluster: Cluster,
    vault: Server,
    *,
    services: int,
    seed: int,
    rotations: int | None = None,
    handshakes: int = HANDSHAKES,
    tell: Callable[[str], None] = lambda _: None,
) -> None:
    """Rotate, kill the leader during each rotation, and check that no service noticed anything."""
    chance = random.Random(seed)
    through = cluster.nodes[0]
    assert through.configure(CSRMaxPerSecond=SIGNING_LIMIT).status == HTTPStatus.OK
    trust_domain = through.get("/v1/connect/ca/roots").json()["TrustDomain"]
    with Mesh(cluster, services=services, seed=seed, handshakes=handshakes) as mesh:
        wait_for("the first leaves", lambda: mesh.all_newer_than(0))
        for name, path, body in changes(vault, trust_domain)[:rotations]:
            began = time.monotonic()
            index = _rotate(cluster, mesh, path, body, kill_after=chance.uniform(0.0, KILL_WITHIN))
            wait_for("new leaves", partial(mesh.all_newer_than, index))
            tell(f"{name}: every service has moved after {time.monotonic() - began:.0f} s; {dict(mesh.counts)}")
            mesh.check()
    mesh.check()
    check_invariants(cluster, mesh.witness)


def _rotate(cluster: Cluster, mesh: Mesh, path: str, body: Mapping[str, Any] | None, *, kill_after: float) -> int:
    """Change the root while the leader is killed; return the index from which leaves have the new root."""
    leader, through = cluster.leader(), cluster.followers()[0]
    before = through.get("/v1/connect/ca/roots").json()["ActiveRootID"]
    with mesh.without(leader):
        with ThreadPoolExecutor(1) as background:
            change = background.submit(through.put, path, body)
            time.sleep(kill_after)  # a random moment of the rotation, no event
            cluster.kill(leader)
            change.result()
        cluster.restart(leader)
        cluster.wait_ready()

    def rotated() -> int | None:
        reply = through.get("/v1/connect/ca/roots?consistent")
        if reply.json()["ActiveRootID"] != before:
            return int(reply.headers["x-consul-index"])
        through.put(path, body)  # the kill came before the change was announced
        return None

    return wait_for("the rotation", rotated)
