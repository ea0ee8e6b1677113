from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

import pytest
import structlog.testing
from msgspec.structs import replace

from caserver.common.net.listening import Limits, Listening
from caserver.common.net.unix_socket import UnixSocket
from caserver.server.keys.node_identity import NodeIdentity
from tests.testkit.rigs.nodes import KEYRING
from tests.testkit.rigs.resource_limits import no_more_descriptors
from tests.testkit.waiting import HANG_LIMIT, until

NODES = ("n1", "n2")
Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Greeting(asyncio.Protocol):
    """Send hello, and keep the connection open. Unless ``unauthenticated``, the client counts as authenticated."""

    def __init__(self, listening: Listening, *, unauthenticated: bool = False) -> None:
        self._listening, self._unauthenticated = listening, unauthenticated
        self.transport: asyncio.BaseTransport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        if not self._unauthenticated:
            self._listening.request_began(self, valid_token=True)
        transport.write(b"hello")

    def connection_lost(self, exc: Exception | None) -> None:
        self._listening.left(self)


@asynccontextmanager
async def listening(
    limits: Limits, *, tls: bool = False, unauthenticated: bool = False, **options
) -> AsyncIterator[Listening]:
    served: list[Greeting] = []

    def connection() -> Greeting:
        served.append(Greeting(listener, unauthenticated=unauthenticated))
        return served[-1]

    context = NodeIdentity(KEYRING, "n1").server_context() if tls else None
    listener = Listening(("127.0.0.1", 0), connection=connection, limits=limits, tls=context, **options)
    await listener.start()
    try:
        yield listener
    finally:
        listener.close()
        for each in served:
            if each.transport is not None:
                each.transport.close()
        await listener.wait_closed()
        await until(lambda: listener.count == 0)


@asynccontextmanager
async def connected(to: Listening, *, source: str = "127.0.0.1", tls: bool = False) -> AsyncIterator[Streams]:
    context = NodeIdentity(KEYRING, "n2").client_context() if tls else None
    reader, writer = await asyncio.open_connection(
        *to.addresses[0], local_addr=(source, 0), ssl=context, server_hostname="" if tls else None
    )
    try:
        yield reader, writer
    finally:
        writer.transport.abort()
        await asyncio.sleep(0)


async def first_bytes(to: Listening, *, source: str = "127.0.0.1", tls: bool = False) -> bytes:
    async with connected(to, source=source, tls=tls) as (reader, _):
        return await asyncio.wait_for(reader.read(100), HANG_LIMIT)


async def test_connections_above_the_limit_are_refused() -> None:
    limits = Limits(connections=2, per_client=2, refusal=b"full")
    with structlog.testing.capture_logs() as lines:
        async with listening(limits) as server:
            async with connected(server), connected(server):
                await until(lambda: server.count == 2)
                refused = [await first_bytes(server) for _ in range(5)]
            await until(lambda: server.count == 0)
            again = await first_bytes(server)

    assert refused == [b"full"] * 5
    assert again == b"hello"
    assert [each["event"] for each in lines] == ["refused a connection: the limit is reached"]


async def test_a_client_cannot_exceed_its_limit() -> None:
    async with listening(Limits(connections=3, per_client=1, refusal=b"full")) as server, connected(server):
        assert await first_bytes(server) == b"full"
        assert await first_bytes(server, source="127.0.0.2") == b"hello"


async def test_the_limit_for_each_client_is_optional() -> None:
    async with listening(Limits(connections=2, per_client=0, refusal=b"full")) as server, connected(server):
        await until(lambda: server.count == 1)
        assert await first_bytes(server) == b"hello"
        await until(lambda: server.count == 1)
        async with connected(server):
            await until(lambda: server.count == 2)
            assert await first_bytes(server) == b"full"


async def test_connections_above_the_limit_are_closed_before_the_handshake() -> None:
    limits = Limits(connections=1, per_client=9)
    async with listening(limits, tls=True) as server, connected(server, tls=True) as (reader, _):
        assert await reader.read(100) == b"hello"
        await until(lambda: server.count == 1)

        assert await first_bytes(server) == b""


async def test_a_crowd_of_handshakes_waits_for_the_work_in_progress() -> None:
    async with listening(Limits(connections=200, per_client=0), tls=True) as server:
        with ExitStack() as stack:
            for _ in range(100):
                stack.enter_context(socket.create_connection(server.addresses[0]))
            for _ in range(20):  # a request that needs as many turns of the event loop
                await asyncio.sleep(0)

            assert 0 < server.count < 100
            await until(lambda: server.count == 100)


