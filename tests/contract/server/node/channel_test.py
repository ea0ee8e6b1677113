import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest
from aiohttp import web

from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, CommitUnknown, Conflict, InvalidRequest, NotLeader, Unavailable
from caserver.server.acl.permissions import Caller
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.node_identity import NodeIdentity
from caserver.server.node.channel import Channel, _Link
from caserver.server.node.frames import decode_answer, encode_request
from caserver.server.operations.ca import SignLeaves
from caserver.server.operations.cluster import LeadershipMoved, ReadAt, ReadIndex
from caserver.server.operations.request import Answer, Request

OURS, THEIRS = Keyring([b"o" * 32]), Keyring([b"t" * 32])
TIMEOUT = 60.0  # seconds for a frame and its answer
NODES = ("n1", "n2", "n3")
CALLER = Caller(token=Secret("hush"), source="n3 10.1.2.3:4", request_id="ab")


class Authority:
    """Fake request handler of the peer."""

    def __init__(self) -> None:
        self.seen: list[tuple[Caller, Request[Any]]] = []
        self.outcome: Answer | BaseException = ReadAt(7)
        self.gate = asyncio.Event()
        self.gate.set()

    async def execute(self, caller: Caller, request: Request[Any]) -> Answer:
        self.seen.append((caller, request))
        await self.gate.wait()
        if isinstance(self.outcome, BaseException):
            raise self.outcome
        return self.outcome


@asynccontextmanager
async def channel(
    node: str,
    addresses: dict[str, tuple[str, int]],
    authority: Authority,
    *,
    keyring: Keyring = OURS,
    frame_max: int = 1 << 20,
    bind: tuple[str, int] = ("127.0.0.1", 0),
    detours: dict[str, str] | None = None,
) -> AsyncIterator[Channel]:
    started = Channel(
        NodeIdentity(keyring, node),
        address_of=lambda name: None if name == node else addresses.get(name),
        bind=bind,
        frame_max=frame_max,
        detour_of=(detours or {}).get,
    )
    await started.start(authority.execute)
    try:
        yield started
    finally:
        await started.close()


@asynccontextmanager
async def pair(
    *, client: str = "n1", server: str = "n2", expected: str = "n2", keyring: Keyring = OURS, frame_max: int = 1 << 20
) -> AsyncIterator[tuple[Channel, Authority]]:
    """Connect a client to a server. The client expects the server to have the name ``expected``."""
    authority = Authority()
    others = dict.fromkeys(NODES, ("127.0.0.1", 1))
    async with (
        channel(server, others, authority, frame_max=frame_max) as serving,
        channel(
            client, others | {expected: serving.address}, Authority(), keyring=keyring, frame_max=frame_max
        ) as calling,
    ):
        yield calling, authority


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")
async def test_an_ipv6_listener_answers_peers_with_ipv4_addresses() -> None:
    """As with ``bind_addr = "::"``, but on loopback."""
    others = dict.fromkeys(NODES, ("127.0.0.1", 1))
    async with (
        channel("n2", others, Authority(), bind=("::ffff:127.0.0.1", 0)) as serving,
        channel("n1", others | {"n2": ("127.0.0.1", serving.address[1])}, Authority()) as calling,
    ):
        assert decode_answer(await calling.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)) == ReadAt(7)


@pytest.mark.parametrize(("named", "detour"), [("127.0.0.9", "127.0.0.1"), ("127.0.0.1", "127.0.0.9")])
async def test_a_frame_reaches_only_its_peer_by_name_or_by_detour(named: str, detour: str) -> None:
    others, right, wrong = dict.fromkeys(NODES, ("127.0.0.1", 1)), Authority(), Authority()
    async with (
        channel("n2", others, right) as serving,
        channel("n3", others, wrong, bind=("127.0.0.9", serving.address[1])),
        channel("n1", {"n2": (named, serving.address[1])}, Authority(), detours={"n2": detour}) as calling,
    ):
        await calling.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)

    assert (len(right.seen), wrong.seen) == (1, [])


async def test_a_frame_is_delivered_and_answered() -> None:
    async with pair() as (client, authority):
        answer = decode_answer(await client.send("n2", encode_request(CALLER, SignLeaves(("pem",))), TIMEOUT))
    caller, request = authority.seen[0]

    assert answer == ReadAt(7)
    assert (caller.token, caller.request_id, request) == (CALLER.token, "ab", SignLeaves(("pem",)))


@pytest.mark.parametrize(
    ("claimed", "source"),
    [("n3 10.1.2.3:4", "n1 10.1.2.3:4"), ("n3 user 1000", "n1 user 1000"), ("n3 ", "n1"), ("n3", "n1")],
)
async def test_the_source_begins_with_the_name_in_the_certificate(claimed: str, source: str) -> None:
    async with pair() as (client, authority):
        await client.send("n2", encode_request(msgspec.structs.replace(CALLER, source=claimed), ReadIndex()), TIMEOUT)

    assert authority.seen[0][0].source == source


