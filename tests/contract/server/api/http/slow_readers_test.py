"""Answers that wait for slow readers have a bound, and honest clients get theirs."""

from __future__ import annotations

import asyncio
import socket
import ssl
import tracemalloc
from contextlib import asynccontextmanager
from itertools import count
from random import Random

import pytest
from msgspec.structs import replace

from caserver.common.net.slow_readers import BYTES_MAX
from caserver.server.api.serving.server import ApiServer, Listener
from caserver.server.state.stored.commands import AddPartner, SetPolicy
from caserver.server.state.stored.federation import Bundle, Endpoint, Partner
from tests.testkit.api.acl_world import MASTER, guarded
from tests.testkit.builders.acl_states import policy
from tests.testkit.builders.web_certs import WebCA, client_context

MIB = 1 << 20
SERVICES = tuple(f"s{number}" for number in range(12))


def add_partner(world, number):
    """Add a partner with a large bundle from a file, so that the server fetches nothing."""
    domain = f"p{number}.example"
    bundle = Bundle((domain.encode().ljust(3 * MIB),))
    world.log.commit(AddPartner(domain, 5, 0, Partner(domain, SERVICES, Endpoint("file"), bundle)))


class Clients:
    """Clients that read nothing until they are told to."""

    def __init__(self, world, tls):
        self.world, self._tls, self._numbers = world, tls, count()
        self.writers = []

    async def ask(self, line, body="", token=""):
        """Send a request, and return the reader when the answer has begun."""
        raw = socket.socket()
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
        raw.connect(self.world.server.addresses[0])
        reader, writer = await asyncio.open_connection(sock=raw, limit=4096, **self._tls)
        self.writers.append(writer)
        head = f"{line} HTTP/1.0\r\nHost: localhost\r\nX-Consul-Token: {token}\r\nContent-Length: {len(body)}"
        writer.write(f"{head}\r\n\r\n{body}".encode())
        fields = await reader.readuntil(b"\r\n\r\n")
        assert fields.startswith(b"HTTP/1.0 200 "), await reader.read()
        return reader, int(fields.partition(b"Content-Length: ")[2].split()[0])

    async def bundles(self, token=""):
        """Ask for the bundle of the next partner, which has 4 MiB and equals no other one."""
        return await self.ask("POST /v1/connect/ca/bundles", f'{{"Known": ["p{next(self._numbers)}.example"]}}', token)


async def is_whole(answer):
    reader, length = answer
    try:
        return len(await reader.read()) == length
    except ConnectionError:
        return False


@asynccontextmanager
async def served(directory=None):
    """Serve a large bundle and a large snapshot; with a directory, over HTTPS."""
    async with guarded(dev=False) as world:
        add_partner(world, 0)
        world.log.commit(SetPolicy("p", 5, replace(policy(), description=Random(1).randbytes(MIB).hex()), 0))
        tls = {}
        if directory is not None:
            ca, context = WebCA(directory), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            pair = ca.issue("server")
            context.load_cert_chain(pair.cert, pair.key)
            await world.server.close()
            world.server = ApiServer(world.node, [Listener("127.0.0.1", 0, context)])
            await world.server.start()
            tls = {"ssl": client_context(ca.file), "server_hostname": "localhost"}
        clients = Clients(world, tls)
        try:
            yield clients
        finally:
            for each in clients.writers:
                each.transport.abort()


@pytest.mark.slow
@pytest.mark.parametrize("is_tls", [False, True])
async def test_slow_readers_hold_bounded_memory_and_displace_no_other_caller(tmp_path, is_tls):
    async with served(tmp_path if is_tls else None) as clients:
        earlier = [await clients.ask("GET /v1/snapshot", token=MASTER), await clients.bundles(MASTER)]
        for number in range(1, 17):
            add_partner(clients.world, number)
        tracemalloc.start()
        try:
            crowd = [await clients.bundles() for _ in range(15)]
            held, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()

        # The buffers of the clients are here, too.
        assert held < BYTES_MAX + (15 * MIB if is_tls else 2 * MIB)
        for answer in (await clients.ask("GET /v1/status/live"), await clients.bundles(), *earlier):
            assert await is_whole(answer)
        assert sum([await is_whole(each) for each in crowd]) < BYTES_MAX // (4 * MIB)


@pytest.mark.slow
async def test_hosts_with_different_services_share_the_memory_of_a_bundle_so_that_all_get_it():
    async with served() as clients:
        bodies = (f'{{"Services": ["{each}"]}}' for each in SERVICES)
        crowd = [await clients.ask("POST /v1/connect/ca/bundles", each, MASTER) for each in bodies]

        assert all([await is_whole(each) for each in crowd])
