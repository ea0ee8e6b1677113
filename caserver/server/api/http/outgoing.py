"""Cuts a long answer into slices, so that a connection never holds a copy of more than one."""

from __future__ import annotations

from caserver.common.net.slow_readers import SlowReaders, Unsent

SLICE = 16 << 10  # bytes; the largest TLS record


class Outgoing:
    """The rest of the answer of one connection. It counts in ``readers`` while it waits."""

    __slots__ = ("_offset", "_part", "is_last", "readers", "unsent")

    def __init__(self, unsent: Unsent, readers: SlowReaders, *, is_last: bool) -> None:
        self.unsent, self.readers = unsent, readers
        self.is_last = is_last  # the connection ends after it
        self._part = self._offset = 0

    def take(self) -> bytes:
        """Return the next slice; empty at the end."""
        parts, found = self.unsent.parts, b""
        while len(found) < SLICE and self._part < len(parts):
            end = self._offset + SLICE - len(found)
            found += parts[self._part][self._offset : end]
            self._part, self._offset = (self._part, end) if end < len(parts[self._part]) else (self._part + 1, 0)
        self.unsent.sent += len(found)
        return found
