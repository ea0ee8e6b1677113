"""Tries the way from a follower to its leader.

Requests use another port than Raft. So a follower can be a healthy voter while its clients get no leaves, and only the follower
can know that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from caserver.common.awaiting import shielded, wait_at_most, within
from caserver.common.environment import Clock
from caserver.errors import CaserverError
from caserver.health.faults import Fault
from caserver.server.acl.permissions import Caller
from caserver.server.node.to_leader import LeaderClient, route
from caserver.server.operations.ca import DROP_AFTER
from caserver.server.operations.cluster import ReadIndex
from caserver.server.operations.request import PEER_TIMEOUT
from caserver.server.replication.log import Log

_RETRY = 1.0  # seconds


class _Trial(NamedTuple):
    route: object  # that it tries
    since: float  # monotonic
    asking: asyncio.Future[None]  # ends with an answer, or with that route


class LeaderTrial:
    """Knows since when the present leader has not answered this server."""

    def __init__(self, log: Log, *, leader: Callable[[], LeaderClient], clock: Clock) -> None:
        self._log = log
        self._leader = leader
        self._clock = clock
        self._latest: _Trial | None = None

    async def faults(self) -> tuple[Fault, ...]:
        """Ask the leader. The server that wants the result waits only briefly, so a failing trial goes on alone."""
        leadership = self._log.leadership
        leader = leadership.leader
        if leader is None or not leadership.peers.get(leader):  # this server leads, or Raft shows the fault
            return ()
        present = route(self._log.state, leadership)
        trial = self._latest
        if trial is None or trial.route != present or trial.asking.done():
            trial = _Trial(present, self._clock.monotonic(), asyncio.ensure_future(self._ask(leader, present)))
            self._latest = trial
        await wait_at_most(self._clock, PEER_TIMEOUT / 2, shielded(trial.asking))
        if trial.asking.done() or route(self._log.state, self._log.leadership) != present:
            return ()
        reason = f"{leadership.node} gets no answer from the leader {leader}"
        return (Fault("LeaderUnreachable", reason, lasted=self._clock.monotonic() - trial.since),)

    async def _ask(self, leader: str, tried: object) -> None:
        """Repeat the request until it succeeds. So the age of a fault is exact, however seldom somebody looks."""
        while route(self._log.state, self._log.leadership) == tried:
            asking = self._leader().ask(leader, Caller(source=self._log.leadership.node), ReadIndex())
            with suppress(CaserverError, TimeoutError):
                await within(self._clock, DROP_AFTER, asking)  # leaves that take longer are dropped, too
                return
            await wait_at_most(self._clock, _RETRY, self._log.changed(route, tried))
