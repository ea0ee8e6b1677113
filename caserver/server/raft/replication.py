"""Brings followers to the end of the leader's log: by entries in batches, or by the snapshot in chunks.

pysyncobj trusts every message, so these rules protect it. A reply counts only in the term in which it was given, or a
minority could commit. A server that is not listed or has no vote is sent entries, but its replies commit nothing. A chunk of
a snapshot says nothing about the follower's log.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from msgspec import Struct, field

from caserver.common.environment import Clock
from caserver.errors import Corrupt
from caserver.server.raft.compaction import Compaction
from caserver.server.raft.elections import Elections
from caserver.server.raft.entries import FIRST_INDEX
from caserver.server.raft.members import Members
from caserver.server.raft.messages import AppendEntries, AppendReply, Heartbeat, SnapshotChunk
from caserver.server.raft.peers import Outbox
from caserver.server.raft.seam import Core

_BATCH_BYTES = 1 << 20  # of one AppendEntries
_BATCHES = 4  # to one peer at a time; its reply asks for more
_CHUNK_BYTES = 256 << 10
_CHUNKS_UNANSWERED = 4  # to one peer
_REPLY_SECONDS = 2.0  # without any reply, the snapshot is sent again; the time doubles with every attempt
_SNAPSHOT_BYTES_MAX = 1 << 30


class _Sending(Struct):
    """A snapshot on its way to one peer."""

    content: bytes
    heard_at: float  # monotonic time of the last reply, or of the beginning
    position: int = 0
    unanswered: int = 0
    done: bool = False
    timeout: float = _REPLY_SECONDS

    def chunks(self, term: int, now: float) -> Iterator[SnapshotChunk]:
        """Return the chunks that may leave now."""
        if now - self.heard_at > self.timeout:  # the replies got lost with their link, or the chunks did
            self.heard_at, self.timeout = now, 2 * self.timeout
            self.position, self.unanswered, self.done = 0, 0, False
        while self.unanswered < _CHUNKS_UNANSWERED and not self.done:
            start, self.position = self.position, self.position + _CHUNK_BYTES
            self.done = self.position >= len(self.content)
            self.unanswered += 1
            yield SnapshotChunk(term, self.content[start : self.position], first=start == 0, last=self.done)


class _Receiving(Struct):
    """A snapshot arriving from the leader."""

    pieces: list[bytes] = field(default_factory=list)
    size: int = 0
    begun: bool = False

    def take(self, chunk: SnapshotChunk) -> bytes | None:
        """Add a chunk; return the whole snapshot after the last one."""
        if chunk.first:
            self.pieces, self.size, self.begun = [], 0, True
        self.size += len(chunk.content)
        if not self.begun or self.size > _SNAPSHOT_BYTES_MAX:
            self.pieces, self.begun = [], False
            return None
        self.pieces.append(chunk.content)
        if not chunk.last:
            return None
        content = b"".join(self.pieces)
        self.pieces, self.begun = [], False
        return content


class Replication:
    """Both ends of it; one for each engine. It reads the snapshot's file and has no other I/O."""

    def __init__(
        self,
        core: Core,
        members: Members,
        elections: Elections,
        compaction: Compaction,
        outbox: Outbox,
        clock: Clock,
        *,
        refused: Counter[str],
    ) -> None:
        self._core, self._members, self._elections, self._compaction = core, members, elections, compaction
        self._outbox, self._clock, self._refused = outbox, clock, refused
        self._sending: dict[str, _Sending] = {}
        self._receiving = _Receiving()
        self._batch = AppendEntries(0, 0, 0, 0, [])
        self._batch_key: tuple[int, ...] = ()
        self._behind: set[str] = set()  # peers whose last reply asks for more
        self.announced = FIRST_INDEX  # commit index in messages; the engine raises it
        self.next_indexes: dict[str, int] = {}  # entry that each peer needs next, also of those without a vote

    # -- leader

    def send_to_all(self) -> None:
        """Send entries or a heartbeat to every connected peer."""
        for peer, view in self._members.peers.items():
            if view.linked:
                self._send_to(peer)

    def send_to_behind(self) -> None:
        """Send more to the peers that took what they got."""
        for peer in sorted(self._behind):
            self._send_to(peer)
        self._behind.clear()

    def is_behind(self, peer: str) -> bool:
        """Whether the last reply of ``peer`` asks for more."""
        return peer in self._behind

    def _send_to(self, peer: str) -> None:
        core = self._core
        # A server that is not on its own list cannot campaign. With the longest log it would also refuse every candidate.
        if peer not in self._members.others and not self._members.is_settled():
            return
        if core.next_index(peer) <= core.first()[1]:
            self._send_snapshot(peer)
            return
        self._sending.pop(peer, None)
        for _ in range(_BATCHES):
            batch = self._batch_from(core.next_index(peer), peer)
            if not self._outbox.send(peer, batch):
                return
            core.set_next_index(peer, batch.previous_index + len(batch.entries) + 1)
            if core.next_index(peer) > core.last()[1]:
                return

    def _batch_from(self, index: int, peer: str) -> AppendEntries:
        """The entries from ``index`` on. All peers that need the same get the same object, which is encoded once."""
        core = self._core
        key = (index, core.last()[1], core.term(), self.announced)
        if key != self._batch_key:
            previous = core.entry(index - 1)
            if previous is None:
                raise Corrupt(f"the log lacks entry {index - 1}, which {peer} needs")
            entries = core.entries(index, _BATCH_BYTES)
            self._batch = AppendEntries(core.term(), self.announced, previous[1], previous[2], entries)
            self._batch_key = key
        return self._batch

    def _send_snapshot(self, peer: str) -> None:
        now, term = self._clock.monotonic(), self._core.term()
        if peer not in self._sending:
            self._sending[peer] = _Sending(self._compaction.stored_content(), now)
        chunks = list(self._sending[peer].chunks(term, now))
        for chunk in chunks:
            self._outbox.send(peer, chunk)
        if not chunks:
            self._outbox.send(peer, Heartbeat(term))

    def take_reply(self, peer: str, reply: AppendReply) -> None:
        """Note how far the log of ``peer`` is."""
        core = self._core
        if not core.is_leader() or reply.term != core.term():
            self._refused["stale_reply"] += 1
            return
        tells = reply.success or reply.reset
        if tells and not FIRST_INDEX <= reply.next_index <= core.last()[1] + 1:
            self._refused["impossible_reply"] += 1
            return
        if not self._members.is_voter(peer):
            if tells:
                core.set_next_index(peer, reply.next_index)
        else:
            # The reply is late, or the peer runs on an older copy of its disk. Sending the entries again is safe in both cases.
            if reply.reset and reply.next_index <= core.match_index(peer):
                self.lost_log(peer)
            core.deliver(peer, reply)
        self._note_progress(peer, reply)

    def _note_progress(self, peer: str, reply: AppendReply) -> None:
        if reply.success:
            self.next_indexes[peer] = reply.next_index
        if reply.success or reply.reset:
            self._sending.pop(peer, None)
        elif (sending := self._sending.get(peer)) is not None:
            sending.heard_at, sending.unanswered = self._clock.monotonic(), max(0, sending.unanswered - 1)
        if self._core.next_index(peer) <= self._core.last()[1]:
            self._behind.add(peer)

    def progress(self, peer: str) -> str:
        """Describe how much of the log ``peer`` has."""
        if (sending := self._sending.get(peer)) is not None:
            return f"{min(100, 100 * sending.position // len(sending.content))} % of the snapshot is sent"
        return f"it has entry {self.next_indexes.get(peer, 1) - 1} of {self._core.last()[1]}"

    def link_changed(self, peer: str) -> None:
        """The link to ``peer`` changed: chunks on the old one may be lost."""
        self._sending.pop(peer, None)

    def lost_log(self, peer: str) -> None:
        """``peer`` may have lost entries that it has acknowledged."""
        self._core.forget_match(peer)
        self.next_indexes.pop(peer, None)

    def begin_term(self) -> None:
        """This server was elected."""
        self._sending.clear()
        self.next_indexes.clear()

    # -- follower

    def take_entries(self, peer: str, message: AppendEntries | Heartbeat) -> None:
        """Append the leader's entries, or note its heartbeat."""
        if self._elections.follow(peer, message.term):
            self._core.deliver(peer, message)
            self._members.refresh()

    def take_chunk(self, peer: str, chunk: SnapshotChunk) -> None:
        """Collect the leader's snapshot, and install it after the last chunk."""
        if not self._elections.follow(peer, chunk.term):
            return
        self._core.deliver(peer, chunk)
        content = self._receiving.take(chunk)
        if content is None:
            self._reply(peer, self._core.last()[1] + 1)
        else:
            # There is one file and one writer. After a failure, the leader sends the snapshot again if it is still needed.
            installed = not self._compaction.writing and self._compaction.install(content)
            self._members.refresh()
            self._reply(peer, self._core.applied_index() + 1, success=installed, reset=not installed)

    def _reply(self, peer: str, next_index: int, *, success: bool = False, reset: bool = False) -> None:
        self._outbox.send(peer, AppendReply(self._core.term(), next_index, success, reset))
