"""A server has moved, and its DNS name still leads to the former address."""

from __future__ import annotations

import json
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from caserver.server.internode.addresses import AddressBook, ServerAddress
from caserver.server.internode.membership import Membership
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.node_identity import NodeIdentity
from caserver.server.raft.links.streams import Limits, Streams
from tests.testkit.processes.cluster import Cluster, free_ports, give_back, wait_for
from tests.testkit.rigs.links import FOREIGN, KEYRING, NAMES, VOTE, Node, stop, until

# The resolver turns this name into FORMER without DNS. Connections on loopback come from SOURCE.
NAME, FORMER, SOURCE, OTHER = "0x7f000009", "127.0.0.9", "127.0.0.1", "127.0.0.8"


class Site:
    """``n1`` knows ``n2`` by its name."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self.stack, ports = stack, free_ports(2)
        stack.callback(give_back, ports)
        self.blocks = {"n1": ServerAddress(SOURCE, ports[0]), "n2": ServerAddress(NAME, ports[1])}
        self.port = ports[1]

    async def start(self, name: str, host: str, keyring: Keyring = KEYRING, *, is_listed: bool = True) -> Node:
        """Start a server; all but ``n1`` have the port of ``n2``."""
        node = Node(streams=None)  # type: ignore[arg-type]
        node.streams = Streams(
            name,
            AddressBook(name, self.blocks if name != "n3" else {}),
            bind=(host, self.blocks.get(name, self.blocks["n2"]).port),
            identity=NodeIdentity(keyring, name),
            membership=Membership(NAMES),
            receive=lambda peer, message: node.received.append((peer, message)),
            on_link=lambda peer, up: node.links.append((peer, up)),
            limits=Limits(dial_seconds=0.5),
            on_defect=node.defects.append,
        )
        node.streams.is_listed = lambda _: is_listed
        await node.streams.start()
        self.stack.push_async_callback(stop, node)
        return node


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    async with AsyncExitStack() as stack:
        yield Site(stack)


async def delivers(sender: Node, receiver: Node) -> None:
    await until(lambda: sender.streams.send("n2", VOTE), 10)
    await until(lambda: ("n1", VOTE) in receiver.received, 10)


@pytest.mark.parametrize("former", ["closed", "silent", "another server", "another cluster"])
async def test_a_peer_is_reached_at_the_address_from_which_it_connects(former: str, site: Site) -> None:
    if former == "silent":
        site.stack.enter_context(closing(socket.create_server((FORMER, site.port))))
    elif former != "closed":
        await site.start("n3", FORMER, FOREIGN if former == "another cluster" else KEYRING)
    with capture_logs() as log:
        moved, n1 = await site.start("n2", SOURCE), await site.start("n1", SOURCE)

        await delivers(n1, moved)

    assert n1.streams.detours == {"n2": SOURCE}
    assert any(each["log_level"] == "warning" and each.get("address") == f"{NAME}:{site.port}" for each in log)


async def test_the_name_counts_again_when_the_link_has_ended(site: Site) -> None:
    moved, n1 = await site.start("n2", SOURCE), await site.start("n1", SOURCE)
    await delivers(n1, moved)
    await stop(moved)
    await until(lambda: ("n2", False) in n1.links)

    await delivers(n1, await site.start("n2", FORMER))

    assert n1.streams.detours == {}


@pytest.mark.parametrize("keyring", [KEYRING, FOREIGN])
async def test_a_source_address_that_leads_to_another_server_is_not_used(keyring: Keyring, site: Site) -> None:
    """As behind NAT. A server of another cluster even has the right name."""
    other = await site.start("n3" if keyring is KEYRING else "n2", SOURCE, keyring)
    hidden, n1 = await site.start("n2", OTHER), await site.start("n1", SOURCE)
    await until(lambda: ("n1", True) in hidden.links)
    failures = n1.streams.counts["peer_unreachable"]
    await until(lambda: n1.streams.counts["peer_unreachable"] > failures + 1)
    assert (n1.links, other.received) == ([], [])
    await stop(hidden)

    await delivers(n1, await site.start("n2", FORMER))


async def test_a_new_server_must_answer_at_its_name(site: Site) -> None:
    """Otherwise a mistyped name would enter the list of servers."""
    new, n1 = await site.start("n2", SOURCE), await site.start("n1", SOURCE, is_listed=False)
    await until(lambda: ("n1", True) in new.links)
    failures = n1.streams.counts["peer_unreachable"]

    await until(lambda: n1.streams.counts["peer_unreachable"] > failures + 1)

    assert n1.links == []


def test_a_moved_server_follows_and_leads_while_its_name_is_stale(tmp_path: Path) -> None:
    with Cluster(tmp_path, addresses=[SOURCE, SOURCE, NAME]) as cluster:
        n1, n2, moved = cluster.nodes
        listed = sorted(each.server_address for each in cluster)

        def bind(address: str) -> None:
            config = json.loads(moved.config_file.read_text())
            moved.config_file.write_text(json.dumps(config | {"bind_addr": address, "client_addr": FORMER}))

        bind(FORMER)
        cluster.start_ready()
        cluster.stop(moved)
        bind(SOURCE)
        cluster.restart(moved)

        cluster.wait_ready(moved, within=20)
        transfer = f"/v1/operator/raft/transfer-leader?id={moved.name}"
        wait_for("the transfer", lambda: cluster.leader() is moved or (n1.request("POST", transfer) and None))

        for each in (n1, n2):
            assert each.get(f"/v1/agent/connect/ca/leaf/{each.name}").status == 200
            assert sorted(each.get("/v1/status/peers").json()) == listed
