"""Elections, outcomes and limits of engines; the test moves time and messages by hand."""

from __future__ import annotations

import pytest

from caserver.errors import Corrupt
from caserver.server.raft.engine import COMMAND_BYTES_MAX, QUEUE_MAX, Proposal
from caserver.server.raft.messages import Stage
from caserver.server.raft.ports import Committed, NotCommitted
from tests.testkit.rigs.raftlab import TIMING, Lab, Register, committed, corrupting

# -- elections and new clusters


def test_a_single_server_leads_at_its_first_tick():
    lab = Lab("A", formed=False)
    lab["A"].engine.tick()
    assert lab["A"].leads
    assert lab["A"].stage() is Stage.MEMBER


def test_a_new_cluster_elects_no_leader_before_every_listed_server_has_reported_empty():
    lab = Lab("ABC", formed=False)
    lab.link("A", "B")
    lab.run(5, step=0.05)
    assert [node.stage() for node in lab.nodes.values()] == [Stage.EMPTY] * 3
    lab.link("A", "C")
    lab.link("B", "C")
    leader = lab.await_leader()
    leader.propose("x")
    lab.run(0.2)
    assert [node.stage() for node in lab.nodes.values()] == [Stage.MEMBER] * 3
    assert [node.machine.state for node in lab.nodes.values()] == [("x",)] * 3


def obstacles(lab: Lab) -> list[str | None]:
    found = (node.engine.leadership().obstacle for node in lab.nodes.values())
    return [fault and fault.text for fault in found]


def test_every_server_of_a_new_cluster_reports_a_wrong_rejoin_flag():
    lab = Lab("ABC", formed=False)
    lab.start("A", rejoin=True)
    lab.link("B", "C")
    lab.run(5, step=0.05)
    assert lab.leaders() == []
    learner, *others = obstacles(lab)
    assert learner == (
        "there is nothing to rejoin: no server of this cluster ever held an entry; "
        "to start all servers from a backup, follow `caserver help restore`; only if you want a new CA, remove -rejoin "
        "and join_existing, and empty the data directory of this server"
    )
    missing = "missing: A (learner: remove -rejoin and join_existing there, and empty its data directory)"
    missing += "; start A without -rejoin, and check that the servers reach each other"
    assert set(others) == {f"a new cluster elects its first leader once every listed server takes part; {missing}"}

    lab.crash("A")
    lab.start("A")
    lab.await_leader()
    lab.run(0.2)
    assert obstacles(lab) == [None] * 3


def test_a_learner_waits_while_an_unheard_server_may_have_its_log():
    lab = Lab("ABC", formed=False)
    lab.start("A", rejoin=True)
    lab.unlink("A", "C")
    lab.run(5, step=0.05)
    learner, waiting, _ = obstacles(lab)
    assert learner is None
    assert waiting is not None
    assert "missing: A (learner), C (not heard since this server started); start A, C" in waiting


def test_a_learner_in_a_working_cluster_reports_no_obstacle():
    lab = Lab("ABC")
    lab.elect("A")
    lab.run(0.2)
    lab.crash("C")
    lab.start("C", rejoin=True)
    for _ in range(20):
        lab.run(0.05)
        assert obstacles(lab) == [None] * 3
    assert lab["C"].stage() is Stage.MEMBER


def test_a_forming_server_keeps_its_vote_after_a_restart():
    lab = Lab("ABC", formed=False)
    lab.link_all()
    while {node.stage() for node in lab.nodes.values()} != {Stage.FORMING}:
        lab.settle(rounds=1)
    disk = lab.crash("C", power_loss=True)
    lab.start("C", disk)
    assert lab["C"].stage() is Stage.FORMING
    lab.run(2)
    assert len(lab.leaders()) == 1


def test_a_new_cluster_elects_a_leader_at_once():
    lab = Lab("CAB", formed=False)
    lab.link_all()
    lab.settle()
    assert lab.leaders() == ["A"]


