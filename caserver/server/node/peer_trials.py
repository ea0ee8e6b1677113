"""Tries the way from a follower to its leader.

Requests use another port than Raft. So a follower can be a healthy voter while its clients get no leaves, and only the follower
can know that. A trial begins when another server asks for it, or when a request cannot be delivered.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

import structlog

from caserver.common.awaiting import shielded, wait_at_most, within
from caserver.common.environment import Clock
from caserver.errors import CaserverError, NotLeader
from caserver.health.codes import usual_remedy
from caserver.health.faults import Fault
from caserver.health.ready_codes import ELECTION_GRACE
from caserver.server.acl.permissions import Caller
from caserver.server.node.to_leader import LeaderClient, SlowHandshake, route
from caserver.server.operations.ca import DROP_AFTER
from caserver.server.operations.cluster import ReadIndex
from caserver.server.operations.request import PEER_TIMEOUT
from caserver.server.replication.log import Log

_RETRY = 1.0  # seconds

_log = structlog.get_logger("caserver.forwarding")


@dataclass
class _Trial:
    leader: str
    route: object  # that it tries
    since: float  # monotonic
    asking: asyncio.Future[None] = field(init=False)  # ends with an answer, or with that route
    is_undelivered: bool = False  # its latest request; a slow leader gets the request, and answers late


class LeaderTrial:
    """Knows since when the present leader has not answered this server."""

    def __init__(self, log: Log, *, leader: Callable[[], LeaderClient], clock: Clock) -> None:
        self._log = log
        self._leader = leader
        self._clock = clock
        self._latest: _Trial | None = None

    async def run(self) -> None:
        """Begin a trial after each undelivered request, and log a lasting failure once; until cancelled."""
        undelivered = self._leader().undelivered
        while True:
            await undelivered.wait()
            if trial := self._begin():
                await self._follow(trial)
            undelivered.clear()

    async def _follow(self, trial: _Trial) -> None:
        try:
            while self._is_failing(trial) and not self.cut_off():
                await wait_at_most(self._clock, _RETRY, asyncio.wait([trial.asking]))
            if fault := self.cut_off():
                _log.warning("cannot send requests to the leader", leader=trial.leader, remedy=str(fault.remedy))
            await asyncio.wait([trial.asking])
        finally:
            trial.asking.cancel()

    async def faults(self) -> tuple[Fault, ...]:
        """Ask the leader. The server that wants the result waits only briefly, so a failing trial goes on alone."""
        if trial := self._begin():
            await wait_at_most(self._clock, PEER_TIMEOUT / 2, shielded(trial.asking))
        return (self._fault(trial),) if trial and self._is_failing(trial) else ()

    def cut_off(self) -> Fault | None:
        """Return the fault if requests have long been unable to reach the leader. An overloaded leader causes none."""
        trial = self._latest
        if trial is None or not (trial.is_undelivered and self._is_failing(trial)):
            return None
        fault = self._fault(trial)
        return fault if fault.lasted >= ELECTION_GRACE else None

    def _begin(self) -> _Trial | None:
        """Return the trial in progress, or a new one; None if this server leads, or Raft shows the fault."""
        leadership = self._log.leadership
        leader = leadership.leader
        if leader is None or not leadership.peers.get(leader):
            return None
        if self._latest is None or not self._is_failing(self._latest):
            self._latest = _Trial(leader, route(self._log.state, leadership), self._clock.monotonic())
            self._latest.asking = asyncio.ensure_future(self._ask(self._latest))
        return self._latest

    def _is_failing(self, trial: _Trial) -> bool:
        return not trial.asking.done() and trial.route == route(self._log.state, self._log.leadership)

    def _fault(self, trial: _Trial) -> Fault:
        node = self._log.leadership.node
        reason = f"{node} gets no answer from the leader {trial.leader}"
        remedy = usual_remedy("LeaderUnreachable", node)
        return Fault("LeaderUnreachable", reason, remedy, lasted=self._clock.monotonic() - trial.since)

    async def _ask(self, trial: _Trial) -> None:
        """Repeat the request until it succeeds. So the age of a fault is exact, however seldom somebody looks."""
        while route(self._log.state, self._log.leadership) == trial.route:
            asking = self._leader().ask(trial.leader, Caller(source=self._log.leadership.node), ReadIndex())
            try:
                await within(self._clock, DROP_AFTER, asking)  # leaves that take longer are dropped, too
            except (CaserverError, TimeoutError) as exc:
                trial.is_undelivered = isinstance(exc, NotLeader) and not isinstance(exc, SlowHandshake)
            else:
                return
            await wait_at_most(self._clock, _RETRY, self._log.changed(route, trial.route))
