"""Clients that repeat one exchange all the time, for example a TLS handshake, while a test changes the servers."""

from __future__ import annotations

import socket
import ssl
import struct
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from cryptography import x509

from tests.testkit.processes.cluster import LOOPBACK, wait_for

ANSWERS_WITHIN = 10.0  # seconds for one exchange


@dataclass(frozen=True, slots=True)
class Dialogue:
    """Bytes that a client sends and expects. Only the answer proves that the server has accepted the client's certificate."""

    ask: bytes
    answer: bytes
    before: bytes = b""  # sent before the handshake
    ready: bytes = b""


HTTP = Dialogue(b"GET / HTTP/1.1\r\nHost: mesh\r\nConnection: close\r\n\r\n", b"HTTP/1.1 20")
_ROLE = b"user\0web\0\0"
POSTGRESQL = Dialogue(
    struct.pack("!ii", 8 + len(_ROLE), 3 << 16) + _ROLE, b"R", before=struct.pack("!ii", 8, 80877103), ready=b"S"
)
MQTT = Dialogue(b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0", b"\x20\x02\0\0")  # CONNECT, and CONNACK "accepted"
ETCD = Dialogue(HTTP.ask.replace(b"/", b"/version", 1), HTTP.answer)


def shake(port: int, files: Path | None, dialogue: Dialogue = HTTP) -> str:
    """Connect with the newest files of a service, and return the common name of the issuer of the server's leaf.

    Without ``files``, connect without a certificate.
    """
    return converse(port, dialogue, context_of(files))


def context_of(files: Path | None) -> ssl.SSLContext:
    """Return the context of a client with the newest files of a service. It compares no host name."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    if files is None:
        context.verify_mode = ssl.CERT_NONE
    else:
        current = (files / "current").resolve()
        context.load_verify_locations(current / "roots.pem")
        context.load_cert_chain(current / "cert.pem", current / "key.pem")
    return context


def converse(port: int, dialogue: Dialogue = HTTP, tls: ssl.SSLContext | None = None) -> str:
    """Connect, and return the common name of the issuer of the server's leaf; OSError if the server does not answer as it should."""
    with _answered((LOOPBACK, port), dialogue, tls) as connection:
        issuer: Any = (connection.getpeercert() or {}).get("issuer", ()) if tls else ()
    return str(dict(pair for name in issuer for pair in name).get("commonName", ""))


def served_leaf(port: int, dialogue: Dialogue, tls: ssl.SSLContext, address: str = LOOPBACK) -> x509.Certificate:
    """Like ``converse``, but return the server's leaf."""
    with _answered((address, port), dialogue, tls) as connection:
        return x509.load_der_x509_certificate(connection.getpeercert(binary_form=True))


@contextmanager
def _answered(server: tuple[str, int], dialogue: Dialogue, tls: ssl.SSLContext | None) -> Iterator[Any]:
    with socket.create_connection(server, timeout=ANSWERS_WITHIN) as plain:
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        plain.sendall(dialogue.before)
        _expect(plain, dialogue.ready)
        with tls.wrap_socket(plain) if tls else plain as connection:
            connection.sendall(dialogue.ask)
            _expect(connection, dialogue.answer)
            yield connection


def _expect(connection: socket.socket, answer: bytes) -> None:
    if (got := connection.recv(len(answer))) != answer:
        raise ConnectionError(f"the answer begins with {got!r}")


def wait_until_accepted(exchange: Callable[[], object]) -> None:
    """Wait until an exchange succeeds."""

    def attempt() -> object:
        try:
            return exchange()
        except OSError:
            return None

    wait_for("an answer", attempt)


class Callers:
    """One thread for each exchange. As a context manager it ends them."""

    def __init__(self, exchanges: Mapping[str, Callable[[], str]], *, pause: float) -> None:
        """An exchange returns what it saw, or raises OSError. ``pause`` is the time in seconds between two of them."""
        self.seen = {name: Counter[str]() for name in exchanges}
        self.errors = {name: list[str]() for name in exchanges}
        self._pause = pause
        self._ended = threading.Event()
        self._threads = [threading.Thread(target=self._repeat, args=each, daemon=True) for each in exchanges.items()]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._ended.set()
        for thread in self._threads:
            thread.join()

    def counts(self) -> dict[str, int]:
        """Return the successful exchanges so far."""
        return {name: seen.total() for name, seen in self.seen.items()}

    def _repeat(self, name: str, exchange: Callable[[], str]) -> None:
        while not self._ended.wait(self._pause):
            try:
                self.seen[name][exchange()] += 1
            except OSError as exc:
                self.errors[name].append(repr(exc))
