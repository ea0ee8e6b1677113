"""Servers are added and removed: one test for each rule, and for each way in which a cluster could get stuck."""

from __future__ import annotations

from collections import deque

import pytest

from caserver.errors import Corrupt
from caserver.server.raft.changes import REMOVALS_KEPT
from caserver.server.raft.engine import ALONE_SECONDS
from caserver.server.raft.messages import LeaderConfirmed, NewerTerm, ServerList, Stage, TimeoutNow
from caserver.server.raft.ports import (
    AddServer,
    ChangeAnswer,
    Committed,
    KeyReport,
    NotCommitted,
    RemoveServer,
    Verdict,
)
from tests.testkit.rigs.raftlab import TIMING, Lab, address_of, committed

TIMEOUT = TIMING.timeout_max


def adding(name):
    return AddServer(name, address_of(name)._replace(forward_port=0))


def led(names, **options):
    """Return a cluster whose leader is A."""
    lab = Lab(names, listening=True, **options)
    assert lab.await_leader().name == "A"
    lab.run(0.1)
    return lab


def spare(lab, name):
    """Start a server, and wait until it has the log and a vote."""
    lab.start(name, rejoin=True)
    lab.run(2.5 * TIMEOUT)
    assert lab[name].stage() is Stage.MEMBER


def attempt(lab, change, *, at="A"):
    outcomes = lab[at].change(change)
    lab.run(0.1)
    if not outcomes:
        lab.run(TIMEOUT)
    return outcomes[0]


def add(lab, name, *, at="A"):
    spare(lab, name)
    assert attempt(lab, adding(name), at=at) == ChangeAnswer(Verdict.CHANGED, name)


def remove(lab, name, *, at="A"):
    assert attempt(lab, RemoveServer(name), at=at) == ChangeAnswer(Verdict.CHANGED, name)


def appended(lab, change, *, at="A"):
    """Let the leader append a change, and deliver nothing of that entry."""
    before, outcomes = lab[at].servers, lab[at].change(change)
    for other in lab.nodes.keys() - {at}:
        lab.deliver(at, other)
        lab[other].engine.tick()
        lab.deliver(other, at)
    lab[at].engine.tick()
    assert lab[at].servers != before
    return outcomes


# -- adding


def test_a_single_server_grows_to_three_and_the_others_go_on_without_it():
    lab = led("A")
    committed(lab, "A", 3)
    add(lab, "B")
    add(lab, "C")
    lab.crash("A")

    leader = lab.await_leader()
    leader.propose("later")
    lab.run(0.1)

    assert [(each.servers, each.machine.state) for each in lab.nodes.values()] == [
        ("ABC", ("k0", "k1", "k2", "later"))
    ] * 2


def test_a_server_that_is_not_listed_commits_nothing_and_never_campaigns():
    lab = led("ABC")
    spare(lab, "D")
    spare(lab, "E")
    lab.cut("B", "C")
    lab["A"].propose("x")
    lab.run(5)

    assert (lab["A"].outcomes, lab.leaders(), lab["D"].engine.status().campaigns) == ([], [], 0)
    assert not lab["D"].engine.leadership().is_voter


def test_a_new_server_is_listed_only_when_it_has_its_vote():
    lab = led("ABC")
    waiting = attempt(lab, adding("D"))
    assert waiting.reason.startswith("D is not connected")
    assert waiting.lacks_link

    lab.start("D", rejoin=True)
    outcomes = lab["A"].change(adding("D"))
    for _ in range(300):
        lab.run(0.01)
        assert lab["A"].servers == "ABC" or lab["D"].stage() is Stage.MEMBER
        if outcomes and outcomes[-1].verdict is Verdict.WAITING:
            outcomes = lab["A"].change(adding("D"))

    assert lab["A"].servers == "ABCD"


def test_the_progress_of_a_new_server_is_shown():
    lab = led("ABC")
    committed(lab, "A", 5)
    lab.start("D", rejoin=True)
    lab.cut("D")

    assert attempt(lab, adding("D")) == ChangeAnswer(Verdict.WAITING, "D", "D catches up: it has entry 0 of 7")


