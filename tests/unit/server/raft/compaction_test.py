"""Snapshots: made beside the log, sent in chunks, installed whole or not at all."""

from __future__ import annotations

import pytest

from caserver.errors import Corrupt
from caserver.server.internode.releases import Release
from caserver.server.raft.messages import SnapshotChunk
from caserver.server.raft.ports import NotCommitted, OutcomeUnknown
from caserver.server.raft.storage.file_names import JOURNAL_FILE, SNAPSHOT_FILE
from tests.testkit.rigs.raftlab import Lab, Node, Register, committed


class ErasableRegister(Register):
    """Erases its secret on command."""

    def apply(self, command: bytes) -> int:
        count = super().apply(command)
        if command == b"erase":
            self.state = tuple("" if each == "secret" else each for each in self.state)
        return count


def test_a_snapshot_shortens_the_log_and_a_restart_continues_from_it():
    lab = Lab("A", snapshot_every=20)
    lab["A"].engine.tick()
    committed(lab, "A", 30)
    lab["A"].compact()
    assert lab["A"].log()[0][0] == 19
    before = lab["A"].machine.state
    disk = lab.crash("A", power_loss=True)
    lab.start("A", disk).engine.tick()
    assert lab["A"].machine.state == before
    lab["A"].propose("more")
    assert lab["A"].machine.state == (*before, "more")


class LargeRegister(Register):
    def dump(self):
        yield from super().dump()
        yield bytes(32 << 20)


@pytest.mark.slow
def test_a_large_state_is_written_less_often_but_at_once_if_a_secret_is_erased():
    lab = Lab("A", snapshot_every=10, machine=LargeRegister, erased=lambda _, after: after[-1] == "erase")
    lab["A"].engine.tick()
    written = set()
    for command in (*"x" * 90, "erase"):
        lab["A"].propose(command)
        lab["A"].compact()
        written.add(lab["A"].engine.compaction.newest[0])
    assert sorted(written) == [0, 10, 20, 40, 60, 80, lab["A"].log()[-1][0]]


def test_commands_during_a_snapshot_are_accepted_but_not_part_of_it():
    lab = Lab("A", snapshot_every=20)
    lab["A"].engine.tick()
    committed(lab, "A", 18)
    making = lab["A"].engine.compaction.draft
    assert making is not None
    lab["A"].propose("later")
    while making.advance():
        pass
    lab["A"].engine.compaction.write(making)
    lab["A"].engine.compaction.finish(making)
    assert b"later" not in b"".join(making.slices)
    disk = lab.crash("A")
    lab.start("A", disk).engine.tick()
    assert lab["A"].machine.state[-1] == "later"


def test_a_follower_that_needs_compacted_entries_gets_the_snapshot():
    lab = Lab("ABC", snapshot_every=20)
    lab.elect("A")
    disk = lab.crash("C")
    committed(lab, "A", 50)
    lab["A"].compact()
    lab["B"].compact()
    lab.start("C", disk)
    lab.run(1)
    assert lab["C"].machine.state == lab["A"].machine.state
    assert lab["C"].log()[0][0] == lab["A"].log()[0][0]
    lab["A"].propose("after")
    lab.run(0.2)
    assert lab["C"].machine.state[-1] == "after"
    state, disk = lab["C"].machine.state, lab.crash("C", power_loss=True)
    assert lab.start("C", disk).engine._core.applied_index() >= 20
    lab.run(0.5)
    assert lab["C"].machine.state == state


def test_a_large_snapshot_arrives_in_chunks_while_the_leader_keeps_its_majority():
    lab = Lab("ABC", snapshot_every=20)
    lab.elect("A")
    disk = lab.crash("C")
    for number in range(30):
        lab["A"].propose(f"{number}" + "x" * 60_000)
        lab.settle()
    lab["A"].compact()
    lab.crash("B")
    lab.start("C", disk)
    lab.run(2)
    assert lab["A"].leads
    assert lab["C"].machine.state == lab["A"].machine.state


def test_a_damaged_snapshot_from_the_leader_replaces_nothing():
    lab = Lab("ABC", snapshot_every=20)
    lab.elect("A")
    disk = lab.crash("C")
    committed(lab, "A", 50)
    lab["A"].compact()
    lab["A"].disk._files["snapshot"][-2] ^= 1
    lab.start("C", disk)
    with pytest.raises(Corrupt):
        lab.run(1)
    assert disk.read("snapshot") is None


@pytest.mark.parametrize(
    ("leader", "remedy"), [("1.0", "stop this server, move its data"), ("2.0", "A runs caserver 2.0, .*keep the data")]
)
def test_a_follower_whose_state_differs_from_the_leaders_stops(leader: str, remedy: str):
    lab = Lab("ABC", snapshot_every=20)
    lab.releases = {"A": Release(leader, 1), "B": Release("1.0", 1)}
    lab.elect("A")
    committed(lab, "A", 16)
    lab["B"].machine.state = ("other", *lab["B"].machine.state[1:])
    committed(lab, "A", 10, prefix="m")
    for name in "BCA":
        lab[name].compact()
    with pytest.raises(Corrupt, match=f"differs from that of the leader A: {remedy}"):
        lab.run(2)


