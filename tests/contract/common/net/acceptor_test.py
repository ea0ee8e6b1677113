"""Pauses of the accept loop, on real sockets."""

import asyncio
import socket
from contextlib import ExitStack
from itertools import pairwise

from caserver.common.net.acceptor import Acceptor
from tests.testkit.waiting import HANG_LIMIT

PAUSE = 0.02  # seconds


async def test_waiting_connections_are_accepted_one_by_one_with_pauses() -> None:
    loop, admitted = asyncio.get_running_loop(), asyncio.Queue[float]()

    def admit(connection: socket.socket, _address: object) -> None:
        connection.close()
        admitted.put_nowait(loop.time())
        acceptor.pause(PAUSE)

    failures: list[OSError] = []
    acceptor = Acceptor(socket.create_server(("127.0.0.1", 0)), admit, failures.append)
    address = acceptor.socket.getsockname()
    with ExitStack() as stack:
        stack.callback(acceptor.close)  # during a pause
        for _ in range(3):
            stack.enter_context(socket.create_connection(address))
        async with asyncio.timeout(HANG_LIMIT):
            times = [await admitted.get() for _ in range(3)]

    assert all(later - earlier > PAUSE / 2 for earlier, later in pairwise(times))
    assert not failures
    assert acceptor.socket.fileno() == -1
