from __future__ import annotations

import asyncio
import gc
import random
import socket
import ssl
import tracemalloc
from asyncio import sslproto
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress

import pytest

from caserver.common.net.listening import MANY, Limits, Listening
from caserver.common.net.tls_memory import READ_BYTES, RECORD_BYTES, SPLIT_MAX, can_narrow
from caserver.server.keys.node_identity import NodeIdentity
from tests.testkit.rigs.nodes import KEYRING
from tests.testkit.waiting import until

CLIENT_CONTEXT = NodeIdentity(KEYRING, "n2").client_context()
OVERHEAD = 22  # bytes that TLS 1.3 adds to a record


class Served(asyncio.Protocol):
    def __init__(self, listening):
        self.listening, self.received, self.transport = listening, b"", None

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.received += data

    def connection_lost(self, exc):
        self.listening.left(self)


class Client:
    """A TLS client that shows its records."""

    def __init__(self, connection):
        self.socket, self.incoming, self.outgoing = connection, ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = CLIENT_CONTEXT.wrap_bio(self.incoming, self.outgoing)
        connection.setblocking(False)

    async def shake(self):
        while not self.tls.version():
            if self.outgoing.pending:
                self.socket.sendall(self.outgoing.read())
                self.incoming.write(await self.record())
            with suppress(ssl.SSLWantReadError):
                self.tls.do_handshake()
            if not self.outgoing.pending:
                self.incoming.write(await self.record())
        self.socket.sendall(self.outgoing.read())

    async def exactly(self, count):
        data = b""
        while len(data) < count:
            part = await asyncio.get_running_loop().sock_recv(self.socket, count - len(data))
            assert part
            data += part
        return data

    async def record(self):
        head = await self.exactly(5)
        return head + await self.exactly(int.from_bytes(head[3:]))

    async def read(self, count):
        """Return that many bytes, and the size of the largest record with them."""
        data, largest = bytearray(), 0
        while len(data) < count:
            size = self.incoming.write(await self.record())
            with suppress(ssl.SSLWantReadError):  # a session ticket
                data += self.tls.read(READ_BYTES)
                largest = max(largest, size - OVERHEAD)
        return data, largest


@asynccontextmanager
async def connections(count, *, others=0, **options) -> AsyncIterator[list[tuple[Client, Served]]]:
    """Open TLS connections, after others that stay silent."""
    served = []

    def connection():
        served.append(Served(listener))
        return served[-1]

    context = NodeIdentity(KEYRING, "n1").server_context()
    listener = Listening(("127.0.0.1", 0), connection=connection, limits=Limits(1000, 0, 600), tls=context, **options)
    await listener.start()
    try:
        with ExitStack() as stack:
            opened = [
                stack.enter_context(socket.create_connection(listener.addresses[0])) for _ in range(others + count)
            ]
            clients = [Client(each) for each in opened[others:]]
            for each in clients:
                await each.shake()
            await until(lambda: all(each.transport for each in served[others:]))
            yield list(zip(clients, served[others:], strict=True))
    finally:
        listener.close()
        await listener.wait_closed()
        await until(lambda: listener.count == 0)


async def test_a_connection_has_no_read_buffer_of_its_own() -> None:
    tracemalloc.start()
    try:
        async with connections(20):
            gc.collect()
            buffers = [each for each in tracemalloc.take_snapshot().traces if each.size >= READ_BYTES]
    finally:
        tracemalloc.stop()

    assert len(buffers) < 10


async def test_halves_of_records_from_several_clients_are_not_mixed() -> None:
    async with connections(3) as pairs:
        sent = [random.randbytes(9000) for _ in pairs]
        records = []
        for (client, _), data in zip(pairs, sent, strict=True):
            client.tls.write(data)
            records.append(client.outgoing.read())
        for part in (slice(4000), slice(4000, None)):
            for (client, _), record in zip(pairs, records, strict=True):
                client.socket.sendall(record[part])
            await asyncio.sleep(0)
            await asyncio.sleep(0)
        await until(lambda: all(served.received for _, served in pairs))

        assert [served.received for _, served in pairs] == sent


@pytest.mark.parametrize(
    ("others", "size", "record"),
    [
        (MANY, 500, 500),
        (MANY, RECORD_BYTES + 1, RECORD_BYTES),
        (MANY, SPLIT_MAX, RECORD_BYTES),
        (MANY, SPLIT_MAX + 1, READ_BYTES),
        (0, 6000, 6000),
    ],
)
async def test_one_of_many_connections_gets_small_records(others, size, record) -> None:
    data = random.randbytes(size)
    async with connections(1, others=others) as [(client, served)]:
        served.transport.write(data)

        assert await client.read(size) == (data, record)


async def test_a_slow_reader_of_small_records_holds_back_the_sender_and_loses_nothing() -> None:
    async with connections(1, others=MANY) as [(client, served)]:
        served.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        sent = bytearray()
        while not served.transport.get_write_buffer_size():
            assert len(sent) < 10 << 20
            served.transport.write(data := random.randbytes(5000))
            sent += data
        served.transport.close()

        assert (await client.read(len(sent)))[0] == sent


@pytest.mark.parametrize("removed", ["_do_write", "__init__"])
def test_an_asyncio_with_other_private_parts_is_noticed(removed) -> None:
    members = {name: each for name, each in vars(sslproto.SSLProtocol).items() if callable(each)}

    assert can_narrow(type("Same", (), members))
    assert not can_narrow(
        type(
            "Changed",
            (),
            {name: each for name, each in members.items() if removed not in (name, *each.__code__.co_names)},
        )
    )


async def test_tls_works_without_the_private_parts_of_asyncio() -> None:
    data = random.randbytes(5000)
    async with connections(1, others=MANY, narrow=False) as [(client, served)]:
        served.transport.write(data)

        assert await client.read(len(data)) == (data, len(data))