def test_an_isolated_leader_steps_down_within_an_election_timeout():
    lab = Lab("ABC")
    lab.elect("A")
    lab.cut("A")
    lab["A"].propose("lost?")
    lab.run(TIMING.timeout_max + 2 * TIMING.heartbeat)
    assert not lab["A"].engine._core.is_leader()
    assert lab["A"].outcomes == []  # not known yet


def test_a_proposal_replaced_by_another_leaders_entry_is_not_committed():
    lab = Lab("ABC")
    lab.elect("A")
    lab.cut("A")
    lab["A"].propose("lost")
    lab.run(3)
    new = next(name for name in lab.leaders() if name != "A")
    lab[new].propose("kept")
    lab.run(0.1)
    lab.repair()
    lab.run(2)
    assert [type(each) for each in lab["A"].outcomes] == [NotCommitted]
    assert {node.machine.state for node in lab.nodes.values()} == {("kept",)}


def test_a_broken_link_to_the_leader_starts_an_early_election():
    lab = Lab("ABC")
    leader = lab.await_leader()
    lab.run(0.3)
    lab.crash(leader.name)
    before = lab.clock.elapsed
    lab.await_leader()
    assert lab.clock.elapsed - before < TIMING.timeout_min


@pytest.mark.parametrize("names", ["ABC", "ABCDE"])
def test_servers_that_lose_their_leader_at_the_same_moment_do_not_split_the_vote(names: str):
    lab = Lab(names)
    leader = lab.await_leader()
    lab.run(0.3)
    lab.crash(leader.name)
    assert lab.await_leader().engine.leadership().term == leader.engine.leadership().term + 1


def test_a_leadership_transfer_is_fast_and_refuses_proposals_meanwhile():
    lab = Lab("ABC")
    lab.elect("A")
    lab.run(0.2)
    assert lab["A"].engine.transfer("C")
    lab["A"].propose("late")
    assert isinstance(lab["A"].outcomes[0], NotCommitted)
    lab.settle()
    assert lab.leaders() == ["C"]
    lab["C"].propose("x")
    lab.settle()
    assert lab["C"].outcomes == [Committed(1)]


def test_leadership_cannot_go_to_a_missing_unknown_or_the_same_server():
    lab = Lab("ABC")
    lab.elect("A")
    lab.crash("C")
    assert [lab["A"].engine.transfer(each) for each in ("C", "Z", "A")] == [False] * 3
    lab["A"].propose("still taken")
    lab.settle()
    assert lab["A"].outcomes == [Committed(1)]


def test_the_term_never_has_two_leaders_over_many_elections_with_lossy_links():
    lab = Lab("ABC")
    leaders: dict[int, set[str]] = {}
    for number in range(40):
        lab.repair()
        lab.cut("ABC"[number % 3])
        for _ in range(10):
            lab.run(0.1, step=0.05)
            for name, node in lab.nodes.items():
                if node.engine._core.is_leader():
                    leaders.setdefault(node.term, set()).add(name)
    assert len(leaders) > 3
    assert all(len(each) == 1 for each in leaders.values())


def test_a_long_conflicting_log_is_repaired_in_a_few_round_trips():
    lab = Lab("ABC")
    lab.elect("A")
    lab.cut("A")
    for number in range(200):
        lab["A"].propose(f"lost{number}")
    lab.clock.elapsed += 2
    lab.elect("B", "C")
    lab["B"].propose("kept")
    lab.settle()
    lab.repair()
    lab["B"].engine._core.send_now()
    questions = 0
    while lab["A"].log() != lab["B"].log() and questions < 100:
        lab.exchange("B", "A", rounds=1)
        questions += 1
    assert questions < 10


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_follower_that_returns_with_an_older_copy_of_its_disk_catches_up(is_compacted):
    lab = Lab("ABC", snapshot_every=4 if is_compacted else 1000)
    lab.elect("A")
    lab.run(0.1)
    copy = lab["C"].disk.after_power_loss()
    committed(lab, "A", 9)
    lab["A"].compact()
    lab.crash("C")

    lab.start("C", copy)
    lab.run(0.5)

    assert lab["A"].leads
    assert lab["C"].machine.state == lab["A"].machine.state == tuple(f"k{number}" for number in range(9))


