"""Connections in memory between the real ``Client`` and the real HTTP front. Of TLS, only the dates are simulated."""

from __future__ import annotations

import asyncio
import io
import ssl
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPResponse
from types import SimpleNamespace
from typing import TYPE_CHECKING

from caserver.client.client import ANSWER_MAX, CONNECT_TIMEOUT, Client, ClientSettings
from caserver.client.connection import Response, unpacked
from caserver.server.api.http.front import PIECE
from tests.sim.mesh.clocks import DAY, MachineClock
from tests.sim.mesh.threads import Condition, block

if TYPE_CHECKING:
    from tests.sim.mesh.cluster import Cluster
    from tests.sim.mesh.world import World

LATENCY = (0.001, 0.03)  # seconds in each direction
_UNSENT = 3.5  # seconds for which a call may wait for the connection of a query
_SIGN = b"HTTP/1.1 100 "
_HTTPS_VALID = (-30 * DAY, 90 * DAY)  # around the time of the server, as with tls.auto


@dataclass
class Uplink:
    """The network of one machine."""

    world: World
    name: str
    clock: MachineClock
    received: Callable[[str, bytes], None] = lambda _path, _body: None  # each successful answer
    is_cut: bool = False
    loss: float = 0.0  # share of answers that a reset replaces
    other: Cluster | None = None  # answers in place of the servers of the mesh
    keys: dict[str, str] = field(default_factory=dict)  # the seeded replacement of each idempotency key

    def client(self, settings: ClientSettings) -> Client:
        return _Client(settings, self)


class _Client(Client):
    """Always finds a kept connection, so it opens no socket."""

    def __init__(self, settings: ClientSettings, uplink: Uplink) -> None:
        super().__init__(settings)
        self._world = uplink.world
        self._new_wire = partial(_Wire, uplink, self._host, verifies=settings.verify)
        if settings.token:
            self._world.unsent[self] = self._world.loop.lived + _UNSENT

    def _wire(self) -> _Wire:
        self._world.unsent.pop(self, None)
        return self._new_wire()

    @property
    def _kept(self) -> SimpleNamespace:
        return SimpleNamespace(take=lambda _: self._wire(), keep=lambda _, wire: wire.close())

    @_kept.setter
    def _kept(self, _: object) -> None:
        pass