async def test_a_client_that_gave_up_in_the_backlog_gets_no_handshake() -> None:
    hello = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        NodeIdentity(KEYRING, "n2").client_context().wrap_bio(ssl.MemoryBIO(), hello).do_handshake()
    async with listening(Limits(connections=9, per_client=0), tls=True) as server:
        with socket.create_connection(server.addresses[0]) as gone:
            gone.sendall(hello.read())
            gone.shutdown(socket.SHUT_WR)
            gone.setblocking(False)

            with pytest.raises(ConnectionResetError):  # its bytes were not read
                await asyncio.get_running_loop().sock_recv(gone, 1)
        assert await first_bytes(server, tls=True) == b"hello"


async def test_clients_that_gave_up_do_not_hold_back_the_next_one() -> None:
    async with listening(Limits(connections=9, per_client=0), tls=True) as server:
        for _ in range(100):
            socket.create_connection(server.addresses[0]).close()
        with socket.create_connection(server.addresses[0]):
            for _ in range(10):
                await asyncio.sleep(0)

            assert server.count == 1


async def test_a_client_without_tls_that_has_sent_everything_is_answered() -> None:
    async with listening(Limits(connections=9, per_client=0)) as server:
        with socket.create_connection(server.addresses[0]) as done:
            done.shutdown(socket.SHUT_WR)
            done.setblocking(False)

            assert await asyncio.get_running_loop().sock_recv(done, 9) == b"hello"


async def test_a_new_connection_replaces_one_without_a_handshake() -> None:
    async with listening(Limits(connections=4, per_client=50), tls=True) as server:
        silent = [socket.create_connection(server.addresses[0]) for _ in range(20)]
        try:
            await until(lambda: server.count == 4)
            greeting = await first_bytes(server, tls=True)
        finally:
            for each in silent:
                each.close()

    assert greeting == b"hello"


async def test_a_new_connection_replaces_the_oldest_unauthenticated_one() -> None:
    async with (
        listening(Limits(connections=2, per_client=0), unauthenticated=True) as server,
        connected(server) as (first, _),
        connected(server) as (second, _),
    ):
        greetings = [await first.read(100), await second.read(100), await first_bytes(server)]

        assert (greetings, await asyncio.wait_for(first.read(), 10)) == ([b"hello"] * 3, b"")
        assert not second.at_eof()


async def test_unauthenticated_connections_have_their_own_limit() -> None:
    async with (
        listening(Limits(connections=9, per_client=0, newcomers=2), tls=True, unauthenticated=True) as server,
        connected(server, tls=True) as (known, _),
    ):
        assert await known.read(100) == b"hello"
        silent = [socket.create_connection(server.addresses[0]) for _ in range(6)]
        try:
            await until(lambda: server.count == 3)
            assert await first_bytes(server, tls=True) == b"hello"
        finally:
            for each in silent:
                each.close()


async def test_a_client_at_its_limit_replaces_its_own_connection() -> None:
    async with (
        listening(Limits(connections=9, per_client=1, grace_seconds=0), unauthenticated=True) as server,
        connected(server, source="127.0.0.2") as (other, _),
        connected(server) as (own, _),
    ):
        greetings = [await other.read(100), await own.read(100), await first_bytes(server)]

        assert (greetings, await asyncio.wait_for(own.read(), 10)) == ([b"hello"] * 3, b"")
        assert not other.at_eof()


async def test_a_client_at_its_limit_does_not_replace_a_new_connection() -> None:
    async with (
        listening(Limits(connections=9, per_client=1, grace_seconds=60), unauthenticated=True) as server,
        connected(server) as (own, _),
    ):
        assert await own.read(100) == b"hello"
        assert await first_bytes(server) == b""
        assert not own.at_eof()