def test_an_entry_that_a_follower_has_lost_no_longer_counts_for_a_commit():
    lab = Lab("ABCDE")
    lab.elect("A")
    lab.run(0.1)
    copy = lab["C"].disk.after_power_loss()
    lab.cut("B", "D", "E")
    lab["A"].propose("x")
    lab.exchange("A", "C")
    lab.crash("C")
    lab.start("C", copy)
    lab.clock.elapsed += 0.07  # a heartbeat, which C refuses
    lab["A"].engine.tick()
    lab.deliver("A", "C")
    lab["C"].engine.tick()
    lab.deliver("C", "A")
    lab.cut("C")

    lab.link("A", "B")
    lab.clock.elapsed += 0.07
    lab.exchange("A", "B")

    assert (lab["B"].log(), lab["A"].outcomes) == (lab["A"].log(), [])


def test_a_heartbeat_is_sent_exactly_when_it_is_due():
    lab = Lab("ABC")
    lab.elect("A")
    lab.settle()
    due = lab["A"].engine.next_wakeup()
    lab.clock.elapsed = due
    lab["A"].engine.tick()
    assert lab["A"].engine.next_wakeup() > due


# -- outcomes and limits


def test_a_follower_refuses_a_proposal_at_once():
    lab = Lab("ABC")
    lab.elect("A")
    lab["B"].propose("x")
    assert isinstance(lab["B"].outcomes[0], NotCommitted)


def test_a_command_over_the_size_limit_is_refused_and_one_at_the_limit_is_not():
    lab = Lab("ABC")
    lab.elect("A")
    lab["A"].propose("x" * (COMMAND_BYTES_MAX + 1), "y" * COMMAND_BYTES_MAX)
    lab.settle()
    assert isinstance(lab["A"].outcomes[0], NotCommitted)
    assert lab["A"].outcomes[1] == Committed(1)


def test_the_queue_is_bounded():
    lab = Lab("A")
    lab["A"].engine.tick()
    outcomes: list[object] = []
    for _ in range(QUEUE_MAX + 1):
        lab["A"].engine.propose(Proposal(b"x", outcomes.append))
    assert [type(each) for each in outcomes] == [NotCommitted]
    lab["A"].engine.tick()
    assert len(outcomes) == QUEUE_MAX + 1


def test_a_withdrawn_proposal_is_never_appended():
    lab = Lab("A")
    lab["A"].engine.tick()
    proposal = Proposal(b"x", lab["A"].outcomes.append)
    lab["A"].engine.propose(proposal)
    proposal.withdrawn = True
    lab["A"].engine.tick()
    assert lab["A"].machine.state == ()


def test_many_proposals_share_one_flush():
    lab = Lab("A")
    lab["A"].engine.tick()
    flushes: list[str] = []
    lab["A"].disk._before_change = lambda operation, _: flushes.append(operation)
    lab["A"].propose(*[f"k{number}" for number in range(100)])
    assert len(lab["A"].outcomes) == 100
    assert flushes.count("datasync") == 1


def test_a_commit_survives_the_power_loss_of_all_servers():
    lab = Lab("ABC")
    lab.elect("A")
    lab["A"].propose("x")
    for _ in range(3):
        lab["A"].engine.tick()
        lab.deliver("A", "B")
        lab["B"].engine.tick()
        lab.deliver("B", "A")
        lab["A"].engine.tick()
    assert lab["A"].outcomes == [Committed(1)]
    disks = {name: lab.crash(name, power_loss=True) for name in "ABC"}
    for name, disk in disks.items():
        lab.start(name, disk)
    lab.await_leader()
    lab.run(0.3)
    assert {node.machine.state for node in lab.nodes.values()} == {("x",)}


