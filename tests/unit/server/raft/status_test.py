"""The status that a server reports."""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager

import pytest
from msgspec.structs import replace

from caserver.common.environment import InlineWorkers
from caserver.errors import Unavailable
from caserver.server.authority.cluster_servers import servers
from caserver.server.raft.replicated_log import ReplicatedLog
from tests.testkit.rigs.raftlab import Lab, Register, committed


def test_the_leader_reports_the_last_index_of_its_peers() -> None:
    lab = Lab("ABC")
    lab.elect("A")
    committed(lab, "A", 5)
    status = lab["A"].engine.status()

    assert status.leadership.is_leader
    assert status.last_index == status.commit_index == status.applied_index
    assert {peer: (each.last_index, each.last_term) for peer, each in status.peers.items()} == {
        "B": (status.last_index, status.last_term),
        "C": (status.last_index, status.last_term),
    }
    assert all(each.connected and each.voter and each.steady_for > 0 for each in status.peers.values())
    assert (status.campaigns, lab["B"].engine.status().campaigns) == (1, 0)


def test_a_follower_reports_peers_without_their_index() -> None:
    lab = Lab("ABC")
    lab.elect("A")
    committed(lab, "A", 5)
    peers = lab["B"].engine.status().peers

    assert {each.last_index for each in peers.values()} == {0}
    assert all(each.voter for each in peers.values())


def test_a_wiped_server_is_shown_without_a_vote_until_it_is_promoted() -> None:
    lab = Lab("ABC")
    lab.elect("A")
    lab.run(0.2)
    lab.crash("C")
    lab.start("C", rejoin=True)
    lab.run(0.1)

    def shown(name: str) -> dict[str, bool]:
        return {each.name: each.voter for each in servers(lab[name].engine.status(), now=0.0).servers}

    assert [shown(name) for name in "ABC"] == [{"A": True, "B": True, "C": False}] * 3
    lab.run(3.0)
    assert [shown(name) for name in "ABC"] == [{"A": True, "B": True, "C": True}] * 3


def test_an_unheard_peer_counts_as_a_voter_if_the_log_has_entries() -> None:
    lab = Lab("ABC")
    lab.elect("A")
    committed(lab, "A", 5)
    lab.crash("C")
    lab.start("B", lab.crash("B"))
    lab.run(3.0)
    peers = lab["B"].engine.status().peers

    assert peers["C"].last_contact is None
    assert peers["C"].voter
    fresh = Lab("ABC", formed=False)
    assert not any(each.voter for each in fresh["A"].engine.status().peers.values())


def test_a_peer_that_falls_silent_ages_and_lags() -> None:
    lab = Lab("ABC")
    lab.elect("A")
    lab.cut("C")
    before = lab["A"].engine.status().peers["C"].last_contact
    committed(lab, "A", 5)
    status = lab["A"].engine.status()

    assert before is not None
    assert (status.peers["C"].last_contact or 0.0) > before
    assert status.peers["C"].last_index < status.peers["B"].last_index == status.last_index


def test_a_new_link_resets_the_stable_time() -> None:
    lab = Lab("ABC")
    lab.elect("A")
    lab.run(3.0)  # forming servers become members meanwhile
    long = lab["A"].engine.status().peers["B"].steady_for
    lab.unlink("A", "B")
    assert not lab["A"].engine.status().peers["B"].connected
    lab.link("A", "B")
    lab.run(0.1)

    assert lab["A"].engine.status().peers["B"].steady_for < 0.5 < long


def test_flushes_and_applied_commands_are_measured() -> None:
    lab = Lab("A", machine=lambda: Register(fail=lambda _: spend(0.002)))

    def spend(seconds: float) -> None:
        lab.clock.elapsed += seconds

    lab["A"].engine.tick()
    lab["A"].disk._before_change = lambda operation, _: spend(0.001 if operation == "datasync" else 0.0)
    before = lab["A"].engine.vitals.fsync.read()
    lab["A"].propose("k")
    vitals = lab["A"].engine.vitals

    assert vitals.fsync.read().total - before.total == pytest.approx(0.001)  # seconds
    assert vitals.apply.read().total == pytest.approx(2.0)  # milliseconds


async def test_the_status_counts_commits_and_elections() -> None:
    lab = Lab("A")
    node = lab["A"]

    class _Clock:
        now, monotonic = lab.clock.now, lab.clock.monotonic

        async def sleep(self, seconds: float) -> None:
            await asyncio.sleep(0)

        def timeout(self, seconds: float) -> AbstractAsyncContextManager[object]:
            return asyncio.timeout(seconds)

    log: ReplicatedLog[str, tuple[str, ...], int] = ReplicatedLog(node.machine, clock=_Clock(), workers=InlineWorkers())
    log.start(node.engine, lab["A"].engine._outbox._network)
    await log.propose("x")
    await log.propose("y")
    status = log.status()
    log.stop()

    assert (status.commit.count, status.wins, status.leader_changes, status.queue) == (2, 1, 1, 0)
    assert replace(status.commit, count=0).total == 0.0
    with pytest.raises(Unavailable):
        log.status()


def test_a_former_leader_counts_its_last_contact_from_the_loss_of_the_majority() -> None:
    lab = Lab("ABC")
    lab.elect("A")
    lab.run(5)
    assert lab["A"].engine.leadership().last_contact == 0
    lab.cut("A")
    lab.run(2)

    leadership = lab["A"].engine.leadership()
    assert (leadership.leader, leadership.last_contact) == (None, pytest.approx(2, abs=0.3))