async def test_frames_share_a_connection() -> None:
    async with pair() as (client, authority):
        await client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)
        link = client._links["n2"]
        for _ in range(3):
            await client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)

        assert client._links["n2"] is link
        assert len(authority.seen) == 4


async def test_frames_are_served_concurrently() -> None:
    async with pair() as (client, authority):
        authority.gate.clear()
        sends = [
            asyncio.ensure_future(client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)) for _ in range(8)
        ]
        for _ in range(1000):
            if len(authority.seen) == 8:
                break
            await asyncio.sleep(0.002)
        authority.gate.set()

        assert len(await asyncio.gather(*sends)) == 8


@pytest.mark.parametrize(
    ("outcome", "raised"),
    [
        (NotLeader("this server is not the leader"), NotLeader),
        (Conflict("stale"), Conflict),
        (ZeroDivisionError(), CaserverError),
    ],
)
async def test_an_error_from_the_peer_keeps_its_class(outcome: BaseException, raised: type[CaserverError]) -> None:
    async with pair() as (client, authority):
        authority.outcome = outcome
        frame = await client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)

    with pytest.raises(raised) as caught:
        decode_answer(frame)
    assert type(caught.value) is raised


async def test_a_dropped_secret_ends_open_connections_but_a_new_one_loses_no_answer() -> None:
    authority, others, frame = Authority(), dict.fromkeys(NODES, ("127.0.0.1", 1)), encode_request(CALLER, ReadIndex())
    old, new = b"o" * 32, b"t" * 32
    async with (
        channel("n2", others, authority, keyring=Keyring([old, new])) as serving,
        channel("n1", others | {"n2": serving.address}, Authority()) as honest,
        channel("n3", others | {"n2": serving.address}, Authority()) as stolen,
    ):
        await stolen.send("n2", frame, TIMEOUT)
        authority.gate.clear()
        under_way = asyncio.ensure_future(honest.send("n2", frame, TIMEOUT))
        while len(authority.seen) < 2:  # noqa: ASYNC110 - the fake has no event for it
            await asyncio.sleep(0.002)
        honest.renew(NodeIdentity(Keyring([new, old]), "n1"))
        authority.gate.set()
        assert decode_answer(await under_way) == ReadAt(7)

        serving.renew(NodeIdentity(THEIRS, "n2"))

        assert decode_answer(await honest.send("n2", frame, TIMEOUT)) == ReadAt(7)
        for _ in range(2):  # on its open connection, and on a new one
            with pytest.raises((NotLeader, CommitUnknown)):
                await stolen.send("n2", frame, TIMEOUT)
        assert len(authority.seen) == 3


async def test_a_refused_connection_means_not_delivered() -> None:
    async with channel("n1", {"n2": ("127.0.0.1", 1)}, Authority()) as client:
        with pytest.raises(NotLeader, match="n2 cannot be reached"):
            await client.send("n2", b"{}", TIMEOUT)


async def test_an_unknown_peer_is_not_contacted() -> None:
    async with channel("n1", {}, Authority()) as client:
        with pytest.raises(NotLeader, match="not among the known servers"):
            await client.send("n9", b"{}", TIMEOUT)


async def test_a_timeout_leaves_the_outcome_unknown() -> None:
    async with pair() as (client, authority):
        authority.gate.clear()
        with pytest.raises(CommitUnknown):
            await client.send("n2", encode_request(CALLER, ReadIndex()), 0.1)
        authority.gate.set()


async def test_a_broken_connection_leaves_the_outcome_unknown() -> None:
    authority = Authority()
    authority.gate.clear()
    async with channel("n2", dict.fromkeys(NODES, ("127.0.0.1", 1)), authority) as serving:
        async with channel("n1", {"n2": serving.address}, Authority()) as client:
            send = asyncio.ensure_future(client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT))
            while not authority.seen:  # noqa: ASYNC110 - a socket has no event for this
                await asyncio.sleep(0.002)
            assert serving._http is not None
            for connection in serving._http.connections:
                connection.force_close()

            with pytest.raises(CommitUnknown):
                await send
        authority.gate.set()


async def test_no_frame_is_sent_to_a_server_with_another_name() -> None:
    async with pair(server="n3", expected="n2") as (client, authority):
        with pytest.raises(NotLeader):
            await client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)

        assert authority.seen == []


async def test_a_server_with_another_cluster_secret_is_refused() -> None:
    async with pair(keyring=THEIRS) as (client, authority):
        with pytest.raises((NotLeader, CommitUnknown)):
            await client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)

        assert authority.seen == []


async def test_a_server_that_is_not_a_peer_is_refused() -> None:
    authority = Authority()
    async with (
        channel("n2", {"n3": ("127.0.0.1", 1)}, authority) as serving,
        channel("n1", {"n2": serving.address}, Authority()) as client,
    ):
        with pytest.raises(NotLeader):
            await client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)

    assert authority.seen == []


