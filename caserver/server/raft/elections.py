"""Elections: when this server campaigns, and for whom it votes.

pysyncobj counts the votes. These rules keep one slow server from deposing a healthy leader:

* A server asks for pre-votes first and campaigns only if a majority would vote for it.
* A server that hears its leader ignores candidates, unless the leader handed leadership over.
* A sender with an old term gets a reply with the current one.
* A vote counts once, and only between servers that have a vote.
* A candidate counts the servers on its own list. A voter ignores its list, which may be older than that of the candidate.
* Only a listed server deposes a leader by its term.
"""

from __future__ import annotations

from collections import Counter

from msgspec import Struct

from caserver.common.environment import Clock, Entropy
from caserver.errors import Corrupt
from caserver.server.raft.members import Members
from caserver.server.raft.messages import (
    ConfirmLeader,
    LeaderConfirmed,
    NewerTerm,
    PreVote,
    PreVoteRequest,
    Stage,
    TimeoutNow,
    Vote,
    VoteRequest,
)
from caserver.server.raft.peers import Outbox, is_majority
from caserver.server.raft.seam import Core


class Timing(Struct, frozen=True):
    """Durations in seconds."""

    heartbeat: float
    timeout_min: float  # of an election
    timeout_max: float

    @classmethod
    def scaled(cls, multiplier: float) -> Timing:
        """Consul's ``raft_multiplier``: 1 for a fast local network, more for slow or shared machines."""
        return cls(heartbeat=0.06 * multiplier, timeout_min=0.3 * multiplier, timeout_max=0.6 * multiplier)


class ElectionTimer:
    """Runs out when no leader was heard for a random election timeout."""

    def __init__(self, clock: Clock, entropy: Entropy, timing: Timing) -> None:
        self._clock, self._entropy, self._timing = clock, entropy, timing
        self.deadline = 0.0
        self.rearm()

    def rearm(self, *, part: float = 1.0) -> None:
        """Wait a new random timeout, or a part of one."""
        span = self._entropy.uniform(self._timing.timeout_min, self._timing.timeout_max)
        self.deadline = self._clock.monotonic() + span * part

    def expire(self, *, after: float = 0.0) -> None:
        """Run out in ``after`` seconds at the latest."""
        self.deadline = min(self.deadline, self._clock.monotonic() + after)

    def expired(self) -> bool:
        """Whether the time is over."""
        return self._clock.monotonic() >= self.deadline