def test_an_outcome_behind_an_installed_snapshot_is_unknown():
    lab = Lab("ABC", snapshot_every=20)
    lab.elect("A")
    lab.run(0.1)
    lab.cut("A")
    lab["A"].propose("mine?")
    lab.run(3)
    new = next(name for name in lab.leaders() if name != "A")
    committed(lab, new, 40)
    lab[new].compact()
    lab.repair()
    lab.run(1)
    assert lab["A"].machine.state == lab[new].machine.state
    assert [type(each) for each in lab["A"].outcomes] in ([OutcomeUnknown], [NotCommitted])


def lagging(lab: Lab) -> None:
    """``C`` restarts without links after the others shortened their logs."""
    lab.elect("A")
    disk = lab.crash("C")
    committed(lab, "A", 60)
    lab["A"].compact()
    lab.start("C", disk)
    for other in "AB":
        lab.unlink(other, "C")


def test_a_snapshot_without_a_reply_is_sent_again():
    lab = Lab("ABC", snapshot_every=20)
    lagging(lab)
    lab["A"].engine.link("C", up=True)  # C cannot reply yet
    lab.run(0.2)
    lab["C"].engine.link("A", up=True)
    lab.run(3.0)
    assert lab["C"].machine.state == lab["A"].machine.state


def forgets(before: tuple[str, ...], after: tuple[str, ...]) -> bool:
    return after[-1:] == ("erase",)


def stored(node: Node) -> list[bytes]:
    return [node.disk.read(name) or b"" for name in (JOURNAL_FILE, SNAPSHOT_FILE)]


def secrets_on_disk(lab: Lab) -> dict[str, bool]:
    return {name: any(b"secret" in content for content in stored(node)) for name, node in lab.nodes.items()}


def test_an_erased_secret_leaves_every_disk_at_the_same_entry():
    lab = Lab("ABC", machine=ErasableRegister, erased=forgets)
    lab.elect("A")
    lab["A"].propose("secret")
    lab["A"].propose("other")
    lab.run(0.3)
    assert secrets_on_disk(lab) == dict.fromkeys("ABC", True)
    lab["A"].propose("erase", "later")
    lab.run(0.3)
    made = {name: node.engine.compaction.draft for name, node in lab.nodes.items()}
    assert len({making.index for making in made.values() if making is not None}) == 1
    assert None not in made.values()
    for node in lab.nodes.values():
        node.compact()
    assert secrets_on_disk(lab) == dict.fromkeys("ABC", False)
    assert lab["B"].machine.state[-1] == "later"


def test_an_unfinished_snapshot_with_the_erased_secret_is_replaced():
    lab = Lab("A", snapshot_every=5, machine=ErasableRegister, erased=forgets)
    lab["A"].engine.tick()
    lab["A"].propose("secret", *"abcd")
    early = lab["A"].engine.compaction.draft
    assert early is not None
    lab["A"].propose("erase")
    lab["A"].compact()
    assert lab["A"].engine.compaction.draft is None
    assert secrets_on_disk(lab) == {"A": False}


def test_a_repeated_snapshot_does_not_hold_up_a_follower_that_writes_its_own():
    lab = Lab("ABC", snapshot_every=5)
    lab.elect("A")
    committed(lab, "A", 9)
    lab["A"].compact()
    lab["C"].engine.compaction.draft.writing = True
    content = lab["A"].engine.compaction.stored_content()

    lab["C"].engine.receive("A", SnapshotChunk(lab["A"].term, content, first=True, last=True))
    committed(lab, "A", 1, prefix="later")

    assert lab["C"].machine.state[-1] == "later0"


def test_a_new_snapshot_follows_one_that_is_written_with_the_erased_secret():
    lab = Lab("A", snapshot_every=5, machine=ErasableRegister, erased=forgets)
    lab["A"].engine.tick()
    lab["A"].propose("secret", *"abcd")
    early = lab["A"].engine.compaction.draft
    assert early is not None
    while early.advance():
        pass
    early.writing = True
    lab["A"].propose("erase")
    assert lab["A"].engine.compaction.draft is early
    lab["A"].compact()
    assert secrets_on_disk(lab) == {"A": True}
    lab["A"].compact()
    assert secrets_on_disk(lab) == {"A": False}


def test_a_snapshot_lost_in_a_crash_is_made_after_the_restart():
    lab = Lab("A", machine=ErasableRegister, erased=forgets)
    lab["A"].engine.tick()
    lab["A"].propose("secret")
    lab["A"].propose("erase")
    disk = lab.crash("A")
    lab.start("A", disk).engine.tick()
    lab["A"].compact()
    assert secrets_on_disk(lab) == {"A": False}
