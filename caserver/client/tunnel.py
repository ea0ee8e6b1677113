"""The way to a server on a host with ``HTTPS_PROXY``: directly if that works, and otherwise through a tunnel of the proxy.

Many hosts set that variable for the internet, and their proxy does not reach the CA. So the direct way always begins first, and a
failure of the proxy never ends it. A tunnel carries only TLS, so the proxy sees no token.
"""

from __future__ import annotations

import http.client
import socket
import threading
from base64 import b64encode
from collections.abc import Callable
from contextlib import closing
from functools import partial
from http import HTTPStatus
from urllib.parse import unquote_to_bytes, urlsplit

from caserver.client.condition import SteadyCondition
from caserver.client.failures import ConnectionCode
from caserver.common.net.host_port import host_port
from caserver.common.net.proxy import Proxy, is_local

# Seconds.
TIMEOUT = 3.0  # until the proxy has opened a tunnel; a proxy that hangs delays each failover by this time
_HEAD_START = 1.2  # of the direct way; the kernel repeats a lost SYN after one second
_SHORT_START = 0.1  # for a server that needed the proxy last time
_REMEDIES: dict[int, str] = {
    HTTPStatus.FORBIDDEN: "; the proxy must allow CONNECT to this host and port",
    HTTPStatus.UNAUTHORIZED: "; check the user and the password in HTTPS_PROXY",
    HTTPStatus.PROXY_AUTHENTICATION_REQUIRED: "; write http://USER:PASSWORD@HOST:PORT, for basic authentication",
}

_needed: dict[tuple[str, int], bool] = {}  # for each server that this process has reached: whether by the proxy


def was_needed() -> bool:
    """Return whether this process has last reached some server only through the proxy."""
    return any(tuple(_needed.values()))


class Route:
    """Opens one connection to a server, and says what part the proxy had in it."""

    def __init__(self, proxy: Proxy, host: str, port: int, *, obstacle: str) -> None:
        """``obstacle`` says why this connection must not use a proxy, or is empty."""
        self._server, self._url = (host, port), ""
        self.is_local, self.is_tunnel = is_local(host), False
        self.note = ""  # for an error, if a proxy is set: why it was not used, or how it failed
        self.direct_error: OSError | None = None  # if a tunnel has failed, too
        if not proxy.url or self.is_local:
            return
        try:
            url = proxy.url_for(host, port)
        except ValueError as exc:
            self.note = str(exc)
            return
        if url is None:
            obstacle = "NO_PROXY names this host"
        elif urlsplit(url).scheme != "http":
            obstacle = "it must begin with http://; the tunnel has its own TLS"
        if obstacle:
            self.note = f"HTTPS_PROXY is not used, because {obstacle}"
        else:
            self._url = url or ""

    @property
    def through(self) -> str:
        """The proxy in a message, without user and password."""
        parts = urlsplit(self._url)
        return f"through HTTPS_PROXY {host_port(parts.hostname or '', parts.port or 80)}"

    def open[T](self, timeout: float, secure: Callable[[socket.socket], T]) -> T:
        """Connect, and return the result of ``secure``, which makes the handshake; OSError if no way works.

        The error is that of the direct way, unless a tunnel has led to a failed handshake.
        """
        if not self._url:
            return secure(socket.create_connection(self._server, timeout))
        # A server that was reached directly may only be slow. Through the proxy, it would see another address of this host.
        head_start = {None: _HEAD_START, True: _SHORT_START, False: None}[_needed.get(self._server)]
        with closing(_Attempt(partial(self._connect_directly, timeout))) as direct:
            tunnel = None if direct.wait(head_start) else self._tunnel(timeout)
            if tunnel is not None and direct.wait(0):
                tunnel.close()
            elif tunnel is not None:
                try:
                    found = secure(tunnel)
                except OSError:
                    if not direct.wait(None):
                        self.is_tunnel, self.direct_error = True, direct.error
                        raise
                else:
                    self.is_tunnel, _needed[self._server] = True, not direct.wait(0)
                    return found
            direct.wait(None)
            return secure(direct.take())

    def _connect_directly(self, timeout: float) -> socket.socket:
        found = socket.create_connection(self._server, timeout)
        _needed[self._server] = False  # also if it comes too late for this connection
        return found

    def _tunnel(self, timeout: float) -> socket.socket | None:
        """Return a tunnel to the server, or set ``note``. The name of the proxy may take long to resolve, too."""
        try:
            with closing(_Attempt(self._ask_proxy)) as attempt:
                attempt.wait(TIMEOUT)
                found = attempt.take()
        except (OSError, ValueError) as exc:
            self.note = f"{self.through}: {dial_reason(exc) if isinstance(exc, OSError) else exc}"
            return None
        found.settimeout(timeout)
        return found

    def _ask_proxy(self) -> socket.socket:
        """Send CONNECT; OSError or ValueError. ``http.client`` would quote the proxy."""
        parts, (host, port) = urlsplit(self._url), self._server
        target = host_port(host.encode("idna").decode(), port)
        lines = [f"CONNECT {target} HTTP/1.1", f"Host: {target}", "User-Agent: caserver"]
        if parts.username or parts.password:
            secret = unquote_to_bytes(f"{parts.username}:{parts.password or ''}".encode(errors="surrogateescape"))
            lines.append(f"Proxy-Authorization: Basic {b64encode(secret).decode()}")
        found = socket.create_connection((parts.hostname or "", parts.port or 80), TIMEOUT)
        try:
            found.sendall("\r\n".join((*lines, "", "")).encode())
            _require_success(found)
        except BaseException:
            found.close()
            raise
        return found


