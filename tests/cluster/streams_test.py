"""Links on real sockets: authentication, refusals and limits."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any

import pytest
from structlog.testing import capture_logs

from caserver.health.links import LinkKind
from caserver.server.internode.addresses import AddressBook, ServerAddress
from caserver.server.internode.membership import Membership
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.node_identity import NodeIdentity
from caserver.server.raft.links.frames import FRAME_BYTES_MAX, frame
from caserver.server.raft.links.streams import Limits, Streams
from caserver.server.raft.messages import SnapshotChunk, Vote, encode
from tests.testkit.rigs.links import FOREIGN, KEYRING, NAMES, VOTE, Node, stop, until
from tests.testkit.rigs.resource_limits import no_more_descriptors
from tests.testkit.waiting import HANG_LIMIT


@dataclass
class Cluster:
    """Addresses that all nodes share, filled in as they start."""

    addresses: dict[str, ServerAddress]

    async def start(
        self,
        name: str,
        *,
        keyring: Keyring = KEYRING,
        membership: Membership | None = None,
        present_as: str | None = None,
        listen_as: str | None = None,
        limits: Limits | None = None,
    ) -> Node:
        """Start a server; ``present_as`` is the name in its certificate, ``listen_as`` the name under which others find it."""
        node = Node(streams=None)  # type: ignore[arg-type]
        node.streams = Streams(
            name,
            AddressBook(name, self.addresses),
            bind=("127.0.0.1", 0),
            identity=NodeIdentity(keyring, present_as or name),
            membership=membership or Membership(NAMES),
            receive=lambda peer, message: node.received.append((peer, message)),
            on_link=lambda peer, up: node.links.append((peer, up)),
            limits=limits,
            on_defect=node.defects.append,
        )
        await node.streams.start()
        self.addresses[listen_as or name] = ServerAddress(*node.streams.address)
        return node


@asynccontextmanager
async def running(*names: str, **options: Any) -> AsyncIterator[tuple[Cluster, list[Node]]]:
    # Port 9 (discard) refuses at once: a node that is not started yet.
    cluster = Cluster(dict.fromkeys(NAMES, ServerAddress("127.0.0.1", 9)))
    nodes = [await cluster.start(name, **options) for name in names]
    try:
        yield cluster, nodes
    finally:
        await stop(*nodes)


async def dial(node: Node, context: ssl.SSLContext | None) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    host, port = node.streams.address
    return await asyncio.open_connection(host, port, ssl=context, server_hostname="" if context else None)


async def closed_by_peer(reader: asyncio.StreamReader, seconds: float = HANG_LIMIT) -> bool:
    async with asyncio.timeout(seconds):
        try:
            while await reader.read(1 << 16):
                pass
        except OSError:
            return True
    return True


def raw_hello(node: str, to: str, membership: Membership | None = None) -> bytes:
    payload = (membership or Membership(NAMES)).hello(node, to=to).encode()
    return len(payload).to_bytes(4) + payload


async def linked(node: Node, name: str = "n2") -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """An authenticated connection to ``node`` by hand, both hellos exchanged."""
    reader, writer = await dial(node, NodeIdentity(KEYRING, name).client_context())
    writer.write(raw_hello(name, "n1"))
    length = int.from_bytes(await reader.readexactly(4))
    await reader.readexactly(length)
    return reader, writer


def connected(node: Node, peer: str) -> bool:
    return peer in node.streams._outbound


def reasons(logs: Sequence[Any], event: str = "refused a peer") -> list[str]:
    return [entry["reason"] for entry in logs if entry["event"] == event]


async def test_messages_arrive_in_order_under_the_name_of_the_certificate() -> None:
    async with running(*NAMES) as (_, (n1, n2, n3)):
        await until(lambda: all(connected(each, "n1") for each in (n2, n3)) and connected(n1, "n2"))
        for term in range(200):
            assert n2.streams.send("n1", Vote(term))
        await until(lambda: len(n1.received) == 200)

        assert [("n2", Vote(term)) for term in range(200)] == n1.received
        assert ("n2", True) in n1.links


async def test_a_message_to_an_unconnected_peer_is_not_sent() -> None:
    async with running("n1") as (_, (n1,)):
        assert not n1.streams.send("n2", VOTE)
        assert not connected(n1, "n2")


async def test_a_peer_that_restarts_at_another_address_is_found_again() -> None:
    async with running("n1") as (cluster, (n1,)):
        for _ in range(2):
            n2 = await cluster.start("n2")
            await until(lambda: connected(n1, "n2"))
            await stop(n2)
            await until(lambda: not connected(n1, "n2"))

        assert n1.links == [("n2", True), ("n2", False)] * 2


async def test_a_dropped_secret_ends_the_links_that_it_has_authenticated() -> None:
    async with running(*NAMES) as (_, (n1, n2, n3)):
        await until(lambda: connected(n1, "n2") and connected(n1, "n3") and connected(n3, "n1"))

        n1.streams.renew(NodeIdentity(FOREIGN, "n1"))
        n2.streams.renew(NodeIdentity(FOREIGN, "n2"))

        assert not n1.streams.send("n3", VOTE)
        await until(lambda: connected(n1, "n2") and not connected(n3, "n1"))


async def test_the_newest_connection_of_a_peer_ends_its_older_one() -> None:
    async with running("n1") as (_, (n1,)):
        first, first_writer = await linked(n1)
        second, second_writer = await linked(n1)
        assert await closed_by_peer(first)
        second_writer.write(frame(encode(VOTE)))
        await until(lambda: n1.received)

        assert n1.received == [("n2", VOTE)]
        for writer in (first_writer, second_writer):
            writer.transport.abort()
        assert not second.at_eof()


@pytest.mark.parametrize(
    ("theirs", "word"),
    [
        (Membership(("n1", "n2")), "list of servers"),
        (Membership(NAMES, "1:abcdef"), "generation"),
        (Membership(NAMES, cluster_id="22222222-0000-4000-8000-000000000000"), "cluster"),
    ],
    ids=["names", "generation", "cluster id"],
)
async def test_servers_of_different_clusters_refuse_each_other(theirs: Membership, word: str) -> None:
    ours = Membership(NAMES, cluster_id="11111111-0000-4000-8000-000000000000")
    with capture_logs() as logs:
        async with running("n1", membership=ours) as (cluster, (n1,)):
            n2 = await cluster.start("n2", membership=theirs)
            await until(lambda: n1.streams.counts["peer_refused"] >= 2 and n2.streams.counts["peer_refused"] >= 2)

            assert not n1.links
            assert not n2.links
            assert all(word in reason for reason in reasons(logs))
            assert {"n1", "n2"} == {entry["peer"] for entry in logs if entry["event"] == "refused a peer"}
            await stop(n2)


async def test_another_reason_for_a_refusal_is_logged_at_once() -> None:
    with capture_logs() as logs:
        async with running("n1") as (_, (n1,)):
            for membership in (Membership(("n1", "n2")), Membership(NAMES, "1:abcdef"), Membership(("n1", "n2"))):
                reader, writer = await dial(n1, NodeIdentity(KEYRING, "n2").client_context())
                writer.write(raw_hello("n2", "n1", membership))
                assert await closed_by_peer(reader)
                writer.transport.abort()
    said = reasons(logs)

    assert ["list of servers" in reason for reason in said] == [True, False]
    assert "generation" in said[1]


async def test_a_refusal_is_logged_once_however_often_it_happens() -> None:
    with capture_logs() as logs:
        async with running("n1") as (_, (n1,)):
            for _ in range(3):
                reader, writer = await dial(n1, NodeIdentity(KEYRING, "n2").client_context())
                writer.write(raw_hello("n2", "n1", Membership(("n1", "n2"))))
                assert await closed_by_peer(reader)
                writer.transport.abort()

            assert n1.streams.counts["peer_refused"] == 3
    assert len(reasons(logs)) == 1


async def test_a_server_at_the_address_of_another_is_refused() -> None:
    with capture_logs() as logs:
        async with running("n1") as (cluster, (n1,)):
            n3 = await cluster.start("n3", listen_as="n2")
            await until(lambda: n1.streams.counts["peer_refused"] and n3.streams.counts["peer_refused"])
            # The two directions are refused in any order, each with its own reason.
            await until(lambda: any("server n3 answers there" in reason for reason in reasons(logs)))
            await until(lambda: any("looks for server n2" in reason for reason in reasons(logs)))

            assert not connected(n1, "n2")
            await stop(n3)


async def test_a_server_under_this_servers_own_name_is_refused() -> None:
    with capture_logs() as logs:
        async with running("n1") as (cluster, (n1,)):
            twin = await cluster.start("n1", listen_as="n2")
            await until(lambda: n1.streams.counts["peer_refused"])

            await until(lambda: any("server n1 answers there" in reason for reason in reasons(logs)))
            await stop(twin)


async def test_a_name_that_the_certificate_does_not_hold_is_refused() -> None:
    async with running("n1") as (_, (n1,)):
        reader, writer = await dial(n1, NodeIdentity(KEYRING, "n3").client_context())
        writer.write(raw_hello("n2", "n1"))
        assert await closed_by_peer(reader)
        writer.transport.abort()

        assert n1.streams.counts["peer_refused"] == 1


async def test_servers_of_another_secret_never_link_and_both_name_the_other() -> None:
    with capture_logs() as logs:
        async with running("n1") as (cluster, (n1,)):
            await until(lambda: n1.streams.counts["peer_unreachable"])  # which must not hide the refusal that follows
            n2 = await cluster.start("n2", keyring=FOREIGN)
            counts = (n1.streams.counts, n2.streams.counts)
            await until(lambda: all(each["peer_refused"] and each["connection_refused"] for each in counts))

            assert not n1.links
            assert not n2.links
            await stop(n2)

    refused = {entry["peer"]: entry["reason"] for entry in logs if entry["event"] == "refused a peer"}
    assert refused == dict.fromkeys(("n1", "n2"), "it holds another cluster_secret: write the same one on every server")
    closed = [entry for entry in logs if entry["event"] == "refused an unauthenticated connection"]
    assert {entry["address"] for entry in closed} == {"127.0.0.1"}
    assert all("another cluster_secret" in entry["reason"] and "kind" not in entry for entry in closed)


async def test_both_ends_of_a_one_way_link_know_its_direction_until_it_ends() -> None:
    async with running("n1") as (cluster, (n1,)):
        n2 = await cluster.start("n2", listen_as="n3")  # so n1 has a dead address for it, and a wrong one for n3
        seen_by_n1, seen_by_n2 = (node.streams._addresses for node in (n1, n2))

        await until(lambda: "n2" in seen_by_n1.link_kinds and "answers there" in seen_by_n1.faults.get("n3", ""))
        assert seen_by_n1.link_kinds == {"n2": LinkKind.INBOUND_ONLY}
        assert seen_by_n2.link_kinds == {"n1": LinkKind.OUTBOUND_ONLY}

        cluster.addresses["n2"] = cluster.addresses["n3"]
        await until(lambda: not (seen_by_n1.link_kinds or seen_by_n2.link_kinds))

        await stop(n2)
        await until(lambda: "n2" in seen_by_n1.faults)
        assert not seen_by_n1.link_kinds


async def test_a_peer_that_calls_and_hangs_up_after_the_handshake_is_not_behind_a_firewall() -> None:
    context = NodeIdentity(KEYRING, "n2").server_context()
    closing = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context)
    async with closing, running("n1") as (cluster, (n1,)):
        _, writer = await linked(n1)
        seen = n1.streams._addresses
        await until(lambda: seen.link_kinds.get("n2") is LinkKind.INBOUND_ONLY)

        cluster.addresses["n2"] = ServerAddress(*closing.sockets[0].getsockname())
        await until(lambda: "without a hello" in seen.faults["n2"])

        assert seen.link_kinds["n2"] is LinkKind.HANGS_UP
        writer.transport.abort()


async def test_an_unlisted_server_and_the_one_that_refuses_it_name_the_difference() -> None:
    names = (*NAMES, "n9")
    with capture_logs() as logs:
        async with running("n1") as (cluster, (n1,)):
            n9 = await cluster.start("n9", membership=Membership(names))
            await until(lambda: n1.streams.counts["peer_refused"] and n9.streams.counts["peer_refused"])
            await stop(n9)

    refused = {entry["peer"]: entry["reason"] for entry in logs if entry["event"] == "refused a peer"}
    assert all("the same `peer` names on every server; to join a running one" in refused[each] for each in ("n1", "n9"))


async def test_a_dialler_without_a_certificate_is_closed() -> None:
    from caserver.pki import tls

    authorities = NodeIdentity(KEYRING, "n2")._authorities_pem
    async with running("n1") as (_, (n1,)):
        reader, writer = await dial(n1, tls.client_context(None, None, ca_pems=authorities))
        writer.write(raw_hello("n2", "n1"))

        assert await closed_by_peer(reader)
        writer.transport.abort()


async def test_tls_below_1_3_is_not_spoken() -> None:
    async with running("n1") as (_, (n1,)):
        context = NodeIdentity(KEYRING, "n2").client_context()
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.maximum_version = ssl.TLSVersion.TLSv1_2

        with pytest.raises(OSError):
            await dial(n1, context)


@pytest.mark.parametrize(
    "garbage",
    [b"GET / HTTP/1.1\r\n\r\n", b"\x80\x04\x95pickle", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(400)],
    ids=["http", "pickle", "half a client hello"],
)
async def test_plain_bytes_instead_of_tls_are_closed(garbage: bytes) -> None:
    async with running("n1") as (_, (n1,)):
        reader, writer = await dial(n1, None)
        writer.write(garbage)
        writer.write_eof()

        assert await closed_by_peer(reader)
        writer.transport.abort()


@pytest.mark.parametrize(
    "sent",
    [
        (FRAME_BYTES_MAX + 1).to_bytes(4),
        b"\xff\xff\xff\xff",
        b"\x00\x00\x00\x00",
        b"\x00\x00\x00\x04nope",
        b"\x00\x00\x00\x02{}",
        b'\x00\x00\x00\x15{"type":"membership"}',
        b'\x00\x00\x00\x17{"type":"response_vote"}',
    ],
)
async def test_an_invalid_message_ends_only_the_connection(sent: bytes) -> None:
    async with running("n1") as (_, (n1,)):
        reader, writer = await linked(n1)
        writer.write(frame(encode(VOTE)) + sent + frame(encode(VOTE)))
        assert await closed_by_peer(reader)
        writer.transport.abort()

        assert n1.received == [("n2", VOTE)]
        _, again = await linked(n1)
        again.write(frame(encode(VOTE)))
        await until(lambda: len(n1.received) == 2)
        again.transport.abort()


async def test_an_oversize_hello_is_refused_before_it_is_read() -> None:
    async with running("n1") as (_, (n1,)):
        reader, writer = await dial(n1, NodeIdentity(KEYRING, "n2").client_context())
        writer.write((1 << 20).to_bytes(4) + b"x" * 100)

        assert await closed_by_peer(reader)
        writer.transport.abort()


@pytest.mark.parametrize("encrypted", [False, True], ids=["in the handshake", "in the hello"])
async def test_a_silent_unauthenticated_connection_is_closed(encrypted: bool) -> None:
    async with running("n1", limits=Limits(hello_seconds=0.5)) as (_, (n1,)):
        context = NodeIdentity(KEYRING, "n2").client_context() if encrypted else None
        with suppress(OSError):  # closed before the handshake was done
            reader, writer = await dial(n1, context)
            assert await closed_by_peer(reader)
            writer.transport.abort()
        await until(lambda: n1.streams.counts["connection_refused"])


@pytest.mark.parametrize("encrypted", [False, True], ids=["in the handshake", "in the hello"])
async def test_a_slow_unauthenticated_connection_is_closed(encrypted: bool) -> None:
    async with running("n1", limits=Limits(hello_seconds=0.5)) as (_, (n1,)):
        context = NodeIdentity(KEYRING, "n2").client_context() if encrypted else None
        with suppress(OSError):  # closed before the handshake was done
            reader, writer = await dial(n1, context)
            closed = asyncio.ensure_future(closed_by_peer(reader))
            for byte in raw_hello("n2", "n1") if encrypted else b"\x16\x03\x01\x02\x00\x01" + bytes(500):
                if closed.done():
                    break
                writer.write(bytes([byte]))
                await asyncio.sleep(0.02)

            assert await closed
            writer.transport.abort()
        await until(lambda: n1.streams.counts["connection_refused"])
        assert not n1.links
        assert not n1.streams._inbound


async def test_a_flood_of_unauthenticated_connections_does_not_keep_a_peer_out() -> None:
    async with running("n1") as (cluster, (n1,)):
        flood = [await dial(n1, None) for _ in range(2 * Limits().unauthenticated)]
        n2 = await cluster.start("n2")
        await until(lambda: connected(n2, "n1"))

        assert len(n1.streams._unauthenticated) <= Limits().unauthenticated
        assert n1.streams.counts["connection_evicted"]
        for _, writer in flood:
            writer.transport.abort()
        await stop(n2)


async def test_the_listener_continues_after_descriptors_ran_out() -> None:
    loop = asyncio.get_running_loop()
    async with running("n1") as (cluster, (n1,)):
        with socket.socket() as dialled:
            dialled.setblocking(False)
            with no_more_descriptors():
                await loop.sock_connect(dialled, n1.streams.address)
                await until(lambda: n1.streams.counts["accept_failed"] >= 2)
        n2 = await cluster.start("n2")
        await until(lambda: connected(n1, "n2") and connected(n2, "n1"))

        assert n1.links == [("n2", True)]
        await stop(n2)


async def test_an_incomplete_frame_ends_the_connection() -> None:
    async with running("n1", limits=Limits(frame_seconds=0.1)) as (_, (n1,)):
        reader, writer = await linked(n1)
        writer.write(frame(encode(VOTE)) + frame(encode(VOTE))[:-1])
        assert await closed_by_peer(reader)
        writer.transport.abort()

        assert n1.received == [("n2", VOTE)]


async def test_a_silent_link_stays_open() -> None:
    brief = Limits(dial_seconds=0.5, hello_seconds=0.5, frame_seconds=0.1)
    async with running("n1", "n2", limits=brief) as (_, (n1, n2)):
        await until(lambda: connected(n2, "n1"))
        before = list(n2.links)  # several attempts on a slow machine
        await asyncio.sleep(0.7)
        assert n2.streams.send("n1", VOTE)
        await until(lambda: n1.received)

        assert n2.links == before


async def test_peers_may_be_dialled_by_host_name() -> None:
    async with running("n1", "n2") as (cluster, (n1, n2)):
        cluster.addresses["n2"] = ServerAddress("localhost", n2.streams.address[1])
        await until(lambda: connected(n1, "n2"))


async def test_a_host_name_that_does_not_resolve_is_tried_again() -> None:
    with capture_logs() as logs:
        async with running("n1") as (cluster, (n1,)):
            cluster.addresses["n2"] = ServerAddress("no-such-host.invalid", 8300)
            await until(lambda: n1.streams.counts["peer_unreachable"] >= 3)
            n2 = await cluster.start("n2")
            await until(lambda: connected(n1, "n2"))
            await stop(n2)
    assert len([entry for entry in logs if entry["event"] == "cannot reach a peer" and entry["peer"] == "n2"]) == 1


async def test_a_peer_that_does_not_read_is_disconnected() -> None:
    chunk = SnapshotChunk(1, bytes(256 << 10), first=True, last=False)
    async with running("n1", limits=Limits(send_bytes=4 << 20)) as (cluster, (n1,)):
        n2 = await cluster.start("n2")
        await until(lambda: connected(n1, "n2"))
        most = 0
        # Without a turn of the loop the other end reads nothing, and the kernel's buffers fill up.
        for _ in range(200):
            most = max(most, n1.streams._outbound["n2"].transport.get_write_buffer_size())
            if not n1.streams.send("n2", chunk):
                break

        assert not connected(n1, "n2")
        assert ("n2", False) in n1.links
        assert 0 < most <= 4 << 20
        await until(lambda: connected(n1, "n2"))
        await stop(n2)


async def test_links_to_another_cluster_end_once_its_id_is_known() -> None:
    async with running("n1") as (cluster, (n1,)):
        membership = Membership(NAMES)
        n2 = await cluster.start("n2", membership=membership)
        n1.streams._membership.adopt("11111111-0000-4000-8000-000000000000")
        await until(lambda: connected(n1, "n2") and connected(n2, "n1"))
        membership.adopt("22222222-0000-4000-8000-000000000000")
        n2.streams.recheck()
        await until(lambda: n1.streams.counts["peer_refused"] and n2.streams.counts["peer_refused"])

        assert not connected(n1, "n2")
        assert not connected(n2, "n1")
        await stop(n2)


async def test_an_exception_of_receive_is_reported() -> None:
    async with running("n1") as (_, (n1,)):
        failure = RuntimeError("the engine failed")

        def fail(peer: str, message: Any) -> None:
            raise failure

        n1.streams._receive = fail
        reader, writer = await linked(n1)
        writer.write(frame(encode(VOTE)))
        assert await closed_by_peer(reader)
        writer.transport.abort()

        assert n1.defects == [failure]


async def test_close_ends_every_task_and_frees_the_port() -> None:
    async with running("n1", "n2") as (_, (n1, n2)):
        await until(lambda: connected(n1, "n2") and connected(n2, "n1"))
        address = n1.streams.address
        await stop(n1)

        assert ("n2", False) in n1.links
        assert not n1.streams._tasks
        with socket.create_server(address):
            pass


async def test_a_close_at_any_moment_of_a_handshake_leaves_no_connection_behind() -> None:
    """Close two servers that dial each other after any number of loop turns."""
    open_ones = asyncio.get_running_loop()._transports  # type: ignore[attr-defined]
    for turns in range(60):
        async with running("n1", "n2"):
            for _ in range(turns):
                await asyncio.sleep(0)
        assert [each for each in open_ones.values() if each._sock is not None] == [], f"after {turns} turns"
