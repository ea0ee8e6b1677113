"""Look at a running program from outside, with TLS handshakes. ``doctor -tls`` and ``check`` of the agent use it."""

from __future__ import annotations

import contextlib
import selectors
import socket
import ssl
import struct
from collections.abc import Callable
from functools import partial
from http.client import HTTPConnection, HTTPException

from msgspec import Struct

from caserver.common.environment import SystemClock
from caserver.common.net.shared_port import is_own_address, is_shared_port
from caserver.common.net.tls_errors import NOT_TLS, GreetsFirst
from caserver.common.text.fields import Secret
from caserver.common.text.forms import certificates
from caserver.errors import InvalidConfig
from caserver.pki.certificates import uses_mldsa
from caserver.pki.key_algorithm import mldsa_bits
from caserver.pki.tls import certificate_requests, presented_chain, probing_context

_TIMEOUT = 5.0  # seconds to connect, and for the handshake
_REFUSAL_WAIT = 1.0  # seconds; with TLS 1.3, a server refuses a client only after the handshake
_GREETING_WAIT = 1.0  # seconds beyond the time of the first answer; a server may first look up the name of its client
_HANG_UP_WAIT = 0.1  # seconds; if PostgreSQL takes longer to hang up, a later handshake notices it
_SSL_REQUEST = struct.pack(">II", 8, 80877103)  # PostgreSQL begins TLS after this message, and its answer "S"
_CORK = getattr(socket, "TCP_CORK", None)  # of Linux; it holds writes back for 0.2 s, and sends them together
_HTTP = "http/1.1"
_HUNG_UP = (ssl.SSLEOFError, ssl.SSLZeroReturnError, ConnectionResetError)


class UnusableIdentity(Exception):
    """Our own certificate and key cannot be presented."""


class Handshake(Struct, frozen=True):
    """What a server has shown in one connection."""

    chain: str = ""  # PEM
    request: bytes = b""  # its message CertificateRequest; empty if it asks for no certificate
    error: OSError | None = None
    is_closed: bool = False  # it ended the connection without an error; some servers refuse a client so

    @property
    def has_hung_up(self) -> bool:
        """Whether the connection ended without an alert of TLS."""
        return self.is_closed or isinstance(self.error, (*_HUNG_UP, BrokenPipeError))

    @property
    def is_declined(self) -> bool:
        """Whether a program has taken the connection and has reacted, but has shown no certificate."""
        return not self.chain and (self.has_hung_up or isinstance(self.error, ssl.SSLError | GreetsFirst))


