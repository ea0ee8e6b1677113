"""New servers find their cluster over real sockets, from few and outdated ``peer`` blocks."""

from __future__ import annotations

import asyncio

import pytest

from caserver.common.environment import SystemClock, SystemEntropy
from caserver.errors import Corrupt
from caserver.server.internode.addresses import ServerAddress
from caserver.server.keys.raft_keys import RaftKeys
from caserver.server.raft.ports import AddServer, ChangeAnswer, Committed, RemoveServer, Verdict
from caserver.server.raft.thread import RaftSettings, RaftThread
from tests.testkit.processes.cluster import LOOPBACK, free_ports, give_back
from tests.testkit.rigs.links import until
from tests.testkit.rigs.raftlab import KEYRING, Register
from tests.testkit.waiting import HANG_LIMIT


class Servers:
    def __init__(self, directory, ports):
        self.directory, self.nodes = directory, {}
        self.addresses = {name: ServerAddress(LOOPBACK, port, 1) for name, port in zip("abcd", ports, strict=True)}

    async def start(self, name, blocks, *, directory=None, rejoin=False):
        peers = {each: self.addresses[each] for each in blocks}
        bind, data_dir = self.addresses[name][:2], self.directory / (directory or name)
        settings = RaftSettings(name, peers, bind, multiplier=1.5, data_dir=data_dir, rejoin=rejoin)
        node = RaftThread(settings, Register(), keys=RaftKeys(KEYRING), clock=SystemClock(), entropy=SystemEntropy())
        await node.start()
        self.nodes[name] = node
        return node

    async def stop(self, *names):
        for name in names:
            await self.nodes.pop(name).stop()

    async def leader(self):
        await until(lambda: any(each.leadership.is_leader for each in self.nodes.values()))
        return next(each for each in self.nodes.values() if each.leadership.is_leader)

    async def change(self, change):
        async with asyncio.timeout(HANG_LIMIT):
            while True:
                outcome = await (await self.leader()).change_servers(change)
                if isinstance(outcome, ChangeAnswer) and outcome.verdict in {Verdict.CHANGED, Verdict.UNCHANGED}:
                    return

    async def add(self, name):
        await self.change(AddServer(name, self.addresses[name]._replace(forward_port=0)))


@pytest.fixture
async def servers(tmp_path):
    ports = free_ports(4)
    made = Servers(tmp_path, ports)
    yield made
    await made.stop(*made.nodes)
    give_back(ports)


async def test_peer_blocks_are_a_first_contact_and_never_a_list(servers):
    for name in "abc":
        await servers.start(name, "abc")
    leader = await servers.leader()
    follower, other = sorted(set("abc") - {leader.leadership.node})
    assert isinstance(await leader.propose("x"), Committed)

    new = await servers.start("d", ["d", follower], rejoin=True)
    await until(lambda: new.state == ("x",))
    assert (new.leadership.servers, new.leadership.is_voter) == (["a", "b", "c"], False)

    # A replacement that knows one server, before any list is in the log: it must still be able to lead.
    await servers.stop(other)
    replaced = await servers.start(other, [other, follower], directory="new disk", rejoin=True)
    await until(lambda: replaced.leadership.is_voter and all(replaced.leadership.peers.values()))
    async with asyncio.timeout(HANG_LIMIT):
        while not replaced.leadership.is_leader:
            await (await servers.leader()).transfer_leadership(other)
    assert replaced.leadership.servers == ["a", "b", "c"]


async def test_the_leader_calls_a_server_whose_first_contact_is_gone(servers):
    await servers.start("a", "a")
    await servers.start("b", "bd", rejoin=True)
    await servers.add("b")
    assert servers.nodes["a"].leadership.addresses["b"] == servers.addresses["b"]  # with its forward port

    await servers.change(RemoveServer("a"))
    await until(lambda: servers.nodes["a"].leadership.is_removed)
    await servers.stop("a", "b")

    with pytest.raises(Corrupt, match="was removed from its cluster"):
        await servers.start("a", "ab", rejoin=True)
    await servers.start("b", "bd")
    assert isinstance(await (await servers.leader()).propose("x"), Committed)


async def test_a_server_of_a_cluster_does_not_start_without_its_blocks(servers):
    await servers.start("a", "a")
    await servers.start("b", "ab", rejoin=True)
    await servers.add("b")
    await servers.stop("a", "b")

    with pytest.raises(Corrupt, match="one of a, b, but has no `peer` blocks"):
        await servers.start("a", "")


async def test_a_single_server_runs_although_its_port_is_taken(servers):
    await servers.start("b", "bc")
    servers.addresses["a"] = servers.addresses["b"]
    await servers.start("a", "a")

    refusal = await (await servers.leader()).change_servers(AddServer("c", servers.addresses["c"]))

    assert "a free server port" in refusal.reason


async def test_the_former_process_of_a_name_ends_although_the_name_has_another_address_now(servers):
    for name in "abc":
        await servers.start(name, "abc")
    await (await servers.leader()).propose("x")
    await until(lambda: servers.nodes["c"].state)
    await servers.stop("c")
    await servers.change(RemoveServer("c"))
    first, servers.addresses["c"] = servers.addresses["c"], servers.addresses["d"]
    servers.nodes["new"] = await servers.start("c", "abc", directory="new", rejoin=True)
    await servers.add("c")
    await until(lambda: all(servers.nodes[name].leadership.peers.get("c") for name in "ab"))

    servers.addresses["c"] = first
    former = await servers.start("c", "abc")
    await until(lambda: former.leadership.is_removed)

    assert not servers.nodes["new"].leadership.is_removed


async def test_a_new_server_adopts_nothing_from_one_that_was_started_without_rejoin(servers):
    await servers.start("c", "abc")
    new = await servers.start("b", "abc", rejoin=True)
    await until(lambda: new.leadership.peers["c"])
    await servers.stop("c")

    await servers.start("a", "a")

    await servers.add("b")
