"""The list of servers, and the votes: how a server gets its vote, and how it learns which peers have one.

A server counts if it is listed and has a vote. The list is the newest ``Configuration`` in the log, committed or not; without
one, it is the list that the generation began with. A connected server that is not listed gets the log and a vote, too.

A new cluster has no members yet, so it forms in two steps. Each step needs all listed servers.
A server that has heard from every peer that its log is empty gives itself a vote (stage *forming*). A forming server
campaigns once every peer has a vote. A server that lost its disk cannot mistake an old cluster for a new one, because
one member with entries prevents the first step.

A server without a vote counts for nothing, because it may have forgotten votes and acknowledged entries. It neither votes
nor confirms a leader, and its replies only decide which entries it is sent next. Once such a *learner* has caught up, the
leader proposes a ``Promotion``, which gives it a vote again.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from caserver.common.environment import Clock
from caserver.errors import Corrupt
from caserver.health.links import BREAKS, BREAKS_WITHIN, LinkFault, LinkKind
from caserver.server.internode.addresses import AddressBook, ServerAddress
from caserver.server.raft.compaction import Compaction
from caserver.server.raft.entries import FIRST_INDEX, Configuration, Promotion, control, control_in
from caserver.server.raft.messages import ServerList, ServerReport, Stage
from caserver.server.raft.peers import Outbox, PeerView
from caserver.server.raft.ports import CLOCK_SKEW_MAX, KeyReport, Marker
from caserver.server.raft.seam import Core
from caserver.server.raft.storage.journal import Journal

REPORT_SECONDS = 1.0  # between two reports to each peer, and between two proposals to promote the same learner
SILENT_SECONDS = 3 * REPORT_SECONDS  # after them, a connected peer has stopped reporting
# A peer dials back within this time. After a cut, the two connections also end at different times.
ONE_WAY_SECONDS = 4.0
INVITED_SECONDS = 10.0  # for which the leader tries to connect to a server after a request to add it

WITH_VOTE = {Stage.FORMING, Stage.MEMBER}
WITHOUT_ENTRIES = {Stage.EMPTY, Stage.FORMING}
_EARLIER_MIGRATION = (
    ". If you migrated a second time, keep this data directory instead: {} may have missed the way back "
    "(`caserver help releases`)"
)


class Members:
    """The stage of this server and of each peer; one for each engine, without I/O of its own."""

    def __init__(
        self,
        node: str,
        peers: dict[str, PeerView],
        addresses: AddressBook,
        core: Core,
        journal: Journal,
        outbox: Outbox,
        compaction: Compaction,
        marker: Marker,
        clock: Clock,
        *,
        run_id: str,
        rejoin: bool,
        origin: int,
    ) -> None:
        """``rejoin`` and ``origin`` as in ``Engine``; ``run_id`` differs for every start of the process."""
        self._node, self.peers, self._core, self._outbox = node, peers, core, outbox
        self._marker, self._clock, self._run_id = marker, clock, run_id
        self._rejoin, self.origin, self._compaction = rejoin, origin, compaction
        self._proposed: dict[str, float] = {}  # run ID of a learner -> time of the last proposal to promote it
        self._caught_up_at = 0  # the commit index at the last report; a learner may never reach the present one
        self.keys: KeyReport | None = None  # of this server
        self.changes = 0  # counts changes of the known facts
        self.addresses, self._journal = addresses, journal
        self._invited: dict[str, tuple[ServerAddress, float]] = {}  # with the monotonic end of the invitation
        # Monotonic, and exact to one report; by peer, and by whether this server's own link to it is up.
        self._link_trouble_since: dict[tuple[str, bool], float] = {}
        self.is_lost = True  # no leader is known, so any first contact may help
        self._first = self.configuration = Configuration(0, {})
        self.servers: tuple[str, ...] = ()  # listed, sorted
        self.others: tuple[str, ...] = ()  # the same without this server

    # -- the list

    def refresh(self) -> None:
        """Put the newest list into force; to be called after every change of the log or the marker."""
        if tuple(self._first.servers) != self._marker.first_servers:
            self._first = Configuration(0, dict.fromkeys(self._marker.first_servers))
        newest = self._journal.configuration() or self._first
        if newest is self.configuration:
            return
        before, self.configuration, self.servers = self.others, newest, tuple(sorted(newest.servers))
        self.others = tuple(name for name in self.servers if name != self._node)
        for peer in sorted({*before} ^ {*self.others}):
            self.view(peer)
            self._core.set_listed(peer, listed=peer in self.others)
        self.changes += 1
        self._connect()

    def append(self, configuration: Configuration, decided: Callable[[object, int], None]) -> None:
        """Append the next list, which is in force at once (leader only)."""
        self._core.append(control(configuration), decided)
        self.refresh()
        self._core.send_now()

    def is_settled(self) -> bool:
        """Whether the list and the first entry of this leader's term are committed."""
        return self._core.term_applied() and self._core.commit_index() >= self.configuration.index

    def invite(self, name: str, address: ServerAddress) -> None:
        """Connect to a server that is to be added: it may know none of the present servers."""
        self._invited[name] = address, self._clock.monotonic() + INVITED_SECONDS
        self._connect()

    def is_invited(self, peer: str) -> bool:
        """Whether a request to add ``peer`` is under way."""
        return peer in self._invited

    def take_list(self, peer: str, message: ServerList) -> None:
        """Note the list of a peer. Only its removals count here; its servers are just tried."""
        self.peers[peer].committed = message.committed
        self._notice_removal(message.committed)
        self._connect()

    def _connect(self) -> None:
        now, own = self._clock.monotonic(), self.configuration
        self._invited = {name: each for name, each in self._invited.items() if each[1] > now}
        wanted: dict[str, ServerAddress | None] = dict.fromkeys(self.addresses.first_contacts if self.is_lost else ())
        heard = [view.committed for view in self.peers.values() if view.committed and view.committed.index >= own.index]
        for each in (own, *heard):
            wanted |= {name: address or wanted.get(name) for name, address in each.servers.items()}
        self.addresses.follow(wanted | {name: address for name, (address, _) in self._invited.items()})

    def _committed(self) -> Configuration:
        return self._journal.configuration(self._core.commit_index()) or self._first

    def _notice_removal(self, committed: Configuration) -> None:
        removal = committed.removed.get(self._node)
        if removal is not None:
            self.hear_removal(removal.index, removal.run_id)

    def removed_at(self, name: str) -> int:
        """Return the index of the latest committed removal of a name; 0 if there is none."""
        removal = self._committed().removed.get(name)
        return 0 if removal is None else removal.index

    def hear_removal(self, index: int, run_id: str = "") -> None:
        """End this server if the committed removal of its name at ``index`` concerns it."""
        if not self.is_removed and (run_id == self._run_id or (self.has_vote and index > self._marker.since)):
            self._marker.mark_removed()
            self.changes += 1
            self.report()

    # -- this server

    @property
    def stage(self) -> Stage:
        """The stage of this server."""
        if self.has_vote:
            return Stage.MEMBER if self._core.last()[1] > self.origin else Stage.FORMING
        return Stage.LEARNER if self._rejoin or self.is_removed else Stage.EMPTY

    @property
    def has_vote(self) -> bool:
        """Whether this server has a vote."""
        return self._marker.initialised and not self._marker.removed

    @property
    def snapshot_index(self) -> int:
        """Last index in the newest snapshot of this server; 0 without one."""
        return self._compaction.newest[0]

    @property
    def since(self) -> int | None:
        """Index at which this server got its vote; None if it has not."""
        return self._marker.since if self._marker.initialised else None

    @property
    def is_listed(self) -> bool:
        """Whether this server is on its own list."""
        return self._node in self.configuration.servers and not self.is_removed

    @property
    def is_removed(self) -> bool:
        """Whether its removal is committed. It still follows the leader, so that requests in progress can end."""
        return self._marker.removed

    def may_campaign(self) -> bool:
        """Whether this server is listed and has a vote and, in a new cluster, all others have one, too.

        Migrated servers begin with different snapshots. The latest must win, because no server takes an earlier one.
        """
        if self.stage is not Stage.FORMING:
            return self.has_vote and self.is_listed
        return all(self.is_voter(peer) and self.peers[peer].snapshot_index <= self.origin for peer in self.others)

    def report(self) -> None:
        """Describe this server to every connected peer."""
        self._caught_up_at = self._core.commit_index()
        for peer in self.peers:
            self._outbox.send(peer, self._report())
            self._send_list(peer)
        self._connect()
        now, since = self._clock.monotonic(), self._link_trouble_since
        self._link_trouble_since = {
            key: since.get(key, now) for key in map(self._trouble_of, self.addresses.link_kinds)
        }

    def _send_list(self, peer: str) -> None:
        committed = self._committed()
        self._notice_removal(committed)  # first: ``knows_its_removal`` relies on this order
        if committed.index or peer not in committed.servers:  # otherwise its release may not know the message
            servers = {name: self.addresses.of(name) or address for name, address in committed.servers.items()}
            self._outbox.send(peer, ServerList(replace(committed, servers=servers)))

    def _report(self) -> ServerReport:
        index, state_hash = self._compaction.newest
        return ServerReport(self.stage, self._run_id, self._wall_ms(), index, state_hash, self.keys)

    def _wall_ms(self) -> int:
        return int(self._clock.now().timestamp() * 1000)

    # -- peers

    def view(self, peer: str) -> PeerView:
        """Return the known facts about any server of the cluster."""
        if peer not in self.peers:
            self.peers[peer] = PeerView()
            self._core.meet(peer)
        return self.peers[peer]

    def link(self, peer: str, *, up: bool) -> None:
        """A link to ``peer`` came up or went down."""
        view = self.peers[peer]
        self.changes += 1
        view.linked = up and self._outbox.open(peer, self._report())
        if up:
            view.linked_at = self._clock.monotonic()
            self._send_list(peer)
        else:  # only now: the first report of a peer may arrive before the link to it is up
            view.clock_ahead = view.keys = view.committed = None
            view.broken_at = (*view.broken_at, self._clock.monotonic())[-BREAKS:]
        if self.addresses.twins.keys() & {self._node, peer}:  # they cut each other off, which is a fault of its own
            view.broken_at = ()

    def is_unstable(self, peer: str) -> bool:
        """Whether the link to a peer keeps breaking, as with lost packets. At most moments, such a link seems healthy."""
        ends = self.peers[peer].broken_at
        return len(ends) == BREAKS and self._clock.monotonic() - ends[0] < BREAKS_WITHIN

    def _trouble_of(self, peer: str) -> tuple[str, bool]:
        """Return the key for the age of a fault. All failed attempts share one, because each address may fail in its own way."""
        return peer, self.addresses.link_kinds.get(peer) is LinkKind.OUTBOUND_ONLY

    def link_fault(self, peer: str) -> LinkFault | None:
        """Return why a peer is not connected in both directions, if the evidence shows that it runs."""
        kind, now = self.addresses.link_kinds.get(peer), self._clock.monotonic()
        lasted = now - self._link_trouble_since.get(self._trouble_of(peer), now)
        match kind:
            case LinkKind.INBOUND_ONLY if now - self.peers[peer].heard_at <= SILENT_SECONDS:  # otherwise it hangs
                return LinkFault(kind, self._node, peer, str(self.addresses.claimed_by(peer)), lasted)
            case LinkKind.OUTBOUND_ONLY if lasted > ONE_WAY_SECONDS:
                return LinkFault(kind, self._node, peer, str(self.addresses.of(self._node)), lasted)
            case LinkKind.OTHER_SECRET | LinkKind.REFUSED | LinkKind.HANGS_UP:
                return LinkFault(kind, self._node, peer, lasted=lasted)
        return None

    def take(self, peer: str, report: ServerReport) -> bool:
        """Note the report of a peer; whether its stage or its process is another one than before."""
        view = self.peers[peer]
        self.changes += 1
        view.clock_ahead, view.keys = (report.wall_ms - self._wall_ms()) / 1000, report.keys
        view.wall_offset = report.wall_ms / 1000 - self._clock.monotonic()
        view.snapshot_index = report.snapshot_index
        if (report.stage, report.run_id) == (view.stage, view.run_id):
            return False
        if report.run_id != view.run_id:
            view.broken_at = ()
        view.stage, view.run_id, view.since = report.stage, report.run_id, self._clock.monotonic()
        return True

    def has_log(self, peer: str) -> bool:
        """Whether ``peer`` reported that it has a vote, and so remembers its promises."""
        return self.peers[peer].stage in WITH_VOTE

    def knows_its_removal(self, peer: str) -> bool:
        """Whether ``peer`` has seen the latest removal of its name, if any. Until then, its vote may be about to end."""
        removal, heard = self.configuration.removed.get(peer), self.peers[peer].committed
        return removal is None or (heard is not None and heard.index >= removal.index)

    def is_voter(self, peer: str) -> bool:
        """Whether ``peer`` counts."""
        return peer in self.others and self.has_log(peer)

    def key_fault(self, peer: str) -> str:
        """Return why a connected peer could not work with every listed server, or open the state; empty if it could."""
        theirs = self.peers[peer].keys if peer in self.peers else None
        if self.keys is None or theirs is None:
            return ""
        reports = [self.keys, *filter(None, (self.peers[each].keys for each in self.others))]
        if lacking := {*self.keys.stored, *(each.held[0] for each in reports)} - {*theirs.held}:
            return f"{peer} lacks key {', '.join(sorted(lacking))}"
        is_known = all(theirs.held[0] in each.held for each in reports)
        return "" if is_known else f"{peer} lists key {theirs.held[0]} first, which not every server holds"

    def is_assumed_voter(self, peer: str) -> bool:
        """Like ``is_voter``, but a peer that has not reported yet counts if the log has entries.

        Every server had a vote when it was listed.
        """
        is_unheard = self.stage is Stage.MEMBER and self.peers[peer].stage is Stage.UNKNOWN
        return peer in self.others and (self.has_log(peer) or is_unheard)

    def clock_offsets(self) -> tuple[float, float]:
        """Seconds by which this server's wall clock is ahead of the two medians of all connected servers.

        The median further away comes first: with a single peer, either clock may be wrong.
        """
        connected = [self.peers[peer].clock_ahead for peer in self.others if self.peers[peer].linked]
        ahead = sorted([0.0, *(each for each in connected if each is not None)])
        nearer, further = sorted((ahead[(len(ahead) - 1) // 2], ahead[len(ahead) // 2]), key=abs)
        return 0.0 - further, 0.0 - nearer

    def majority_clock(self) -> float | None:
        """Seconds from the monotonic clock to the wall clock of a majority that contradicts ours; otherwise None."""
        _, outvoted = self.clock_offsets()
        if abs(outvoted) <= CLOCK_SKEW_MAX:
            return None
        return next(view.wall_offset for view in self.peers.values() if view.clock_ahead == -outvoted)

    # -- getting a vote

    def try_to_form(self, peer: str) -> None:
        """Give this empty server a vote if all servers are new; Corrupt if the report of ``peer`` shows an old cluster."""
        if self.peers[peer].stage is Stage.MEMBER:
            found = "holds no log" if self.origin == FIRST_INDEX else "holds an import and no later entry"
            raise Corrupt(
                f"the data directory of this server {found}, but {peer} is a member of a cluster that lists this server. "
                "If data_dir was changed or its disk is not mounted, correct the path or mount "
                "the disk; if its disk was lost or replaced, start it with -rejoin, as in `caserver help lost-server`. "
                "Only if most servers have lost their data, follow `caserver help lost-majority` instead"
                + ("" if self.origin == FIRST_INDEX else _EARLIER_MIGRATION.format(peer))
            )
        if self.others and all(self.peers[each].stage in WITHOUT_ENTRIES for each in self.others):
            self.become_voter()

    def promote_learners(self, next_indexes: Mapping[str, int], *, settled: float) -> None:
        """Propose a vote for each learner that has caught up and reported for ``settled`` seconds (leader only)."""
        now = self._clock.monotonic()
        for peer, view in self.peers.items():
            if view.stage is not Stage.LEARNER or next_indexes.get(peer, 0) <= self._caught_up_at:
                continue
            # Candidates that it voted for before it lost its disk have given up by then.
            proposed = self._proposed.get(view.run_id, float("-inf"))
            if now - view.since > settled and now - proposed >= REPORT_SECONDS:
                self._proposed[view.run_id] = now
                self._core.append(control(Promotion(peer, view.run_id)))
                self._core.send_soon()

    def apply(self, index: int, command: bytes) -> None:
        """Apply a committed control entry."""
        content = control_in(command, index)
        if isinstance(content, Configuration):
            self._notice_removal(content)
            self.report()
        elif content == Promotion(self._node, self._run_id) and not self._marker.initialised:
            self.become_voter(index if self._journal.configuration() else 0)  # no list, so no earlier removal

    def become_voter(self, since: int = 0) -> None:
        """Give this server a vote; ``since`` is the index of its promotion."""
        self._marker.mark_initialised(since)
        self.report()
