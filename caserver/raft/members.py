"""Votes: how a server gets its vote, and how it learns which peers have one.

A new cluster has no members yet, so it forms in two steps. Each step needs all listed servers.
A server that has heard from every peer that its log is empty gives itself a vote (stage *forming*). A forming server
campaigns once every peer has a vote. A server that lost its disk cannot mistake an old cluster for a new one, because
one member with entries prevents the first step.

A server without a vote counts for nothing, because it may have forgotten votes and acknowledged entries. It neither votes
nor confirms a leader, and its replies only decide which entries it is sent next. Once such a *learner* has caught up, the
leader proposes a ``Promotion``, which gives it a vote again.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from caserver.environment import Clock
from caserver.errors import Corrupt
from caserver.raft.compaction import Compaction
from caserver.raft.entries import CONTROL, FIRST_INDEX, Promotion
from caserver.raft.messages import ServerReport, Stage
from caserver.raft.peers import Outbox, PeerView
from caserver.raft.ports import KeyReport, Marker
from caserver.raft.seam import Core

REPORT_SECONDS = 1.0  # between two reports to each peer, and between two proposals to promote the same learner

_WITH_VOTE = {Stage.FORMING, Stage.MEMBER}
_WITHOUT_ENTRIES = {Stage.EMPTY, Stage.FORMING}
_NOT_FORMED = "a new cluster elects its first leader once every listed server takes part; missing: "
_NOT_RESUMED = (
    "after -restore, an import or a migration, the first election waits for every listed server; missing: {}. "
    "With -restore, give each the same file and ca_config. Otherwise, if the data of a server "
    "is lost, stop all, run `caserver operator recover export` on the others, and `import` on all"
)
_EARLIER_MIGRATION = (
    ". If you migrated a second time, keep this data directory instead: {} may have missed the way back "
    "(`caserver help upgrading`)"
)
_NOTHING_TO_REJOIN = (
    "there is nothing to rejoin: no server of this cluster ever held an entry; "
    "remove -rejoin and empty the data directory of this server"
)


class Members:
    """The stage of this server and of each peer; one for each engine, without I/O of its own."""

    def __init__(
        self,
        node: str,
        peers: Mapping[str, PeerView],
        core: Core,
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
        self._rejoin, self._origin, self._compaction = rejoin, origin, compaction
        self._proposed: dict[str, float] = {}  # run ID of a learner -> time of the last proposal to promote it
        self.keys: KeyReport | None = None  # of this server
        self.changes = 0  # counts changes of the known facts

    # -- this server

    @property
    def stage(self) -> Stage:
        """The stage of this server."""
        if self._marker.initialised:
            return Stage.MEMBER if self._core.last()[1] > self._origin else Stage.FORMING
        return Stage.LEARNER if self._rejoin else Stage.EMPTY

    @property
    def has_vote(self) -> bool:
        """Whether this server has a vote."""
        return self._marker.initialised

    def may_campaign(self) -> bool:
        """Whether this server has a vote and, in a new cluster, all others have one, too.

        Migrated servers begin with different snapshots. The latest must win, because no server takes an earlier one.
        """
        if self.stage is not Stage.FORMING:
            return self.has_vote
        return all(self.is_voter(peer) and view.snapshot_index <= self._origin for peer, view in self.peers.items())

    def report(self) -> None:
        """Describe this server to every connected peer."""
        for peer in self.peers:
            self._outbox.send(peer, self._report())

    def _report(self) -> ServerReport:
        index, state_hash = self._compaction.newest
        return ServerReport(self.stage, self._run_id, self._wall_ms(), index, state_hash, self.keys)

    def _wall_ms(self) -> int:
        return int(self._clock.now().timestamp() * 1000)

    # -- peers

    def link(self, peer: str, *, up: bool) -> None:
        """A link to ``peer`` came up or went down."""
        view = self.peers[peer]
        self.changes += 1
        view.linked = up and self._outbox.open(peer, self._report())
        if up:
            view.linked_at = self._clock.monotonic()
        else:  # only now: the first report of a peer may arrive before the link to it is up
            view.clock_ahead = view.keys = None

    def take(self, peer: str, report: ServerReport) -> bool:
        """Note the report of a peer; whether its stage or its process is another one than before."""
        view = self.peers[peer]
        self.changes += 1
        view.clock_ahead, view.keys = (report.wall_ms - self._wall_ms()) / 1000, report.keys
        view.snapshot_index = report.snapshot_index
        if (report.stage, report.run_id) == (view.stage, view.run_id):
            return False
        view.stage, view.run_id, view.since = report.stage, report.run_id, self._clock.monotonic()
        return True

    def is_voter(self, peer: str) -> bool:
        """Whether ``peer`` reported that it has a vote."""
        return self.peers[peer].stage in _WITH_VOTE

    def is_assumed_voter(self, peer: str) -> bool:
        """Like ``is_voter``, but a peer that has not reported yet counts if the log has entries.

        Every listed server had a vote when the log began.
        """
        return self.is_voter(peer) or (self.stage is Stage.MEMBER and self.peers[peer].stage is Stage.UNKNOWN)

    def clock_offsets(self) -> tuple[float, float]:
        """Seconds by which this server's wall clock is ahead of the two medians of all connected servers.

        The median further away comes first: with a single peer, either clock may be wrong.
        """
        connected = [view.clock_ahead for view in self.peers.values() if view.linked]
        ahead = sorted([0.0, *(each for each in connected if each is not None)])
        nearer, further = sorted((ahead[(len(ahead) - 1) // 2], ahead[len(ahead) // 2]), key=abs)
        return 0.0 - further, 0.0 - nearer

    # -- getting a vote

    def try_to_form(self, peer: str) -> None:
        """Give this empty server a vote if all servers are new; Corrupt if the report of ``peer`` shows an old cluster."""
        if self.peers[peer].stage is Stage.MEMBER:
            found = "holds no log" if self._origin == FIRST_INDEX else "holds an import and no later entry"
            raise Corrupt(
                f"the data directory of this server {found}, but {peer} is a member of a cluster that lists this server: "
                "if its disk was lost or replaced, start it with -rejoin; if not, give it its old data directory back"
                + ("" if self._origin == FIRST_INDEX else _EARLIER_MIGRATION.format(peer))
            )
        if all(view.stage in _WITHOUT_ENTRIES for view in self.peers.values()):
            self._become_voter()

    def promote_learners(self, next_indexes: Mapping[str, int], *, settled: float) -> None:
        """Propose a vote for each learner that has caught up and reported for ``settled`` seconds (leader only)."""
        now = self._clock.monotonic()
        for peer, view in self.peers.items():
            if view.stage is not Stage.LEARNER or next_indexes.get(peer, 0) <= self._core.commit_index():
                continue
            # Candidates that it voted for before it lost its disk have given up by then.
            proposed = self._proposed.get(view.run_id, float("-inf"))
            if now - view.since > settled and now - proposed >= REPORT_SECONDS:
                self._proposed[view.run_id] = now
                self._core.append(CONTROL + msgspec.msgpack.encode(Promotion(peer, view.run_id)))
                self._core.send_soon()

    def apply_promotion(self, index: int, content: bytes) -> None:
        """Apply a committed control entry."""
        try:
            promotion = msgspec.msgpack.decode(content, type=Promotion)
        except ValueError as exc:
            raise Corrupt(
                f"entry {index} is a control entry of a later release; upgrade caserver on this server"
            ) from exc
        if promotion == Promotion(self._node, self._run_id) and not self.has_vote:
            self._become_voter()

    def _become_voter(self) -> None:
        self._marker.mark_initialised()
        self.report()

    # -- a new cluster that does not form

    def obstacle(self) -> str | None:
        """Return why a new cluster cannot elect its first leader, with the remedy; None in any other cluster."""
        if self.stage is Stage.LEARNER:
            reason = _NOT_RESUMED.format("this server") if self._has_import() else _NOTHING_TO_REJOIN
            return reason if self._nobody_has_entries() else None
        needed = {Stage.EMPTY: _WITHOUT_ENTRIES, Stage.FORMING: _WITH_VOTE}.get(self.stage)
        if needed is None:
            return None
        missing = [
            f"{peer} ({self._shown(view.stage)})" for peer, view in self.peers.items() if view.stage not in needed
        ]
        if not self._has_import():
            return _NOT_FORMED + ", ".join(missing) if missing else None
        index, latest = max(((view.snapshot_index, peer) for peer, view in self.peers.items()), default=(0, ""))
        if not missing and index > self._origin:
            missing = [f"{latest} (it has the most recent state)"]
        return _NOT_RESUMED.format(", ".join(missing)) if missing else None

    def _has_import(self) -> bool:
        """Whether a server of this cluster without entries began with a state."""
        return self._origin > FIRST_INDEX or any(view.snapshot_index for view in self.peers.values())

    def _nobody_has_entries(self) -> bool:
        return all(view.stage in _WITHOUT_ENTRIES | {Stage.LEARNER} for view in self.peers.values())

    def _shown(self, stage: Stage) -> str:
        if stage is Stage.UNKNOWN:
            return "not heard since this server started"
        if stage is Stage.LEARNER and self._nobody_has_entries() and not self._has_import():
            return "learner: remove -rejoin there and empty its data directory"
        return stage.value
