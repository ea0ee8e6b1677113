from __future__ import annotations

import re

import pytest

from caserver.errors import Corrupt
from caserver.server.keys.key_ids import KeyIDs
from caserver.server.keys.keyring import Keyring
from caserver.server.raft.ports import KeyReport, Seals
from caserver.server.raft.storage.file_names import JOURNAL_FILE
from caserver.server.raft.stored_keys import StoredKeys
from tests.testkit.judges.leaks import leaks
from tests.testkit.rigs.raftlab import Lab, Node, Register

OLD_SECRET, NEW_SECRET = b"o" * 32, b"n" * 32
CHANGING = Keyring([NEW_SECRET, OLD_SECRET])
NEW, OLD = CHANGING.key_ids
_SEAL = re.compile(r"sealed:(\w+)")


def in_command(command: bytes) -> frozenset[str]:
    return frozenset(_SEAL.findall(command.decode()))


def in_state(state: tuple[str, ...]) -> frozenset[str]:
    """Only the last sealed entry counts: it replaces earlier secrets."""
    found = [key for each in state for key in _SEAL.findall(each)]
    return frozenset(found[-1:])


def keys_of(node: Node, keyring: Keyring = CHANGING) -> StoredKeys[tuple[str, ...]]:
    node.engine.compaction._seals = Seals(of_state=in_state)
    return StoredKeys(node.engine, node.journal, node.machine, keys=KeyIDs(keyring), seals=Seals(in_command, in_state))


def stored(keys: StoredKeys[tuple[str, ...]], node: Node) -> set[str]:
    keys.update()
    assert node.engine.members.keys is not None
    return set(node.engine.members.keys.stored)


def single() -> tuple[Lab, Node, StoredKeys[tuple[str, ...]]]:
    lab = Lab("A")
    lab.run(0.1)
    node = lab["A"]
    return lab, node, keys_of(node)


def commit(lab: Lab, node: Node, *commands: str) -> None:
    node.propose(*commands)
    lab.run(0.05)


def test_keys_in_journal_and_state_are_reported() -> None:
    lab, node, keys = single()
    assert stored(keys, node) == set()
    commit(lab, node, f"sealed:{OLD}", "other")
    assert stored(keys, node) == {OLD}
    commit(lab, node, f"sealed:{NEW}")
    assert stored(keys, node) == {OLD, NEW}


def test_the_log_is_compacted_once_the_state_uses_the_current_key() -> None:
    lab, node, keys = single()
    commit(lab, node, f"sealed:{OLD}")
    assert not keys.update()
    commit(lab, node, f"sealed:{NEW}")
    assert keys.update()
    assert leaks(node.disk.read(JOURNAL_FILE), f"sealed:{OLD}")
    node.engine.compaction.compact()
    node.compact()

    assert not keys.update()
    assert stored(keys, node) == {NEW}
    assert not leaks(node.disk.read(JOURNAL_FILE), f"sealed:{OLD}")  # this state machine keeps it in its snapshot


def test_the_entry_before_the_snapshot_loses_its_command() -> None:
    lab, node, keys = single()
    commit(lab, node, f"sealed:{OLD}", f"sealed:{NEW}")
    node.engine.compaction.compact()
    node.compact()

    assert OLD.encode() not in (node.disk.read(JOURNAL_FILE) or b"")
    assert stored(keys, node) == {NEW}
    commit(lab, node, "after")
    again = lab.start("A", lab.crash("A"))
    lab.run(0.1)
    assert again.machine.state == (f"sealed:{OLD}", f"sealed:{NEW}", "after")


def test_a_snapshot_counts_until_a_later_one_replaces_it() -> None:
    lab, node, keys = single()
    commit(lab, node, f"sealed:{OLD}", "plain")
    node.engine.compaction.compact()
    node.compact()
    commit(lab, node, f"sealed:{NEW}")
    assert stored(keys, node) == {OLD, NEW}
    assert keys.update()
    node.engine.compaction.compact()
    node.compact()
    assert stored(keys, node) == {NEW}


def test_a_log_as_new_as_its_snapshot_is_not_compacted_again() -> None:
    lab, node, _ = single()
    commit(lab, node, "one")
    node.engine.compaction.compact()
    node.compact()
    node.engine.compaction.compact()
    assert node.engine.compaction.draft is None
    commit(lab, node, "two")
    node.engine.compaction.compact()
    assert node.engine.compaction.draft is not None


@pytest.mark.parametrize("where", ["journal", "snapshot"])
def test_a_server_without_a_stored_key_does_not_start(where: str) -> None:
    lab, node, _ = single()
    commit(lab, node, f"sealed:{OLD}")
    if where == "snapshot":
        node.engine.compaction.compact()
        node.compact()
    commit(lab, node, f"sealed:{NEW}")

    keys_of(node).require_held()
    with pytest.raises(Corrupt, match=rf"sealed with key {OLD}, .*\({NEW}\): put the former secret back"):
        keys_of(node, Keyring([NEW_SECRET])).require_held()


