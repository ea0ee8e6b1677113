"""Lets each program of the trial meet any peer: another program, or the test with a good or a wrong leaf."""

from __future__ import annotations

import contextlib
import select
import socket
import ssl
import threading
from dataclasses import dataclass, field
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from caserver.common.text.fields import Secret
from caserver.pki.certificates import read_all
from caserver.pki.tls import TLS12, client_context, server_context
from tests.testkit.doubles.scripted_tcp import GOOD, read_request, serving
from tests.testkit.keys import private_key
from tests.testkit.processes.cluster import LOOPBACK
from tests.testkit.traffic.callers import ANSWERS_WITHIN, HTTP, Dialogue

_NO_CHECK_TIME = 0x200000  # of OpenSSL; the clock of the test does not move


@dataclass(frozen=True)
class Files:
    """The files of a service at one moment."""

    chain: str
    key: str
    roots: str

    @classmethod
    def of(cls, directory: Path) -> Files:
        current = (directory / "current").resolve()
        return cls(*((current / f"{name}.pem").read_text() for name in ("cert", "key", "roots")))

    @property
    def leaf(self) -> x509.Certificate:
        return read_all(self.chain)[0]

    def of_foreign_ca(self) -> Files:
        """Return the same leaf from a CA that has the same name, but another key."""
        leaf = self.leaf
        times = (each.replace(tzinfo=None) for each in (leaf.not_valid_before_utc, leaf.not_valid_after_utc))
        builder = x509.CertificateBuilder(leaf.issuer, leaf.subject, leaf.public_key(), 7, *times, [*leaf.extensions])
        return Files(builder.sign(private_key("ec-256"), SHA256()).public_bytes(Encoding.PEM).decode(), self.key, "")


@dataclass(frozen=True)
class Server:
    """A program that accepts mutual TLS."""

    files: Path
    port: int
    dialogue: Dialogue = HTTP

    def meet(self, peer: Files) -> x509.Certificate:
        """Return its leaf; OSError if it refuses the peer. A peer without roots accepts every server."""
        tls = client_context(peer.chain, Secret(peer.key), ca_pems=filter(None, [peer.roots]), minimum=TLS12)
        tls.verify_flags |= _NO_CHECK_TIME
        tls.verify_mode = ssl.CERT_REQUIRED if peer.roots else ssl.CERT_NONE
        with _connect(self.port) as plain, tls.wrap_socket(plain) as connection:
            connection.sendall(self.dialogue.ask)
            _expect(connection, self.dialogue)
            return x509.load_der_x509_certificate(connection.getpeercert(binary_form=True))


@dataclass(frozen=True)
class Client:
    """A program that forwards plain connections by mutual TLS to ``relay``. From there, the test passes the bytes on."""

    files: Path
    port: int
    relay: socket.socket
    _turn: threading.Lock = field(default_factory=threading.Lock)

    def call(self, port: int) -> None:
        """Let it send a request to a port; OSError if that fails."""
        with self._turn, _connect(port) as server, _connect(self.port) as plain:
            plain.sendall(HTTP.ask)
            if self.relay in _readable(self.relay, plain):
                with self.relay.accept()[0] as client:
                    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    _pass_on({client: server, server: client}, until=plain)
            _expect(plain, HTTP)

    def meet(self, peer: Files) -> x509.Certificate | None:
        """Return its leaf; OSError if it refuses the peer. A peer without roots asks for no leaf."""
        seen = []

        def answer(connection: ssl.SSLSocket, _: object) -> None:
            seen.append(connection.getpeercert(binary_form=True))
            read_request(connection)
            connection.sendall(GOOD)

        key = Secret(peer.key)
        tls = server_context(
            peer.chain, key, ca_pems=filter(None, [peer.roots]), require_client=bool(peer.roots), minimum=TLS12
        )
        tls.verify_flags |= _NO_CHECK_TIME
        with serving(answer, tls) as url:
            self.call(int(url.rpartition(":")[2]))
        return seen[0] and x509.load_der_x509_certificate(seen[0])


def accepts(program: Server | Client, peer: Files) -> bool:
    """Return whether a program accepts a peer that accepts everybody. OSError if it is down or silent: that is no refusal."""
    try:
        program.meet(Files(peer.chain, peer.key, ""))
    except ConnectionRefusedError, TimeoutError:
        raise
    except OSError:
        return False
    return True


def _connect(port: int) -> socket.socket:
    connection = socket.create_connection((LOOPBACK, port), ANSWERS_WITHIN)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def _expect(connection: socket.socket, dialogue: Dialogue) -> None:
    if not (got := connection.recv(32)).startswith(dialogue.answer):
        raise ConnectionError(f"the answer begins with {got!r}")


def _readable(*sockets: socket.socket) -> list[socket.socket]:
    poll = select.poll()
    for each in sockets:
        poll.register(each, select.POLLIN)
    if not (ready := dict(poll.poll(ANSWERS_WITHIN * 1000))):
        raise TimeoutError
    return [each for each in sockets if each.fileno() in ready]


def _pass_on(ways: dict[socket.socket, socket.socket], until: socket.socket) -> None:
    while until not in (ready := _readable(until, *ways)):
        for source in ready:
            data = b""
            with contextlib.suppress(OSError):
                ways[source].sendall(data := source.recv(65536))
            if not data:
                with contextlib.suppress(OSError):
                    ways.pop(source).shutdown(socket.SHUT_WR)
