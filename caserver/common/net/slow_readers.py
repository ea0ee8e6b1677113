"""Bounds the memory of answers that wait for their readers.

A new answer is never refused, so slow readers lock nobody out. If the limit is exceeded, another reader is disconnected: one of
the owner that holds most. Of that owner's readers, a stalled one goes first, otherwise the one that has got least. So a download
that makes progress survives later ones, and in a crowd of honest clients the earlier ones finish.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

import structlog

from caserver.common.net.throttle import Throttle

BYTES_MAX = 40 << 20  # enough for 1,000 readers of the largest bundles
PER_READER = 32 << 10  # bytes that count for the buffers of each connection
STALLED = 10.0  # seconds without progress
_SHARED_MIN = 2 << 10  # bytes; a shorter part counts for each of its readers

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


@dataclass(slots=True, eq=False)
class _Shared:
    """A part that is in memory once, however many answers have it."""

    part: bytes
    weight: int  # bytes that count for the limit
    readers: dict[Unsent, None] = field(default_factory=dict)  # oldest first


class SlowReaders:
    """The waiting answers of one kind of caller. Equal parts of answers share their bytes, and count once."""

    def __init__(self, limit: int = BYTES_MAX) -> None:
        """Two answers always fit, even if they are larger than ``limit``: a large one must be able to finish."""
        self._limit = limit
        self._own: dict[Unsent, int] = {}  # bytes of its connection and its short parts
        self._shared: dict[bytes, _Shared] = {}
        self._throttle = Throttle()
        self.held = 0  # bytes, as they count for the limit

    def add(self, answer: Unsent) -> None:
        """Count an answer, unless it is known, and disconnect other readers if necessary. May replace parts by equal ones."""
        if answer in self._own:
            return
        now = answer.moved_at = asyncio.get_running_loop().time()
        scale = min(1.0, (self._limit // 2 - PER_READER) / (sum(map(len, answer.parts)) or 1))
        answer.parts = tuple(
            each if len(each) < _SHARED_MIN else self._share(each, answer, scale) for each in answer.parts
        )
        self._own[answer] = PER_READER + int(scale * sum(len(each) for each in answer.parts if len(each) < _SHARED_MIN))
        self.held += self._own[answer]
        while self.held > self._limit and len(self._own) > 1:
            slowest = self._to_disconnect(answer, now)
            if self._throttle.allows("disconnected", now):
                _log.warning("disconnected a slow reader, because too many answers are waiting", client=slowest.owner)
            self.remove(slowest)
            slowest.disconnect()

    def remove(self, answer: Unsent) -> None:
        """Forget an answer that has left, or whose reader is gone; ignore an unknown one."""
        if answer not in self._own:
            return
        self.held -= self._own.pop(answer)
        for shared in {self._shared[each] for each in answer.parts if len(each) >= _SHARED_MIN}:
            del shared.readers[answer]
            if not shared.readers:
                self.held -= self._shared.pop(shared.part).weight

    def _share(self, part: bytes, answer: Unsent, scale: float) -> bytes:
        if (shared := self._shared.get(part)) is None:
            shared = self._shared[part] = _Shared(part, int(scale * len(part)))
            self.held += shared.weight
        shared.readers[answer] = None
        return shared.part

    def _to_disconnect(self, newest: Unsent, now: float) -> Unsent:
        held = Counter[str]()
        for each, own in self._own.items():
            held[each.owner] += own
        for shared in self._shared.values():  # for its latest reader, so that the earlier ones finish
            held[next(reversed(shared.readers)).owner] += shared.weight

        def rank(answer: Unsent) -> tuple[int, float, int]:
            silence = now - answer.moved_at
            return held[answer.owner], silence if silence >= STALLED else 0.0, -answer.sent

        return max((each for each in self._own if each is not newest), key=rank)
