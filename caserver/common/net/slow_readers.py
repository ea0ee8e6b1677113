"""Bounds the memory of answers that wait for their readers.

A new answer is never refused, so slow readers lock nobody out. If the limit is exceeded, another reader is disconnected: one of
the owner that holds most. Of that owner's readers, a stalled one goes first, otherwise the one that has got least. So a download
that makes progress survives later ones, and in a crowd of honest clients the earlier ones finish.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

import structlog

from caserver.common.net.throttle import Throttle

BYTES_MAX = 32 << 20
PER_READER = 32 << 10  # bytes that count for the buffers of each connection
STALLED = 10.0  # seconds without progress

Parts = tuple[bytes, ...]

_log = structlog.get_logger("caserver.listening")


@dataclass(slots=True, eq=False)
class Unsent:
    """An answer that has not left yet. Its sender notes the progress."""

    parts: Parts
    owner: str  # the caller, or its address; the log shows it
    disconnect: Callable[[], object]
    sent: int = 0  # bytes
    moved_at: float = 0.0  # loop time of the last progress


class SlowReaders:
    """The waiting answers of one kind of caller. Equal answers share their bytes, and count once."""

    def __init__(self, limit: int = BYTES_MAX) -> None:
        """Two answers always fit, even if they are larger than ``limit``: a large one must be able to finish."""
        self._limit = limit
        self._weights: dict[Unsent, int] = {}
        self._shared: dict[Parts, tuple[Parts, int]] = {}  # the bytes in use, and the number of their readers
        self._throttle = Throttle()
        self.held = 0  # bytes, as they count for the limit

    def add(self, answer: Unsent) -> None:
        """Count an answer, unless it is known, and disconnect other readers if necessary. May replace ``parts`` by equal ones."""
        if answer in self._weights:
            return
        now = answer.moved_at = asyncio.get_running_loop().time()
        answer.parts, readers = self._shared.get(answer.parts, (answer.parts, 0))
        self._shared[answer.parts] = answer.parts, readers + 1
        weight = self._weights[answer] = min(sum(map(len, answer.parts)), self._limit // 2 - PER_READER)
        self.held += PER_READER + (0 if readers else weight)
        while self.held > self._limit:
            slowest = self._to_disconnect(answer, now)
            if self._throttle.allows("disconnected", now):
                _log.warning("disconnected a slow reader, because too many answers are waiting", client=slowest.owner)
            self.remove(slowest)
            slowest.disconnect()

    def remove(self, answer: Unsent) -> None:
        """Forget an answer that has left, or whose reader is gone; ignore an unknown one."""
        if (weight := self._weights.pop(answer, None)) is None:
            return
        parts, readers = self._shared.pop(answer.parts)
        if readers > 1:
            self._shared[parts] = parts, readers - 1
        self.held -= PER_READER + (0 if readers > 1 else weight)

    def _to_disconnect(self, newest: Unsent, now: float) -> Unsent:
        held = Counter[str]()
        for each, weight in self._weights.items():
            held[each.owner] += PER_READER + weight // self._shared[each.parts][1]

        def rank(answer: Unsent) -> tuple[int, float, int]:
            silence = now - answer.moved_at
            return held[answer.owner], silence if silence >= STALLED else 0.0, -answer.sent

        return max((each for each in self._weights if each is not newest), key=rank)