class Elections:
    """One for each engine, without I/O of its own."""

    def __init__(
        self,
        node: str,
        core: Core,
        members: Members,
        outbox: Outbox,
        clock: Clock,
        timing: Timing,
        *,
        timer: ElectionTimer,
        refused: Counter[str],
    ) -> None:
        self._node, self._core, self._members, self._outbox = node, core, members, outbox
        self._clock, self._timing, self._timer, self._refused = clock, timing, timer, refused
        self.campaigns = 0
        self._leader_heard_at = clock.monotonic()
        self._led_at = float("-inf")  # when a majority last answered this server as its leader
        self._leader_lost = False  # the link to it broke since
        # Until then a leader relies on this server to elect no other (``Reads.fresh_until``).
        self._supports_leader_until = float("-inf")
        if members.stage is Stage.MEMBER:  # it may have confirmed a leader just before it stopped
            self._supports_leader_until = clock.monotonic() + timing.timeout_min / 4
        self._votes_seen: set[tuple[int, str]] = set()
        self._pre_votes: tuple[int, set[str]] = (0, set())  # term that was asked for, peers that would vote
        self._campaign_term = 0  # this server may campaign in it: a majority would vote, or the leader handed over
        self._transfer_term = 0

    # -- the leader, seen by a follower

    def follow(self, peer: str, term: int) -> bool:
        """Whether to take a message of ``peer`` as the leader of ``term``."""
        core = self._core
        if self._members.stage is Stage.EMPTY:
            self._refused["not_initialised"] += 1
            return False
        if term < core.term():
            self._send_term(peer)
            return False
        if core.is_leader() and term == core.term():
            raise Corrupt(f"{peer} and this server both lead term {term}: a server voted twice; stop all servers")
        self._hear_leader()
        return True

    def confirm_leader(self, peer: str, message: ConfirmLeader) -> None:
        """Confirm the leader, and vote for no other server for a while."""
        if self._members.has_vote and message.term == self._core.term() and self._core.leader() == peer:
            self._hear_leader()
            self._supports_leader_until = self._leader_heard_at + self._timing.timeout_min / 2
            self._campaign_term = self._transfer_term  # pre-votes from before count no more
            self._outbox.send(peer, LeaderConfirmed(message.term, message.round))

    def _hear_leader(self) -> None:
        self._leader_heard_at, self._leader_lost = self._clock.monotonic(), False

    def link_lost(self, peer: str) -> None:
        """The link to ``peer`` broke. If it led, campaign early: those that still hear the leader will refuse."""
        if peer == self._core.leader() and not self._core.is_leader():
            self._leader_lost = True
            # All servers notice at the same time. They take turns, or they would split the vote.
            left = sorted({self._node, *self._members.others} - {peer})
            self._timer.expire(after=self._timing.timeout_min / 8 * (1 + left.index(self._node)))

    def silence(self) -> float:
        """Seconds since the leader was heard; 0 on the leader."""
        return 0.0 if self._core.is_leader() else self._clock.monotonic() - self._leader_heard_at

    def last_contact(self) -> float:
        """Like ``silence``, but a former leader counts from the last answers of a majority that a call has seen."""
        if self._core.is_leader() and (answers := sorted(map(self._core.last_response, self._members.others))):
            self._led_at = answers[len(answers) // 2]
        return min(self.silence(), max(0.0, self._clock.monotonic() - self._led_at))

    def known_leader(self) -> str | None:
        """Name of the leader, unless it is silent for too long."""
        if self._core.is_leader():
            return self._node
        known = self.silence() < self._timing.timeout_max and not self._leader_lost
        return self._core.leader() if known else None

    def _hears_leader(self) -> bool:
        """Whether this server hears a leader, or leads and hears a majority."""
        since = self._clock.monotonic() - self._timing.timeout_min
        if self._core.is_leader():
            peers = self._members.others
            return is_majority({peer for peer in peers if self._core.last_response(peer) > since}, peers)
        heard = self._core.leader() is not None and self._leader_heard_at > since and not self._leader_lost
        return heard or self._supports_leader()

    def _supports_leader(self) -> bool:
        return self._clock.monotonic() < self._supports_leader_until

    # -- campaigning

    def start_campaign(self) -> bool:
        """Ask for pre-votes when the election timeout is over; whether to campaign right now."""
        if self._core.is_leader():
            return False
        if self._timer.expired() and self._campaign_term != self._core.term() + 1:
            self._timer.rearm(part=0.5)
            if self._members.may_campaign():
                self._ask_for_pre_votes()
        if self._campaign_term != self._core.term() + 1:
            return False
        self._campaign_term = 0
        campaign = self._members.may_campaign()
        self.campaigns += campaign
        return campaign

    def first_campaign(self) -> None:
        """Let the first server by name campaign at once: a new cluster has no leader to wait for."""
        if self._node < min(self._members.others, default="") and self._members.may_campaign():
            self._timer.expire()

    def _ask_for_pre_votes(self) -> None:
        term, peers = self._core.term() + 1, self._members.others
        self._pre_votes = (term, set())
        _, last_index, last_term = self._core.last()
        for peer in peers:
            self._outbox.send(peer, PreVoteRequest(term, last_index, last_term))
        if is_majority((), peers):
            self._campaign_term = term

    def take_pre_vote(self, peer: str, message: PreVote) -> None:
        """Count a pre-vote."""
        term, supporters = self._pre_votes
        if message.term != term or term != self._core.term() + 1 or self._core.is_leader():
            return
        if not self._members.is_voter(peer) or self._hears_leader():
            return
        supporters.add(peer)
        if is_majority(supporters, self._members.others):
            self._pre_votes = (0, set())
            self._campaign_term = term

    def take_vote(self, peer: str, message: Vote) -> None:
        """Let pysyncobj count a vote, once."""
        seen = (message.term, peer)
        if not self._members.is_voter(peer) or seen in self._votes_seen:
            self._refused["repeated_vote"] += 1
            return
        self._votes_seen = {each for each in self._votes_seen if each[0] >= self._core.term()} | {seen}
        self._core.deliver(peer, message)

    def request_vote(self, request: VoteRequest) -> VoteRequest:
        """Complete a request of this server: others must know if the leader asked for the election."""
        transfer = request.term == self._transfer_term
        return VoteRequest(request.term, request.last_index, request.last_term, transfer)

    # -- voting

    def pre_vote(self, peer: str, request: PreVoteRequest) -> None:
        """Answer a request for a pre-vote."""
        if not self._may_vote_for(peer):
            return
        if request.term <= self._core.term():
            self._send_term(peer)  # otherwise the server with the best log may never reach the term of the others
            return
        _, last_index, last_term = self._core.last()
        if self._hears_leader() or (request.last_term, request.last_index) < (last_term, last_index):
            self._refused["pre_vote"] += 1
            return
        self._outbox.send(peer, PreVote(request.term))

    def vote(self, peer: str, request: VoteRequest) -> None:
        """Let pysyncobj answer a request for a vote, unless this server stays with its leader."""
        if not self._may_vote_for(peer):
            return
        term = self._core.term()
        if request.term < term:
            self._send_term(peer)
        elif not request.transfer and (self._supports_leader() or (request.term > term and self._hears_leader())):
            self._refused["leader_alive"] += 1
        else:
            self._core.deliver(peer, request)

    def _may_vote_for(self, peer: str) -> bool:
        if self._members.has_vote and self._members.has_log(peer):
            return True
        self._refused["no_vote"] += 1
        return False

    # -- terms and transfer

    def take_over(self, peer: str, message: TimeoutNow) -> None:
        """The leader hands leadership over: campaign at once."""
        if message.term == self._core.term() and self._core.leader() == peer and self._members.may_campaign():
            self._campaign_term = self._transfer_term = self._core.term() + 1

    def take_term(self, peer: str, message: NewerTerm) -> None:
        """Step down: a voter is in a later term, or a server that is to be added and would never follow."""
        if message.term > self._core.term() and (self._members.is_voter(peer) or self._members.is_invited(peer)):
            self._core.step_down(message.term)
            self._timer.rearm(part=0.5)

    def _send_term(self, peer: str) -> None:
        if self._members.has_vote:
            self._outbox.send(peer, NewerTerm(self._core.term()))
