"""Requests of the applications as bytes, for clients that control their TLS sessions. No stock client lets us do that."""

from __future__ import annotations

import socket
import ssl
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from tests.testkit.traffic.callers import ANSWERS_WITHIN, HTTP, POSTGRESQL


@dataclass(frozen=True, slots=True)
class Request:
    """Bytes to send, and a part of the answer that only the application gives."""

    ask: bytes
    proof: bytes
    before: bytes = b""  # asks for TLS, and gets one byte
    alpn: tuple[str, ...] = ()


def get(proof: bytes, path: bytes = b"/") -> Request:
    return Request(HTTP.ask.replace(b"/", path, 1), proof)


def _counted(data: bytes, width: int = 1) -> bytes:
    return len(data).to_bytes(width) + data


def _grpc(method: bytes, message: bytes) -> bytes:
    """Return the preface of HTTP/2, and the frames SETTINGS, HEADERS and DATA of one call."""
    fields = {
        b":method": b"POST",
        b":scheme": b"https",
        b":path": method,
        b":authority": b"mesh",
        b"content-type": b"application/grpc",
    }
    headers = b"".join(b"\0" + _counted(name) + _counted(value) for name, value in fields.items())
    frames = ((4, 0, 0, b""), (1, 4, 1, headers), (0, 1, 1, b"\0" + _counted(message, 4)))
    return b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"".join(
        len(body).to_bytes(3) + struct.pack("!BBI", kind, flags, stream) + body for kind, flags, stream, body in frames
    )


_SQL = b"SELECT 'hel' || 'lo'\0"
QUERY = Request(POSTGRESQL.ask + b"Q" + (4 + len(_SQL)).to_bytes(4) + _SQL, b"hello", POSTGRESQL.before)
# MQTT 5: CONNECT, SUBSCRIBE and PUBLISH. The broker delivers the message only if its ACL admits the client.
_TOPIC = _counted(b"web/echo", 2)
_PACKETS = {
    b"\x10": b"\0\x04MQTT\x05\x02\0\x3c\0\0\0",
    b"\x82": b"\0\x01\0" + _TOPIC + b"\0",
    b"\x30": _TOPIC + b"\0hello",
}
PUBLISH = Request(b"".join(kind + _counted(body) for kind, body in _PACKETS.items()), b"hello")
# A transaction of etcd with a put and a get.
_KEY = b"\x0a" + _counted(b"echo")
_OPERATIONS = (b"\x12" + _counted(_KEY + b"\x12" + _counted(b"hello")), b"\x0a" + _counted(_KEY))
_TRANSACTION = b"".join(b"\x12" + _counted(operation) for operation in _OPERATIONS)
PUT_AND_GET = Request(_grpc(b"/etcdserverpb.KV/Txn", _TRANSACTION), b"hello", alpn=("h2",))


@contextmanager
def answered(
    address: tuple[str, int], request: Request, tls: ssl.SSLContext, session: ssl.SSLSession | None = None
) -> Iterator[ssl.SSLSocket]:
    """Return a connection on which the application has answered; OSError if it does not."""
    tls.set_alpn_protocols(request.alpn)
    with socket.create_connection(address, timeout=ANSWERS_WITHIN) as plain:
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if request.before:
            plain.sendall(request.before)
            plain.recv(1)
        with tls.wrap_socket(plain, session=session) as connection:
            connection.sendall(request.ask)
            answer = b""
            while request.proof not in answer:
                if not (part := connection.recv(4096)):
                    raise ConnectionError(f"the answer is {answer[:80]!r}")
                answer += part
            yield connection
            connection.setblocking(False)
            with suppress(OSError):
                connection.unwrap()  # OpenSSL forgets a session that ends without this alert


def is_refusal(error: OSError) -> bool:
    """Return whether a server has ended the connection. A closed port, a timeout and our own verification prove nothing."""
    is_ended = isinstance(error, ssl.SSLError | ConnectionError)
    return is_ended and not isinstance(error, ConnectionRefusedError | ssl.SSLCertVerificationError)
