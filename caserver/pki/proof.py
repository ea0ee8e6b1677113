"""Prove a rotation before it is committed: TLS handshakes in memory between leaves and the trust bundles that they will meet.

In each handshake, both sides present the same leaf and trust the same bundle. One handshake therefore tests the leaf as a
server and as a client. OpenSSL verifies the chain, but only at the present time. So the certificates that are not valid at the
given time are removed first. A chain that OpenSSL accepts must also pass the stricter rules of ``paths``.
What only Java rejects is a warning.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterable
from datetime import datetime

from cryptography import x509
from msgspec import Struct

from caserver.common.text import pem
from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig
from caserver.former import keep_names
from caserver.pki.certificates import extension, load_certificate, read_all
from caserver.pki.chain import time_fault, unexpired
from caserver.pki.java_paths import java_fault, order_fault
from caserver.pki.paths import leaf_refusal
from caserver.pki.tls import client_context, server_context

_NO_CHECK_TIME = 0x200000  # X509_V_FLAG_NO_CHECK_TIME of OpenSSL; the ssl module has no name for it
_MAX_ROUNDS = 16  # a TLS 1.3 handshake needs three
_PING = b"\x00"


class Credentials(Struct, frozen=True):
    """A leaf with its chain and key, as a proxy uses it."""

    chain_pem: str  # the leaf, then its intermediates
    key_pem: Secret


class Cell(Struct, frozen=True):
    """One handshake of the proof: ``endpoint`` meets a peer that trusts the root certificates ``bundle`` (PEM)."""

    name: str  # "new leaf, old bundle"
    endpoint: Credentials
    bundle: tuple[str, ...]
    openssl_only: bool = False


def prove(cells: Iterable[Cell], at: datetime) -> list[str]:
    """Return ``name: reason`` for each cell that fails at time ``at``.

    A cell takes 2 to 40 ms of CPU time, most with a long chain and OpenSSL 3.0: call this in a worker thread.
    """
    return [f"{cell.name}: {reason}" for cell in cells if (reason := _failure(cell, at)) is not None]


def java_refusal(chain_pem: str, bundle: Iterable[str], at: datetime) -> str | None:
    """Return why Java rejects a whole chain that passes the proof."""
    chain, roots = read_all(chain_pem), [*map(load_certificate, bundle)]
    names = extension(chain[0], x509.SubjectAlternativeName) or ()
    return order_fault(chain, roots, at) or java_fault(chain[1:], roots, names, chain[0])


def _failure(cell: Cell, at: datetime) -> str | None:
    try:
        certificates = pem.certificates(cell.endpoint.chain_pem)
    except ValueError:
        return "the endpoint presents no certificate"
    try:
        leaf = load_certificate(certificates[0])
        hops, bundle = unexpired(certificates[1:], at), unexpired(cell.bundle, at)
    except InvalidConfig as exc:
        return f"a certificate of the chain is not readable: {exc.detail}"
    fault = time_fault(leaf, at) or _handshake_failure("".join((certificates[0], *hops)), cell.endpoint.key_pem, bundle)
    if fault or cell.openssl_only:
        return fault
    return leaf_refusal(leaf, [*map(load_certificate, hops)], [*map(load_certificate, bundle)])


def _handshake_failure(chain: str, key: Secret, bundle: tuple[str, ...]) -> str | None:
    try:
        server = server_context(chain, key, ca_pems=bundle)
        client = client_context(chain, key, ca_pems=bundle)
        for context in (server, client):
            context.verify_flags |= ssl.VerifyFlags(_NO_CHECK_TIME)
        _shake_hands(server, client)
    except ssl.SSLCertVerificationError as exc:
        return f"the TLS handshake failed: {exc.verify_message}"
    except (ssl.SSLError, ValueError) as exc:
        return f"the TLS handshake failed: {getattr(exc, 'reason', None) or exc}"
    return None


class _Side:
    """One end of a TLS connection in memory."""

    def __init__(self, context: ssl.SSLContext, *, server: bool) -> None:
        self.inbox = ssl.MemoryBIO()
        self.outbox = ssl.MemoryBIO()
        self.connection = context.wrap_bio(self.inbox, self.outbox, server_side=server)
        self.done = False

    def step(self) -> None:
        """Continue the handshake with the received bytes; SSLError if the peer is not accepted."""
        try:
            if not self.done:
                self.connection.do_handshake()
                self.done = True
                self.connection.write(_PING)
        except ssl.SSLWantReadError:
            return

    def received(self) -> bool:
        """Return whether the byte of the peer has arrived. Only this tells a TLS 1.3 client that the server accepted it."""
        try:
            return self.connection.read(1) == _PING
        except ssl.SSLWantReadError:
            return False


def _shake_hands(server_context: ssl.SSLContext, client_context: ssl.SSLContext) -> None:
    """Complete a mutual handshake and exchange one byte in each direction; SSLError if a side refuses."""
    client, server = _Side(client_context, server=False), _Side(server_context, server=True)
    for _ in range(_MAX_ROUNDS):
        client.step()
        server.inbox.write(client.outbox.read())
        server.step()
        client.inbox.write(server.outbox.read())
        if client.done and server.done and client.received() and server.received():
            return
    raise ssl.SSLError("the handshake did not finish")


keep_names(__name__)
