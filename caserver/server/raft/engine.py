"""One Raft server without sockets, threads or waiting: messages and ticks go in, messages and outcomes come out.

Step 7 of a leaf: replicate the command.

``Engine`` joins pysyncobj's protocol (``seam.Core``) with the parts that the package lacks or does badly: ``Members``,
``Elections``, ``Replication``, ``Reads``, ``Changes`` and ``Compaction``. It adds a bounded queue and exact outcomes.

The order of a tick makes the log both durable and fast: append the queued commands and send them at once; flush the
journal once; send the promises that rest on it; count commits, apply, and report the outcomes. The driver calls ``tick``
after ``receive``, ``propose`` and ``barrier`` (once for many of them) and at ``next_wakeup``. After any exception the server
must stop: its memory cannot be trusted any more, its files can.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Hashable, Mapping
from functools import partial
from typing import Any

from msgspec import Struct

from caserver.common.environment import Clock, Entropy
from caserver.errors import Corrupt
from caserver.server.internode.addresses import AddressBook
from caserver.server.internode.releases import Release, both_releases
from caserver.server.raft import messages
from caserver.server.raft.changes import Changes
from caserver.server.raft.compaction import Compaction
from caserver.server.raft.elections import Elections, ElectionTimer, Timing
from caserver.server.raft.entries import COMMAND, CONTROL, FIRST_INDEX
from caserver.server.raft.members import REPORT_SECONDS, Members
from caserver.server.raft.messages import (
    AppendReply,
    Message,
    Network,
    ServerReport,
    Stage,
    TermMessage,
    TimeoutNow,
    VoteRequest,
)
from caserver.server.raft.obstacle import obstacle
from caserver.server.raft.peers import Outbox, PeerView, is_majority
from caserver.server.raft.ports import (
    ChangeOutcome,
    Committed,
    KeyReport,
    Leadership,
    Marker,
    NotCommitted,
    Outcome,
    OutcomeUnknown,
    Seals,
    ServerChange,
    StateMachine,
)
from caserver.server.raft.reads import Reads
from caserver.server.raft.replication import Replication
from caserver.server.raft.seam import DISCARDED, SUCCESS, Core, bind_monotonic
from caserver.server.raft.status import RaftStatus, Vitals, peer_status
from caserver.server.raft.storage.journal import Journal
from caserver.server.raft.storage.snapshot_file import Snapshot, SnapshotFile

COMMAND_BYTES_MAX = 256 << 10
QUEUE_MAX = 4096  # commands between two ticks
SNAPSHOT_EVERY = 4096  # entries
# An empty single server listens so many seconds before it forms a cluster. It may have lost its disk after servers were added.
ALONE_SECONDS = 3.0  # longer than an attempt to dial and the pause after it
_COMMIT_DELAY = 0.002  # seconds that followers wait for a new commit index, which then covers more entries


class Proposal(Struct, eq=False):
    """A command that waits for its outcome."""

    command: bytes
    done: Callable[[Outcome[Any]], None]  # called once, on the engine's thread
    withdrawn: bool = False  # set by a caller that stopped waiting: do not append the command any more
    queued_at: float = 0.0  # monotonic


class _Transfer(Struct):
    """Leadership is being handed over."""

    to: str | None  # None: the peer with the longest log
    until: float
    sent: bool = False


class Engine:
    """One server of the replicated log. It lives on one thread; its files are its only I/O."""

    def __init__(
        self,
        *,
        node: str,
        addresses: AddressBook,
        machine: StateMachine[Any, Any, Any],
        journal: Journal,
        snapshot: Snapshot | None,
        snapshots: SnapshotFile,
        marker: Marker,
        network: Network,
        clock: Clock,
        entropy: Entropy,
        timing: Timing,
        rejoin: bool = False,
        origin: int = FIRST_INDEX,
        snapshot_every: int = SNAPSHOT_EVERY,
        seals: Seals[Any] | None = None,
        releases: Callable[[], Mapping[str, Release]] = dict,
        can_wait: Callable[[object], bool] = lambda _: False,
    ) -> None:
        """``journal`` agrees with ``snapshot``; ``rejoin`` makes a server without a log a learner.

        ``origin`` is the last index that the log began with: higher than the first one if the log began with an import.
        ``can_wait`` returns for the result of an entry whether its commit may reach the followers a heartbeat later.
        """
        bind_monotonic(clock.monotonic)
        self._node, self._machine, self._journal, self._clock, self.timing = node, machine, journal, clock, timing
        self._releases, self._can_wait = releases, can_wait
        self._queue: deque[Proposal] = deque()
        self._transfer: _Transfer | None = None
        self._transferred_term = 0  # term in which a peer was asked to take over; it may still do so late
        self._committed_at = float("inf")  # monotonic time of the first commit that the followers have not heard of
        self._is_awaited = False  # they need to hear of it soon
        self._started = clock.monotonic()
        self._report_due = self._started + REPORT_SECONDS
        self.vitals = Vitals()
        self.refused: Counter[str] = Counter()  # messages, by the rule that they broke
        self._peers = dict[str, PeerView]()
        self._timer = ElectionTimer(clock, entropy, timing)
        core = self._core = Core(
            node, hooks=self, journal=journal, heartbeat=timing.heartbeat, timeout=timing.timeout_max
        )
        outbox = self._outbox = Outbox(network, self._peers)
        self.compaction = Compaction(core, journal, machine, snapshots, seals or Seals(), every=snapshot_every)
        run_id = entropy.bytes(8).hex()
        members = self.members = Members(
            node,
            self._peers,
            addresses,
            core,
            journal,
            outbox,
            self.compaction,
            marker,
            clock,
            run_id=run_id,
            rejoin=rejoin,
            origin=origin,
        )
        elections = self._elections = Elections(
            node, core, members, outbox, clock, timing, timer=self._timer, refused=self.refused
        )
        reads = self._reads = Reads(core, members, outbox, clock, timing)
        replication = self._replication = Replication(
            core, members, elections, self.compaction, outbox, clock, refused=self.refused
        )
        self._changes = Changes(node, core, members, replication, reads, clock, timing, transfer=self.transfer)
        self._handlers: dict[type[Message], Callable[[str, Any], None]] = {
            ServerReport: self._take_report,
            messages.ServerList: members.take_list,
            messages.AppendEntries: replication.take_entries,
            messages.Heartbeat: replication.take_entries,
            messages.SnapshotChunk: replication.take_chunk,
            AppendReply: replication.take_reply,
            VoteRequest: elections.vote,
            messages.Vote: elections.take_vote,
            messages.PreVoteRequest: elections.pre_vote,
            messages.PreVote: elections.take_pre_vote,
            TimeoutNow: elections.take_over,
            messages.NewerTerm: elections.take_term,
            messages.ConfirmLeader: elections.confirm_leader,
            messages.LeaderConfirmed: reads.confirm,
        }
        if snapshot is not None:
            self.compaction.restore(snapshot)
        members.refresh()
        self._form_at = float("inf")  # monotonic time at which a single server begins to lead
        if not members.others and members.stage is not Stage.LEARNER:
            waits = addresses.listens and not members.has_vote
            self._form_at = self._started + (ALONE_SECONDS if waits else 0.0)

    # -- driving

    def receive(self, peer: str, message: Message) -> bool:
        """Take one message of an authenticated peer; whether a tick is due because of it."""
        self.members.view(peer).heard_at = self._clock.monotonic()
        self._handlers[type(message)](peer, message)
        if not isinstance(message, AppendReply):
            return True
        # Of the many replies to a leader, those after the first majority can wait for the next tick.
        return self._transfer is not None or self._replication.is_behind(peer) or self._core.can_commit()

    def _take_report(self, peer: str, report: ServerReport) -> None:
        self.members.refresh()  # the hello before it may have named the first servers
        if self.members.take(peer, report):
            if report.stage in {Stage.EMPTY, Stage.LEARNER}:
                self._replication.lost_log(peer)
            if self.members.stage is Stage.EMPTY:
                self.members.try_to_form(peer)
            elif self.members.stage is Stage.FORMING:
                self._elections.first_campaign()
        if self.members.is_voter(peer) and self.compaction.differs(report.snapshot_index, report.snapshot_hash):
            self.refused["state_differs"] += 1
            if peer == self._core.leader():
                raise Corrupt(
                    f"after entry {report.snapshot_index} the state of this server differs from that of the leader {peer}: "
                    + self._remedy_for_difference(peer)
                )

    def _remedy_for_difference(self, leader: str) -> str:
        releases = self._releases()
        if leader in releases and releases[leader] != releases[self._node]:
            both = both_releases(leader, releases[leader].version)
            return f"{both}; keep the data directory, and run the same release on both"
        return "stop this server, move its data directory away and start it with -rejoin"

    def link(self, peer: str, *, up: bool) -> None:
        """The link on which this server sends to ``peer`` came up or went down."""
        self.members.view(peer)
        self.members.refresh()
        self._replication.link_changed(peer)
        self._core.link(peer, up=up)
        self.members.link(peer, up=up)
        if not up:
            self._elections.link_lost(peer)

    def tick(self) -> None:
        """Do everything that is due."""
        core, now = self._core, self._clock.monotonic()
        if now >= self._report_due:
            self._report_due = now + REPORT_SECONDS
            self.members.is_lost = self._elections.known_leader() is None
            self.members.report()
        if now >= self._form_at:
            self._lead_alone()
        campaign = self._elections.start_campaign()
        if self._queue:
            self._append_queue()
        self._flush()
        if core.is_leader() and now >= core.heartbeat_due():
            core.send_soon()
        committed = core.commit_index()
        core.step(campaign=campaign)
        if self._outbox.waiting:
            self._flush()
        if core.is_leader():
            self._lead(committed)
        else:
            self._transfer, self._committed_at = None, float("inf")
        self._changes.run(transferring=self._transfer is not None)
        self._reads.run()

    def _lead_alone(self) -> None:
        self._form_at = float("inf")
        if self.members.stage is Stage.EMPTY:
            self.members.become_voter()
        self._timer.expire()

    def next_wakeup(self) -> float:
        """Monotonic time at which ``tick`` must run again if nothing happens before."""
        leads = self._core.is_leader()
        due = min(self._core.heartbeat_due(), self._commit_due) if leads else self._timer.deadline
        return min(due, self._report_due, self._form_at)

    @property
    def _commit_due(self) -> float:
        """Monotonic time at which the followers get a message only for the commit index."""
        return self._committed_at + _COMMIT_DELAY if self._is_awaited else float("inf")

    def _flush(self) -> None:
        if self._journal.dirty:
            started = self._clock.monotonic()
            self._journal.sync()
            self.vitals.fsync.add(self._clock.monotonic() - started)
        self._outbox.release()

    def _lead(self, committed_before: int) -> None:
        now = self._clock.monotonic()
        if self._core.commit_index() > committed_before:
            self._committed_at = min(self._committed_at, now)
        if now >= self._commit_due:
            self._core.send_now()
        self._replication.send_to_behind()
        self.members.promote_learners(self._replication.next_indexes, settled=self.timing.timeout_max)
        self._continue_transfer(now)

    # -- proposing

    def propose(self, proposal: Proposal) -> None:
        """Queue a command for the next tick, or refuse it at once."""
        refusal = self._refusal(proposal.command)
        if refusal:
            proposal.done(NotCommitted(refusal))
        else:
            proposal.queued_at = self._clock.monotonic()
            self._queue.append(proposal)

    def _refusal(self, command: bytes) -> str | None:
        if len(command) > COMMAND_BYTES_MAX:
            return f"the command has {len(command)} bytes, the limit is {COMMAND_BYTES_MAX}"
        if not self._core.is_leader():
            return f"this server does not lead (term {self._core.term()})"
        if self._transfer is not None:
            return "leadership is being handed over"
        if len(self._queue) >= QUEUE_MAX:
            return f"{QUEUE_MAX} commands are waiting already"
        return None

    def _append_queue(self) -> None:
        last = self._core.last()[1]
        while self._queue:
            proposal = self._queue.popleft()
            if proposal.withdrawn:
                continue
            if not self._core.is_leader():
                proposal.done(NotCommitted("leadership was lost before the command was appended"))
                continue
            self._core.append(COMMAND + proposal.command, partial(self._decided, proposal))
        if self._core.last()[1] > last:
            self._core.send_now()  # peers receive it while this server flushes its own journal

    def _decided(self, proposal: Proposal, result: object, reason: int) -> None:
        if reason == SUCCESS:
            self.vitals.commit.add((self._clock.monotonic() - proposal.queued_at) * 1000)
            proposal.done(Committed(result))
        elif reason == DISCARDED:
            proposal.done(NotCommitted("an entry of another leader replaced the command"))
        else:
            proposal.done(OutcomeUnknown("a snapshot of a later state arrived before the outcome was known"))

    def barrier(self, done: Callable[[str | None], None]) -> None:
        """Call ``done(None)`` when the state holds everything committed before now, or ``done(reason)`` if that is unknown."""
        self._reads.barrier(done)

    def announce(self) -> bool:
        """Send the commit index soon, also if all commits could wait; return whether a tick is due because of it."""
        is_held = not self._is_awaited and self._committed_at < float("inf")
        self._is_awaited |= is_held
        return is_held

    def change_servers(self, change: ServerChange, done: Callable[[ChangeOutcome], None]) -> None:
        """Make one attempt to add or remove a server. The caller checks the cluster level."""
        self._changes.begin(change, done)

    # -- called by pysyncobj's protocol (seam.Hooks)

    def send(self, peer: str, message: TermMessage) -> bool:
        """Send a message of the protocol."""
        if isinstance(message, VoteRequest):
            message = self._elections.request_vote(message)
        return self._outbox.send(peer, message)

    def send_entries(self) -> None:
        """Send entries or a heartbeat to every connected peer."""
        age = self._clock.monotonic() - self._committed_at
        # Commits that can wait are gathered: a follower applies many of them at little more than the cost of one.
        if self._is_awaited or not 0 <= age < self.timing.heartbeat / 4:
            self._committed_at, self._is_awaited = float("inf"), False
            self._replication.announced = self._core.commit_index()
        self._replication.send_to_all()

    def rearm_election(self) -> None:
        """Wait a new election timeout."""
        self._timer.rearm()

    def became_leader(self) -> None:
        """Flush the first entry of the term: it counts as durable here from now on."""
        self._replication.begin_term()
        self._journal.sync()

    def apply(self, index: int, command: bytes) -> object:
        """Apply one committed entry; any failure is final."""
        kind, content = command[:1], command[1:]
        before, result = self._machine.state, None
        if kind == COMMAND:
            result = self._apply_command(index, content)
            if self._machine.state is before:
                self.compaction.refused(index, content)
        elif kind != CONTROL:
            raise Corrupt(f"entry {index} is of kind {kind!r}, which no version of caserver writes")
        elif content:
            self.members.apply(index, command)
        self._is_awaited |= not self._can_wait(result)
        self.compaction.applied(index, before, self._machine.state)
        return result

    def _apply_command(self, index: int, command: bytes) -> object:
        started = self._clock.monotonic()
        try:
            result: object = self._machine.apply(command)
        except Corrupt, MemoryError, RecursionError, OSError:
            raise
        except Exception as exc:
            # A defect. If this server went on, its state would differ from that of servers without the exception.
            raise Corrupt(
                f"cannot apply entry {index}: {type(exc).__name__}; this server stops, its data is intact"
            ) from exc
        self.vitals.apply.add((self._clock.monotonic() - started) * 1000)
        return result

    # -- handing leadership over

    def transfer(self, to: str | None = None) -> bool:
        """Stop taking proposals and let ``to``, or the peer with the longest log, campaign; False if that is impossible."""
        if not self._core.is_leader() or not self._successors(to):
            return False
        if self._transfer is None:
            self._transfer = _Transfer(to, self._clock.monotonic() + self.timing.timeout_max)
        return True

    def _continue_transfer(self, now: float) -> None:
        transfer = self._transfer
        if transfer is None:
            return
        if now > transfer.until:
            self._transfer = None
            return
        chosen = max(self._successors(transfer.to), key=self._core.match_index, default=None)
        if chosen and not transfer.sent and self._core.match_index(chosen) == self._core.last()[1]:
            transfer.sent = self._outbox.send(chosen, TimeoutNow(self._core.term()))
            self._transferred_term = self._core.term()

    def _successors(self, to: str | None) -> list[str]:
        """The connected voters, or only ``to`` if it is one of them."""
        voters = [peer for peer, view in self._peers.items() if view.linked and self.members.is_voter(peer)]
        return voters if to is None else [peer for peer in voters if peer == to]

    # -- reporting

    def leadership_key(self) -> Hashable:
        """Changes whenever ``leadership`` changes in more than its times; cheaper to compute."""
        members, has_lease = self.members, self._clock.monotonic() < self._reads.fresh_until()
        keys = members.keys, self.compaction.erased_at
        return self._leader(), members.stage, members.changes, keys, self._transfer is None, has_lease

    def _leader(self) -> tuple[str | None, int, bool]:
        """The known leader, the term, and whether this server leads."""
        core = self._core
        return self._elections.known_leader(), core.term(), core.is_leader() and core.term_applied()

    def leadership(self) -> Leadership:
        """The leader as this server knows it."""
        leader, term, is_leader = self._leader()
        members, now = self.members, self._clock.monotonic()
        further, nearer = members.clock_offsets()
        listed = {peer: self._peers[peer] for peer in members.others}
        addresses = {name: members.addresses.of(name) for name in (self._node, *self._shown_peers())}
        sure = self._transfer is None and self._transferred_term != term  # no peer was asked to take over
        releases = self._releases()
        conflicts = {name: each.conflict for name, each in releases.items() if each.conflict}
        return Leadership(
            node=self._node,
            leader=leader,
            term=term,
            is_leader=is_leader,
            is_voter=members.has_vote and members.is_listed,
            is_listed=members.is_listed,
            is_removed=members.is_removed,
            fresh_until=self._reads.fresh_until() if sure else float("-inf"),
            last_contact=self._elections.last_contact(),
            seen_at=now,
            clock_offset=further,
            clock_outvoted=nearer,
            majority_clock=members.majority_clock(),
            peers={peer: view.linked for peer, view in listed.items()},
            learners=frozenset(peer for peer, view in listed.items() if view.linked and view.stage is Stage.LEARNER),
            twins=dict(members.addresses.twins),
            link_faults={peer: fault for peer in listed if (fault := members.link_fault(peer))},
            unstable=tuple(filter(members.is_unstable, listed)),
            addresses={name: address for name, address in addresses.items() if address is not None},
            list_index=members.configuration.index,
            silences={peer: now - max(view.heard_at, view.linked_at) for peer, view in listed.items()},
            obstacle=obstacle(members),
            keys=self._key_reports(),
            releases=releases,
            excluded="" if is_majority(listed.keys() - conflicts, listed) else min(conflicts.values()),
        )

    def _key_reports(self) -> dict[str, KeyReport]:
        known = {peer: (self._peers[peer].keys, self._peers[peer].snapshot_index) for peer in self.members.others}
        known[self._node] = self.members.keys, self.members.snapshot_index
        return {name: self.compaction.completed(keys, at) for name, (keys, at) in known.items() if keys is not None}

    def _shown_peers(self) -> list[str]:
        return sorted(peer for peer, view in self._peers.items() if view.linked or peer in self.members.others)

    def status(self) -> RaftStatus:
        """Return figures for operators."""
        core, now, vitals = self._core, self._clock.monotonic(), self.vitals
        _, last_index, last_term = core.last()
        has = {peer: self._replication.next_indexes.get(peer, 1) - 1 for peer in self._shown_peers()}
        return RaftStatus(
            leadership=self.leadership(),
            last_index=last_index,
            last_term=last_term,
            commit_index=core.commit_index(),
            applied_index=core.applied_index(),
            contact_max=self.timing.timeout_min,
            peers={peer: peer_status(core, self.members, peer, has=has[peer], now=now) for peer in has},
            running_for=now - self._started,
            campaigns=self._elections.campaigns,
            wins=vitals.wins,
            leader_changes=vitals.leader_changes,
            refused=dict(self.refused),
            commit=vitals.commit.read(),
            apply=vitals.apply.read(),
            fsync=vitals.fsync.read(),
        )
