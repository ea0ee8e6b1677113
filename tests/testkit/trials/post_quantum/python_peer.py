"""The service api, with ``Identity``. It serves one port, and calls the next of its peers for each request at another one.

Arguments: the port for peers, the port for plain requests, the ports of the peers, and the servers of the CA.
"""

from __future__ import annotations

import itertools
import socket
import sys
import threading
from collections.abc import Callable

from caserver.client import Identity
from tests.testkit.processes.cluster import LOOPBACK
from tests.testkit.traffic.callers import HTTP, converse

_ANSWER = b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n"


def _listen(port: str, handle: Callable[[socket.socket], None]) -> None:
    with socket.create_server((LOOPBACK, int(port))) as listener:
        while True:
            threading.Thread(target=handle, args=(listener.accept()[0],)).start()


def _main(port: str, plain_port: str, peers: str, *servers: str) -> None:
    tls = Identity("api", servers=servers).context(peers=["web", "shop", "orders"])
    turns = itertools.cycle(map(int, peers.split(",")))

    def serve(plain: socket.socket) -> None:
        with tls.wrap_socket(plain, server_side=True) as connection:
            if connection.recv(4096):
                connection.sendall(_ANSWER)

    def call(plain: socket.socket) -> None:
        with plain:
            plain.recv(4096)
            converse(next(turns), HTTP, tls)
            plain.sendall(_ANSWER)

    threading.Thread(target=_listen, args=(port, serve)).start()
    _listen(plain_port, call)


if __name__ == "__main__":
    _main(*sys.argv[1:])
