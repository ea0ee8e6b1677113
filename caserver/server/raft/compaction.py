"""Keeps the log short: a snapshot of the state replaces the entries that led to it.

The leader and its followers snapshot after the same entries, so that they can compare the hashes of their states. The
state is dumped in slices; the log goes on between them. One thread may write the file while the log goes on, too.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Any

from caserver.errors import Corrupt
from caserver.server.raft.entries import Entry, control
from caserver.server.raft.ports import KeyReport, Seals, StateMachine
from caserver.server.raft.seam import Core
from caserver.server.raft.storage import snapshot_file
from caserver.server.raft.storage.journal import Journal

_HASHES_KEPT = 8
_BYTES_PER_INTERVAL = 32 << 20  # of the state; a larger one is written less often, so that an entry costs the same


class Draft:
    """A snapshot in the making: the state after ``last``. ``keys`` sealed the secrets in it."""

    def __init__(self, slices: Iterator[bytes], *, previous: Entry, last: Entry, keys: frozenset[str]) -> None:
        self.previous, self.last, self.keys = previous, last, keys
        self.writing = False  # its file is being written, so nothing else may write it
        self.slices: list[bytes] = []
        self.size = 0  # bytes of the slices so far
        self._rest, self._hash = slices, hashlib.sha256()
        self.advance()  # the first slice binds the dump to the present state

    @property
    def index(self) -> int:
        """Index of the last entry in it."""
        return self.last[1]

    @property
    def state_hash(self) -> str:
        """SHA-256 of the slices so far, hex."""
        return self._hash.hexdigest()

    def advance(self) -> bool:
        """Make one more slice; False if there are no more."""
        piece = next(self._rest, None)
        if piece is None:
            return False
        self.slices.append(piece)
        self.size += len(piece)
        self._hash.update(piece)
        return True


class Compaction:
    """The snapshots of one engine."""

    def __init__(
        self,
        core: Core,
        journal: Journal,
        machine: StateMachine[Any, Any, Any],
        file: snapshot_file.SnapshotFile,
        seals: Seals[Any],
        *,
        every: int,
    ) -> None:
        """``every`` is the number of entries between two snapshots."""
        self._core, self._journal, self._machine, self._file = core, journal, machine, file
        self._every, self._seals = every, seals
        self._hashes: dict[int, str] = {}  # of the newest states, by index
        self._interval = every  # times a power of two, so that all servers share some snapshots
        self._secret_erased = False  # from the state, but no snapshot without it has begun
        self.draft: Draft | None = None  # the engine's driver advances and writes it
        self.stored_keys: frozenset[str] = frozenset()  # keys that sealed secrets in the stored snapshot
        self.erased_at = 0  # index of the latest entry that removed a secret from the state, or had a refused one
        self._left_at: dict[str, int] = {}  # by key: index of the first snapshot that clears it from the disk

    @property
    def writing(self) -> bool:
        """Whether the file is being written."""
        return self.draft is not None and self.draft.writing

    @property
    def newest(self) -> tuple[int, str]:
        """Index and state hash of the newest snapshot; 0 and an empty text if there is none."""
        index = max(self._hashes, default=0)
        return index, self._hashes.get(index, "")

    def completed(self, report: KeyReport, snapshot_index: int) -> KeyReport:
        """Add the keys that left the state after a server's newest snapshot, because its log has them or will get them.

        A report is up to some seconds old, and a restore brings a former key back for a shorter time. Without this, an
        operator would be told to remove a secret that the server needs for its next start.
        """
        later = {key for key, index in self._left_at.items() if index > snapshot_index}
        return KeyReport(report.held, tuple(sorted(later.union(report.stored)))) if later else report

    def refused(self, index: int, command: bytes) -> None:
        """Note the keys of a command that left the state unchanged, because every journal has its secrets anyway."""
        if keys := self._seals.of_command(command):
            self.erased_at = index
            self._left_at |= dict.fromkeys(keys, index + 1)  # the last entry of a snapshot stays in the journal

    # -- making

    def applied(self, index: int, before: object, after: object) -> None:
        """An entry changed the state: begin a snapshot if it is time, or if the log must forget a secret."""
        if before is not after and self._seals.erased(before, after):
            self._secret_erased, self.erased_at = True, index
            self._left_at |= dict.fromkeys(self._seals.of_state(before) - self._seals.of_state(after), index)
        if index % self._interval == 0 or self._secret_erased:
            self._begin(index)

    def compact(self) -> None:
        """Begin a snapshot now, unless one is in the making or the newest one is up to date."""
        index = self._core.applied_index()
        if index > self.newest[0]:
            self._begin(index)

    def _begin(self, index: int) -> None:
        if self.draft is not None and (self.draft.writing or not self._secret_erased):
            return
        previous, last = self._core.entry(index - 1), self._core.entry(index)
        if previous is not None and last is not None:
            self._secret_erased = False
            # The shortened log begins with the previous entry. Its command may hold a secret, and is not applied again.
            # The list of servers takes its place, so every log holds its list.
            previous = (control(self._journal.configuration(index - 1)), previous[1], previous[2])
            keys = self._seals.of_state(self._machine.state)
            self.draft = Draft(self._machine.dump(), previous=previous, last=last, keys=keys)

    def write(self, draft: Draft) -> None:
        """Write the file, durable on return. Safe on another thread."""
        content = snapshot_file.encode(previous=draft.previous, last=draft.last, slices=draft.slices)
        draft.slices.clear()  # the file needs their memory
        self._file.write(content)

    def finish(self, draft: Draft) -> None:
        """Shorten the log: the file is written."""
        self.draft = None
        self._stored(draft.index, draft.state_hash, draft.keys, draft.size)
        self._shorten(draft.previous, draft.last)
        if self._secret_erased:
            self._begin(self._core.applied_index())

    def _shorten(self, previous: Entry, last: Entry) -> None:
        kept = self._core.entry(last[1])
        later = self._journal[last[1] - self._core.first()[1] + 1 :] if kept and kept[2] == last[2] else []
        self._journal.rewrite([previous, last, *later])

    def _stored(self, index: int, state_hash: str, keys: frozenset[str], size: int) -> None:
        self.stored_keys = keys
        self._interval = self._every << (size // _BYTES_PER_INTERVAL).bit_length()
        self._hashes[index] = state_hash
        for old in sorted(self._hashes)[:-_HASHES_KEPT]:
            del self._hashes[old]

    # -- loading

    def stored_content(self) -> bytes:
        """Return the stored snapshot, to send it to a peer."""
        content = self._file.content()
        if content is None:
            raise Corrupt("the log is shortened, but its snapshot is gone from the data directory")
        return content

    def restore(self, snapshot: snapshot_file.Snapshot) -> None:
        """Load the state at the start of the server."""
        self._machine.load(snapshot.state)
        self._loaded(snapshot)

    def install(self, content: bytes) -> bool:
        """Replace state and log by the leader's snapshot; False if this server has applied as much already."""
        snapshot = snapshot_file.decode(content)
        if snapshot.last[1] <= self._core.applied_index():
            return False
        self.draft = None
        self._machine.load(snapshot.state)
        self._file.write(content)
        self._shorten(snapshot.previous, snapshot.last)
        self._loaded(snapshot)
        return True

    def _loaded(self, snapshot: snapshot_file.Snapshot) -> None:
        keys = self._seals.of_state(self._machine.state)
        self._stored(snapshot.last[1], snapshot.state_hash, keys, len(snapshot.state))
        self._core.restored(snapshot.last[1])

    def differs(self, index: int, state_hash: str) -> bool:
        """Whether a peer had another state after the same entry."""
        return self._hashes.get(index, state_hash) != state_hash
