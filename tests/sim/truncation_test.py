"""Why pysyncobj's warning "truncating already-applied log entries ... state machine may have diverged" is harmless here.

pysyncobj 0.3.17 logs it for an append_entries whose previous entry lies before the last applied one. It then deletes all
later entries and adds those of the message, without comparing them. Such messages are ordinary: late heartbeats, repeated
entries after a reset, a new leader that looks for the end of a follower's log.

With pysyncobj's own journals the damage is real: committed entries are missing until another server sends them again. If
the leader dies before, an acknowledged write may be lost.

Our journal loses nothing. The tests here and in ``raft_journal_test`` show why:

* ``Journal.deleteEntriesFrom`` hides entries until the message is handled. ``add`` shows an entry again if index and term
  are equal. It truncates only where terms differ, which proves that the old entry never commits.
* It never truncates at or below the commit index: such a contradiction stops the server (``Corrupt``).
* ``seam.Core`` restores the commit index that pysyncobj lowered.
* An acknowledgement covers only the entries of the message, so hidden entries are never acknowledged.

``seam`` therefore keeps the warning out of the log. The simulator counts it and compares logs and states at every step.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pysyncobj.syncobj
import pytest

from caserver.server.raft.messages import AppendEntries
from tests.sim.planted import PLANTED
from tests.sim.world import TRUNCATING, simulate
from tests.testkit.rigs.raftlab import Lab, committed


@pytest.fixture
def warnings() -> Iterator[list[str]]:
    """The truncation warnings that pysyncobj would have logged."""
    lines: list[str] = []

    def collect(record: logging.LogRecord) -> bool:
        if str(record.msg).startswith(TRUNCATING):
            lines.append(record.getMessage())
        return True

    logger = logging.getLogger(pysyncobj.syncobj.__name__)
    logger.filters.insert(0, collect)
    yield lines
    logger.filters.remove(collect)


def late_heartbeat(lab: Lab, *, place: int) -> AppendEntries:
    """A heartbeat that the leader ``A`` sent long ago."""
    entry = lab["A"].engine._core.entry(place)
    assert entry is not None
    return AppendEntries(lab["A"].term, place, place, entry[2], [])


def test_a_late_message_causes_the_warning_and_deletes_nothing(warnings: list[str]):
    lab = Lab("ABC")
    lab.elect("A")
    committed(lab, "A", 8)
    follower = lab["B"]
    before = (follower.log(), follower.machine.state, follower.engine._core.commit_index())
    applied = follower.engine._core.applied_index()
    on_disk = follower.disk.read("raft.log")

    follower.engine.receive("A", late_heartbeat(lab, place=applied - 5))
    follower.engine.tick()

    assert len(warnings) == 1
    assert f"(last applied: {applied})" in warnings[0]
    assert (follower.log(), follower.machine.state, follower.engine._core.commit_index()) == before
    assert follower.disk.read("raft.log") == on_disk


def test_a_follower_with_the_warning_has_all_entries_when_the_leader_dies(warnings: list[str]):
    lab = Lab("ABC")
    lab.elect("A")
    committed(lab, "A", 8)
    state = lab["A"].machine.state
    for name in "BC":
        lab[name].engine.receive("A", late_heartbeat(lab, place=lab[name].engine._core.applied_index() - 5))
        lab[name].engine.tick()
    lab.crash("A", power_loss=True)

    lab.elect("B", voters="C")
    lab["B"].propose("after")
    lab.settle()
    lab.run(0.2)

    assert len(warnings) >= 2
    assert lab["B"].machine.state == lab["C"].machine.state == (*state, "after")


def test_clusters_with_the_warning_never_diverge():
    # A third of the seeds has no warning, and any change of the messages draws that third anew.
    reports = [simulate(seed, steps=40, nodes=nodes) for seed, nodes in enumerate((3, 5, 3) * 3, 1)]

    assert {report.violation for report in reports} == {None}
    assert sum(report.counts.get(TRUNCATING, 0) for report in reports) > 0
    assert sum(report.counts["states compared"] for report in reports) > 0


def test_a_journal_that_deletes_as_told_loses_committed_entries():
    deletes = PLANTED["a journal that deletes entries when pysyncobj asks for it"]

    assert any(simulate(seed, nodes=5, parts=deletes).violation for seed in range(1, 6))
