"""A mutual TLS handshake in memory."""

from __future__ import annotations

import ssl

from caserver.common.text.fields import Secret
from caserver.pki.tls import client_context, extensions_of, server_context, server_hellos

_NO_CHECK_TIME = 0x200000  # X509_V_FLAG_NO_CHECK_TIME of OpenSSL; the ssl module has no name for it
_MAX_ROUNDS = 16  # a TLS 1.3 handshake needs three
_PING = b"\x00"
_SESSION_ID_AT = 38  # in a ServerHello (RFC 8446 4.1.3), after header, version and random
_BEFORE_EXTENSIONS = 5  # bytes after the session ID: cipher suite, compression, and the length of the extensions
_KEY_SHARE = 51  # an extension; it begins with the group


def handshake_failure(chain: str, key: Secret, bundle: tuple[str, ...]) -> str | None:
    """Return why a handshake fails in which both sides have this chain and trust this bundle. Times are not checked."""
    try:
        _shake_hands(*_contexts(chain, key, bundle))
    except ssl.SSLCertVerificationError as exc:
        return f"the TLS handshake failed: {exc.verify_message}"
    except (ssl.SSLError, ValueError) as exc:
        return f"the TLS handshake failed: {getattr(exc, 'reason', None) or exc}"
    return None


def negotiated_group(chain: str, key: Secret, bundle: tuple[str, ...]) -> int | None:
    """Return the NamedGroup of the key exchange in such a handshake; None if it fails."""
    try:
        server, client = _contexts(chain, key, bundle)
        hellos = server_hellos(client)
        _shake_hands(server, client)
    except ssl.SSLError, ValueError:
        return None
    hello = hellos[-1]  # an earlier one asks for another key share
    at = _SESSION_ID_AT + 1 + hello[_SESSION_ID_AT] + _BEFORE_EXTENSIONS
    share = extensions_of(hello, at).get(_KEY_SHARE)
    return int.from_bytes(share[:2]) if share else None


def _contexts(chain: str, key: Secret, bundle: tuple[str, ...]) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    contexts = server_context(chain, key, ca_pems=bundle), client_context(chain, key, ca_pems=bundle)
    for each in contexts:
        each.verify_flags |= ssl.VerifyFlags(_NO_CHECK_TIME)
    return contexts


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
