"""Refuses new leaves while clients want more of them than the cluster can issue.

A burst may wait, for example when a whole mesh starts. If it lasts longer than a second, only a few leaves are in progress
until the overload has ended, so that each one is issued quickly. Further requests are refused at once, and learn when to
return. If several callers exceed the limit together, each may use an equal share of it.

After a rotation, the servers have ordered the leaves themselves, and each refusal would only bring the same request again. So
then as many leaves may wait as the cluster has lately issued in a few seconds.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable

from caserver.common.environment import Clock
from caserver.errors import RateLimited
from caserver.server.acl.gate import UNKNOWN_ACCESSOR
from caserver.server.acl.permissions import Caller
from caserver.server.authority.leaves.places import Places
from caserver.server.node.turns import Turns
from caserver.server.state.stored.acl import ANONYMOUS_ID
from caserver.server.state.stored.model import CAState

FULL = 64  # leaves in progress at which an overload begins
PLACES = 24  # leaves in progress during an overload; more would only wait longer
BURST = 1.0  # seconds for which more may be in progress; after as long a pause, the next burst begins
QUEUE_TIME = 3.0  # seconds that a leaf may wait after a rotation; well below ``DROP_AFTER``
_REISSUE_LASTS = 600  # seconds
_HASTE = 1.5  # turns for each leaf that the server can issue; agents return up to a half later
_GAP_MAX = 0.1  # seconds between two turns, also while the provider hangs
_SHARED = (ANONYMOUS_ID, UNKNOWN_ACCESSOR)
_ADDRESS = "address "  # begins the name of a caller without a valid token


def overloaded(retry_after: int) -> RateLimited:
    """Return the error for a refused leaf."""
    return RateLimited("the server is overloaded, try again later", retry_after=retry_after)


def is_reissuing(state: CAState, now: float) -> bool:
    """Return whether the holders may still be ordering their leaves under a new root."""
    active = state.active_root
    return active is not None and len(state.roots) > 1 and abs(now - active.activated_at) < _REISSUE_LASTS


class Overload:
    """Counts the leaves that the clients of this server wait for."""

    def __init__(
        self,
        clock: Clock,
        *,
        accessor: Callable[[Caller], str],
        has_leader: Callable[[], bool],
        is_reissuing: Callable[[], bool] = lambda: False,
    ) -> None:
        """``accessor`` is ``Gate.account``."""
        self._clock = clock
        self._accessor = accessor
        self._has_leader = has_leader
        self._is_reissuing = is_reissuing
        self._places = Places()
        self._lately = deque[float]()  # monotonic ends of the leaves within ``QUEUE_TIME``, after a rotation
        # Monotonic: when too many leaves were in progress, first and last in this burst.
        self._since = self._full_at = float("-inf")
        self._ended = 0  # leaves in this burst
        # In this burst. Addresses have their own, because one machine can have enough of them to take every turn.
        self._turns = defaultdict[bool, Turns](Turns)

    @property
    def lasts(self) -> bool:
        """Whether there is an overload now."""
        return self._full_at - self._since >= BURST > self._clock.monotonic() - self._full_at

    def name_of(self, caller: Caller) -> str:
        """Return by what a caller is counted: its account, or its address if it has no valid token."""
        accessor = self._accessor(caller)
        return _ADDRESS + (caller.source.rpartition(":")[0] or caller.source) if accessor in _SHARED else accessor

    def refuses(self, caller: str) -> bool:
        """Whether a new leaf for this caller is refused now."""
        return self._is_full() and self._places.refuses(caller, self._limit())

    def retry_after(self, caller: str) -> int:
        """Return the seconds after which a refused caller should return."""
        now = self._clock.monotonic()
        gap = min((now - self._since) / (_HASTE * max(self._ended, 1)), _GAP_MAX)
        return max(1, round(self._turns[caller.startswith(_ADDRESS)].wait_of(caller, now, gap)))

    def admits(self, caller: str) -> bool:
        """Whether the handler of a request for a new leaf may start; it calls ``enter`` in the next turn of the event loop.

        Until then this keeps the place, so that requests that arrive together do not all start for the same place.
        """
        if self.refuses(caller):
            return False
        self._places.enter(caller)
        asyncio.get_running_loop().call_soon(self._places.leave, caller)
        return True

    def enter(self, caller: str) -> None:
        """Count a leaf, or raise RateLimited."""
        if self.refuses(caller):
            raise overloaded(self.retry_after(caller))
        self._places.enter(caller)

    def leave(self, caller: str) -> None:
        """End a leaf that was counted."""
        self._places.leave(caller)
        self._ended += 1
        if self._is_reissuing():
            self._lately.append(self._clock.monotonic())

    def _limit(self) -> int:
        """Return how many leaves may be in progress during an overload."""
        while self._lately and self._lately[0] <= self._clock.monotonic() - QUEUE_TIME:
            self._lately.popleft()
        return max(PLACES, len(self._lately))

    def _is_full(self) -> bool:
        """Return whether too many leaves are in progress and have been for too long; note the time if they are."""
        if self._places.taken < max(self._limit(), PLACES if self.lasts else FULL):
            return False
        now = self._clock.monotonic()
        if now - self._full_at >= BURST or not self._has_leader():  # leaves that wait for an election are no overload
            self._since, self._ended = now, 0
            self._turns.clear()
        self._full_at = now
        return now - self._since >= BURST
