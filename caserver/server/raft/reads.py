"""Consistent reads: a leader proves that it still leads before it answers from its state (ReadIndex)."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from caserver.common.environment import Clock
from caserver.server.raft.elections import Timing
from caserver.server.raft.members import Members
from caserver.server.raft.messages import ConfirmLeader, LeaderConfirmed
from caserver.server.raft.peers import Outbox, is_majority
from caserver.server.raft.seam import Core

Done = Callable[[str | None], None]  # called with None, or with the reason why leadership cannot be proven


class _Round(Struct):
    """One question to all peers, shared by all reads that waited for it."""

    term: int
    started: float  # monotonic
    confirmed_by: set[str]
    waiting: list[Done]


class Reads:
    """One for each engine, without I/O of its own."""

    def __init__(self, core: Core, members: Members, outbox: Outbox, clock: Clock, timing: Timing) -> None:
        self._core, self._members, self._outbox = core, members, outbox
        self._clock, self._timing = clock, timing
        self._waiting: list[Done] = []
        self._rounds: dict[int, _Round] = {}
        self.last_round = 0
        self._confirmed: dict[str, int] = {}  # the last round that each peer confirmed
        # Term, index of the list and start of the last round that a majority confirmed. After two changes of the list,
        # a majority may have none of its servers.
        self._proven = (0, 0, float("-inf"))

    def barrier(self, done: Done) -> None:
        """Call ``done(None)`` once leadership at a moment after this call is proven."""
        self._waiting.append(done)

    def run(self) -> None:
        """Start one round for all waiting reads, once the first entry of this leader's term is applied."""
        if not self._waiting and not self._rounds:
            return
        core = self._core
        if not core.is_leader():
            self._give_up(f"this server does not lead (term {core.term()})")
            return
        for number in [number for number, each in self._rounds.items() if each.term != core.term()]:
            self._finish(number, "leadership was lost")
        if not (self._waiting or self._is_unanswered()) or not core.term_applied():
            return
        self.last_round += 1
        waiting, self._waiting = self._waiting, []
        self._rounds[self.last_round] = _Round(core.term(), self._clock.monotonic(), set(), waiting)
        for peer in self._members.peers:
            self._outbox.send(peer, ConfirmLeader(core.term(), self.last_round))
        if is_majority((), self._members.others):
            self._finish_until(self.last_round)

    def confirm(self, peer: str, message: LeaderConfirmed) -> None:
        """Count the answer of a peer."""
        if not self._members.has_log(peer) or not self._core.is_leader() or message.term != self._core.term():
            return
        self._confirmed[peer] = max(message.round, self._confirmed.get(peer, 0))
        asked = self._rounds.get(message.round)
        if asked is None or asked.term != message.term:
            return
        asked.confirmed_by.add(peer)
        if is_majority(asked.confirmed_by, self._members.others):
            self._finish_until(message.round)

    def confirmed_after(self, number: int) -> set[str]:
        """Return the peers, listed or not, that confirmed a round after that one."""
        return {peer for peer, last in self._confirmed.items() if last > number}

    def fresh_until(self) -> float:
        """Monotonic time until which a majority elects no other leader.

        A server that confirmed a leader ignores candidates for half of ``timeout_min``; after a restart, for a quarter.
        This is half of the former, because clocks may run at different speeds.
        """
        if not self._members.others:
            return float("inf")
        term, listed, started = self._proven
        holds = (term, listed) == (self._core.term(), self._members.configuration.index)
        return started + self._timing.timeout_min / 4 if holds else float("-inf")

    def _is_unanswered(self) -> bool:
        """Return whether the last round may be lost. It stays open beside the next one, because its answers may only be late."""
        last = self._rounds.get(self.last_round)
        return last is not None and last.started < self._clock.monotonic() - 2 * self._timing.heartbeat

    def _finish_until(self, proven: int) -> None:
        """End a proven round, and all earlier ones: they asked about an earlier moment."""
        for number in [number for number in self._rounds if number <= proven]:
            self._finish(number, None)

    def _give_up(self, reason: str) -> None:
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done(reason)
        for number in tuple(self._rounds):
            self._finish(number, reason)

    def _finish(self, number: int, reason: str | None) -> None:
        finished = self._rounds.pop(number)
        if reason is None:
            self._proven = max(self._proven, (finished.term, self._members.configuration.index, finished.started))
        for done in finished.waiting:
            done(reason)
