"""Tries the way to the forward port of other servers.

Requests use another port than Raft. So a follower can be a healthy voter while its clients get no leaves, or while no server
could reach it after an election. Only the server that dials can know that. A trial begins when another server asks for our
condition, or when a request to the leader cannot be delivered.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import Any

import structlog

from caserver.common.awaiting import wait_at_most, within
from caserver.common.environment import Clock
from caserver.common.net.host_port import host_port
from caserver.errors import CaserverError, NotLeader
from caserver.health.codes import usual_remedy
from caserver.health.faults import Fault
from caserver.health.ready_codes import ELECTION_GRACE
from caserver.server.acl.permissions import Caller
from caserver.server.node.to_leader import LeaderClient, SlowHandshake, route
from caserver.server.operations.ca import DROP_AFTER, ReadCertificates
from caserver.server.operations.cluster import ReadIndex
from caserver.server.operations.request import PEER_TIMEOUT, Request
from caserver.server.replication.log import Log

_RETRY = 1.0  # seconds

_log = structlog.get_logger("caserver.forwarding")


@dataclass
class _Trial:
    peer: str
    is_to_leader: bool
    route: object  # that it tries
    since: float  # monotonic
    asking: asyncio.Future[None] = field(init=False)  # ends with an answer, with that route, or with the link of Raft
    undelivered_since: float = inf  # of all requests up to the latest; a slow peer gets a request, and answers late


class PeerTrials:
    """Knows since when a connected peer has not answered this server."""

    def __init__(self, log: Log, *, leader: Callable[[], LeaderClient], clock: Clock) -> None:
        self._log = log
        self._leader = leader
        self._clock = clock
        self._latest: dict[str, _Trial] = {}  # by peer

    async def run(self) -> None:
        """Try the leader after each undelivered request, and log a lasting failure once; until cancelled."""
        undelivered = self._leader().undelivered
        try:
            while True:
                await undelivered.wait()
                if trial := self._begin(self._log.leadership.leader or ""):
                    await self._follow(trial)
                undelivered.clear()
        finally:
            for trial in self._latest.values():
                trial.asking.cancel()

    async def _follow(self, trial: _Trial) -> None:
        await wait_at_most(self._clock, ELECTION_GRACE, asyncio.wait([trial.asking]))
        if self._is_failing(trial):
            fault = self._fault(trial)
            _log.warning("cannot send requests to the leader", reason=fault.reason, remedy=str(fault.remedy))
        await asyncio.wait([trial.asking])

    async def faults(self, asker: str = "") -> tuple[Fault, ...]:
        """Try the leader, and the ``asker``, which cannot try its own port. It waits only briefly; a failing trial goes on."""
        peers = dict.fromkeys((self._log.leadership.leader or "", asker))
        trials = [trial for peer in peers if (trial := self._begin(peer))]
        if trials:
            await wait_at_most(self._clock, PEER_TIMEOUT / 2, asyncio.wait([trial.asking for trial in trials]))
        return tuple(self._fault(trial) for trial in trials if self._is_failing(trial))

    def cut_off(self) -> Fault | None:
        """Return the fault if requests have long been unable to reach the leader. An overloaded leader causes none."""
        trial = self._latest.get(self._log.leadership.leader or "")
        is_lasting = trial is not None and self._clock.monotonic() - trial.undelivered_since >= ELECTION_GRACE
        return self._fault(trial) if trial and is_lasting and self._is_failing(trial) else None

    def _begin(self, peer: str) -> _Trial | None:
        """Return the trial in progress, or a new one; None for this server, and if Raft shows the fault."""
        leadership = self._log.leadership
        if not leadership.peers.get(peer):
            return None
        trial = self._latest.get(peer)
        if trial is None or not self._is_failing(trial):
            trial = _Trial(peer, peer == leadership.leader, route(self._log.state, leadership), self._clock.monotonic())
            trial.asking = asyncio.ensure_future(self._ask(trial))
            self._latest[peer] = trial
        return trial

    def _is_failing(self, trial: _Trial) -> bool:
        return not trial.asking.done() and self._is_current(trial)

    def _is_current(self, trial: _Trial) -> bool:
        leadership = self._log.leadership
        return trial.route == route(self._log.state, leadership) and leadership.peers.get(trial.peer, False)

    def _fault(self, trial: _Trial) -> Fault:
        leadership = self._log.leadership
        address = leadership.addresses.get(trial.peer)
        place = f" at {host_port(address.host, address.forward_port)}" if address and address.forward_port else ""
        lasted = self._clock.monotonic() - trial.since
        if not trial.is_to_leader:
            reason = (
                f"{leadership.node} gets no answer from {trial.peer}{place}, so {trial.peer} must not become the leader"
            )
            return Fault("ServerSilent", reason, usual_remedy("ServerSilent", trial.peer), lasted=lasted)
        reason = f"{leadership.node} gets no answer from the leader {trial.peer}{place}"
        return Fault("LeaderUnreachable", reason, usual_remedy("LeaderUnreachable", leadership.node), lasted=lasted)

    async def _ask(self, trial: _Trial) -> None:
        """Repeat the request until it succeeds. So the age of a fault is exact, however seldom somebody looks."""
        caller = Caller(source=self._log.leadership.node)
        request: Request[Any] = ReadIndex() if trial.is_to_leader else ReadCertificates()
        while self._is_current(trial):
            began = self._clock.monotonic()
            try:  # leaves that take longer are dropped, too
                await within(self._clock, DROP_AFTER, self._leader().ask(trial.peer, caller, request))
            except (CaserverError, TimeoutError) as exc:
                is_undelivered = isinstance(exc, NotLeader) and not isinstance(exc, SlowHandshake)
                trial.undelivered_since = min(trial.undelivered_since, began) if is_undelivered else inf
            else:
                return
            await wait_at_most(self._clock, _RETRY, self._log.changed(route, trial.route))
