"""Services with live leaves, as the ledger lists them: how many leaves, and the newest one."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from operator import attrgetter

from immutables import Map
from msgspec import Struct

from caserver.common.long_work import Steps
from caserver.server.state.machine.ledger import Place
from caserver.server.state.stored.model import CAState, Index, LeafBatch, LedgerHour

_BATCHES_AT_ONCE = 1000  # a few milliseconds of work
_SERIAL_WITHIN = 300  # seconds; a leaf that has no serial number by then was never signed


class ServiceLeaves(Struct, gc=False):
    """Live leaves of one service."""

    count: int
    newest: LeafBatch


class LiveServices:
    """Services with signed leaves that have not expired, exact to the hour.

    ``follow`` adds the leaves since its last call. Only after leaves were removed it counts all of them again.
    """

    def __init__(self) -> None:
        self.by_name: dict[str, ServiceLeaves] = {}
        self.unsigned = Counter[str]()  # leaves in the ledger that the provider has not signed, by root ID
        self._hours: Map[int, LedgerHour] = Map()
        self._restored_index = Index(0)
        self._unsigned: list[Place] = []

    def follow(self, state: CAState, now: int) -> Steps[None]:
        """Bring the services up to ``state``; yields after every few milliseconds of work.

        If the caller does not exhaust it, this object is of no use any more.
        """
        hours = state.ledger.hours
        if self._restored_index != state.restored_index or not _has_only_grown(self._hours, hours):
            self.by_name, self._hours, self._unsigned = {}, Map(), []
            self.unsigned.clear()
        self._count_signed(hours, now)
        batches = list[LeafBatch]()
        for batch in self._new_batches(hours):
            batches.append(batch)
            if len(batches) % _BATCHES_AT_ONCE == 0:
                yield
        batches.sort(key=attrgetter("index"))  # sorted already, unless the lifetime of leaves was changed
        for done, batch in enumerate(batches):
            for service, serial in zip(batch.services, batch.serials, strict=True):
                if serial is not None:
                    self._count(service, batch)
            if done % _BATCHES_AT_ONCE == 0:
                yield
        self._hours, self._restored_index = hours, state.restored_index

    def _new_batches(self, hours: Map[int, LedgerHour]) -> Iterator[LeafBatch]:
        """Yield the batches since the last call, hour by hour, and remember their unsigned leaves."""
        for hour, within in sorted(hours.items()):
            known = self._hours.get(hour)
            if known is within:
                continue
            for number in range(within.first if known is None else known.next, within.next):
                batch = within.batches.get(number)
                if batch is None:  # a pruned root leaves a gap
                    continue
                if None in batch.serials:
                    self.unsigned[batch.root_id] += batch.serials.count(None)
                    self._unsigned += [(hour, number, at) for at, serial in enumerate(batch.serials) if serial is None]
                yield batch

    def _count_signed(self, hours: Map[int, LedgerHour], now: int) -> None:
        """Count leaves that have got their serial number from the provider."""
        places, self._unsigned = self._unsigned, []
        for hour, number, position in places:
            batch = hours[hour].batches[number]
            if batch.serials[position] is not None:
                self.unsigned[batch.root_id] -= 1
                self._count(batch.services[position], batch)
            elif now - batch.issued_at < _SERIAL_WITHIN:
                self._unsigned.append((hour, number, position))

    def _count(self, service: str, batch: LeafBatch) -> None:
        known = self.by_name.get(service)
        if known is None:
            self.by_name[service] = ServiceLeaves(1, batch)
            return
        known.count += 1
        if batch.index >= known.newest.index:
            known.newest = batch


def _has_only_grown(before: Map[int, LedgerHour], after: Map[int, LedgerHour]) -> bool:
    """Return whether no batch was removed."""
    for hour, known in before.items():
        now = after.get(hour)
        if now is known:
            continue
        if now is None or len(now.batches) - len(known.batches) != now.next - known.next:
            return False
        number, batch = next(iter(known.batches.items()), (0, None))
        kept = now.batches.get(number)
        if batch is None or kept is None or kept.index != batch.index:  # the hour was removed, and filled again
            return False
    return True
