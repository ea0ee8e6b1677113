"""Stores the facts about holders that a backup must have: failures, and calls that end an exemption.

The leader reads each new record once. Only a change causes a log entry, and only the call of an exempted holder a census.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import suppress

from caserver.common.awaiting import first
from caserver.common.environment import Clock, epoch_seconds
from caserver.errors import CaserverError
from caserver.server.holders.census import TakeCensus
from caserver.server.holders.exemptions import Exempted, exemptions_of
from caserver.server.holders.failures import failure_changes
from caserver.server.holders.records import Records
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log, commit, in_parts
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.revocation_commands import EndExcusals, KeepFailures

_PAUSE = 0.5  # seconds between two looks


class _Keeper(ABC):
    """Follows the records of this server."""

    def __init__(self, log: Log, records: Records, clock: Clock) -> None:
        self._log = log
        self._records = records
        self._clock = clock
        self._read = 0  # number of the last record whose facts are stored
        self._read_for: object = None
        self._pause = _PAUSE

    async def run(self) -> None:
        """Call ``look`` after each new record or occasion, until cancelled."""
        while True:
            await self._news()
            with suppress(CaserverError):  # the next look tries again
                await self.look()
            await self._clock.sleep(self._pause)

    async def look(self) -> None:
        """Store the facts in the records that have arrived since the last look."""
        number = self._records.number
        occasion = self._occasion(self._log.state, self._log.leadership)
        if occasion is not None:
            await self._store(self._read if occasion == self._read_for else 0)
        self._read = number
        self._read_for = occasion

    async def _news(self) -> None:
        records = [] if self._read_for is None else [self._records.arrival(self._read)]
        await first(self._log.changed(self._occasion, self._read_for), *records)

    @staticmethod
    @abstractmethod
    def _occasion(state: CAState, leadership: Leadership) -> object:
        """Select a value after whose change all records must be read again; None while there is nothing to store."""

    @abstractmethod
    async def _store(self, after: int) -> None:
        """Store the facts in the records above a number."""


class FailureKeeper(_Keeper):
    """Keeps the last failure of each agent in the state, until the agent reports something else."""

    @staticmethod
    def _occasion(state: CAState, leadership: Leadership) -> object:
        return (leadership.term, state.restored_index) if state.level >= KeepFailures.level else None

    async def _store(self, after: int) -> None:
        reports = self._records.reports_after(after)
        contacts = self._records.contacts_after(after)
        if not (reports or contacts):
            return
        now = self._clock.now().timestamp()
        state = self._log.state
        last_expiry = max((root.leaf_not_after_max for root in state.roots), default=0)
        changes = failure_changes(state.failures or {}, reports, contacts, now=now, last_expiry=last_expiry)
        for part in in_parts(changes.items()):
            await commit(self._log, KeepFailures(int(now), part))


class ExemptionKeeper(_Keeper):
    """Removes the skips and dismissals of processes that have called again from the state."""

    def __init__(self, log: Log, records: Records, clock: Clock, census: TakeCensus) -> None:
        super().__init__(log, records, clock)
        self._census = census
        self._exempted = Exempted()

    @staticmethod
    def _occasion(state: CAState, leadership: Leadership) -> object:
        exemptions = exemptions_of(state)
        return (leadership.term, state.restored_index, exemptions) if any(exemptions) else None

    async def _store(self, after: int) -> None:
        self._pause = _PAUSE
        if after and not self._exempted.may_have_sent(
            [*self._records.after(after), *self._records.contacts_after(after)]
        ):
            return
        state = self._log.state
        census = await self._census(state, always=True)
        self._pause = max(_PAUSE, census.pause)
        self._exempted = Exempted.of(state, census)
        if (exemption := self._exempted.outdated).ids:
            await commit(self._log, EndExcusals(epoch_seconds(self._clock), exemption))