# -- applying


def test_a_command_that_cannot_be_read_stops_the_server():
    lab = Lab("A", machine=lambda: Register(fail=corrupting))
    lab["A"].engine.tick()
    with pytest.raises(Corrupt, match="cannot read this"):
        lab["A"].propose("poison")


def test_a_defect_in_apply_stops_the_server_naming_the_entry():
    def broken(command: str) -> None:
        raise KeyError(command)

    lab = Lab("A", machine=lambda: Register(fail=broken))
    lab["A"].engine.tick()
    with pytest.raises(Corrupt, match="cannot apply entry 3: KeyError"):
        lab["A"].propose("x")


@pytest.mark.parametrize("error", [MemoryError, RecursionError, OSError])
def test_an_error_of_the_machine_is_never_taken_for_a_result(error: type[Exception]):
    def broken(command: str) -> None:
        raise error

    lab = Lab("A", machine=lambda: Register(fail=broken))
    lab["A"].engine.tick()
    with pytest.raises(error):
        lab["A"].propose("x")


def test_an_entry_of_an_unknown_kind_stops_the_server():
    lab = Lab("A")
    lab["A"].engine.tick()
    lab["A"].engine._core.append(b"\x07x", None)
    with pytest.raises(Corrupt, match="kind"):
        lab["A"].engine.tick()


# -- clocks


def offsets(names: str, wrong: dict[str, float]) -> tuple[Lab, dict[str, float]]:
    lab = Lab(names)
    for name, seconds in wrong.items():
        lab.clocks[name].skew = seconds
    lab.run(2.5)
    return lab, {name: round(node.engine.leadership().clock_offset) for name, node in lab.nodes.items()}


def test_a_clock_is_compared_with_the_median():
    lab, found = offsets("ABC", {"A": -30 * 86400.0})
    assert round(lab["A"].engine.leadership().clock_outvoted) == -30 * 86400
    assert found == {"A": -30 * 86400, "B": 0, "C": 0}


@pytest.mark.parametrize(("names", "error"), [("ABC", 0.0), ("ABC", 20.0), ("AB", 10800.0)])
def test_a_clock_that_no_majority_contradicts_stays_in_force(names, error):
    lab, _ = offsets(names, {"A": error})
    assert {node.engine.leadership().majority_clock for node in lab.nodes.values()} == {None}


@pytest.mark.parametrize("error", [45.0, -10800.0])
def test_the_clock_of_the_majority_is_right_also_before_peers_see_a_correction(error):
    lab, _ = offsets("ABC", {"A": error})
    own = lab.clocks["A"]
    for own.skew in (error, 0.0):
        time = own.monotonic() + lab["A"].engine.leadership().majority_clock
        assert abs(time - lab.clocks["B"].now().timestamp()) < 1


def test_with_two_servers_both_clocks_are_in_doubt():
    _, found = offsets("AB", {"A": -30 * 86400.0})
    assert found == {"A": -30 * 86400, "B": 30 * 86400}


def test_of_two_medians_the_one_further_away_counts():
    lab, _ = offsets("ABC", {"A": 50.0})
    lab.unlink("A", "C")
    lab.unlink("B", "C")
    lab.run(2.5)
    assert round(lab["A"].engine.leadership().clock_offset) == 50
    assert round(lab["B"].engine.leadership().clock_offset) == -50
    assert lab["A"].engine.leadership().clock_outvoted == 0


def test_the_clock_of_a_peer_that_is_gone_does_not_count():
    lab, found = offsets("ABC", {"B": 100.0, "C": 100.0})
    assert found["A"] == -100
    lab.unlink("A", "B")
    lab.unlink("A", "C")
    assert lab["A"].engine.leadership().clock_offset == 0