class Probe:
    """Connects to one TLS server, or to PostgreSQL. Only ``http_status`` sends data. It trusts nothing that it sees."""

    def __init__(self, address: tuple[str, int]) -> None:
        self._address = address
        self._is_postgresql = False
        self._has_greeted: bool | None = None  # None until we have waited for its greeting
        self._is_direct = False  # it hangs up after handshakes, but has refused the request of PostgreSQL

    def shake(
        self,
        server_name: str | None,
        chain_pem: str = "",
        key: Secret | None = None,
        *,
        waits: bool = False,
        is_brief: bool = False,
    ) -> Handshake:
        """Make one handshake, and present a chain if there is one. ``waits`` gives the server time to refuse it.

        ``is_brief`` repeats a handshake that has worked, and only collects what the server presents.
        ValueError for an invalid host or name, and UnusableIdentity.
        """
        if key is not None and not can_sign_with(key):
            raise UnusableIdentity("this OpenSSL has no ML-DSA")
        try:
            has_mldsa = key is not None and _has_mldsa(chain_pem)
            context = probing_context(chain_pem, key, is_any_signature=has_mldsa)
        except (OSError, ValueError) as exc:
            raise UnusableIdentity(str(exc)) from exc
        attempt = partial(self._attempt, context, server_name, waits=waits, pauses=waits and has_mldsa)
        if is_brief:
            return attempt(is_postgresql=self._is_postgresql, is_brief=True)
        clock = SystemClock()
        began = clock.monotonic()
        found = attempt(is_postgresql=self._is_postgresql)
        if (
            not found.chain
            and getattr(found.error, "reason", "") in NOT_TLS
            and self._greets(clock.monotonic() - began)
        ):
            return Handshake(error=GreetsFirst())
        if self._suggests_other_start(found):
            other = attempt(is_postgresql=not self._is_postgresql)
            if other.chain:
                self._is_postgresql = not self._is_postgresql
                return other
            self._is_direct = bool(found.chain)
        return found

    def is_shared(self, *, in_doubt: bool = False) -> bool:
        """Return whether several processes of this machine may answer at the port.

        Processes with one inherited socket, or inside a container, are invisible. ``in_doubt`` is the answer for that case.
        """
        host, port = self._address
        return (in_doubt or is_shared_port(port)) and is_own_address(host)

    def http_status(self, server_name: str | None, chain_pem: str, key: Secret | None) -> int | None:
        """Return the status for ``HEAD /``; None without an answer. Only a server that agrees to HTTP by ALPN gets the request.

        The name and the identity must have passed ``shake``.
        """
        context = probing_context(chain_pem, key, is_any_signature=_has_mldsa(chain_pem))
        context.set_alpn_protocols([_HTTP])
        name = server_name and server_name.removesuffix(".")
        with (
            contextlib.suppress(OSError, HTTPException),
            socket.create_connection(self._address, _TIMEOUT) as plain,
            context.wrap_socket(plain, server_hostname=name, do_handshake_on_connect=False) as connection,
        ):
            _despite_stale_error(connection.do_handshake)
            if connection.selected_alpn_protocol() == _HTTP:
                client = HTTPConnection(name or self._address[0], self._address[1])
                client.sock = connection
                client.request("HEAD", "/", headers={"Connection": "close", "User-Agent": "caserver"})
                with client.getresponse() as response:
                    return response.status
        return None

    def _suggests_other_start(self, found: Handshake) -> bool:
        """Return whether to change between a direct handshake and the request of PostgreSQL, which would confuse others.

        PostgreSQL hangs up at a direct handshake. From version 17 on, it does so afterwards, and logs that its ALPN is missing.
        We offer no ALPN, because other programs refuse an unknown one, or choose another certificate by it.
        """
        if found.chain:
            return found.is_closed and not (self._is_postgresql or self._is_direct)
        return isinstance(found.error, _HUNG_UP)

    def _greets(self, answered_after: float) -> bool:
        """Return whether the server speaks first. It is asked only once, because it may count aborted connections."""
        if self._has_greeted is None:
            self._has_greeted = False
            timeout = answered_after + _GREETING_WAIT
            with contextlib.suppress(OSError), socket.create_connection(self._address, timeout) as plain:
                self._has_greeted = bool(plain.recv(1))
        return self._has_greeted

    def _attempt(
        self,
        context: ssl.SSLContext,
        server_name: str | None,
        *,
        waits: bool,
        is_postgresql: bool,
        pauses: bool = False,
        is_corked: bool = False,
        is_brief: bool = False,
    ) -> Handshake:
        requests = certificate_requests(context, _await_reaction if pauses else None)
        try:
            with socket.create_connection(self._address, _TIMEOUT) as plain:
                if is_postgresql:
                    plain.sendall(_SSL_REQUEST)
                    if plain.recv(1) != b"S":
                        raise ConnectionResetError("the server refuses the TLS request of PostgreSQL")
                if is_corked and _CORK:
                    plain.setsockopt(socket.IPPROTO_TCP, _CORK, 1)
                name = server_name and server_name.removesuffix(".")  # a server that chooses by name knows no dot
                connection = context.wrap_socket(plain, server_hostname=name, do_handshake_on_connect=False)
        except OSError as exc:
            return Handshake(error=exc)
        with connection:
            error, is_closed = None, False
            try:
                _despite_stale_error(connection.do_handshake)
                is_closed = not is_brief and _hangs_up(connection, _REFUSAL_WAIT if waits else _HANG_UP_WAIT)
            except OSError as exc:
                error = exc
            found = Handshake(presented_chain(connection), b"".join(requests), error, is_closed)
            if error is None:
                with contextlib.suppress(OSError, ValueError):
                    connection.settimeout(_REFUSAL_WAIT)
                    connection.unwrap()  # servers log a connection that just breaks off
            if is_corked or not (requests and found.has_hung_up and _has_unread_bytes(connection)):
                return found
        # OpenSSL sends a long chain before it signs. If the server refuses it meanwhile, our next write fails, and OpenSSL
        # never reads the alert. So try again, and send chain and signature together.
        return self._attempt(context, server_name, waits=waits, is_postgresql=is_postgresql, is_corked=True)


def _hangs_up(connection: ssl.SSLSocket, seconds: float) -> bool:
    """Return whether the server closes the connection after the handshake; OSError if it sends an alert."""
    connection.settimeout(seconds)
    with contextlib.suppress(TimeoutError):  # the server waits for our request
        return not _despite_stale_error(lambda: connection.recv(1))
    return False


def _await_reaction(connection: ssl.SSLSocket) -> None:
    """Give the server time to judge our ML-DSA chain, which OpenSSL sends at once because it is long.

    With TLS 1.2, nginx hangs up at a signature that it cannot verify, but only if it must wait for our next message.
    Without this pause, its answer would depend on which side is faster.
    """
    with selectors.DefaultSelector() as selector:
        selector.register(connection, selectors.EVENT_READ)
        selector.select(_REFUSAL_WAIT)


def _has_unread_bytes(connection: ssl.SSLSocket) -> bool:
    """Return whether the server has sent bytes that TLS has not read."""
    connection.settimeout(0)
    with contextlib.suppress(OSError):
        return bool(socket.socket.recv(connection, 1))
    return False


def _despite_stale_error(step: Callable[[], object]) -> object:
    """Take a step of a connection, and repeat it after an error that does not concern the connection.

    An OpenSSL without ML-DSA sends such a chain, but notes that it cannot read the key in it. Python raises this note when it
    next waits for the server, which would look like a refusal.
    """
    try:
        return step()
    except ssl.SSLError as exc:
        if getattr(exc, "library", "") != "EVP":
            raise
    return step()


def can_sign_with(key: Secret) -> bool:
    """Return whether our OpenSSL can use a key. It need not know the signatures in the chain.

    An OpenSSL whose settings exclude ML-DSA loads such a key, and then fails as if the program had refused it.
    """
    if not mldsa_bits(key):
        return True
    from caserver.pki.post_quantum.library import has_mldsa  # noqa: PLC0415 - most meshes have no ML-DSA

    return has_mldsa()


def _has_mldsa(chain_pem: str) -> bool:
    with contextlib.suppress(ValueError, InvalidConfig):  # OpenSSL says what is wrong with the chain
        return any(map(uses_mldsa, certificates(chain_pem)))
    return False
