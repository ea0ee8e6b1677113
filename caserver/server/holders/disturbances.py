"""Remembers when agents last had a reason to reconnect: a start, an election, a restore, or the loss of a server."""

from __future__ import annotations

from collections.abc import Collection

from caserver.common.environment import Clock
from caserver.server.holders.presence import Coverage
from caserver.server.holders.reported import records_presence
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log
from caserver.server.state.stored.model import CAState

_LOST_MAX = 100  # processes of servers


def disturbance(state: CAState, leadership: Leadership) -> object:
    """Select the facts after whose change any agent may be reconnecting."""
    return leadership.term, leadership.leader, state.restored_index, records_presence(state, leadership)


class Disturbances:
    """The times of these events at this server. All are monotonic."""

    def __init__(self, log: Log, clock: Clock) -> None:
        self._log = log
        self._clock = clock
        self._latest = disturbance(log.state, log.leadership)
        self._latest_at = clock.monotonic()
        self._linked = frozenset[str]()
        self._lost_at: dict[str, float] = {}

    def observe(self, linked: Collection[str]) -> None:
        """Look at the cluster. ``linked`` are the processes of the other servers that this one is linked to."""
        now = self._clock.monotonic()
        if (latest := disturbance(self._log.state, self._log.leadership)) != self._latest:
            self._latest = latest
            self._latest_at = now
        lost = self._lost_at | dict.fromkeys(sorted(self._linked.difference(linked)), now)
        self._lost_at = {process: at for process, at in [*lost.items()][-_LOST_MAX:] if process not in linked}
        self._linked = frozenset(linked)

    def coverage(self, heard: Collection[str], *, have_all_answered: bool) -> Coverage:
        """Return how far the records of these processes show who is away."""
        now = self._clock.monotonic()
        leadership = self._log.leadership
        is_whole = have_all_answered and leadership.leader is not None and records_presence(self._log.state, leadership)
        lost_for = {process: now - at for process, at in self._lost_at.items()}
        return Coverage(heard, lost_for, is_whole, now - self._latest_at)
