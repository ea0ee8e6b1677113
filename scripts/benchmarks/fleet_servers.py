"""The calls of a simulated host, with the requests, connections, timeouts and retries of ``client/servers.py``."""

from __future__ import annotations

import asyncio
import os
import ssl
import time
from collections import Counter, deque
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from math import inf
from urllib.parse import urlencode

from caserver.client import authorities, servers, waits
from caserver.client.client import CONNECT_TIMEOUT
from caserver.client.server_order import own_order
from caserver.common.net import signs_of_life
from scripts.benchmarks.fleet_connection import Address, Answer, Connection, Refused, Sockets
from scripts.benchmarks.targets import ROOTS

# ruff: noqa: SLF001 - the timeouts are those of the real agent

INDEX = "x-consul-index"
_COUNTED_BY = 74  # characters of a failure; the rest may name the host


@dataclass(slots=True)
class Step:
    """When the hosts have followed one change of the roots. The times are monotonic."""

    first_known: float  # to any host
    last_known: float
    last_reported: float = -inf

    def joined(self, other: Step) -> Step:
        """Return the times of the hosts of both."""
        latest = max(self.last_known, other.last_known), max(self.last_reported, other.last_reported)
        return Step(min(self.first_known, other.first_known), *latest)


@dataclass(slots=True)
class Shared:
    """The part that all hosts of a process have in common."""

    servers: list[Address]
    trust_domain: str
    window_max: float  # seconds
    is_former: bool
    starting: asyncio.Semaphore  # held by a host until it has its first leaf
    counts: Counter[str] = field(default_factory=Counter)
    failures: Counter[str] = field(default_factory=Counter)
    steps: dict[int, Step] = field(default_factory=dict)  # by the index of the roots
    sockets: Sockets = field(default_factory=Sockets)
    tls: ssl.SSLContext = field(default_factory=ssl._create_unverified_context)

    def __post_init__(self) -> None:
        # As cheap as X25519, the default of OpenSSL. If openssl.cnf prefers P-384, a handshake costs several times as much.
        self.tls.set_ecdh_curve("prime256v1")


def _request(at: Address, method: str, path: str, body: bytes, token: str) -> bytes:
    """Return a request as ``Client`` and ``http.client`` write it."""
    headers = {"Host": "{}:{}".format(*at), "Accept-Encoding": "gzip" if path.startswith(ROOTS) else "identity"}
    headers |= {"Content-Length": str(len(body))} if body else {}
    headers |= {"User-Agent": "caserver", "Accept": "*/*"}
    headers |= {"Connection": signs_of_life.OPTION} if "longest=" in path else {}
    headers |= {"Idempotency-Key": os.urandom(16).hex()} if body else {}
    headers |= {"X-Consul-Token": token} if token else {}
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"{method} {path} HTTP/1.1\r\n{lines}\r\n".encode() + body