def test_an_entry_that_is_not_committed_counts_too() -> None:
    lab = Lab("ABC")
    lab.elect("A")
    node, keys = lab["A"], keys_of(lab["A"])
    lab.cut("B", "C")
    node.propose(f"sealed:{OLD}")
    node.engine.tick()

    assert stored(keys, node) == {OLD}
    assert node.machine.state == ()


def test_a_replaced_entry_does_not_count() -> None:
    lab = Lab("ABC")
    lab.elect("A")
    node, keys = lab["A"], keys_of(lab["A"])
    lab.cut("A")
    node.propose("before", f"sealed:{OLD}")
    node.engine.tick()
    assert stored(keys, node) == {OLD}
    lab.run(3.0)
    (other,) = (lab[name] for name in "BC" if lab[name].leads)
    other.propose("one", f"sealed:{NEW}", "three")
    lab.repair()
    lab.run(2.0)

    assert node.machine.state == ("one", f"sealed:{NEW}", "three")
    assert stored(keys, node) == {NEW}


def test_an_update_reads_only_new_entries() -> None:
    lab, node, _ = single()
    read: list[bytes] = []

    def counting(command: bytes) -> frozenset[str]:
        read.append(command)
        return in_command(command)

    keys = StoredKeys(node.engine, node.journal, node.machine, keys=KeyIDs(CHANGING), seals=Seals(counting, in_state))
    commit(lab, node, *(f"k{number}" for number in range(50)))
    keys.update()
    keys.update()
    commit(lab, node, f"sealed:{OLD}")
    assert stored(keys, node) == {OLD}
    assert len(read) == 51


def test_every_server_knows_the_keys_of_the_others() -> None:
    lab = Lab("ABC")
    lab.elect("A")
    for name in "AB":
        keys_of(lab[name]).update()
    lab.run(2.5)

    report = KeyReport((NEW, OLD), ())
    assert lab["C"].engine.leadership().keys == {"A": report, "B": report}
    assert lab["A"].engine.leadership().keys == {"A": report, "B": report}


@pytest.mark.parametrize("late", "AB")
def test_a_key_that_came_and_went_between_two_reports_counts_until_the_next_snapshot(late: str) -> None:
    """A restore brings a former key back, and the leader reseals the state at once."""
    lab = Lab("ABC")
    lab.elect("A")
    for node in lab.nodes.values():
        keys_of(node).update()
        node.engine.compaction._seals = Seals(in_command, in_state, lambda a, b: bool(in_state(a) - in_state(b)))
    lab.run(2.5)

    def having_old() -> set[str]:
        return {name for name, report in lab["A"].engine.leadership().keys.items() if OLD in report.stored}

    commit(lab, lab["A"], f"sealed:{OLD}", f"sealed:{NEW}")
    assert having_old() == {"A", "B", "C"}
    lab.run(0.2)
    for name in {*"ABC"} - {late}:
        lab[name].compact()
    lab.run(2.5)
    assert having_old() == {late}
    lab[late].compact()
    lab.run(2.5)
    assert having_old() == set()


class RefusingRegister(Register):
    """A state machine that keeps no command."""

    def apply(self, command: bytes) -> int:
        return 0


def test_the_key_of_a_refused_command_counts_before_any_server_reports_it() -> None:
    """The state refuses a piece of a second restore, but the journals keep it."""
    lab = Lab("ABC", machine=RefusingRegister)
    lab.elect("A")
    for node in lab.nodes.values():
        keys_of(node).update()
        node.engine.compaction._seals = Seals(in_command, in_state)
    lab.run(2.5)
    leader = lab["A"].engine

    def having_old() -> set[str]:
        return {name for name, report in leader.leadership().keys.items() if OLD in report.stored}

    def compact() -> None:
        for each in lab.nodes.values():
            each.engine.compaction.compact()
            each.compact()
        lab.run(2.5)

    published = leader.leadership_key()
    commit(lab, lab["A"], f"sealed:{OLD}")
    assert having_old() == {"A", "B", "C"}
    assert leader.leadership_key() != published
    lab.run(0.2)
    compact()
    assert OLD.encode() in (lab["B"].disk.read(JOURNAL_FILE) or b"")  # the last entry of a snapshot stays
    assert having_old() == {"A", "B", "C"}
    commit(lab, lab["A"], "abort")
    lab.run(0.2)
    compact()
    assert having_old() == set()


def test_the_keys_of_a_disconnected_peer_are_forgotten() -> None:
    lab = Lab("ABC")
    lab.elect("A")
    keys_of(lab["B"]).update()
    lab.run(2.5)
    assert "B" in lab["A"].engine.leadership().keys
    lab.unlink("A", "B")
    assert "B" not in lab["A"].engine.leadership().keys
