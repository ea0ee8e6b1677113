"""The Raft log, the current term and the vote, durable in one append-only file.

Step 7 of a leaf: replicate the command.

pysyncobj sees a list. Every change of it is a record. Records gather in memory until ``sync``, which writes them as one
block and flushes it (group commit). The engine calls it before any promise that rests on them leaves the server.

    file  = magic (8) | block* | zeros         the disk allocates space ahead
    block = mark (8) | length of the records u32 | MAC of the previous block (32) | records | MAC (32)

The records of a block are a MessagePack array of the structs below. Each MAC covers its whole block and, through the MAC
of the previous block, the file up to there. Its key comes from the cluster secret. The mark of the first block is the ID
of that key. All others begin with the first bytes of the first block's MAC, so that a block of a former file never passes
for one of this file.

The first block is durable before the file has its name, and each later block is written only when the previous one is
durable. So an invalid last block was never acknowledged to anyone and is cut off. An invalid block with a valid one behind
it was durable: the file is damaged, and the server must not run on it.

An I/O error is final: ``on_fault`` is called, and every later call raises ``JournalFailed``, because after a failed flush
the content of the disk is unknown.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from hmac import compare_digest
from typing import overload

import msgspec
from pysyncobj import journal as pysyncobj_journal

from caserver.common.file_remedies import write_remedy
from caserver.errors import Corrupt
from caserver.server.keys.file_keys import MAC_BYTES, FileKey, FileKeys, Unreadable, other_format
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft.entries import FIRST_INDEX, LIST, Configuration, Entry, control_in
from caserver.server.raft.ports import Disk
from caserver.server.raft.storage.file_names import JOURNAL_FILE
from caserver.server.state.stored.sealed import KEY_ID_BYTES

_MAGIC = b"CARAFT03"
_VERSION_BYTES = 2  # at the end of a magic
_HEAD = struct.Struct("<8sI32s")  # mark, length of the records, MAC of the previous block
REMEDY = (
    "this server must not run on it: move the files of its data directory away and start it with -rejoin, "
    "while a majority of the other servers is up"
)


class Damaged(Corrupt):
    """The files of a server cannot be trusted. The text holds the remedy for a server of a cluster."""

    def __init__(self, problem: str) -> None:
        super().__init__(f"{problem}; {REMEDY}")
        self.problem = problem


class JournalFailed(Exception):
    """The disk refused a write or a flush; the server must stop and promise nothing more."""


# -- records


class Record(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """One change of the journal."""


class Owner(Record, frozen=True, tag="owner"):
    """The server and the generation of its cluster. Votes and entries are valid only there."""

    node: str
    generation: str | None  # None: a learner that has not met its cluster yet

    def is_same(self, other: Owner) -> bool:
        """Whether both may be the same server."""
        generations = {self.generation, other.generation} - {None}
        return self.node == other.node and len(generations) <= 1


class Vote(Record, frozen=True, tag="vote"):
    """The current term and the vote in it."""

    term: int
    candidate: str | None


class Added(Record, frozen=True, tag="entry"):
    """A new entry at the end of the log."""

    entry: Entry


class Truncated(Record, frozen=True, tag="truncate"):
    """The entries from ``index`` on are gone."""

    index: int


class CommitHint(Record, frozen=True, tag="commit"):
    """The log is committed up to ``index``, or further."""

    index: int


_encode = msgspec.msgpack.Encoder().encode
_DECODER = msgspec.msgpack.Decoder(list[Owner | Vote | Added | Truncated | CommitHint])


class Contents(msgspec.Struct):
    """The sum of all records in a file."""

    owner: Owner | None = None
    entries: list[Entry] = msgspec.field(default_factory=list)
    term: int = 0
    vote: str | None = None
    commit: int = FIRST_INDEX  # pysyncobj counts the first, empty entry as committed

    def replay(self, records: bytes) -> None:
        """Apply the records of one block; ValueError if they are invalid."""
        for record in _DECODER.decode(records):
            match record:
                case Added(entry):
                    if self.entries and entry[1] != self.entries[-1][1] + 1:
                        raise ValueError(f"entry {entry[1]} follows entry {self.entries[-1][1]}")
                    self.entries.append(entry)
                case Vote(term, candidate):
                    self.term, self.vote = term, candidate
                case CommitHint(index):
                    self.commit = max(self.commit, index)
                case Truncated(index):
                    del self.entries[max(0, index - self.entries[0][1]) if self.entries else 0 :]
                case Owner():
                    self.owner = record

    def encode(self, key: FileKey) -> bytes:
        """Return a whole file with exactly this content, in one block."""
        records: list[Record] = [] if self.owner is None else [self.owner]
        records += [Vote(self.term, self.vote), *map(Added, self.entries), CommitHint(self.commit)]
        return _MAGIC + _block(key, key.key_id, bytes(MAC_BYTES), records)


# -- blocks


class Block(msgspec.Struct, frozen=True):
    """An intact block of a file."""

    previous: bytes  # MAC of the previous block
    records: bytes
    mac: bytes
    end: int  # offset behind it


def _block(key: FileKey, mark: bytes, previous: bytes, records: Sequence[Record]) -> bytes:
    encoded = _encode(records)
    content = _HEAD.pack(mark, len(encoded), previous) + encoded
    return content + key.mac(content)


def block_at(content: bytes, offset: int, mark: bytes, key: FileKey) -> Block | None:
    """Return the intact block that starts at ``offset``, if there is one."""
    start = offset + _HEAD.size
    if not content.startswith(mark, offset) or start > len(content):
        return None
    _, length, previous = _HEAD.unpack_from(content, offset)
    end = start + length
    mac = content[end : end + MAC_BYTES]
    if len(mac) < MAC_BYTES or not compare_digest(key.mac(content[offset:end]), mac):
        return None
    return Block(previous, content[start:end], mac, end + MAC_BYTES)


def require_magic(content: bytes, magic: bytes, file: str) -> None:
    """Damaged unless ``content`` begins with ``magic``; Corrupt if only the version at its end differs."""
    refuse_other_version(content, magic, file)
    if not content.startswith(magic):
        raise Damaged(f"{file} is empty, cut short or not a file of caserver")


def refuse_other_version(content: bytes, magic: bytes = _MAGIC, file: str = JOURNAL_FILE) -> None:
    """Unreadable if ``content`` begins with another version of ``magic``."""
    found, name = content[: len(magic)], magic[:-_VERSION_BYTES]
    if found != magic and len(found) == len(magic) and found.startswith(name) and found[len(name) :].isdigit():
        raise other_format(file, int(found[len(name) :]), int(magic[len(name) :]))


def _read(content: bytes, keys: FileKeys) -> tuple[Contents, int]:
    """Return the contents of a file, and the length of an unfinished last write."""
    require_magic(content, _MAGIC, JOURNAL_FILE)
    first = len(_MAGIC)
    mark = content[first : first + KEY_ID_BYTES]
    if len(mark) < KEY_ID_BYTES:
        raise Damaged(f"{JOURNAL_FILE} is cut short")
    key, contents, offset, previous = keys.key(mark), Contents(), first, bytes(MAC_BYTES)
    while (block := block_at(content, offset, mark, key)) is not None and block.previous == previous:
        try:
            contents.replay(block.records)
        except msgspec.ValidationError as exc:  # the MAC is valid, so a server wrote it
            raise Unreadable(f"{JOURNAL_FILE} has an unknown record ({exc}): use the release that wrote it") from exc
        except ValueError as exc:
            raise Damaged(f"{JOURNAL_FILE}: invalid record after byte {offset} ({exc})") from exc
        if offset == first:
            mark = block.mac[: len(mark)]
        offset, previous = block.end, block.mac
    if offset == first or _is_followed(content, offset, mark, key):
        raise Damaged(
            f"{JOURNAL_FILE} is damaged at byte {offset} of {len(content)}, in a part that was already durable "
            "(a failing disk, a shortened file, or an edit without the cluster secret)"
        )
    return contents, max(0, len(content.rstrip(b"\0")) - offset)


def _is_followed(content: bytes, offset: int, mark: bytes, key: FileKey) -> bool:
    """Whether there is an intact block at ``offset`` or behind it."""
    while (offset := content.find(mark, offset)) >= 0:
        if block_at(content, offset, mark, key) is not None:
            return True
        offset += 1
    return False


def replace_file(disk: Disk, *, keys: StorageKeys, owner: Owner, entries: Sequence[Entry], term: int) -> None:
    """Write a new journal of committed ``entries`` without a vote, atomically and durably. OSError."""
    contents = Contents(owner, list(entries), term, commit=entries[-1][1])
    disk.replace(JOURNAL_FILE, contents.encode(keys.for_file(JOURNAL_FILE).current))


class Journal(pysyncobj_journal.Journal):  # type: ignore[misc]  # pysyncobj ships no types
    """pysyncobj's log over a ``Disk``; lives on the Raft thread. Corrupt if the file cannot be trusted, OSError if unreadable.

    pysyncobj calls the methods in mixed case.
    """

    def __init__(self, disk: Disk, *, keys: StorageKeys, owner: Owner, on_fault: Callable[[OSError], None]) -> None:
        self._disk = disk
        self._on_fault = on_fault
        self._failure: OSError | None = None
        file_keys = keys.for_file(JOURNAL_FILE)
        self._key = file_keys.current
        content = disk.read(JOURNAL_FILE)
        self.is_new = content is None
        self.torn_bytes = 0  # length of an unfinished last write that was cut off
        self._contents = Contents(owner)
        if content is not None:
            self._contents, self.torn_bytes = _read(content, file_keys)
        self._take(owner)
        self._lists: dict[int, Configuration] = {}  # by index of the entry that holds it, ascending
        self._note_lists(self._contents.entries)
        self._pending: list[Record] = []
        self._hinted_commit = self._contents.commit
        self._visible: int | None = None  # length of the list while pysyncobj handles a message of the leader
        self._require_committed()
        self._mark = b""
        # None until the first ``sync`` writes the file anew: under the current key, without a torn tail or zeros at the end.
        # That also makes durable what only the page cache held after a kill. No peer hears of this server before.
        self._last_mac: bytes | None = None
        if self.is_new:
            self._replace()  # at once and whole, because an empty or short file counts as damage

    def _take(self, owner: Owner) -> None:
        """Make ``owner`` the owner; Damaged if the file is of another server or generation."""
        found = self._contents.owner
        if found is not None and not found.is_same(owner):
            raise Damaged(
                f"{JOURNAL_FILE} is of server {found.node} in generation {found.generation}, the directory is of server "
                f"{owner.node} in generation {owner.generation}: files of different directories or times were mixed"
            )
        self._contents.owner = owner

    @property
    def last(self) -> tuple[int, int]:
        """Index and term of the last entry; zeros if there is none."""
        entries = self._contents.entries
        return (entries[-1][1], entries[-1][2]) if entries else (0, 0)

    def configuration(self, upto: float = math.inf) -> Configuration | None:
        """Return the newest list of servers in the entries up to an index; None if they have none."""
        return next((each for index, each in reversed(self._lists.items()) if index <= upto), None)

    def _note_lists(self, entries: Sequence[Entry]) -> None:
        for command, index, _ in entries:
            if command.startswith(LIST) and isinstance(found := control_in(command, index), Configuration):
                self._lists[index] = found

    @property
    def dirty(self) -> bool:
        """Whether ``sync`` has something to write."""
        return bool(self._pending) or self._last_mac is None

    def sync(self) -> None:
        """Return when everything in this journal is durable: one write and one flush for all changes."""
        self._require_working()
        if not self.dirty:
            return
        self._require_committed()
        self._attempt(self._replace if self._last_mac is None else self._append)

    def finish(self) -> None:
        """Record the commit index at a stop. Without a leader, the next start applies no entry beyond that index."""
        self.onOneSecondTimer()
        with suppress(JournalFailed):  # no promise rests on this write
            self.sync()

    def _require_working(self) -> None:
        if self._failure is not None:
            raise JournalFailed(f"the journal stopped: {self._failure}") from self._failure

    def rekey(self, keys: StorageKeys) -> None:
        """Write the file again if the current key is another one, atomically and durably."""
        self._require_working()
        if (key := keys.for_file(JOURNAL_FILE).current) != self._key:
            self._key = key
            self._attempt(self._replace)

    def rewrite(self, entries: Sequence[Entry]) -> None:
        """Make ``entries`` the whole log, atomically and durably; term, vote and commit index stay."""
        self._require_working()
        self._contents.entries = list(entries)
        self._visible, self._lists = None, {}
        self._note_lists(entries)
        self._require_committed()
        self._attempt(self._replace)
        self._hinted_commit = self._contents.commit

    def align(self, snapshot: tuple[Entry, Entry] | None) -> None:
        """Make a journal that was just opened begin with the last two entries of the snapshot, in order.

        They disagree after a crash between writing the snapshot and shortening the log, or while a leader's snapshot was
        installed. Damaged if they cannot belong together.
        """
        entries = self._contents.entries
        if snapshot is None:
            if entries and entries[0][1] != FIRST_INDEX:
                raise Damaged(f"{JOURNAL_FILE} starts at entry {entries[0][1]} and there is no snapshot")
            return
        if self.is_new:
            raise Damaged(f"there is a snapshot and no {JOURNAL_FILE}: term and vote are lost")
        aligned = [*snapshot, *self._after(snapshot[1])]
        if aligned != entries:
            self.rewrite(aligned)

    def _after(self, last: Entry) -> list[Entry]:
        """Return the entries that follow a snapshot which ends with ``last``."""
        _, index, term = last
        entries, commit = self._contents.entries, self._contents.commit
        if not entries or entries[-1][1] < index:
            return []
        if entries[0][1] > index:
            raise Damaged(f"the snapshot ends with entry {index}, {JOURNAL_FILE} starts with entry {entries[0][1]}")
        position = index - entries[0][1]
        if entries[position][2] == term:
            return entries[position + 1 :]
        if commit >= index:
            raise Damaged(f"snapshot and {JOURNAL_FILE} contradict each other at committed entry {index}")
        return []  # they were never committed, and the snapshot came from the leader

    # -- called by pysyncobj

    def __len__(self) -> int:
        return len(self._contents.entries) if self._visible is None else self._visible

    @overload
    def __getitem__(self, position: int) -> Entry: ...
    @overload
    def __getitem__(self, position: slice) -> list[Entry]: ...
    def __getitem__(self, position: int | slice) -> Entry | list[Entry]:
        entries = self._contents.entries
        return entries[position] if self._visible is None else entries[: self._visible][position]

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append an entry; inside a leader's message, an entry that is there already becomes visible again.

        Corrupt if it contradicts a committed entry, or does not follow the last one.
        """
        entry = (bytes(command), idx, term)
        if self._visible is not None:
            if self._shows_again(entry):
                return
            self._truncate(self._visible)
            self._visible = None
        entries = self._contents.entries
        if entries and idx != entries[-1][1] + 1:
            raise Corrupt(f"entry {idx} cannot follow entry {entries[-1][1]}")
        self._note_lists((entry,))
        entries.append(entry)
        self._pending.append(Added(entry))

    def deleteEntriesFrom(self, position: int) -> None:  # noqa: N802  # pysyncobj's name
        """Hide the entries from ``position`` on until the message ends.

        pysyncobj deletes everything behind the place that a message names. A late or repeated message would delete
        acknowledged entries that way. Raft deletes only on a real conflict, which ``add`` notices.
        """
        self._visible = position

    def end_of_message(self) -> None:
        """Show all entries again; to be called after every message that pysyncobj has handled, also a failed one."""
        self._visible = None

    def setCurrentTerm(self, term: int, vote: str | None) -> None:  # noqa: N802  # pysyncobj's name
        """Record term and vote, durable on return; ValueError for a second vote in one term or a step back."""
        contents = self._contents
        if (term, vote) == (contents.term, contents.vote):
            return
        if term < contents.term or (term == contents.term and contents.vote is not None):
            raise ValueError(
                f"term {term} with vote {vote} must not replace term {contents.term} with vote {contents.vote}"
            )
        contents.term, contents.vote = term, vote
        self._pending.append(Vote(term, vote))
        self.sync()

    def getCurrentTerm(self) -> int:  # noqa: N802  # pysyncobj's name
        """The recorded term; the last entry may have a higher one if a snapshot was installed."""
        return self._contents.term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802  # pysyncobj's name
        """The vote in the term in which this server starts."""
        return self._contents.vote if self._contents.term >= self.last[1] else None

    def setRaftCommitIndex(self, index: int) -> None:  # noqa: N802  # pysyncobj's name
        """Remember how far the log is committed; never goes back."""
        self._contents.commit = max(self._contents.commit, index)

    def getRaftCommitIndex(self) -> int:  # noqa: N802  # pysyncobj's name
        """How far the log is known to be committed; after a start it may be a little behind."""
        return self._contents.commit

    def onOneSecondTimer(self) -> None:  # noqa: N802  # pysyncobj's name
        """Record the commit index if it moved, so that the next start notices if the end of the file is lost."""
        if self._contents.commit != self._hinted_commit:
            self._hinted_commit = self._contents.commit
            self._pending.append(CommitHint(self._hinted_commit))

    def _shows_again(self, entry: Entry) -> bool:
        position = self._visible or 0
        entries = self._contents.entries
        if position >= len(entries) or entries[position][1:] != entry[1:]:
            return False
        if entries[position] != entry:
            raise Corrupt(f"entry {entry[1]} of term {entry[2]} differs from the one in the log of this server")
        self._visible = position + 1
        return True

    def _truncate(self, position: int) -> None:
        entries = self._contents.entries
        if position >= len(entries):
            return
        index = entries[position][1]
        if index <= self._contents.commit:
            raise Damaged(f"the leader contradicts entry {index}, which is committed here")
        self._pending.append(Truncated(index))
        del entries[position:]
        self._lists = {at: each for at, each in self._lists.items() if at < index}

    # -- writing

    def _next_block(self) -> bytes:
        return _block(self._key, self._mark, self._last_mac or b"", self._pending)

    def _append(self) -> None:
        block = self._next_block()
        self._disk.append(JOURNAL_FILE, block)
        self._disk.datasync(JOURNAL_FILE)
        self._last_mac = block[-MAC_BYTES:]

    def _replace(self) -> None:
        content = self._contents.encode(self._key)
        self._disk.replace(JOURNAL_FILE, content)
        self._last_mac = content[-MAC_BYTES:]
        self._mark = self._last_mac[:KEY_ID_BYTES]

    def _attempt(self, write: Callable[[], None]) -> None:
        try:
            write()
        except OSError as exc:
            self._failure = exc
            self._on_fault(exc)
            raise JournalFailed(
                f"the journal cannot be written: {exc}; nothing that was acknowledged is lost: "
                f"{write_remedy(exc, 'data_dir')}, and start the server again"
            ) from exc
        self._pending.clear()

    def _require_committed(self) -> None:
        entries, commit = self._contents.entries, self._contents.commit
        if entries and entries[-1][1] < commit:
            raise Damaged(
                f"entry {commit} is committed, but {JOURNAL_FILE} ends with entry {entries[-1][1]}: a part of it is lost"
            )