async def test_answers_arrive_in_any_order() -> None:
    async with pair() as (client, authority):
        authority.gate.clear()
        slow = asyncio.ensure_future(client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT))
        while not authority.seen:  # noqa: ASYNC110 - a socket has no event for this
            await asyncio.sleep(0.002)
        refused = await client.send("n2", b"no frame", TIMEOUT)

        with pytest.raises(InvalidRequest):
            decode_answer(refused)
        assert not slow.done()
        authority.gate.set()
        assert decode_answer(await slow) == ReadAt(7)


async def test_a_new_connection_replaces_a_broken_one() -> None:
    async with pair() as (client, _):
        await client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)
        await client._links["n2"].result().close()

        assert decode_answer(await client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)) == ReadAt(7)


async def test_a_peer_is_found_at_its_new_address(monkeypatch: pytest.MonkeyPatch) -> None:
    # A container that is replaced keeps its name and gets another address.
    loop, others = asyncio.get_running_loop(), dict.fromkeys(NODES, ("127.0.0.1", 1))
    look_up, name_service = loop.getaddrinfo, {"n2.test": "127.0.0.1"}
    monkeypatch.setattr(
        loop, "getaddrinfo", lambda host, *rest, **options: look_up(name_service.get(host, host), *rest, **options)
    )
    async with channel("n2", others, Authority()) as former:
        port = former.address[1]
        async with channel("n1", others | {"n2": ("n2.test", port)}, Authority()) as client:
            await client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)
            await former.close()
            async with channel("n2", others, Authority(), bind=("127.0.0.2", port)):
                name_service["n2.test"] = "127.0.0.2"

                answer = await client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)

    assert decode_answer(answer) == ReadAt(7)


async def test_a_frame_that_is_too_large_is_refused() -> None:
    async with pair(frame_max=100) as (client, authority):
        with pytest.raises(InvalidRequest, match="larger than"):
            await client.send("n2", encode_request(CALLER, SignLeaves(("x" * 200,))), TIMEOUT)

        assert authority.seen == []


async def test_an_answer_that_is_too_large_is_an_error() -> None:
    async with pair(frame_max=200) as (client, authority):
        authority.outcome = LeadershipMoved("n" * 200)
        frame = await client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)

        with pytest.raises(Unavailable, match="larger than"):
            decode_answer(frame)


async def test_a_frame_of_the_largest_size_is_delivered() -> None:
    async with pair(frame_max=1000) as (client, _):
        frame = encode_request(CALLER, SignLeaves(("",)))
        frame = encode_request(CALLER, SignLeaves(("x" * (1000 - len(frame)),)))

        assert decode_answer(await client.send("n2", frame, TIMEOUT)) == ReadAt(7)


async def test_slow_requests_do_not_delay_others() -> None:
    async with pair() as (client, authority):
        authority.gate.clear()
        slow = [
            asyncio.ensure_future(client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)) for _ in range(300)
        ]
        while len(authority.seen) < len(slow):  # noqa: ASYNC110 - a socket has no event for this
            await asyncio.sleep(0.002)
        with pytest.raises(InvalidRequest):
            decode_answer(await client.send("n2", b"no frame", 5.0))
        authority.gate.set()
        await asyncio.gather(*slow)


async def test_closing_does_not_wait_long_for_a_hanging_peer() -> None:
    async def hang(request: web.BaseRequest) -> web.StreamResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        await asyncio.sleep(TIMEOUT)
        return socket

    server = web.Server(hang)
    tls = NodeIdentity(OURS, "n2").server_context()
    listener = await asyncio.get_running_loop().create_server(server, "127.0.0.1", 0, ssl=tls)
    async with listener, channel("n1", {"n2": listener.sockets[0].getsockname()}, Authority()) as client:
        with pytest.raises(CommitUnknown):
            await client.send("n2", b"{}", 0.1)
        async with asyncio.timeout(5):
            await client.close()
        await server.shutdown(0.1)


async def test_the_listener_serves_no_other_path() -> None:
    import aiohttp

    async with channel("n2", dict.fromkeys(NODES, ("127.0.0.1", 1)), Authority()) as serving:
        host, port = serving.address
        context = NodeIdentity(OURS, "n1").client_context()
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=context)) as session:
            async with session.get(f"https://{host}:{port}/internal") as get:
                assert get.status == 404
            async with session.post(f"https://{host}:{port}/v1/connect/ca/sign") as post:
                assert post.status == 404


async def test_a_ping_on_a_lost_connection_ends_the_link_without_an_error():
    class Socket:
        """Like that of aiohttp, which answers pings while it reads."""

        def __aiter__(self):
            return self

        async def __anext__(self):
            raise ConnectionResetError("Cannot write to closing transport")

        async def close(self):
            pass

    link = _Link(Socket(), NodeIdentity(OURS, "n1"))
    await link.close()

    assert not link.is_open


async def test_a_closed_channel_opens_no_connection() -> None:
    async with pair() as (client, authority):
        await client.close()

        with pytest.raises(NotLeader):
            await client.send("n2", encode_request(CALLER, ReadIndex()), TIMEOUT)

    assert authority.seen == []
