"""An HTTP proxy for CONNECT, with the faults of real ones. Every tunnel leads to one port on loopback."""

from __future__ import annotations

import selectors
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

# The resolver reads these as 127.0.0.1 and 127.0.0.2 without DNS, but the client takes them for names of other machines.
REACHABLE, REFUSING = "127.1", "127.2"


class ForwardProxy(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Tunnel)
        self.port = port
        self.answer = b"HTTP/1.1 200 Connection established\r\n\r\n"  # empty: it hangs
        self.heads: list[str] = []
        self.carried = bytearray()  # from clients

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.server_address[1]}"


class _Tunnel(socketserver.StreamRequestHandler):
    server: ForwardProxy

    def handle(self) -> None:
        proxy, client = self.server, self.connection
        with suppress(OSError):
            head = b""
            while (line := self.rfile.readline()).strip():
                head += line
            proxy.heads.append(head.decode())
            client.sendall(proxy.answer)
            if b" 200 " not in proxy.answer:
                client.recv(1)
                return
            with socket.create_connection(("127.0.0.1", proxy.port)) as server, selectors.DefaultSelector() as ready:
                ready.register(client, selectors.EVENT_READ)
                ready.register(server, selectors.EVENT_READ)
                while data := (source := ready.select()[0][0].fileobj).recv(1 << 16):
                    proxy.carried += data if source is client else b""
                    (server if source is client else client).sendall(data)


@contextmanager
def forward_proxy(port: int) -> Iterator[ForwardProxy]:
    with ForwardProxy(port) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