def _require_success(tunnel: socket.socket) -> None:
    """Read the answer to CONNECT. No byte follows it, because in TLS the client speaks first."""
    with http.client.HTTPResponse(tunnel, method="CONNECT") as answer:
        try:
            answer.begin()
        except http.client.HTTPException:
            raise ValueError("the proxy does not answer in HTTP") from None
    if not HTTPStatus.OK <= answer.status < HTTPStatus.MULTIPLE_CHOICES:
        raise ValueError(f"the proxy answers with status {answer.status}{_REMEDIES.get(answer.status, '')}")


class _Attempt:
    """Opens a socket in a thread, because nothing can interrupt the lookup of a name."""

    def __init__(self, connect: Callable[[], socket.socket]) -> None:
        self._result: socket.socket | Exception | None = None
        self._is_wanted, self._ended = True, SteadyCondition()
        threading.Thread(target=self._run, args=(connect,), name="caserver connect", daemon=True).start()

    def _run(self, connect: Callable[[], socket.socket]) -> None:
        result: socket.socket | Exception
        try:
            result = connect()
        except Exception as exc:  # noqa: BLE001 - ``take`` raises it
            result = exc
        with self._ended:
            self._result = result
            self._ended.notify_all()
            if not self._is_wanted:
                self.close()

    def wait(self, timeout: float | None) -> bool:
        """Wait until the attempt has ended; return whether it has a socket."""
        with self._ended:
            self._ended.wait_for(lambda: self._result is not None, timeout)
            return isinstance(self._result, socket.socket)

    @property
    def error(self) -> OSError | None:
        """Why there is no connection."""
        return self._result if isinstance(self._result, OSError) else None

    def take(self) -> socket.socket:
        """Return the socket, or raise the error of the attempt; TimeoutError if it has not ended."""
        with self._ended:
            result, self._result = self._result, None
        if not isinstance(result, socket.socket):
            raise result or TimeoutError
        return result

    def close(self) -> None:
        """Close the socket, now or when it comes, unless it was taken."""
        with self._ended:
            self._is_wanted = False
            if isinstance(self._result, socket.socket):
                self._result.close()


def dial_reason(exc: OSError) -> str:
    """Describe a failure to connect in the words of Go."""
    _, prefix, reason = dial_failure(exc)
    return prefix + reason


def dial_failure(exc: OSError) -> tuple[ConnectionCode, str, str]:
    """Return the code of a failure to connect, what Go writes before the reason, and the reason."""
    if isinstance(exc, ConnectionRefusedError):
        return ConnectionCode.REFUSED, "connect: ", "connection refused"
    if isinstance(exc, socket.gaierror):
        return ConnectionCode.UNKNOWN_HOST, "", "no such host"
    if isinstance(exc, TimeoutError):
        return ConnectionCode.CONNECT_TIMEOUT, "i/o ", "timeout"
    return ConnectionCode.UNREACHABLE, "connect: ", (exc.strerror or str(exc)).lower()