class _Wire:
    """The end of a connection at the client, for one request."""

    def __init__(self, uplink: Uplink, server: str, *, verifies: bool) -> None:
        self._uplink, self._world, self._verifies = uplink, uplink.world, verifies
        self._server = (uplink.other or uplink.world.cluster).servers[server]
        self._changed, self._timeout = Condition(), CONNECT_TIMEOUT
        self._arrived = deque[bytes]()  # signs of life, then the answer, which is empty after a reset
        self._far: Transport | None = None
        self.sock: _Wire | None = None
        self.has_begun_tls = False  # no simulated handshake is reset
        self.calls = 0

    def connect(self) -> None:
        self._travel()
        if self._uplink.is_cut or self._server.hangs:
            self._changed.wait(self._timeout)
            raise TimeoutError
        if not self._server.runs:
            raise ConnectionRefusedError
        ahead = self._uplink.clock.error - self._server.clock.error
        if self._verifies and self._world.plan.checks_https_dates and not _HTTPS_VALID[0] < ahead < _HTTPS_VALID[1]:
            error = ssl.SSLCertVerificationError()
            error.verify_code = 10 if ahead > 0 else 9
            error.verify_message = "certificate has expired" if ahead > 0 else "certificate is not yet valid"
            raise error
        self.sock, self._far = self, Transport(self._server, self._arrive)

    def settimeout(self, seconds: float) -> None:
        self._timeout = seconds

    def exchange(
        self,
        method: str,
        target: str,
        body: bytes | None,
        headers: Mapping[str, str],
        on_sign: Callable[[str], object] | None,
    ) -> HTTPResponse:
        self.calls += 1
        options = ", ".join(filter(None, ("close", headers.get("Connection"))))
        headers = {**headers, "Host": self._server.name, "Connection": options, "Content-Length": len(body or b"")}
        if "Idempotency-Key" in headers:  # the client draws it from the system
            seeded = self._world.noise.randbytes(16).hex()
            headers["Idempotency-Key"] = self._uplink.keys.setdefault(headers["Idempotency-Key"], seeded)
        head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self._far.send(f"{method} {target} HTTP/1.1\r\n{head}\r\n".encode() + (body or b""))
        reader = _Reader(self._receive)
        response = Response(SimpleNamespace(makefile=lambda _: reader), method=method, on_sign=on_sign)
        try:
            response.begin()
        except BaseException:  # as in http.client
            response.close()
            raise
        self._world.note(f"{self._uplink.name} -> {self._server.name} {method} {target}: {response.status}")
        if response.status == 200:
            sent = reader.getvalue().partition(b"\r\n\r\n")[2]
            self._uplink.received(target.partition("?")[0], unpacked(response, sent, ANSWER_MAX))
        return response

    def interrupt(self) -> None:
        self._arrived = deque([b""])
        self._changed.notify_all()

    def close(self) -> None:
        if self._far is not None:
            self._far.close()

    def _receive(self) -> bytes:
        """Wait for the next sign of life, or for the answer."""
        if not self._changed.wait_for(lambda: self._arrived, self._timeout):
            raise TimeoutError
        self._travel()
        data = self._arrived.popleft()
        if not data or self._world.noise.random() < self._uplink.loss:
            raise ConnectionResetError("connection reset by peer")
        if data.startswith(_SIGN):
            self._world.counts["signs of life"] += 1
        return data

    def _arrive(self, data: bytes) -> None:
        if not self._uplink.is_cut:
            self._arrived.append(data)
            self._world.busy_until = self._world.loop.time() + 2 * LATENCY[1]
            self._changed.notify_all()

    def _travel(self) -> None:
        self._world.busy_until = self._world.loop.time() + 2 * LATENCY[1]
        block(asyncio.sleep(self._world.noise.uniform(*LATENCY)))


class _Reader(io.BytesIO):
    """The last message of a wire. The line after its end is the first one of the next message."""

    def __init__(self, receive: Callable[[], bytes]) -> None:
        super().__init__()
        self._receive = receive

    def readline(self, limit: int = -1) -> bytes:
        if self.tell() == len(self.getvalue()):
            super().__init__(self._receive())
        return super().readline(limit)


class Transport:
    """The end of a connection at the server."""

    def __init__(self, server, deliver: Callable[[bytes], None]) -> None:
        self._server, self._deliver, self._written = server, deliver, b""
        self._soon = partial(asyncio.get_running_loop().call_soon, context=server.process.context.copy())
        self._protocol = server.accept()
        server.transports[self] = None
        self._soon(self._protocol.connection_made, self)

    def send(self, request: bytes) -> None:
        for start in range(0, len(request), PIECE):
            self._soon(self._receive, request[start : start + PIECE])

    def _receive(self, piece: bytes) -> None:
        self._protocol.get_buffer(-1)[: len(piece)] = piece
        self._protocol.buffer_updated(len(piece))

    def write(self, data: bytes) -> None:
        if data.startswith(_SIGN):
            self._deliver(data)
        else:
            self._written += data

    def close(self) -> None:
        if not self.is_closing():
            del self._server.transports[self]
            self._deliver(self._written)
            self._soon(self._protocol.connection_lost, None)

    def abort(self) -> None:
        self._written = b""
        self.close()

    def is_closing(self) -> bool:
        return self not in self._server.transports

    def get_extra_info(self, name: str) -> tuple[str, int] | None:
        return ("192.0.2.1", 1) if name in ("peername", "sockname") else None

    def can_write_eof(self) -> bool:
        return False

    def set_write_buffer_limits(self, high: int = 0) -> None:
        """Memory has no flow control."""

    pause_reading = resume_reading = set_write_buffer_limits
