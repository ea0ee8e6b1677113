"""A listener that unauthenticated clients cannot exhaust.

If the limit of connections is reached, a new one replaces an unauthenticated one (see ``open_connections``), or is refused before
its TLS handshake. A new connection has a short time for the handshake and the headers of its first request.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket
from collections.abc import Callable
from functools import partial
from ssl import SSLContext
from typing import Any

import structlog
from msgspec import Struct

from caserver.common.net import unix_socket
from caserver.common.net.acceptor import Acceptor
from caserver.common.net.open_connections import OpenConnections, client_address
from caserver.common.net.throttle import Throttle
from caserver.common.net.tls_memory import READ_BYTES, NarrowTLS, can_narrow, return_free_memory
from caserver.common.net.unix_socket import UnixSocket

OPENING_SECONDS = 10.0
GRACE_SECONDS = 1.0
MANY = 64  # connections or overlapping handshakes; the memory of fewer is not worth any processor time
_BACKLOG = 1024
_TCP_NOTSENT_LOWAT = 25  # of Linux; the Python of the packages has no name for it
_UNSENT_MAX = 128 << 10  # bytes that the kernel keeps for a client that does not read; by default they are megabytes
_CAN_NARROW = can_narrow()  # a later Python may change the private parts of asyncio
_READ_BYTES = 64 << 10
_RETURN_SECONDS = 1.0  # between two returns of memory

_log = structlog.get_logger("caserver.listening")


class Limits(Struct, frozen=True):
    """Limits for the clients of one listener."""

    connections: int
    per_client: int  # from one address or IPv6 /64 network; 0 = no limit
    # For the TLS handshake and the headers of the first request, unless the client has a valid certificate.
    opening_seconds: float = OPENING_SECONDS
    refusal: bytes = b""  # sent to refused clients, if the listener does not use TLS
    # A client at its limit replaces its own new connections, but only after this time.
    grace_seconds: float = GRACE_SECONDS
    newcomers: int = 0  # unauthenticated connections without a request; 0 = no limit
    dual_stack: bool = False  # an IPv6 socket accepts IPv4 clients, too


Address = tuple[str, int] | UnixSocket
Protocol = asyncio.Protocol | asyncio.BufferedProtocol
_Arrival = asyncio.Task[tuple[asyncio.WriteTransport, bool]]


class CannotListen(OSError):
    """An address cannot be bound. The program knows which of its settings names the ``address``."""

    def __init__(self, number: int | None, reason: str, address: Address) -> None:
        super().__init__(number, reason)
        self.address = address


class _Accepted(Struct):
    """An open connection."""

    end: Callable[[], object]
    timer: asyncio.TimerHandle | None  # closes it if the first request is late
    since: float  # loop time
    has_certificate: bool = False

    def stop_timer(self) -> None:
        """Accept the connection for good."""
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None


class Listening:
    """Listener for one address, on the event loop that calls ``start``. Protocols call ``left`` when their connection ends."""

    def __init__(
        self,
        address: Address,
        *,
        connection: Callable[[], Protocol],
        limits: Limits,
        tls: SSLContext | None,
        narrow: bool = _CAN_NARROW,
    ) -> None:
        """``address`` is a Unix socket, or host and port (0 for a free one); ``connection`` creates the protocol of a connection.

        Without ``narrow``, TLS uses only the public interface of asyncio, and 256 KiB more for each connection.
        """
        self._narrow = narrow
        self._address = address
        self._inode: unix_socket.Inode | None = None  # of a bound Unix socket
        self._connection, self._limits, self._tls = connection, limits, tls
        self._acceptors: list[Acceptor] = []
        self._arriving: dict[asyncio.BaseProtocol, _Arrival] = {}  # in the handshake
        self._accepted: dict[asyncio.BaseProtocol, _Accepted] = {}
        self._open: OpenConnections[asyncio.BaseProtocol] = OpenConnections()
        self._throttle = Throttle()
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._return_at = 0.0  # loop time

    async def start(self) -> None:
        """Bind all addresses of the host and accept connections; OSError if one cannot be bound, and then none is."""
        if self._tls is not None and not self._narrow:
            _log.warning("TLS needs 256 KiB more for each connection with this Python", listener=self._shown)
        try:
            if isinstance(self._address, UnixSocket):
                listening, self._inode = unix_socket.bound(self._address)
                self._accept(listening)
            else:
                await self._bind(*self._address)
        except OSError as exc:
            self.close()
            raise CannotListen(exc.errno, f"cannot listen on {self._shown}: {_reason(exc)}", self._address) from exc

    async def _bind(self, host: str, port: int) -> None:
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        for family, _, _, _, address in dict.fromkeys(found):
            both = self._limits.dual_stack and family == socket.AF_INET6 and socket.has_dualstack_ipv6()
            try:
                self._accept(socket.create_server(address, family=family, backlog=_BACKLOG, dualstack_ipv6=both))
            except OSError as exc:
                if exc.errno != errno.EAFNOSUPPORT or len(found) == 1:  # "localhost" on a machine without IPv6
                    raise

    def renew(self, *, limits: Limits, tls: SSLContext | None) -> None:
        """Use other limits and certificates for new connections; ValueError if TLS would be turned on or off."""
        if (tls is None) != (self._tls is None):
            raise ValueError(f"{self._shown} cannot change between plain and TLS while it is open")
        self._limits, self._tls = limits, tls

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Host and port of every bound TCP socket."""
        return [each.socket.getsockname()[:2] for each in self._acceptors if each.socket.family != socket.AF_UNIX]

    @property
    def shown(self) -> list[str]:
        """Every bound socket as ``host:port`` or ``unix://path``."""
        if isinstance(self._address, UnixSocket):
            return [str(self._address)] if self._acceptors else []
        return [f"{host}:{port}" for host, port in self.addresses]

    @property
    def count(self) -> int:
        """Number of open connections, including those in the handshake."""
        return len(self._open)

    def request_began(self, connection: asyncio.BaseProtocol, *, valid_token: bool | None) -> None:
        """Mark that the headers of a request have arrived; ``valid_token`` is None while ACLs are off."""
        accepted = self._accepted.get(connection)
        if accepted is None:
            return
        accepted.stop_timer()
        if valid_token:
            self._open.authenticate(connection)
        elif valid_token is None:
            self._open.begin_answer(connection)
        elif not accepted.has_certificate:
            self._open.reject(connection)

    def request_ended(self, connection: asyncio.BaseProtocol) -> None:
        """Mark that a request was answered."""
        self._open.end_answer(connection)

    def left(self, connection: asyncio.BaseProtocol) -> None:
        """Remove a closed connection; ignore one of another listener."""
        accepted = self._accepted.pop(connection, None)
        if accepted is not None:
            accepted.stop_timer()
            self._open.remove(connection)

    def close(self) -> None:
        """Stop accepting connections and cancel handshakes; open connections stay."""
        if isinstance(self._address, UnixSocket) and self._inode is not None:
            unix_socket.remove(self._address.path, self._inode)
            self._inode = None
        while self._acceptors:
            self._acceptors.pop().close()
        for task in self._arriving.values():
            task.cancel()

    async def wait_closed(self) -> None:
        """Wait until the handshakes that ``close`` cancelled have ended."""
        await asyncio.gather(*self._arriving.values(), return_exceptions=True)

    def _accept(self, listening: socket.socket) -> None:
        def failed(exc: OSError) -> None:
            self._warn("cannot accept connections", error=str(exc))

        if listening.family != socket.AF_UNIX:
            with contextlib.suppress(OSError):  # connections inherit it; some sandboxes lack the option
                listening.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, _UNSENT_MAX)
        self._acceptors.append(Acceptor(listening, self._admit, failed, drops_closed=self._tls is not None))

    def _admit(self, connection: socket.socket, address: Any) -> None:
        client = client_of(connection, address)
        if not self._make_room(client):
            self._warn("refused a connection: the limit is reached", open=len(self._open), client=client)
            self._refuse(connection)
            return
        loop, protocol = asyncio.get_running_loop(), self._connection()
        task = loop.create_task(self._connected(protocol, connection))
        self._open.add(protocol, client)
        timer = loop.call_later(self._limits.opening_seconds, self._end, protocol)
        self._accepted[protocol] = _Accepted(task.cancel, timer, loop.time())
        self._arriving[protocol] = task
        task.add_done_callback(partial(self._arrived, protocol, connection))

    async def _connected(self, protocol: Protocol, connection: socket.socket) -> tuple[asyncio.WriteTransport, bool]:
        """Connect ``protocol``, after the handshake if there is TLS; return whether the client has a certificate, too."""
        loop = asyncio.get_running_loop()
        if self._tls is None:
            plain, _ = await loop.connect_accepted_socket(lambda: protocol, connection)
            return plain, False
        if not self._narrow:
            wide, _ = await loop.connect_accepted_socket(lambda: protocol, connection, ssl=self._tls)
            return wide, bool(wide.get_extra_info("peercert"))
        shaken: asyncio.Future[None] = loop.create_future()
        narrow = NarrowTLS(protocol, self._tls, shaken, self._buffer)
        narrow.is_one_of_many = self.count > MANY
        transport, _ = await loop.connect_accepted_socket(lambda: narrow, connection)
        transport.set_write_buffer_limits(high=1)
        try:
            await shaken
        except BaseException:
            transport.close()
            raise
        return transport, narrow.has_certificate

    def _make_room(self, client: str) -> bool:
        """Return whether ``client`` can have another connection; close others for it if necessary."""
        limits, now = self._limits, asyncio.get_running_loop().time()
        while (
            (crowded := 0 < limits.per_client <= self._open.count(client))
            or len(self._open) >= limits.connections
            or 0 < limits.newcomers <= self._open.newcomers
        ):
            closed = self._open.to_close(client if crowded else None)
            if closed is None or (crowded and now - self._accepted[closed].since < limits.grace_seconds):
                return False
            self._warn("closed a connection to accept another one", open=len(self._open), client=client)
            self._end(closed)
        return True

    def _end(self, connection: asyncio.BaseProtocol) -> None:
        """Close a connection immediately."""
        accepted = self._accepted[connection]
        self._arriving.pop(connection, None)
        self.left(connection)
        accepted.end()

    def _arrived(self, protocol: Protocol, connection: socket.socket, task: _Arrival) -> None:
        self._arriving.pop(protocol, None)
        loop = task.get_loop()
        if self._tls is not None and len(self._arriving) >= MANY and loop.time() >= self._return_at:
            self._return_at = loop.time() + _RETURN_SECONDS
            loop.call_at(self._return_at, return_free_memory)
        failure = None if task.cancelled() else task.exception()
        if task.cancelled() or failure is not None:
            connection.close()  # necessary if the task was cancelled before it started
            self.left(protocol)
            if failure is not None and not isinstance(failure, OSError):
                context = {"message": "cannot serve a new connection", "exception": failure}
                loop.call_exception_handler(context)
            return
        transport, has_certificate = task.result()
        accepted = self._accepted.get(protocol)
        if accepted is None:  # it was closed in the meantime
            transport.abort()
            return
        accepted.end, accepted.has_certificate = transport.abort, has_certificate
        if has_certificate:
            accepted.stop_timer()
            self._open.authenticate(protocol)

    def _refuse(self, connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError):
            if self._tls is None:
                connection.send(self._limits.refusal)
                connection.shutdown(socket.SHUT_WR)
                connection.recv(_READ_BYTES)  # unread data would reset the connection and lose the refusal

    def _warn(self, event: str, **details: object) -> None:
        if self._throttle.allows(event, asyncio.get_running_loop().time()):
            _log.warning(event, listener=self._shown, **details)

    @property
    def _shown(self) -> str:
        return str(self._address) if isinstance(self._address, UnixSocket) else "{}:{}".format(*self._address)


def client_of(connection: socket.socket, address: Any) -> str:
    """Return the client for limits: an IPv4 address, an IPv6 /64 network, or the user of a Unix socket."""
    if connection.family == socket.AF_UNIX:
        return f"user {unix_socket.user_of(connection)}"
    return client_address(address[0])


def _reason(exc: OSError) -> str:
    # ``create_server`` adds the address to the text; errors of the resolver have no errno of the system.
    if isinstance(exc, FileExistsError | socket.gaierror) or not exc.errno:
        return exc.strerror or str(exc)
    return os.strerror(exc.errno).lower()
