"""Clients for ``scripts/torture`` and for changes of servers: they change and read the configuration and request leaves.

They run on an event loop in a thread of their own and record every answer. The faults are caused in the main thread.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from typing import Any, Self

import aiohttp

from caserver.pki.csr import make_csr
from caserver.pki.spiffe import ServiceID
from caserver.server.node.overload import FULL
from tests.testkit.judges.history import FOREVER, Kind, Operation
from tests.testkit.judges.invariants import Witness
from tests.testkit.keys import private_key
from tests.testkit.processes.cluster import CONFIGURATION, Node

CALL_TIMEOUT = 20.0  # seconds
TICK = 0.01  # seconds between two looks at the servers and at the rate
SERVICES = 40
# New leaves at one server. On a slow machine, more would pile up until the server rightly refuses leaves or connections.
WAITING_MAX = FULL // 2
ROTATIONS = 6  # in one run
KEY_BITS = (256, 384)  # of the root key; another size rotates
FIRST_TTL = 72 * 3600  # seconds; every write sets another one
CONNECT = {"ca_config": {"csr_max_per_second": 0, "leaf_cert_ttl": f"{FIRST_TTL}s"}}  # of a cluster for these clients
UNKNOWN = "outcome unknown"
CERTIFICATES_MAX = 80_000  # the ledger keeps 100,000 rows, and all certificates must still be there at the end
WITNESSED = 0.02  # share of the leaves that are verified against every served bundle


@dataclass(frozen=True, slots=True)
class Error:
    """A call that did not succeed."""

    call: str
    reason: str
    excused: bool  # its server was disturbed


@dataclass(frozen=True, slots=True)
class Timed:
    """A new leaf from an undisturbed server, in monotonic seconds."""

    began: float
    ended: float


@dataclass(slots=True)
class Disturbance:
    """A fault at one server."""

    url: str
    ended: float = FOREVER


@dataclass(slots=True)
class Records:
    """All answers to the clients."""

    history: list[Operation] = field(default_factory=list)  # writes and consistent reads
    default_reads: list[Operation] = field(default_factory=list)
    leaves: list[dict[str, Any]] = field(default_factory=list)
    timed: list[Timed] = field(default_factory=list)
    errors: list[Error] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)
    calls: Counter[str] = field(default_factory=Counter)


@dataclass(frozen=True, slots=True)
class Answer:
    """An HTTP response."""

    status: int
    text: str
    index: int  # X-Consul-Index


class TortureLoad:
    """Runs the clients; use it as a context manager."""

    def __init__(
        self, nodes: Sequence[Node], *, seed: int, pause: float, rate: float = 0.0, rotations: int = ROTATIONS
    ) -> None:
        """``rate``: so many further leaves of new services are requested each second, unless ``WAITING_MAX`` of them wait."""
        self.records, self.witness = Records(), Witness()
        trust_domain = nodes[0].get("/v1/connect/ca/roots").json()["TrustDomain"]
        self.chance = random.Random(seed)
        self.nodes = tuple(nodes)  # the servers that clients use; another thread may replace it
        self._rate = rate
        self._pause = pause  # mean seconds between two calls of one client
        self._rotations_left, self._key_size = rotations, 0
        self._csrs = [
            make_csr(private_key("ec-256"), ServiceID(trust_domain, "dc1", f"tortured-{number}").uri)
            for number in range(SERVICES)
        ]
        self._numbers = itertools.count(1)
        self._disturbances: list[Disturbance] = []
        self._loop = asyncio.new_event_loop()
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._loop.run_until_complete, args=(self._main(),), daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    def end(self) -> None:
        """Stop the clients after their current calls."""
        self._ended.set()
        self._thread.join()
        self._loop.close()

    @contextmanager
    def disturbed(self, nodes: Sequence[Node]) -> Iterator[None]:
        """Excuse errors of these servers until the end of the block."""
        begun = [Disturbance(node.url) for node in nodes]
        self._disturbances.extend(begun)
        try:
            yield
        finally:
            for each in begun:
                each.ended = time.monotonic()

    def use(self, node: Node) -> None:
        """Send requests to one more server."""
        self.nodes = (*self.nodes, node)

    @contextmanager
    def leaving(self, node: Node) -> Iterator[None]:
        """Excuse the errors of a server, and use it until the end of the block: its answers must still be true."""
        self._disturbances.append(Disturbance(node.url))
        yield
        self.nodes = tuple(each for each in self.nodes if each is not node)

    def write_through(self, node: Node) -> float | None:
        """Change the configuration through ``node`` and return the seconds; None after an error."""
        began = time.monotonic()
        done = asyncio.run_coroutine_threadsafe(self._write_once(node), self._loop).result()
        return time.monotonic() - began if done else None

    async def _write_once(self, node: Node) -> bool:
        async with _session() as session:
            return await _Client(self, node, session).write(None)

    async def _main(self) -> None:
        async with _session() as session, asyncio.TaskGroup() as clients:
            known: dict[str, _Client] = {}  # by URL: a name may be used again
            began, requested = time.monotonic(), 0
            while not self._ended.is_set():
                nodes = self.nodes
                for node in nodes:
                    if node.url not in known:
                        client = known[node.url] = _Client(self, node, session)
                        for step in (client.configure, client.read, client.read_roots, client.sign, client.sign):
                            clients.create_task(self._repeat(node, step))
                due = int((time.monotonic() - began) * self._rate)
                for number in range(requested, due):
                    clients.create_task(known[nodes[number % len(nodes)].url].new_leaf(f"new-{number}"))
                requested = due
                await asyncio.sleep(TICK)

    async def _repeat(self, node: Node, step: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        while not self._ended.is_set() and any(node is each for each in self.nodes):
            await step()
            await asyncio.sleep(self.chance.uniform(0, 2 * self._pause))

    def next_config(self) -> dict[str, Any]:
        """Return a configuration with a new LeafCertTTL, and sometimes another key size, which rotates the root."""
        if self._rotations_left and self.chance.random() < 0.01:
            self._rotations_left -= 1
            self._key_size ^= 1
        bits = KEY_BITS[self._key_size]
        ttl = f"{FIRST_TTL + next(self._numbers)}s"
        return {"CSRMaxPerSecond": 0, "LeafCertTTL": ttl, "PrivateKeyType": "ec", "PrivateKeyBits": bits}

    def csr(self) -> str:
        return self.chance.choice(self._csrs)

    def fail(self, node: Node, call: str, reason: str, began: float) -> None:
        """Record an error. It is excused if the server was disturbed at any time during the call."""
        self.records.errors.append(Error(f"{call} at {node.name}", reason[:160], self.is_excused(node, began)))

    def is_excused(self, node: Node, began: float) -> bool:
        """Whether the server was disturbed at any time since ``began``."""
        return any(each.url == node.url and each.ended >= began for each in self._disturbances)


def _session() -> aiohttp.ClientSession:
    session = aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=0), timeout=aiohttp.ClientTimeout(total=CALL_TIMEOUT)
    )
    session._retry_connection = False  # a write that is silently sent twice would falsify the history
    return session


class _Client:
    """Calls through one server."""

    def __init__(self, load: TortureLoad, node: Node, session: aiohttp.ClientSession) -> None:
        self._load, self._node, self._session = load, node, session
        self._known: tuple[str, int] | None = None  # value and index of the last configuration read here
        self._waiting = asyncio.Semaphore(WAITING_MAX)

    async def _call(self, call: str, method: str, path: str, body: str | None = None) -> Answer | None:
        """Send a request. None: there was no answer, so its outcome is unknown."""
        self._load.records.calls[call] += 1
        began = time.monotonic()
        try:
            async with self._session.request(method, self._node.url + path, data=body) as response:
                answer = Answer(response.status, await response.text(), int(response.headers.get("X-Consul-Index", 0)))
        except aiohttp.ClientConnectorError as exc:
            self._load.fail(self._node, call, type(exc).__name__, began)
            return Answer(0, "not sent", 0)
        except (aiohttp.ClientError, OSError, TimeoutError) as exc:
            self._load.fail(self._node, call, type(exc).__name__, began)
            return None
        if answer.status not in {HTTPStatus.OK, HTTPStatus.CONFLICT}:
            self._load.fail(self._node, call, f"{answer.status} {answer.text}", began)
        return answer

    async def configure(self) -> None:
        """Read, write, or compare and set."""
        chance = self._load.chance
        if self._known is None or chance.random() < 0.6:
            await self.read()
        else:
            await self.write(None if chance.random() < 0.5 else self._known)

    async def read(self) -> None:
        mode = self._load.chance.choice(["", "consistent", "consistent"])
        invoked = time.monotonic()
        answer = await self._call("read", "GET", f"{CONFIGURATION}?{mode}")
        if answer is None or answer.status != HTTPStatus.OK:
            return
        document = json.loads(answer.text)
        value = document["Config"]["LeafCertTTL"]
        self._known = value, document["ModifyIndex"]
        client = f"{self._node.name} {mode or 'default'} index {document['ModifyIndex']}"
        records = self._load.records
        reads = records.history if mode else records.default_reads
        reads.append(Operation(Kind.READ, invoked, time.monotonic(), value=value, client=client))

    async def write(self, expected: tuple[str, int] | None) -> bool:
        """Change the configuration; with ``expected`` (value, index) only if that one is in force."""
        config = self._load.next_config()
        query, value = ("", None) if expected is None else (f"?cas={expected[1]}", expected[0])
        kind = Kind.WRITE if expected is None else Kind.CAS
        invoked = time.monotonic()
        body = json.dumps({"Provider": "consul", "Config": config})
        answer = await self._call(kind.value, "PUT", CONFIGURATION + query, body)
        operation = Operation(kind, invoked, time.monotonic(), config["LeafCertTTL"], value, self._node.name)
        history = self._load.records.history
        if answer is None or UNKNOWN in answer.text:
            history.append(replace(operation, returned=FOREVER))
        elif answer.status == HTTPStatus.OK:
            history.append(operation)
        elif answer.status == HTTPStatus.CONFLICT and kind is Kind.CAS:
            history.append(replace(operation, kind=Kind.REFUSED, value=None))
        return answer is not None and answer.status == HTTPStatus.OK

    async def read_roots(self) -> None:
        witness = self._load.witness
        known = witness.index_known_to(self._node)
        answer = await self._call("roots", "GET", "/v1/connect/ca/roots")
        if answer is not None and answer.status == HTTPStatus.OK:
            try:
                witness.saw_roots(self._node, json.loads(answer.text), answer.index, known=known)
            except AssertionError as exc:
                self._load.records.violations.append(str(exc))

    async def sign(self) -> None:
        if len(self._load.records.leaves) < CERTIFICATES_MAX:
            self._keep(await self._call("sign", "PUT", "/v1/connect/ca/sign", self._load.csr()))

    async def new_leaf(self, service: str) -> None:
        if self._waiting.locked():
            return
        began = time.monotonic()
        async with self._waiting:
            answer = await self._call("leaf", "GET", f"/v1/agent/connect/ca/leaf/{service}")
        if self._keep(answer) and not self._load.is_excused(self._node, began):
            self._load.records.timed.append(Timed(began, time.monotonic()))

    def _keep(self, answer: Answer | None) -> bool:
        """Record the leaf in an answer; whether there is one."""
        if answer is None or answer.status != HTTPStatus.OK:
            return False
        leaf = json.loads(answer.text)
        self._load.records.leaves.append(leaf)
        if self._load.chance.random() < WITNESSED:
            self._load.witness.saw_leaf(leaf)
        return True
