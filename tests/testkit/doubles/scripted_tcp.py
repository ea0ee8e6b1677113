"""TCP servers that behave as no Vault server or proxy should."""

from __future__ import annotations

import contextlib
import re
import socket
import socketserver
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tests.testkit.processes.cluster import LOOPBACK

Script = Callable[[socket.socket, threading.Event], None]  # handles a connection until the event is set

PAUSE = 0.02  # seconds between two bytes; too short for a timeout of a single read
OK = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n"
GOOD = OK + b'Content-Length: 20\r\n\r\n{"data": {"x": "y"}}'


@contextmanager
def serving(script: Script, tls: ssl.SSLContext | None = None) -> Iterator[str]:
    """Run ``script`` for every connection and return the address. Endless scripts end with the server."""
    stopping = threading.Event()

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError), self._opened() as connection:  # the client may close the connection
                script(connection, stopping)

        def _opened(self) -> socket.socket:
            request: socket.socket = self.request
            return request if tls is None else tls.wrap_socket(request, server_side=True)

    with socketserver.ThreadingTCPServer((LOOPBACK, 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()
        try:
            yield f"{'http' if tls is None else 'https'}://{LOOPBACK}:{server.server_address[1]}"
        finally:
            stopping.set()
            server.shutdown()


def dripping(head: bytes, drip: bytes) -> Script:
    """Send ``head``, then ``drip`` slowly without end."""

    def script(connection: socket.socket, stopping: threading.Event) -> None:
        connection.sendall(head)
        while not stopping.wait(PAUSE):
            connection.sendall(drip)

    return script


def flooding(head: bytes) -> Script:
    """Send ``head``, then data without end."""

    def script(connection: socket.socket, stopping: threading.Event) -> None:
        connection.sendall(head)
        while not stopping.is_set():
            connection.sendall(b"x" * 65536)

    return script


def saying(reply: bytes) -> Script:
    """Send ``reply`` to the first request."""

    def script(connection: socket.socket, _: threading.Event) -> None:
        read_request(connection)
        connection.sendall(reply)

    return script


def read_request(connection: socket.socket) -> bytes:
    """Read a whole request. Closing a connection with unread data would discard the answer."""
    read = b""
    while b"\r\n\r\n" not in read and (more := connection.recv(65536)):
        read += more
    head, _, _ = read.partition(b"\r\n\r\n")
    length = re.search(rb"(?i)\r\ncontent-length: *(\d+)", head)
    while length and len(read) < len(head) + 4 + int(length[1]) and (more := connection.recv(65536)):
        read += more
    return read