def test_a_server_is_not_listed_for_what_its_former_process_said():
    lab = led("ABC")
    spare(lab, "D")
    lab["A"].engine.barrier(lambda _: None)
    lab.settle()
    lab.cut("D")  # its machine is emptied, and the leader has not noticed yet

    assert attempt(lab, adding("D")).verdict is Verdict.WAITING
    assert lab["A"].servers == "ABC"


def test_a_server_that_loses_its_disk_after_it_has_confirmed_is_not_listed():
    lab = led("ABC")
    spare(lab, "D")
    lab["A"].change(adding("D"))
    lab.exchange("A", "D")
    lab.crash("D")
    lab.start("D", rejoin=True)
    lab.clock.elapsed += TIMING.heartbeat
    lab.exchange("A", "D")
    assert (lab["D"].log(), lab["D"].stage()) == (lab["A"].log(), Stage.LEARNER)

    lab.run(0.1)

    assert lab["A"].servers == "ABC"


def test_a_new_server_needs_every_key_in_use():
    lab = led("ABC")
    lab["A"].engine.members.keys = KeyReport(("new", "old"), ("old",))
    spare(lab, "D")
    lab["D"].engine.members.keys = KeyReport(("new",), ())
    lab.run(1.1)

    refusal = attempt(lab, adding("D"))

    assert (refusal.verdict, refusal.reason.partition(":")[0]) == (Verdict.REFUSED, "D lacks key old")


def test_a_new_server_must_issue_with_a_key_that_every_server_holds():
    lab = led("ABC")
    spare(lab, "D")
    for name, held in {"A": ("old", "new"), "B": ("old",), "D": ("new", "old")}.items():
        lab[name].engine.members.keys = KeyReport(held, ("old",))
    lab.run(1.1)

    assert attempt(lab, adding("D")).reason.startswith("D lists key new first, which not every server holds")


def test_a_new_server_gets_its_vote_although_it_never_has_the_last_commit():
    lab = led("A")
    lab.start("B", rejoin=True)
    for _ in range(200):
        lab.clock.elapsed += 0.01
        lab.deliver("B", "A")
        lab.deliver("A", "B")
        lab["B"].engine.tick()
        lab["A"].propose("x")

    assert lab["B"].stage() is Stage.MEMBER


def test_a_name_in_use_is_not_added_at_another_address():
    lab = led("ABC")

    refusal = attempt(lab, AddServer("B", address_of("X")))

    assert refusal.verdict is Verdict.REFUSED
    assert refusal.reason.startswith("B is at b.example:8300, not at x.example:8300")
    assert attempt(lab, adding("B")) == ChangeAnswer(Verdict.UNCHANGED, "B")


def test_adding_a_listed_server_waits_until_it_votes():
    lab = led("ABC")
    lab.crash("C")
    assert attempt(lab, adding("C")).reason.endswith("; it is listed already")

    spare(lab, "C")

    assert {attempt(lab, adding(name)).verdict for name in "AC"} == {Verdict.UNCHANGED}


def test_a_leader_that_does_not_listen_adds_nobody():
    lab = Lab("A")

    assert "give it a `peer` block for itself" in attempt(lab, adding("B")).reason


def test_a_new_server_in_a_later_term_causes_one_election_and_is_added():
    lab = led("ABC")
    spare(lab, "D")
    lab["D"].engine.receive("B", NewerTerm(50))
    lab.run(1)
    assert (lab.leaders(), lab["D"].term) == (["A"], 50)

    assert isinstance(attempt(lab, adding("D")), NotCommitted)

    assert attempt(lab, adding("D"), at=lab.await_leader().name).verdict is Verdict.CHANGED


# -- one change at a time


