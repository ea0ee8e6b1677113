"""A disk whose process may die in the middle of any call.

``Platter`` is the hardware and outlives processes; ``SimDisk`` is the handle of one process (port ``Disk``). Appended but
unsynced bytes survive the death of the process. After a loss of power, only a prefix of them survives, and its last pages may
be missing.
"""

from __future__ import annotations

import errno
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum
from typing import cast

from caserver.server.keys.keyring import Keyring
from caserver.server.raft.entries import Entry
from caserver.server.raft.storage.data_dir import Marker
from caserver.server.raft.storage.file_names import JOURNAL_FILE, MARKER_FILE, SNAPSHOT_FILE
from caserver.server.raft.storage.journal import _MAGIC, Contents, block_at
from caserver.server.raft.storage.snapshot_file import HEAD_BYTES
from caserver.server.raft.storage.snapshot_file import decode as decode_snapshot
from caserver.server.state.stored.sealed import KEY_ID_BYTES

AHEAD = 4096  # bytes of zeros that may follow a journal whose process died


class Crash(BaseException):
    """The process died here."""


class Death(Enum):
    """How a process ends."""

    KILLED = "killed"  # the machine keeps all written bytes
    POWER = "power"  # the machine loses a part of the unsynced bytes


@dataclass(slots=True)
class _File:
    content: bytearray = field(default_factory=bytearray)
    durable: int = 0  # bytes that survive a loss of power


class Durable:
    """The durable content of journal and snapshot, updated with every write."""

    def __init__(self, keyring: Callable[[], Keyring]) -> None:
        self._keyring = keyring
        self._key, self._mark = keyring().file_keys(JOURNAL_FILE).current, b""
        self.contents = Contents()
        self.snapshot: tuple[int, int] = (0, 0)  # index and term of the last entry in it
        self.voter = False
        self.since = 0  # index of its promotion
        self.removed = False
        self._read_to = 0

    def journal(self, content: bytearray, durable: int) -> None:
        start, whole = self._read_to, cast("bytes", content)  # too long to be copied
        while start < durable and (block := block_at(whole, start, self._mark, self._key)) is not None:
            if block.end > durable:
                break
            self.contents.replay(bytes(block.records))
            if start == len(_MAGIC):
                self._mark = bytes(block.mac[:KEY_ID_BYTES])
            start = block.end
        self._read_to = start

    def journal_replaced(self, content: bytearray) -> None:
        self.contents, self._read_to = Contents(), len(_MAGIC)
        self._mark = bytes(content[len(_MAGIC) :][:KEY_ID_BYTES])
        self._key = self._keyring().file_keys(JOURNAL_FILE).key(self._mark)
        self.journal(content, len(content))

    def holds(self, index: int, term: int) -> bool:
        """Whether the entry is durable on this platter."""
        if self.snapshot[0] >= index:
            return True
        entries = self.contents.entries
        position = index - entries[0][1] if entries else -1
        return 0 <= position < len(entries) and entries[position][2] == term


class Platter:
    """The files of one server; ``keyring`` returns its keys, which may change."""

    def __init__(self, keyring: Callable[[], Keyring]) -> None:
        self._keyring = keyring
        self.files: dict[str, _File] = {}
        self.durable = Durable(keyring)
        self.before_wipe = self.durable
        self.lost = False  # wiped, and not yet a voter again

    def after(self, death: Death, chance: random.Random) -> None:
        """Drop the bytes that this kind of death loses."""
        for name in sorted(self.files):
            file = self.files[name]
            if death is Death.POWER:
                _lose(file, chance)
            if name == JOURNAL_FILE:
                file.content += bytes(chance.choice((0, AHEAD)))
            file.durable = len(file.content)
        self.reread()

    def wipe(self) -> None:
        """Replace the disk with an empty one."""
        self.files, self.before_wipe, self.lost = {}, self.durable, True
        self.reread()

    def clear(self) -> None:
        """Remove the files on purpose, as an operator does."""
        self.files = {}
        self.reread()

    def reread(self) -> None:
        """Read journal and snapshot again from the start."""
        self.durable = Durable(self._keyring)
        for name, file in self.files.items():
            self.replaced(name, file)

    def replaced(self, name: str, file: _File | None) -> None:
        if file is None:
            return
        if name == JOURNAL_FILE:
            self.durable.journal_replaced(file.content)
        elif name == SNAPSHOT_FILE:
            last: Entry = decode_snapshot(bytes(file.content[HEAD_BYTES:])).last
            self.durable.snapshot = (last[1], last[2])
        elif name == MARKER_FILE:
            marker = Marker.decode(bytes(file.content), self._keyring().file_keys(MARKER_FILE))
            self.durable.voter, self.durable.since, self.durable.removed = (
                marker.initialised,
                marker.since,
                marker.removed,
            )
            self.lost = self.lost and not self.durable.voter


