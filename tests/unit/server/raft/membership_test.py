"""Dangers of changed lists and lost disks, found by simulation: pysyncobj (``stock``) fails, our engine holds."""

from __future__ import annotations

from itertools import combinations

import pytest

from caserver.errors import Corrupt
from caserver.server.internode.membership import Membership
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft.messages import Stage
from caserver.server.raft.ports import Committed
from caserver.server.raft.storage.data_dir import DataDir
from caserver.server.raft.storage.journal import Owner, replace_file
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.rigs.raftlab import KEYRING, TIMING, Lab, write_snapshot
from tests.testkit.rigs.stockraft import StockCluster

ONE_APART = {"A": "ABC", "C": "ABC", "B": "ABD", "D": "ABD"}  # C was replaced by D, on half of the nodes


# -- lists one server apart


def test_stock_lists_one_server_apart_elect_two_leaders_of_one_term() -> None:
    stock = StockCluster("ABCD", lists=ONE_APART)
    stock.elect("A", "C")
    stock.elect("B", "D")

    assert stock["A"]._SyncObj__raftCurrentTerm == stock["B"]._SyncObj__raftCurrentTerm


def test_servers_with_lists_one_server_apart_never_link_and_elect_no_leader() -> None:
    lab = Lab("ABCD", formed=False, lists=ONE_APART)
    membership = {name: Membership(ONE_APART[name]) for name in "ABCD"}
    met = []
    for a, b in combinations("ABCD", 2):
        refusals = [
            membership[b].check(membership[a].hello(a, to=b)),
            membership[a].check(membership[b].hello(b, to=a)),
        ]
        assert [refusal is None for refusal in refusals] in ([True, True], [False, False])
        if refusals == [None, None]:
            lab.link(a, b)
            met.append(a + b)
    lab.run(5)

    assert met == ["AC", "BD"]
    assert lab.leaders() == []


def test_a_member_keeps_its_list_and_does_not_start_on_a_copy_of_another_servers_directory() -> None:
    disk = MemoryDisk()
    directory = DataDir.open(disk, keys=StorageKeys(KEYRING), node="B", names="ABC")
    directory.load(on_fault=lambda _: None)
    directory.mark_initialised()
    disk.close()

    assert DataDir.open(disk, keys=StorageKeys(KEYRING), node="B", names="ABD").first_servers == ("A", "B", "C")
    disk.close()
    with pytest.raises(Corrupt, match="belongs to server B, this is server D"):
        DataDir.open(disk, keys=StorageKeys(KEYRING), node="D", names="ABC")


# -- acknowledgements from before a lost disk


def test_stock_an_acknowledgement_from_before_a_wipe_commits_entries_of_a_minority() -> None:
    stock = StockCluster("ABCDE")
    stock.elect("A", "BCDE")
    stock.clear()
    outcomes: list[int] = []
    stock.propose("A", "x", outcomes)
    stock.pump("A", "B")
    stock.clear()
    stock.wipe("B")
    assert outcomes == []
    stock.pump("A", "C")
    entry = stock["A"].log()[-1]

    assert outcomes == [0]
    assert [name for name in "ABCDE" if entry in stock[name].log()] == ["A", "C"]


def test_an_acknowledgement_from_before_a_wipe_is_ignored() -> None:
    lab = Lab("ABCDE")
    lab.elect("A")
    lab.run(0.2)
    lab.cut("C", "D", "E")
    lab["A"].propose("x")
    lab.exchange("A", "B")
    assert lab["B"].log() == lab["A"].log()
    lab.crash("B")
    lab.start("B", rejoin=True)
    lab.exchange("A", "B")
    lab.repair()
    lab.cut("D", "E")
    for _ in range(3):
        lab.clock.elapsed += TIMING.heartbeat * 1.2
        lab.exchange("A", "BC")
    assert lab["C"].log() == lab["A"].log()
    assert lab["B"].stage() is Stage.LEARNER
    assert lab["A"].outcomes == []

    lab.repair()
    lab.run(0.2)
    assert lab["A"].outcomes == [Committed(1)]


# -- a wiped majority


def test_stock_two_of_three_wiped_servers_start_a_second_log() -> None:
    stock = StockCluster("ABC")
    stock.elect("A", "BC")
    stock.clear()
    outcomes: list[int] = []
    stock.propose("A", "the first CA", outcomes)
    for name in "BC":
        stock.pump("A", name)
    stock.clear()
    for name in "BC":
        stock.wipe(name)
    stock.elect("B", "C")
    stock.propose("B", "a second CA", outcomes)
    stock.pump("B", "C")

    assert outcomes == [0, 0]
    assert stock["B"].applied == ["a second CA"]
    assert stock["A"].applied == ["the first CA"]


@pytest.mark.parametrize("rejoin", [False, True])
def test_two_of_three_wiped_servers_start_no_new_log(rejoin: bool) -> None:
    lab = Lab("ABC")
    lab.elect("A")
    lab["A"].propose("the first CA")
    lab.run(0.2)
    lab.cut("A")
    for name in "BC":
        lab.crash(name)
    for name in "BC":
        lab.start(name, rejoin=rejoin)
        lab.cut("A")
    lab.run(10)
    assert lab.leaders() == []

    if not rejoin:
        lab.link("A", "B")
        with pytest.raises(Corrupt, match="-rejoin"):
            lab.run(1)
        return
    for name in "BC":
        lab.link("A", name)
    lab.run(5)
    assert lab.leaders() == []  # one vote is left: only `recover import -survivor` can continue
    assert lab["A"].machine.state == ("the first CA",)


# -- a cluster that begins with an import


def imported(node: str) -> MemoryDisk:
    """Return the disk after `recover import` of a state that ended with entry 9 of term 2."""
    disk = MemoryDisk()
    previous, last = (b"\x00a", 8, 2), (b"\x00b", 9, 2)
    write_snapshot(disk, node=node, previous=previous, last=last, slices=[b"a\nb\n"])
    replace_file(disk, keys=StorageKeys(KEYRING), owner=Owner(node, None), entries=[previous, last], term=5)
    return disk


def of_imported_nodes(*names: str) -> Lab:
    lab = Lab("ABC", formed=False, origin=9)
    lab.nodes.clear()
    for name in names:
        lab.start(name, imported(name))
    lab.run(2)
    return lab


def test_imported_servers_elect_a_leader_once_all_are_there() -> None:
    lab = of_imported_nodes("A", "B")
    assert lab.leaders() == []
    assert lab["A"].stage() is Stage.EMPTY

    lab.start("C", imported("C"))
    leader = lab.await_leader()
    leader.propose("c")
    lab.run(0.2)
    assert {node.machine.state for node in lab.nodes.values()} == {("a", "b", "c")}
    assert leader.term > 5


def test_a_server_that_imports_twice_has_no_vote_until_it_caught_up() -> None:
    lab = of_imported_nodes("A", "B", "C")
    lab.await_leader()
    wiped = next(name for name in "ABC" if not lab[name].leads)
    lab.crash(wiped)
    lab.start(wiped, imported(wiped))
    with pytest.raises(Corrupt, match=r"holds an import and no later entry.*-rejoin"):
        lab.run(1)

    lab.crash(wiped)
    lab.start(wiped, imported(wiped), rejoin=True)
    assert lab[wiped].stage() is Stage.LEARNER
    lab.run(3)
    assert lab[wiped].stage() is Stage.MEMBER