def test_a_change_waits_for_the_former_one():
    lab = led("ABCDE")
    first = appended(lab, RemoveServer("E"))
    second = lab["A"].change(RemoveServer("D"))
    for _ in range(20):  # the others confirm the leader, but get no entries
        for other in "BCD":
            lab["A"].engine.receive(other, LeaderConfirmed(lab["A"].term, 1000))
        lab["A"].engine.tick()
    assert lab["A"].servers == "ABCD"

    lab.run(0.2)

    assert [each.verdict for each in (*first, *second)] == [Verdict.CHANGED] * 2
    assert lab["B"].servers == "ABC"


def test_a_change_waits_for_the_first_entry_of_the_term():
    lab = led("ABCD")
    lab.crash("A")
    lab.clock.elapsed += TIMEOUT
    for _ in range(2):  # pre-votes, then votes
        lab["B"].engine.tick()
        for other in "CD":
            lab.deliver("B", other)
            lab[other].engine.tick()
            lab.deliver(other, "B")
    assert lab["B"].engine.leadership().leader == "B"

    outcomes = lab["B"].change(RemoveServer("A"))
    for other in "CD":
        lab["B"].engine.receive(other, LeaderConfirmed(lab["B"].term, 1000))
    lab["B"].engine.tick()
    assert lab["B"].servers == "ABCD"

    lab.run(0.2)
    assert outcomes == [ChangeAnswer(Verdict.CHANGED, "A")]


def test_a_list_that_is_cut_off_is_no_longer_in_force():
    lab = led("ABC")
    spare(lab, "D")
    outcomes = appended(lab, adding("D"))
    lab.cut("A")
    lab.run(3 * TIMEOUT)
    lab.repair()
    lab.run(1)

    assert (lab["A"].servers, [type(each) for each in outcomes]) == ("ABC", [NotCommitted])


def test_a_repeated_message_does_not_undo_a_change():
    lab = led("ABC")
    lab["A"].propose("x")
    early = lab.wire.queues[("A", "B")][-1]
    lab.settle()
    remove(lab, "C")

    lab["B"].engine.receive("A", early)

    assert lab["B"].servers == "AB"


@pytest.mark.parametrize("entries", [0, 1, 2, 9])
def test_the_list_outlasts_snapshots_and_restarts(entries):
    lab = led("ABC")
    add(lab, "D")
    remove(lab, "C")
    lab.crash("C")
    committed(lab, "A", entries)
    for name in "AB":
        lab[name].engine.compaction.compact()
        lab[name].compact()

    assert lab.start("B", lab.crash("B")).servers == "ABD"
    spare(lab, "E")  # gets the snapshot
    assert lab["E"].servers == "ABD"


# -- removing


def test_a_removal_that_would_lose_the_majority_is_refused():
    lab = led("ABC")
    lab.cut("C")  # an instant ago, so it still looks alive

    refusal = attempt(lab, RemoveServer("B"))

    assert refusal.verdict is Verdict.NO_MAJORITY
    assert refusal.reason.startswith("the servers would be A, C, and have no majority without C")
    remove(lab, "C")


def test_the_leader_keeps_its_office_if_its_removal_would_be_refused():
    lab = led("ABC")
    lab.crash("C")

    assert attempt(lab, RemoveServer("A")).verdict is Verdict.NO_MAJORITY
    assert lab.leaders() == ["A"]


def test_the_only_server_is_not_removed():
    assert attempt(led("A"), RemoveServer("A")).verdict is Verdict.REFUSED


def test_the_leader_is_removed_by_its_successor():
    lab = led("ABC")

    assert isinstance(attempt(lab, RemoveServer("A")), NotCommitted)
    (successor,) = lab.leaders()
    assert lab[successor].servers == "ABC"
    remove(lab, "A", at=successor)

    assert (lab[successor].servers, lab["A"].engine.leadership().is_removed) == ("BC", True)


def test_a_removal_can_be_repeated_by_name_and_by_address():
    lab = led("ABC")
    by_address = RemoveServer(address="c.example:8300")
    assert attempt(lab, by_address) == ChangeAnswer(Verdict.CHANGED, "C")
    lab.crash("C")

    assert {attempt(lab, each) for each in (by_address, RemoveServer("C"))} == {ChangeAnswer(Verdict.UNCHANGED, "C")}
    for unknown in (RemoveServer("X"), RemoveServer(address="x.example:8300")):
        assert attempt(lab, unknown).verdict is Verdict.UNKNOWN_SERVER


