"""A simulated workload agent with one service, light enough for thousands in a process.

It has the requests, connections, timeouts and retries of ``workload/joining.py``, ``client/servers.py`` and
``client/feed.py``. To leave the processor to the servers, it has its keys ready and verifies no certificate.
"""

from __future__ import annotations

import asyncio
import json
import os
import ssl
import time
from collections import Counter, deque
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any

from caserver.backoff import Backoff
from caserver.client import authorities, feed, login, servers, waits
from caserver.client.client import CONNECT_TIMEOUT
from caserver.client.model.clocks import Now
from caserver.client.model.leaves import Service, failed
from caserver.environment import SystemEntropy
from caserver.pki.csr import make_csr
from caserver.pki.host_proof import make_proof
from caserver.pki.keys import public_key_der
from caserver.pki.spiffe import ServiceID
from caserver.workload import process
from scripts.benchmarks.fleet_connection import Address, Answer, Connection, Refused, Sockets
from scripts.benchmarks.flood import SIGN, request_bytes
from scripts.benchmarks.targets import ROOTS
from scripts.benchmarks.wrk import Failed

# ruff: noqa: SLF001 - the timeouts are those of the real agent

RESTART = 1.0  # seconds until systemd starts an agent again
_entropy = SystemEntropy()


@dataclass(slots=True)
class Shared:
    """The part that all hosts of a process have in common."""

    servers: list[Address]
    trust_domain: str
    window_max: float  # seconds
    starting: asyncio.Semaphore  # held by a host until it has its first leaf
    counts: Counter[str] = field(default_factory=Counter)
    failures: Counter[str] = field(default_factory=Counter)
    sockets: Sockets = field(default_factory=Sockets)
    tls: ssl.SSLContext = field(default_factory=ssl._create_unverified_context)

    def __post_init__(self) -> None:
        # As cheap as X25519, the default of OpenSSL. If openssl.cnf prefers P-384, a handshake costs several times as much.
        self.tls.set_ecdh_curve("prime256v1")


