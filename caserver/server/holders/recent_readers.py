"""Remembers the clients that have just got a receipt for a cached leaf, so that their next reads need no receipt.

A further receipt would only move the time of the last contact. That time matters after a skip, a dismissal or a leaf of
another root, so each of these events clears the set at once.
"""

from __future__ import annotations

from collections.abc import Hashable
from math import inf

from caserver.common.environment import Clock
from caserver.server.holders.receipt import RELEASED, Receipt
from caserver.server.replication.log import Log

LASTS = 10.0  # seconds by which the last contact of a reader may lag
_MOST = 20_000  # reads; further ones get a receipt each time


class RecentReaders:
    """The reads of the last seconds. A read is any value that names both a caller and a leaf, without a secret."""

    def __init__(self, log: Log, clock: Clock) -> None:
        self._log = log
        self._clock = clock
        self._reads = set[Hashable]()
        self._basis: object = None
        self._until = -inf  # monotonic

    def __contains__(self, read: Hashable) -> bool:
        return read in self._reads and self._is_valid()

    def add(self, read: Hashable) -> None:
        """Remember a read, before it gets its receipt."""
        if not self._is_valid():
            self._reads.clear()
            self._basis, self._until = self._present_basis(), self._clock.monotonic() + LASTS
        if len(self._reads) < _MOST:
            self._reads.add(read)

    def follow(self, receipt: Receipt) -> None:
        """Forget all reads if a new receipt of any server may show that a reader no longer has its leaf."""
        if self._reads and receipt.holder:
            active = self._log.state.active_root
            if receipt.first_at == RELEASED or active is None or receipt.root_id != active.id:
                self._reads.clear()

    def _is_valid(self) -> bool:
        """A server without a leader may have missed a rotation, so its readers may have had another root in between."""
        is_led = self._log.leadership.leader is not None
        return is_led and self._clock.monotonic() < self._until and self._basis == self._present_basis()

    def _present_basis(self) -> object:
        state = self._log.state
        return state.roots_index, state.revocation, state.dismissed
