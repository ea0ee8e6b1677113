"""The cluster secrets in use on this server's disk, and how a former one disappears from it.

A former secret is needed as long as anything sealed with it is left in the state, the journal or the snapshot. Every server
reports its keys to the others (``KeyReport``). It refuses to start if it cannot open a stored secret, and it compacts its
log once the state is sealed with the current key.
"""

from __future__ import annotations

from typing import Any

from caserver.errors import Corrupt
from caserver.server.keys.file_keys import PUT_BACK
from caserver.server.keys.key_ids import KeyIDs
from caserver.server.raft.engine import Engine
from caserver.server.raft.entries import COMMAND, Entry
from caserver.server.raft.ports import KeyReport, Seals, StateMachine
from caserver.server.raft.storage.journal import Journal

UPDATE_SECONDS = 1.0  # between two calls of ``update``


class StoredKeys[State]:
    """The keys in use on the disk of one server; lives on the Raft thread."""

    def __init__(
        self,
        engine: Engine,
        journal: Journal,
        machine: StateMachine[Any, State, Any],
        *,
        keys: KeyIDs,
        seals: Seals[State],
    ) -> None:
        self._engine, self._journal, self._machine, self._seals = engine, journal, machine, seals
        self._held = keys.key_ids
        self._scanned = (0, 0)  # index and term of the last entry that was read
        self._found: dict[int, frozenset[str]] = {}  # keys of each entry that holds a secret, by index

    def require_held(self) -> None:
        """Corrupt if the disk holds a secret that no configured key opens."""
        missing = sorted(self._on_disk() - set(self._held))
        if missing:
            raise Corrupt(
                f"the data directory holds secrets sealed with key {', '.join(missing)}, which is not among the "
                f"configured cluster_secret keys ({', '.join(self._held)}): {PUT_BACK}, until `caserver secret` says that it may go"
            )

    def hold(self, keys: KeyIDs) -> None:
        """Report other keys from now on. The files must be stored under the first of them."""
        self._held = keys.key_ids
        self.update()

    def update(self) -> bool:
        """Renew the report of this server; whether to compact the log, because only old entries use a former key."""
        on_disk = self._on_disk()
        self._engine.members.keys = KeyReport(self._held, tuple(sorted(on_disk)))
        return not on_disk <= self._in_state() | {self._held[0]}

    def _on_disk(self) -> frozenset[str]:
        return self._in_state() | self._engine.compaction.stored_keys | self._in_journal()

    def _in_state(self) -> frozenset[str]:
        return self._seals.of_state(self._machine.state)

    def _in_journal(self) -> frozenset[str]:
        journal = self._journal
        if not len(journal):
            return frozenset()
        first = journal[0][1]
        index, term = self._scanned
        read = index - first + 1
        # An entry with the same index and term has the same entries before it.
        if not 0 < read <= len(journal) or journal[read - 1][1:] != (index, term):
            self._found, read = {}, 0
        self._found = {at: keys for at, keys in self._found.items() if at > first}
        for entry in (journal[0], *journal[read:]):
            if keys := self._keys_of(entry):
                self._found[entry[1]] = keys
        self._scanned = journal.last
        return frozenset[str]().union(*self._found.values())

    def _keys_of(self, entry: Entry) -> frozenset[str]:
        command = entry[0]
        return self._seals.of_command(command[1:]) if command[:1] == COMMAND else frozenset()