def test_a_server_that_was_never_added_ends_by_its_removal():
    lab = led("ABC")
    spare(lab, "D")

    remove(lab, "D")

    assert (lab["A"].servers, lab["D"].engine.leadership().is_removed) == ("ABC", True)


@pytest.mark.parametrize("name", "CD")
def test_a_server_that_is_removed_before_it_has_a_vote_ends(name):
    lab = led("ABC")
    lab.crash("C")
    lab.start(name, rejoin=True)
    lab.run(0.1)

    remove(lab, name)

    assert lab[name].engine.leadership().is_removed
    assert attempt(lab, RemoveServer(name)).verdict is Verdict.UNCHANGED


def test_a_repeated_removal_by_address_spares_the_successor_at_that_address():
    lab = led("ABC")
    lab.crash("C")
    spare(lab, "D")
    lab["A"].engine.members.addresses.announce("D", address_of("C"))

    answers = [attempt(lab, RemoveServer(address=str(address_of("C")))) for _ in range(2)]

    assert answers == [ChangeAnswer(Verdict.CHANGED, "C"), ChangeAnswer(Verdict.UNCHANGED, "C")]


def test_a_server_that_was_away_learns_of_its_removal_from_any_server():
    lab = led("ABC")
    disk = lab.crash("C")
    remove(lab, "C")
    lab.crash("A")

    away = lab.start("C", disk)
    lab.settle()

    assert (away.engine.leadership().is_removed, away.stage()) == (True, Stage.LEARNER)


def test_a_name_is_added_again_and_only_its_former_process_ends():
    lab = led("ABC")
    former = lab.crash("C")
    remove(lab, "C")
    add(lab, "C")
    assert not lab.start("C", lab.crash("C")).engine.leadership().is_removed
    lab.run(1.1)
    assert lab["C"].engine.leadership().is_voter

    lab.crash("C")
    lab.start("C", former)
    lab.settle()

    assert lab["C"].engine.leadership().is_removed
    assert not lab["A"].engine.status().peers["C"].voter


def test_a_server_is_not_listed_while_its_removal_is_on_its_way():
    lab = led("AB")
    spare(lab, "C")

    removal, addition = lab["A"].change(RemoveServer("C")), lab["A"].change(adding("C"))
    lab.run(2 * TIMEOUT)

    assert removal == [ChangeAnswer(Verdict.CHANGED, "C")]
    assert addition[0].verdict is Verdict.WAITING
    assert lab["C"].engine.leadership().is_removed
    assert lab["A"].servers == "AB"


def test_a_server_notes_its_removal_before_it_passes_that_list_on():
    lab = led("ABC")
    spare(lab, "D")
    lab["A"].change(RemoveServer("D"))
    for _ in range(5):
        lab.exchange("A", "BC")
        lab.clock.elapsed += 0.01

    lab.wire.queues["A", "D"] = deque(each for each in lab.wire.queues["A", "D"] if not isinstance(each, ServerList))
    lab.deliver("A", "D")  # committed there, and not applied yet
    lab.link("A", "D")
    lab.deliver("D", "A")

    assert lab["A"].engine.members.knows_its_removal("D")
    assert not lab["A"].engine.members.has_log("D")


def test_a_promotion_is_stored_with_its_index_only_after_the_list_has_changed():
    lab = led("ABC")
    spare(lab, "D")
    lab["A"].change(RemoveServer("C"))
    lab.run(TIMEOUT)
    spare(lab, "E")

    assert lab["D"].disk.read("marker") == b"0"
    assert lab["E"].disk.read("marker") != b"0"


@pytest.mark.slow
def test_only_the_newest_removals_are_kept():
    lab = led("A")
    names = [chr(0x100 + number) for number in range(REMOVALS_KEPT + 1)]
    for name in names:
        lab.start(name, rejoin=True)
        lab.run(2 * TIMEOUT, step=0.1)
        remove(lab, name)
        lab.crash(name)

    assert set(lab["A"].engine.members.configuration.removed) == set(names[1:])


