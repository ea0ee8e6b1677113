"""Connections to the API that a test handles itself: with TLS, or from another address."""

from __future__ import annotations

import asyncio
import ssl
from pathlib import Path

from caserver.server.api.serving.server import ApiServer, Listener
from tests.testkit.api.world import World, parsed
from tests.testkit.builders.web_certs import WebCA, client_context

LOOPBACK = ("127.0.0.1", "127.0.0.1")


async def serve(world: World, **options: float) -> None:
    """Replace the server by one with other settings."""
    await world.server.close()
    world.server = ApiServer(world.node, [Listener("127.0.0.1", 0)], **options)  # type: ignore[arg-type]
    await world.server.start()


async def until(condition: object) -> None:
    """Wait until a condition on the sockets of this process holds."""
    assert callable(condition)
    for _ in range(4000):
        if condition():
            return
        await asyncio.sleep(0.005)
    raise AssertionError("it did not happen")


async def over_tls(world: World, directory: Path) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Replace the server by one with HTTPS, and connect to it."""
    ca = WebCA(directory)
    pair = ca.issue("server")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    await world.server.close()
    world.server = ApiServer(world.node, [Listener("127.0.0.1", 0, context)])
    await world.server.start()
    address = world.server.addresses[0]
    return await asyncio.open_connection(*address, ssl=client_context(ca.file), server_hostname="localhost")


class Wire(asyncio.Transport):
    """A socket between any two addresses."""

    def __init__(self, remote, local):
        super().__init__({"peername": (remote, 40000), "sockname": (local, 8500)})
        self.answers = asyncio.Queue()

    def write(self, data):
        self.answers.put_nowait(parsed(data))

    def is_closing(self):
        return False

    def set_write_buffer_limits(self, high=None, low=None):
        pass