async def test_a_client_certificate_authenticates_a_connection() -> None:
    limits = Limits(connections=2, per_client=2, opening_seconds=2.0)  # enough for a handshake on a busy machine
    async with (
        listening(limits, tls=True, unauthenticated=True) as server,
        connected(server, tls=True) as (known, _),
        connected(server) as (late, _),
    ):
        assert await known.read(100) == b"hello"
        assert await asyncio.wait_for(late.read(), 10) == b""  # its timeout has passed, although it connected later
        assert server.count == 1
        assert not known.at_eof()


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("narrow", [True, False])
async def test_a_handshake_without_a_certificate_authenticates_nobody(narrow) -> None:
    limits = Limits(connections=2, per_client=2, opening_seconds=2.0)
    optional, anonymous = NodeIdentity(KEYRING, "n1").server_context(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    optional.verify_mode, anonymous.check_hostname, anonymous.verify_mode = ssl.CERT_OPTIONAL, False, ssl.CERT_NONE
    async with listening(limits, tls=True, unauthenticated=True, narrow=narrow) as server:
        server.renew(limits=limits, tls=optional)
        async with connected(server, tls=True) as (known, _):
            reader, writer = await asyncio.open_connection(*server.addresses[0], ssl=anonymous)
            with suppress(ConnectionError):
                await asyncio.wait_for(reader.read(), 10)  # until its timeout
            writer.transport.abort()

            await until(lambda: server.count == 1)
            assert (await known.read(100), known.at_eof()) == (b"hello", False)


async def test_a_slow_handshake_is_cancelled() -> None:
    limits = Limits(connections=50, per_client=50, opening_seconds=0.05)
    async with listening(limits, tls=True) as server, connected(server) as (reader, _):
        await until(lambda: server.count == 1)

        assert await asyncio.wait_for(reader.read(), 10) == b""
        await until(lambda: server.count == 0)


async def test_without_free_file_descriptors_the_listener_waits_and_logs_once() -> None:
    defects: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: defects.append(context))
    with structlog.testing.capture_logs() as lines:
        async with listening(Limits(connections=50, per_client=50)) as server:
            client = socket.socket()
            client.setblocking(False)
            with no_more_descriptors():
                await asyncio.get_running_loop().sock_connect(client, server.addresses[0])
                await until(lambda: bool(lines))
                await asyncio.sleep(0.3)
                waiting = server.count
            greeting = await asyncio.wait_for(asyncio.get_running_loop().sock_recv(client, 100), HANG_LIMIT)
            client.close()

    assert (waiting, greeting) == (0, b"hello")
    assert [each["event"] for each in lines] == ["cannot accept connections"]
    assert defects == []


async def test_an_address_in_use_is_an_error() -> None:
    limits = Limits(connections=1, per_client=1)
    async with listening(limits) as server:
        host, port = server.addresses[0]
        other = Listening((host, port), connection=lambda: Greeting(server), limits=limits, tls=None)
        with pytest.raises(OSError, match=f"cannot listen on {host}:{port}: address already in use"):
            await other.start()

        assert other.addresses == []


async def test_a_listener_can_be_closed_immediately() -> None:
    async with listening(Limits(connections=1, per_client=1)) as server:
        assert len(server.addresses) == 1


# -- Unix sockets, and new limits for an open listener


@asynccontextmanager
async def listening_at(path: Path, limits: Limits) -> AsyncIterator[Listening]:
    def connection() -> Greeting:
        return Greeting(listener)

    listener = Listening(UnixSocket(path, mode=0o600), connection=connection, limits=limits, tls=None)
    await listener.start()
    try:
        yield listener
    finally:
        listener.close()
        await listener.wait_closed()


async def first_bytes_at(path: Path) -> bytes:
    reader, writer = await asyncio.open_unix_connection(path)
    try:
        return await asyncio.wait_for(reader.read(100), HANG_LIMIT)
    finally:
        writer.transport.abort()


async def test_a_unix_socket_is_removed_with_its_listener(tmp_path: Path) -> None:
    path = tmp_path / "s"
    async with listening_at(path, Limits(connections=9, per_client=9)) as server:
        greeting, shown = await first_bytes_at(path), server.shown
        await until(lambda: server.count == 0)

    assert greeting == b"hello"
    assert (shown, server.shown, server.addresses) == ([f"unix://{path}"], [], [])
    assert not path.exists()


async def test_each_user_of_a_unix_socket_is_a_client(tmp_path: Path) -> None:
    path = tmp_path / "s"
    async with listening_at(path, Limits(connections=9, per_client=1, refusal=b"full")) as server:
        reader, writer = await asyncio.open_unix_connection(path)
        await reader.read(100)
        refused = await first_bytes_at(path)
        writer.transport.abort()
        await until(lambda: server.count == 0)

        assert (refused, await first_bytes_at(path)) == (b"full", b"hello")
        await until(lambda: server.count == 0)


async def test_an_error_names_the_unix_socket(tmp_path: Path) -> None:
    path = tmp_path / "none" / "s"

    with pytest.raises(OSError, match=f"cannot listen on unix://{path}: no such file or directory"):
        async with listening_at(path, Limits(connections=1, per_client=1)):
            pass


async def test_new_limits_apply_to_new_connections() -> None:
    limits = Limits(connections=9, per_client=9, refusal=b"full")
    async with listening(limits) as server, connected(server) as (reader, _):
        server.renew(limits=replace(limits, per_client=1), tls=None)

        assert await first_bytes(server) == b"full"
        assert await reader.read(100) == b"hello"


async def test_tls_cannot_be_turned_on_while_the_listener_is_open() -> None:
    limits = Limits(connections=9, per_client=9)
    async with listening(limits) as server:
        with pytest.raises(ValueError, match="cannot change between plain and TLS"):
            server.renew(limits=limits, tls=NodeIdentity(KEYRING, "n1").server_context())