def _lose(file: _File, chance: random.Random) -> None:
    loose = len(file.content) - file.durable
    if not loose:
        return
    kept = chance.choice((0, loose, chance.randint(0, loose)))
    del file.content[file.durable + kept :]
    if kept and chance.random() < 0.3:  # the size was written before the pages
        hole = chance.randint(1, kept)
        start = file.durable + chance.randint(0, kept - hole)
        file.content[start : start + hole] = bytes(hole)


class SimDisk:
    """The disk of one process (port ``Disk``)."""

    def __init__(self, platter: Platter, *, chance: random.Random, note: Callable[[str], None]) -> None:
        self._platter, self._chance, self._note = platter, chance, note
        self._died: Callable[[], None] = lambda: None
        self._crash_in: int | None = None
        self._fail_in: int | None = None
        self.alive = True

    def crash_in(self, steps: int, died: Callable[[], None]) -> None:
        """Die during the change that lies ``steps`` ahead (1 = the next one)."""
        self._crash_in, self._died = steps, died

    def fail_in(self, steps: int) -> None:
        """Report a full device from the change that lies ``steps`` ahead."""
        self._fail_in = steps

    def read(self, name: str) -> bytes | None:
        self._require_alive()
        file = self._platter.files.get(name)
        return None if file is None else bytes(file.content)

    def append(self, name: str, data: bytes) -> None:
        crash = self._begin("append", name, len(data))
        file = self._platter.files.setdefault(name, _File())
        written = len(data)
        if crash:
            written = self._chance.choice((0, written, self._chance.randint(0, written)))
        file.content += data[:written]
        self._end(crash=crash)

    def datasync(self, name: str) -> None:
        crash = self._begin("datasync", name)
        file = self._platter.files.setdefault(name, _File())
        if not crash or self._chance.random() < 0.5:
            file.durable = len(file.content)
            if name == JOURNAL_FILE:
                self._platter.durable.journal(file.content, file.durable)
        self._end(crash=crash)

    def replace(self, name: str, data: bytes | None) -> None:
        crash = self._begin("replace", name, 0 if data is None else len(data))
        if not crash or self._chance.random() < 0.5:
            if data is None:
                self._platter.files.pop(name, None)
                self._platter.reread()
            else:
                file = self._platter.files[name] = _File(bytearray(data), len(data))
                self._platter.replaced(name, file)
        self._end(crash=crash)

    def lock(self) -> None:
        self._require_alive()

    def close(self) -> None:
        """Ignore all further writes of a dead process."""
        self.alive = False

    def _require_alive(self) -> None:
        if not self.alive:
            raise Crash

    def _begin(self, operation: str, name: str, size: int = 0) -> bool:
        """Count a change and return whether the process dies in it."""
        self._require_alive()
        self._note(f"disk {operation} {name} {size}")
        if self._fail_in is not None:
            self._fail_in -= 1
            if self._fail_in <= 0:
                raise OSError(errno.ENOSPC, "no space left on the simulated device")
        if self._crash_in is None:
            return False
        self._crash_in -= 1
        return self._crash_in == 0

    def _end(self, *, crash: bool) -> None:
        if crash:
            self._died()
            raise Crash