# -- elections and reads during a change


def test_a_voter_votes_for_a_candidate_that_it_does_not_list():
    lab = led("ABC")
    lab.cut("C")
    add(lab, "D")
    lab.cut("C")
    remove(lab, "B")
    lab.crash("B")
    lab.crash("A")
    lab.repair()
    assert (lab["C"].servers, lab["D"].servers) == ("ABC", "ACD")

    assert lab.await_leader().name == "D"


def test_a_removal_that_was_not_committed_leaves_a_majority_able_to_elect():
    lab = led("ABCD")
    appended(lab, RemoveServer("D"))
    lab.deliver("A", "D")  # with this entry, D could neither campaign nor vote for a shorter log
    lab["D"].engine.tick()
    lab.crash("A")

    assert lab.await_leader().servers == "ABCD"


def test_a_server_that_is_not_listed_deposes_no_leader():
    lab = led("ABC")
    spare(lab, "D")

    lab["A"].engine.receive("D", NewerTerm(lab["A"].term + 5))

    assert lab.leaders() == ["A"]


def test_a_change_ends_the_lease_until_a_majority_of_the_new_list_confirms():
    lab = led("ABC")
    appended(lab, RemoveServer("C"))  # a majority has confirmed at this very instant
    assert lab["A"].engine.leadership().fresh_until < lab.clock.elapsed

    lab["A"].engine.barrier(lambda _: None)
    lab.exchange("A", "C")
    assert lab["A"].engine.leadership().fresh_until < lab.clock.elapsed

    lab.exchange("A", "B")
    assert lab["A"].engine.leadership().fresh_until > lab.clock.elapsed


@pytest.mark.parametrize("change", [adding("C"), RemoveServer("X")])
def test_a_former_leader_does_not_answer_from_its_outdated_list(change):
    lab = led("ABC")
    lab.cut("A")
    lab["B"].engine.receive("A", TimeoutNow(lab["A"].term))
    lab.exchange("B", "C")
    assert lab.leaders() == ["A", "B"]

    outcomes = lab["A"].change(change)
    lab.run(2 * TIMEOUT)

    assert [type(each) for each in outcomes] == [NotCommitted]


def test_commands_go_on_during_a_change():
    lab = led("ABC")
    spare(lab, "D")
    lab["A"].propose("before")
    appended(lab, adding("D"))
    lab["A"].propose("after")
    lab.settle()

    assert lab["A"].outcomes == [Committed(1), Committed(2)]


# -- finding each other


def test_the_list_of_a_peer_is_tried_but_not_in_force():
    lab = led("ABC")
    lab.cut("C")
    add(lab, "D")
    lab.cut("C")
    lab.wire.cut.discard(("B", "C"))
    lab.run(1.1)

    assert (lab["C"].servers, lab["C"].engine.members.addresses.of("D")[:2]) == ("ABC", ("d.example", 8300))


def test_servers_of_an_unchanged_list_send_no_message_that_the_former_release_lacks():
    lab = Lab("ABC", formed=False)
    lab.link_all()

    assert lab.wire.queues
    assert not any(isinstance(each, ServerList) for queue in lab.wire.queues.values() for each in queue)


def test_the_first_server_of_a_grown_cluster_does_not_start_over_after_losing_its_disk():
    lab = led("A")
    add(lab, "B")
    add(lab, "C")
    lab.crash("A")

    lab.start("A")
    with pytest.raises(Corrupt, match="start it with -rejoin"):
        lab.run(ALONE_SECONDS / 2)


def test_a_read_that_waits_for_the_last_peer_ends_with_its_removal():
    lab = Lab("AB")
    lab.elect("A")
    lab.run(0.3)
    appended(lab, RemoveServer("B"))
    results = []
    lab["A"].engine.barrier(results.append)
    lab["A"].engine.tick()

    lab.cut("B")
    lab.run(0.25)

    assert results == [None]
