"""A confirmed leader answers reads for a short time without asking its peers.

No other leader may be elected in that time, even by late messages.
"""

from __future__ import annotations

from collections.abc import Iterable

from tests.testkit.rigs.raftlab import TIMING, Lab


def silenced(names: str) -> Lab:
    """Return a cluster whose leader A was silent for so long that the others would elect another one."""
    lab = Lab(names)
    lab.elect("A")
    lab.run(0.3)
    lab.cut("A")
    lab.clock.elapsed += TIMING.timeout_min + 0.01
    return lab


def ask(lab: Lab, candidate: str, others: Iterable[str]) -> None:
    """Let a server ask for pre-votes. The answers of ``others`` are still on their way."""
    lab[candidate].engine._timer.deadline = lab.clock.elapsed
    lab[candidate].engine.tick()
    for other in others:
        lab.deliver(candidate, other)
        lab[other].engine.tick()


def confirm(lab: Lab, others: Iterable[str]) -> None:
    """Let ``others`` confirm the leader A."""
    lab.repair()
    lab["A"].engine.barrier(lambda _: None)
    lab["A"].engine.tick()
    for other in others:
        lab.deliver("A", other)


def is_confirmed(lab: Lab) -> bool:
    return lab["A"].engine.leadership().fresh_until > lab.clock.elapsed


def test_a_server_that_confirms_the_leader_drops_earlier_pre_votes():
    lab = silenced("ABC")
    ask(lab, "B", "C")
    lab.deliver("C", "B")  # B could campaign at its next tick, but hears its leader first
    confirm(lab, "B")
    lab["B"].engine.tick()
    lab.deliver("B", "A")
    lab.exchange("B", "C")
    assert is_confirmed(lab)
    assert not lab["B"].engine._core.is_leader()


def test_a_server_that_confirmed_the_leader_refuses_a_vote_in_a_newer_term():
    lab = silenced("ABCDE")
    ask(lab, "D", "BE")
    for other in "BE":
        lab.deliver(other, "D")
    lab["D"].engine.tick()  # it campaigns, but its message to B is late
    lab.deliver("D", "E")
    lab["E"].engine.tick()
    lab.deliver("E", "D")
    confirm(lab, "BC")
    for other in "BC":
        lab.deliver(other, "A")
    ask(lab, "B", "E")
    lab.deliver("E", "B")
    assert lab["B"].term == lab["D"].term > lab["A"].term
    lab.exchange("D", "B")
    assert is_confirmed(lab)
    assert not lab["D"].engine._core.is_leader()


def test_a_restarted_server_supports_the_leader_that_it_may_have_confirmed():
    lab = silenced("ABC")
    confirm(lab, "B")
    lab.deliver("B", "A")
    lab.start("B", lab.crash("B"))
    lab.exchange("B", "C", rounds=2)
    ask(lab, "C", "B")
    lab.exchange("B", "C")
    assert is_confirmed(lab)
    assert not lab["C"].engine._core.is_leader()
    lab.cut("A")
    lab.run(2.0)
    assert set(lab.leaders()) & {"B", "C"}


def test_a_renewed_lease_is_published_at_once() -> None:
    lab = silenced("ABC")
    lab.repair()
    before = lab["A"].engine.leadership_key()

    confirm(lab, "BC")
    lab.exchange("A", "BC")

    assert lab["A"].engine.leadership().fresh_until > lab.clock.elapsed
    assert lab["A"].engine.leadership_key() != before


def test_a_confirmation_counts_although_it_comes_after_the_question_was_repeated():
    lab = Lab("ABC")
    lab.elect("A")
    lab.run(0.3)
    results = []
    lab["A"].engine.barrier(results.append)
    lab["A"].engine.tick()
    lab.deliver("A", "B")

    lab.clock.elapsed += 2.5 * TIMING.heartbeat
    lab["A"].engine.tick()
    assert results == []
    lab.deliver("B", "A")

    assert results == [None]