class Servers:
    """Calls one server, and the next one after a failure."""

    def __init__(self, shared: Shared, source: str, start: int, *, follows: bool) -> None:
        self._shared, self._source, self._follows = shared, source, follows
        self._turn = deque(shared.servers)  # the current one is first
        self._turn.rotate(start % len(self._turn))
        self._is_checked, self._list_index, self._timeout = False, "", servers._FIRST_ANSWER_TIME
        self._kept: Connection | None = None
        self._calling: dict[Connection, Address | None] = {}  # with the server whose failure ends the call
        self._is_idle, self.token = asyncio.Event(), ""

    def keep(self, connection: Connection | None = None) -> None:
        """Keep this connection for the next call, and close the former one."""
        if self._kept is not None:
            self._kept.socket.close()
        self._kept = connection

    async def _send(
        self, at: Address, method: str, path: str, seconds: float, *, body: str = "", token: str = ""
    ) -> Answer:
        headers = {"Host": "{}:{}".format(*at), "User-Agent": "caserver", "Accept": "*/*"}
        headers |= {"Idempotency-Key": os.urandom(16).hex()} if body else {}
        headers |= {"X-Consul-Token": token} if token else {}
        counts, step = self._shared.counts, "handshake"
        shares, is_done = not path.startswith(authorities.PATH), False  # that connection is not verified
        if shares and self._kept is not None and self._kept.at == at:
            connection, self._kept = self._kept, None
        else:
            connection = Connection(at, self._shared.sockets)
        self._calling[connection] = at if body or "wait=" in path else None
        self._is_idle.clear()
        try:
            if not isinstance(connection.socket, ssl.SSLSocket):
                await connection.open(self._shared.tls, self._source, CONNECT_TIMEOUT)
                counts["handshakes"] += 1
            counts["requests"] += 1
            counts["unauthenticated"] += not token and "wait=" in path  # others count only if they got their turn
            step = "answer"
            answer = await connection.ask(request_bytes(method, path, headers, body), seconds)
            is_done = True
        except (OSError, Refused) as exc:
            problem = f"no {step}: {'timeout' if isinstance(exc, TimeoutError) else 'closed'}"
            refused = exc if isinstance(exc, Refused) else Refused(problem)
            self._shared.failures[str(refused)] += 1
            raise refused from None
        finally:
            del self._calling[connection]
            if self._turn[0] not in self._calling.values():
                self._is_idle.set()
            self.keep(connection) if is_done and shares and not self._calling else connection.socket.close()
        counts["unauthenticated"] += not token and "wait=" not in path
        return answer

    async def _show(self, at: Address) -> tuple[Address, Answer]:
        began = time.monotonic()
        if not self._follows:  # a host that has joined knows the CAs
            await self._send(at, "GET", f"{authorities.PATH}?nonce={os.urandom(16).hex()}", servers._ANSWER_TIME)
        query = f"?servers={self._list_index}" if self._follows else ""
        answer = await self._send(at, "GET", ROOTS + query, servers._ANSWER_TIME)
        if time.monotonic() - began > servers._HEAD_START:
            self._timeout = servers._ANSWER_TIME
        return at, answer

    async def roots(self) -> Answer:
        """Return the first roots that any server shows; each has a head start on the next one."""
        idle, asking, failures = deque(self._turn), set[asyncio.Task[tuple[Address, Answer]]](), list[BaseException]()
        try:
            while idle or asking:
                if idle:
                    asking.add(asyncio.create_task(self._show(idle.popleft())))
                head_start = servers._HEAD_START if idle else None
                done, asking = await asyncio.wait(asking, timeout=head_start, return_when=asyncio.FIRST_COMPLETED)
                failures += filter(None, (each.exception() for each in done))
                for at, answer in (each.result() for each in done if each.exception() is None):
                    self._turn.rotate(-self._turn.index(at))
                    self._is_checked, self._list_index = True, answer[0].get("x-caserver-servers-index", "")
                    return answer
        finally:
            for each in asking:
                each.cancel()
        raise failures[0]

    async def newer_roots(self, index: str) -> Answer:
        """Send a blocking query. If the server fails, return the roots of any other."""
        if self._is_checked and self._turn[0] in self._calling.values():
            with suppress(TimeoutError):
                async with asyncio.timeout(servers._CONNECTION_WAIT):
                    await self._is_idle.wait()
        if self._is_checked:
            at, path = self._turn[0], f"{ROOTS}?index={index}&servers={self._list_index}&wait={waits.WAIT}s"
            try:
                return await self._send(at, "GET", path, waits.WAIT + servers._LATE, token=self.token)
            except Refused as exc:
                self._leave(at, interrupt="timeout" in str(exc))
        return await self.roots()

    async def call(self, method: str, path: str, members: object, token: str = "") -> Any:
        """Send a request to one server after the other, and return the decoded answer."""
        for _ in self._shared.servers:
            if not self._is_checked:
                await self.roots()
            at = self._turn[0]
            try:
                _, body = await self._send(at, method, path, self._timeout, body=json.dumps(members), token=token)
                return json.loads(body)
            except Refused as exc:
                if not exc.is_outage or exc.retry_after is not None:
                    raise
                failure = exc
                if "timeout" in str(exc):
                    self._timeout = servers._ANSWER_TIME
                self._leave(at)
        raise failure

    def _leave(self, at: Address, *, interrupt: bool = True) -> None:
        if self._turn[0] == at:
            self._turn.rotate(-1)
            self._is_checked = False
            self.keep()
            for connection, server in self._calling.items():
                if interrupt and server == at:
                    connection.interrupt()