class Servers:
    """Calls one server, and the next one after a failure."""

    def __init__(self, shared: Shared, source: str, start: int, *, follows: bool) -> None:
        self._shared, self._source, self._follows = shared, source, follows
        order = own_order(shared.servers, start)
        self._turn = deque(order)  # the current one is first
        self._is_checked, self._list_index, self._timeout = False, "", servers._FIRST_ANSWER_TIME
        self._kept: Connection | None = None
        self._calling: dict[Connection, Address | None] = {}  # with the server whose failure ends the call
        self._is_idle, self._query_ends_at = asyncio.Event(), inf
        self.token, self.waits = "", waits.Waits()
        self.presence: dict[str, str] = {}  # parameters by which blocking queries show that the host is connected

    @property
    def _limits(self) -> waits.Limits:
        return self.waits.limits(time.monotonic())

    def keep(self, connection: Connection | None = None) -> None:
        """Keep this connection for the next call, and close the former one."""
        if self._kept is not None:
            self._kept.close()
        self._kept = connection

    def wear(self, share: float) -> None:
        """Let the connection be as old as that of a host that has run for days."""
        for each in (*self._calling, *filter(None, [self._kept])):
            each.calls = 1 + int(share * waits.CALLS_MAX)

    def _connection(self, at: Address, *, shares: bool) -> Connection:
        if not shares or self._kept is None:
            return Connection(at, self._shared.sockets)
        if self._kept.at != at or self._kept.calls >= self._limits.calls:
            self.keep()
        found, self._kept = self._kept or Connection(at, self._shared.sockets), None
        return found

    async def _send(
        self, at: Address, method: str, path: str, seconds: float, *, body: bytes = b"", token: str = ""
    ) -> Answer:
        shared, step = self._shared, "handshake"
        shares, is_done = not path.startswith(authorities.PATH), False  # that connection is not verified
        connection = self._connection(at, shares=shares)
        self._calling[connection] = at if body or "wait=" in path else None
        self._is_idle.clear()
        try:
            if not isinstance(connection.socket, ssl.SSLSocket):
                await connection.open(shared.tls, self._source, CONNECT_TIMEOUT)
                shared.counts["handshakes"] += 1
            shared.counts["requests"] += 1
            shared.counts["unauthenticated"] += not token and "wait=" in path  # others only if they got their turn
            step = "answer"
            answer = await connection.ask(_request(at, method, path, body, token), seconds)
            is_done = True
        except (OSError, Refused) as exc:
            problem = f"no {step}: {'timeout' if isinstance(exc, TimeoutError) else 'closed'}"
            refused = exc if isinstance(exc, Refused) else Refused(problem)
            shared.failures[str(refused)[:_COUNTED_BY]] += 1
            refused.signs = connection.signs
            is_done = refused.status == HTTPStatus.TOO_MANY_REQUESTS
            raise refused from None
        finally:
            del self._calling[connection]
            if self._turn[0] not in self._calling.values():
                self._is_idle.set()
            self.keep(connection) if is_done and shares and not self._calling else connection.close()
        shared.counts["unauthenticated"] += not token and "wait=" not in path
        if path.startswith(ROOTS):
            self.waits.answered(time.monotonic(), answer[0][INDEX])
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

    async def _await_connection(self, seconds: float) -> None:
        if self._is_checked and self._turn[0] in self._calling.values():
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._is_idle.wait()

    async def roots_after(self, last: dict[str, str]) -> Answer:
        """Send a blocking query after an answer with these headers. If the server fails, return the roots of any other."""
        await self._await_connection(self._limits.busy)
        if self._is_checked:
            at, began = self._turn[0], time.monotonic()
            wait = self.waits.plan(began, last.get(signs_of_life.DIGEST.lower(), ""))
            if at in self._calling.values():
                wait = self.waits.probe(began)
            parameters = {"index": last[INDEX], "servers": self._list_index, **wait.parameters, **self.presence}
            query = urlencode(sorted(parameters.items()))
            self._query_ends_at = began + wait.seconds
            try:
                return await self._send(at, "GET", f"{ROOTS}?{query}", wait.timeout, token=self.token)
            except Refused as exc:
                now = time.monotonic()
                if self._turn[0] == at:
                    self.waits.failed(now, wait, after=now - began, signs=exc.signs, is_proxy_timeout=False)
                self._leave(at, interrupt="timeout" in str(exc))
            finally:
                self._query_ends_at = inf
        return await self.roots()

    async def call(self, method: str, path: str, body: bytes, token: str = "", *, within: float = 0.0) -> Answer:
        """Send a request to one server after the other. With a time ``within`` which it must end, only to one."""
        for _ in self._shared.servers:
            if not self._is_checked:
                await self.roots()
            at = self._turn[0]
            if (left := self._query_ends_at - time.monotonic()) <= servers._SOON:
                await self._await_connection(left + self._limits.busy)
            seconds = max(within or self._timeout, self._limits.answer)
            try:
                return await self._send(at, method, path, seconds, body=body, token=token)
            except Refused as exc:
                if within or not exc.is_outage or exc.retry_after is not None:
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
