"""Connections to an agent, built on ``http.client``."""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl
import weakref
import zlib
from collections.abc import Callable, Mapping
from functools import partial
from math import inf
from typing import Any, BinaryIO

from caserver.client.tunnel import Route
from caserver.common.net.proxy import Proxy

# The kernel asks a silent server every 10 s whether it is still there, so a long blocking query does not wait for a dead one.
# TCP_KEEPALIVE is the name of TCP_KEEPIDLE on macOS.
_PROBE_OPTIONS = {"TCP_KEEPIDLE": 10, "TCP_KEEPALIVE": 10, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
_PROBES = {getattr(socket, name): value for name, value in _PROBE_OPTIONS.items() if hasattr(socket, name)}
PROBED_WITHIN = 40.0  # seconds; with a shorter timeout for answers, the probes would only be traffic
_MISMATCH = 62  # OpenSSL's code for a certificate without the wanted name
_GZIP = 16 + zlib.MAX_WBITS  # zlib's name for that format
_PIECE = 64 << 10  # bytes; files are copied in such pieces


class FileFailed(Exception):
    """The caller's file could not be written."""

    def __init__(self, error: OSError) -> None:
        super().__init__()
        self.error = error


class Response(http.client.HTTPResponse):
    """An answer that reports the signs of life before it. The base class would skip them."""

    def __init__(self, *args: Any, on_sign: Callable[[str], object] | None, **keywords: Any) -> None:
        """``on_sign`` gets the date of each sign."""
        super().__init__(*args, **keywords)
        self._on_sign = on_sign

    def _read_status(self) -> tuple[str, int, str]:
        while True:
            found: tuple[str, int, str] = super()._read_status()  # type: ignore[misc]
            if self._on_sign is None or found[1] != http.client.CONTINUE:
                return found
            self._on_sign(http.client.parse_headers(self.fp).get("Date", ""))


class Connection(http.client.HTTPConnection):
    """A connection over TCP, a tunnel or a Unix socket, with or without TLS."""

    def __init__(
        self,
        host: str,
        port: int | None,
        *,
        socket_path: str | None,
        tls: ssl.SSLContext | None,
        server_name: str,
        timeout: float,
        probes: bool = True,
        route: Route | None = None,
    ) -> None:
        super().__init__(host, port, timeout=timeout)
        self._route = route or Route(Proxy(), self.host, self.port, obstacle="")
        self._timeout = timeout
        self._socket_path = socket_path
        self._tls = tls
        self._given_name, self._server_name = server_name, server_name.removesuffix(".")
        self._probes = probes
        self._is_interrupted = False
        self.has_begun_tls = False  # in the latest attempt to connect
        self.calls = 0

    def connect(self) -> None:
        """Connect; OSError if that is impossible. After ``interrupt`` it may return without a handshake."""
        try:
            self._open()
        except ssl.SSLCertVerificationError as exc:
            if exc.verify_code != _MISMATCH or self._server_name == self._given_name:
                raise
            self._server_name = self._given_name  # a certificate should have no final dot, but some do
            self._open()

    def _open(self) -> None:
        self.has_begun_tls = False
        if self._socket_path is None:
            self._route.open(self._timeout, self._over_tcp)
        else:
            self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            self.sock.settimeout(self.timeout)
            self.sock.connect(self._socket_path)
            self._shake_hands()

    def _over_tcp(self, connected: socket.socket) -> None:
        self.sock = connected
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, self._probes)
        for option, value in {socket.TCP_NODELAY: 1, **_PROBES}.items():
            connected.setsockopt(socket.IPPROTO_TCP, option, value)
        self._shake_hands()

    def _shake_hands(self) -> None:
        if self._tls is None:
            return
        self.has_begun_tls = True
        # The handshake comes after the assignment, so that ``interrupt`` finds the socket.
        self.sock = self._tls.wrap_socket(self.sock, server_hostname=self._server_name, do_handshake_on_connect=False)
        try:
            if not self._is_interrupted:
                self.sock.do_handshake()
        except OSError:
            if not self._is_interrupted:
                self.sock.close()
                raise

    def interrupt(self) -> None:
        """End the connection while another thread reads from it. That thread still closes it."""
        self._is_interrupted = True
        if (connected := self.sock) is not None:
            with contextlib.suppress(OSError):
                # Not the method of a TLS socket, which would change its state while the other thread uses it.
                socket.socket.shutdown(connected, socket.SHUT_RDWR)

    def exchange(
        self,
        method: str,
        target: str,
        body: bytes | BinaryIO | None,
        headers: Mapping[str, str],
        on_sign: Callable[[str], object] | None = None,
    ) -> http.client.HTTPResponse:
        """Send one request and return the answer, whose body is not read yet."""
        self.calls += 1
        self.response_class = partial(Response, on_sign=on_sign)  # type: ignore[assignment]
        try:
            self.request(method, target, body=body, headers=headers)
        except BrokenPipeError, ConnectionResetError:
            if body is None or isinstance(body, bytes):
                raise
            # The server refused the request before it had read all of it. Its answer says why.
        return self.getresponse()


class Kept:
    """An idle connection, which saves the next call its TLS handshake. Threads can share it."""

    def __init__(self, *, idle_max: float = inf, clock: Callable[[], float] = lambda: 0.0) -> None:
        """A connection that was idle for more than ``idle_max`` seconds by ``clock`` is not used again."""
        self._idle_max, self._clock = idle_max, clock
        self._idle: list[tuple[object, Connection, float, weakref.finalize[[], Kept]]] = []
        self.calls_max: float = inf  # a connection with so many calls is not used again

    def keep(self, key: object, connection: Connection) -> None:
        """Keep a connection; ``key`` has everything that it was opened with."""
        # Not ``__del__``: in a cycle of garbage, the socket may be finalized first, and then warns that it is open.
        closing = weakref.finalize(self, connection.sock.close)
        self._idle.append((key, connection, self._clock(), closing))

    def take(self, key: object) -> Connection | None:
        """Return a connection that was kept with this key, and close those that come before it."""
        with contextlib.suppress(IndexError):
            while True:
                kept_key, connection, since, closing = self._idle.pop()
                closing.detach()
                if kept_key == key and connection.calls < self.calls_max and self._clock() - since <= self._idle_max:
                    return connection
                connection.close()
        return None

    def close(self) -> None:
        """Close all idle connections."""
        self.take(None)


def unpacked(response: http.client.HTTPResponse, body: bytes, most: int) -> bytes:
    """Return a body without its compression, cut off after ``most`` bytes; HTTPException if it is damaged."""
    if response.headers.get("Content-Encoding", "").lower() != "gzip":
        return body
    stream = zlib.decompressobj(_GZIP)
    with contextlib.suppress(zlib.error):
        plain = stream.decompress(body, most)
        if stream.eof or len(plain) == most:
            return plain
    raise http.client.HTTPException("the compressed answer is damaged")


def copy(response: http.client.HTTPResponse, into: BinaryIO) -> None:
    """Write the body of an answer to a file; FileFailed if the file cannot be written."""
    while piece := response.read(_PIECE):
        try:
            into.write(piece)
        except OSError as exc:
            raise FileFailed(exc) from exc
