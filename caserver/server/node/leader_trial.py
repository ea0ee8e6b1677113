"""Tries the way from a follower to its leader.

Requests use another port than Raft. So a follower can be a healthy voter while its clients get no leaves, and only the follower
can know that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from caserver.common.awaiting import shielded, wait_at_most
from caserver.common.environment import Clock
from caserver.errors import CaserverError
from caserver.health.facts import Fault
from caserver.server.acl.permissions import Caller
from caserver.server.node.to_leader import LeaderClient, route
from caserver.server.operations.cluster import ReadIndex
from caserver.server.operations.request import PEER_TIMEOUT
from caserver.server.replication.log import Log


class _Trial(NamedTuple):
    route: object  # that it tries
    since: float  # monotonic; the beginning of the first trial after the last answer
    is_answered: asyncio.Future[bool]

    @property
    def has_passed(self) -> bool:
        return self.is_answered.done() and self.is_answered.result()


class LeaderTrial:
    """Knows since when the present leader has not answered this server."""

    def __init__(self, log: Log, *, leader: Callable[[], LeaderClient], clock: Clock) -> None:
        self._log = log
        self._leader = leader
        self._clock = clock
        self._latest: _Trial | None = None

    async def faults(self) -> tuple[Fault, ...]:
        """Ask the leader. The server that wants the result waits only briefly, so a slow request goes on alone."""
        leadership = self._log.leadership
        leader = leadership.leader
        if leader is None or not leadership.peers.get(leader):  # this server leads, or Raft shows the fault
            return ()
        trial = self._running_trial(leader)
        self._latest = trial
        await wait_at_most(self._clock, PEER_TIMEOUT / 2, shielded(trial.is_answered))
        if trial.has_passed or trial.route != self._route():
            return ()
        reason = f"{leadership.node} gets no answer from the leader {leader}"
        return (Fault("LeaderUnreachable", reason, self._clock.monotonic() - trial.since),)

    def _running_trial(self, leader: str) -> _Trial:
        latest = self._latest
        since = self._clock.monotonic()
        if latest is not None and latest.route == self._route() and not latest.has_passed:
            if not latest.is_answered.done():
                return latest
            since = latest.since
        return _Trial(self._route(), since, asyncio.ensure_future(self._is_answered(leader)))

    def _route(self) -> object:
        return route(self._log.state, self._log.leadership)

    async def _is_answered(self, leader: str) -> bool:
        try:
            await self._leader().ask(leader, Caller(source=self._log.leadership.node), ReadIndex())
        except CaserverError:
            return False
        return True