class Host:
    """Joins, gets a leaf, and replaces it after a rotation and after a revocation."""

    def __init__(self, shared: Shared, number: int, join_token: str) -> None:
        self._shared, self._join_token, self.service = shared, join_token, f"service-{number}"
        self._source = f"127.{100 + (number >> 14)}.{number >> 7 & 127}.{1 + (number & 127)}"
        self._key, *keys = (_entropy.private_key("ec", 256) for _ in range(4))
        uri = ServiceID(shared.trust_domain, "dc1", self.service).uri
        self._orders = [(make_csr(key, uri), public_key_der(key.public_key())) for key in keys]
        self._ca = Servers(shared, self._source, hash(self.service), follows=True)
        self._has_roots, self._has_one_root = asyncio.Event(), asyncio.Event()

    async def run(self, received: asyncio.Queue[tuple[str, bytes]]) -> None:
        """Put each of the three leaves into ``received``, with its public key. Failed if the host cannot join.

        The last leaf counts when the host has dropped the revoked roots.
        """
        await self._shared.starting.acquire()
        await self._join()
        windows = asyncio.Queue[float]()  # one for each new root
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow_roots(windows))
            for csr, key in self._orders:
                await asyncio.sleep(_entropy.uniform(0, await windows.get()))
                leaf = await self._order(csr)
                if csr == self._orders[-1][0]:
                    await self._has_one_root.wait()
                received.put_nowait((leaf, key))
                self._shared.starting.release()

    async def _join(self) -> None:
        end = time.monotonic() + process.JOIN_WITHIN
        while True:
            try:
                return await self._join_once()
            except Refused as exc:
                if not (exc.is_outage or exc.status == HTTPStatus.TOO_MANY_REQUESTS):
                    raise Failed(f"{self.service} cannot join: {exc}") from None
            if time.monotonic() > end:
                self._shared.failures["the agent ended, and was started again"] += 1
                end = time.monotonic() + RESTART + process.JOIN_WITHIN
            await asyncio.sleep(process._JOIN_PAUSE)

    async def _join_once(self) -> None:
        ca = Servers(self._shared, self._source, hash(self._join_token), follows=False)
        await ca.roots()
        try:
            token = await ca.call("POST", login.HostLogin.path, self._proof(int(time.time()) - 1))
        except Refused as exc:
            if exc.status != HTTPStatus.FORBIDDEN:
                raise
            token = await ca.call("POST", login.HostLogin.path, self._proof(int(time.time())))
        finally:
            ca.keep()
        self._ca.token = token["SecretID"]  # no run lasts until the agent would replace it

    def _proof(self, at: int) -> dict[str, str]:
        return {"Proof": make_proof(self._key, at), "JoinToken": self._join_token}  # type: ignore[arg-type]

    async def _follow_roots(self, windows: asyncio.Queue[float]) -> None:
        index, root, backoff = "", "", Backoff(*feed._RETRY, _entropy)
        while True:
            try:
                headers, body = await (self._ca.newer_roots(index) if index else self._ca.roots())
            except Refused:
                index = ""
                self._has_roots.clear()
                await asyncio.sleep(backoff.next())
                continue
            self._has_roots.set()
            is_new = index != headers["x-consul-index"]
            if is_new:
                bundle = json.loads(body)
                self._has_one_root.set() if len(bundle["Roots"]) == 1 else self._has_one_root.clear()
            if (active := bundle["ActiveRootID"]) != root:
                window = float(headers["x-caserver-reissue-window"]) if root else 0.0
                windows.put_nowait(min(window, self._shared.window_max))
            await asyncio.sleep(feed._PAUSE if is_new else feed._RETRY[0])
            index, root = headers["x-consul-index"], active
            backoff.reset()

    async def _order(self, csr: str) -> str:
        plan = Service()
        while True:
            await self._has_roots.wait()
            try:
                (result,) = await self._ca.call("PUT", SIGN, {"CSRs": [csr]}, self._ca.token)
            except Refused as exc:
                retry_after, is_outage = exc.retry_after, exc.is_outage
            else:
                if "CertPEM" in result:
                    return str(result["CertPEM"])
                self._shared.failures[f"{result['Status']} {result['Error'][:70]}"] += 1
                retry_after, is_outage = None, result["Status"] >= HTTPStatus.INTERNAL_SERVER_ERROR
            plan = failed(plan, Now(0.0, 0.0), _entropy.uniform(0, 1), retry_after, is_outage=is_outage)
            await asyncio.sleep(plan.order_from)
