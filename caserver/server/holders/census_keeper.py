"""Keeps the latest census of this server, for the signals and the revocation, and decides when to take the next one.

A census of 10,000 holders takes up to a second, and its readers ask every few seconds. One rule limits its age:

1. A change of the roots, the revocation, the dismissals or the servers outdates a census at once. Only a revocation keeps
   its census across its own steps: they change the goal, but no holder, and the servers are busiest just after them.
2. Otherwise a census lasts for its pause: 5 seconds with 10,000 holders, and none below 2,000. The pause ends early when all
   processes that a revocation awaits have confirmed.
3. After the pause, it lasts until time alone may have changed a finding. While holders follow a change, that is at once.
4. If a record has arrived or the ACLs have changed, it lasts for six pauses at most.

So a kept census may miss a holder that has just failed. It may show progress and say "not yet", but only ``fresh`` permits a step.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from msgspec import Struct

from caserver.common.environment import Clock
from caserver.server.holders.census import Census, TakeCensus
from caserver.server.holders.disturbances import disturbance
from caserver.server.holders.records import Records
from caserver.server.holders.reported import Goal, Reported, takes_reports
from caserver.server.replication.log import Log
from caserver.server.replication.selectors import links
from caserver.server.state.stored.model import CAState

PAUSES_AT_REST = 6  # a large fleet always has renewals and logins, and they must not keep a server counting


class _Basis(Struct, frozen=True):
    """The facts of rule 1."""

    of_steps: object  # a step of a revocation changes them
    of_holders: object


class KeptCensus(Struct, frozen=True):
    """A census, and the facts that tell its age."""

    census: Census
    state: CAState  # for which it was taken
    serial: int  # ``CensusKeeper.taken`` at its start
    basis: _Basis  # at its start
    ended_at: float  # monotonic


class CensusKeeper:
    """Takes one census at a time, and keeps the latest."""

    def __init__(self, log: Log, *, census: TakeCensus, records: Records, clock: Clock) -> None:
        self._log = log
        self._census = census
        self._records = records
        self._clock = clock
        self._turn = asyncio.Lock()
        self._kept: KeptCensus | None = None
        self.taken = 0  # censuses that have begun

    @property
    def is_counting(self) -> bool:
        """Whether a reader would have to wait for a census."""
        return self._turn.locked()

    async def recent(self, since: int, *, lasts: float = 0.0) -> KeptCensus:
        """Return the kept census if its age allows that, and otherwise the result of ``fresh``.

        For ``lasts`` seconds after the kept census, time alone changes no finding of the caller.
        """
        async with self._turn:
            if self._kept and self._is_recent(self._kept, lasts):
                return self._kept
            return await self._fresh(since)

    async def for_revocation(self, since: int) -> KeptCensus:
        """Like ``recent``, but the later steps of a revocation do not end the pause."""
        async with self._turn:
            kept = self._kept
            if kept and kept.basis.of_holders == self._basis().of_holders and self._age(kept) < int(kept.census.pause):
                return kept
            return await self._fresh(since)

    async def confirmation(self, awaited: Iterable[Reported], goal: Goal, *, after: int) -> None:
        """Wait until the senders of these reports have reached the goal, and end the pause.

        Only reports above the record number ``after`` count, so a census that disagrees with them is not repeated at once.
        """
        left = {report.key for report in awaited}
        while left:
            await self._records.arrival(after)
            arrived, after = self._records.reports_after(after), self._records.number
            left.difference_update(report.key for report in arrived if goal.lacking(report) is None)
        if self._kept and self._kept.census.number < after:
            self._kept = None

    async def fresh(self, since: int) -> KeptCensus:
        """Return a census that began after ``taken`` was ``since``. Callers that wait together share it.

        Example: a host reports a failed reload to another server, a second after the kept census. The kept census would let
        a revocation cut off that host. A fresh census first fetches the records of the other servers, and finds the failure.
        """
        async with self._turn:
            return await self._fresh(since)

    def _is_recent(self, kept: KeptCensus, lasts: float) -> bool:
        census = kept.census
        lasts = min(lasts, census.presence_lasts)
        if (self._records.number, self._log.state.acl.index) != (census.number, kept.state.acl.index):
            lasts = min(lasts, int(PAUSES_AT_REST * census.pause))
        return kept.basis == self._basis() and self._age(kept) < max(int(census.pause), lasts)

    def _age(self, kept: KeptCensus) -> float:
        return self._clock.monotonic() - kept.ended_at

    async def _fresh(self, since: int) -> KeptCensus:
        if self._kept and self._kept.serial > since and self._kept.basis == self._basis():
            return self._kept
        self._kept = None  # it would stay in memory beside the next census
        self.taken += 1
        state, basis = self._log.state, self._basis()
        census = await self._census(state, always=True)
        self._kept = KeptCensus(census, state, self.taken, basis, self._clock.monotonic())
        return self._kept

    def _basis(self) -> _Basis:
        state, leadership = self._log.state, self._log.leadership
        decisions = state.ca_epoch, state.revocation and state.revocation.stolen, state.dismissed, state.denied
        servers = disturbance(state, leadership), links(state, leadership), takes_reports(state, leadership)
        return _Basis((state.roots_index, state.revocation), (decisions, servers))
