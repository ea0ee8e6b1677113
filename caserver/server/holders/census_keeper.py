"""Keeps the latest census of this server, for the signals and the revocation, and decides when to take the next one.

A census of 10,000 holders takes up to a second, and its readers ask every few seconds. One rule limits its age:

1. A change of the roots, the revocation, the dismissals or the servers outdates a census at once.
2. Otherwise a census lasts at least for its pause: 5 seconds with 10,000 holders, and none below 2,000.
3. After the pause, it lasts until time alone may have changed a finding. While holders follow a change, that is at once.
4. If a record has arrived or the ACLs have changed, it lasts for six pauses at most.

So a kept census may miss a holder that has just failed. It may show progress and say "not yet", but only ``fresh`` permits a step.
"""

from __future__ import annotations

import asyncio

from msgspec import Struct

from caserver.common.environment import Clock
from caserver.server.holders.census import Census, TakeCensus
from caserver.server.holders.disturbances import disturbance
from caserver.server.holders.records import Records
from caserver.server.holders.reported import takes_reports
from caserver.server.replication.log import Log
from caserver.server.replication.selectors import links
from caserver.server.state.stored.model import CAState

PAUSES_AT_REST = 6  # a large fleet always has renewals and logins, and they must not keep a server counting


class KeptCensus(Struct, frozen=True):
    """A census, and the facts that tell its age."""

    census: Census
    state: CAState  # for which it was taken
    serial: int  # ``CensusKeeper.taken`` at its start
    basis: object  # the facts of rule 1, at its start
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
        age = self._clock.monotonic() - kept.ended_at
        return kept.basis == self._basis() and age < max(int(census.pause), lasts)

    async def _fresh(self, since: int) -> KeptCensus:
        if self._kept and self._kept.serial > since and self._kept.basis == self._basis():
            return self._kept
        self._kept = None  # it would stay in memory beside the next census
        self.taken += 1
        state, basis = self._log.state, self._basis()
        census = await self._census(state, always=True)
        self._kept = KeptCensus(census, state, self.taken, basis, self._clock.monotonic())
        return self._kept

    def _basis(self) -> object:
        state, leadership = self._log.state, self._log.leadership
        decisions = state.roots_index, state.revocation, state.dismissed, state.denied
        return decisions, disturbance(state, leadership), links(state, leadership), takes_reports(state, leadership)