def test_a_reconnected_peer_counts_with_its_present_clock():
    lab, _ = offsets("AB", {"B": 100.0})
    lab.unlink("A", "B")
    lab.clocks["B"].skew = 0.0
    lab.link("A", "B")
    assert lab["A"].engine.leadership().clock_offset == 0
    lab.run(2.5)
    assert lab["A"].engine.leadership().clock_offset == 0
    lab.clocks["B"].skew = 60.0
    lab.run(2.5)
    assert round(lab["A"].engine.leadership().clock_offset) == -60


# -- replies that ask for a tick


def test_only_the_reply_that_completes_a_majority_asks_for_a_tick():
    lab = Lab("ABCDE")
    leader = lab.await_leader()
    lab.settle()
    leader.propose("x")
    followers = [name for name in lab.names if name != leader.name]
    due = []
    for name in followers:
        lab.deliver(leader.name, name)
        lab[name].engine.tick()
        answer = lab.wire.queues[(name, leader.name)].popleft()
        due.append(leader.engine.receive(name, answer))
        if due[-1]:
            leader.engine.tick()
    assert due == [False, True, False, False]
    assert leader.outcomes == [Committed(1)]


def test_a_follower_that_fell_behind_gets_more_entries_after_each_reply():
    lab = Lab("ABC")
    leader = lab.await_leader()
    lab.settle()
    behind = next(name for name in lab.names if name != leader.name)
    lab.cut(behind)
    for number in range(3):
        leader.propose(f"x{number}")
        lab.run(0.01)
    lab.repair()
    lab.run(TIMING.heartbeat * 3)
    assert lab[behind].machine.state == ("x0", "x1", "x2")


# -- commits that can wait


def committed_quietly() -> Lab:
    """Return a cluster whose leader A has just committed a command that can wait, after a heartbeat."""
    lab = Lab("ABC")
    lab.elect("A")
    lab.run(0.2)
    lab.waiting_results = {1}
    lab["A"].propose("x")
    lab.run(TIMING.heartbeat / 3)
    assert states(lab) == ["x", "", ""]
    return lab


def states(lab: Lab) -> list[str]:
    return ["".join(node.machine.state) for node in lab.nodes.values()]


def test_followers_hear_with_the_next_heartbeat_of_a_commit_that_can_wait():
    lab = committed_quietly()
    lab.run(TIMING.heartbeat)
    assert states(lab) == ["x"] * 3


def test_followers_hear_of_a_commit_that_one_heartbeat_has_held_back():
    lab = committed_quietly()
    lab.run(TIMING.heartbeat)
    lab.waiting_results = {2}
    lab["A"].propose("y")
    lab.clock.jump(TIMING.heartbeat * 0.9)  # the followers answer slowly
    lab.settle()
    assert states(lab) == ["xy", "x", "x"]

    lab.run(2 * TIMING.heartbeat)

    assert states(lab) == ["xy"] * 3


def test_followers_hear_in_groups_of_a_stream_of_commits_that_can_wait():
    lab = committed_quietly()
    lab.waiting_results, seen = set(range(100)), []
    for _ in range(32):
        lab["A"].propose("y")
        lab.run(TIMING.heartbeat / 16)
        seen.append([len(each) for each in states(lab)])

    assert len({follower for _, follower, _ in seen}) <= 16
    assert max(leader - follower for leader, follower, _ in seen) <= 8


def test_an_announced_commit_does_not_wait():
    lab = committed_quietly()
    assert lab["A"].engine.announce()
    lab.settle()
    assert states(lab) == ["x"] * 3
    assert not lab["A"].engine.announce()


def test_another_commit_does_not_wait():
    lab = committed_quietly()
    lab["A"].propose("y")
    lab.run(TIMING.heartbeat / 3)
    assert states(lab) == ["xy"] * 3


def test_a_commit_that_no_follower_has_heard_of_outlasts_the_leader():
    lab = committed_quietly()
    lab.crash("A")
    lab.await_leader()
    lab.run(0.2)
    assert states(lab) == ["x"] * 2
