"""The ledger of issued leaves: recording, eviction, serial numbers, expiry. All functions are pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from immutables import Map
from msgspec.structs import replace

from caserver.server.state.stored.model import HOUR, CARoot, LeafBatch, LeafRecord, Ledger, LedgerHour

Place = tuple[int, int, int]  # hour of expiry, number of the batch, number of the leaf in it
BACKDATED = 60  # seconds between NotBefore of a leaf and now, for clocks that are slow
_NO_HOUR = LedgerHour(0, 0, Map())


def leaves(ledger: Ledger) -> Iterator[LeafRecord]:
    """Yield all leaves, those that expire first first."""
    for _, within in sorted(ledger.hours.items()):
        for _, batch in sorted(within.batches.items()):
            for service, serial in zip(batch.services, batch.serials, strict=True):
                yield LeafRecord(service, serial, batch)


def record(ledger: Ledger, batch: LeafBatch) -> tuple[Ledger, int]:
    """Return the ledger with a batch added, and the batch's number. The oldest batches may be evicted."""
    hour = batch.not_after // HOUR
    within = ledger.hours.get(hour, _NO_HOUR)
    grown = LedgerHour(within.first, within.next + 1, within.batches.set(within.next, batch))
    hours, count = ledger.hours.set(hour, grown), ledger.leaf_count + len(batch.services)
    return _evicted(Ledger(hours, count, ledger.leaves_max)), within.next


def with_serials(ledger: Ledger, serials: Iterable[tuple[Place, int]]) -> Ledger:
    """Return the ledger with serial numbers added. Leaves that are gone or have one are ignored."""
    hours = ledger.hours
    for (hour, number, position), serial in serials:
        within = hours.get(hour, _NO_HOUR)
        batch = within.batches.get(number)
        if batch is None or not 0 <= position < len(batch.serials) or batch.serials[position] is not None:
            continue
        filled = replace(batch, serials=(*batch.serials[:position], serial, *batch.serials[position + 1 :]))
        hours = hours.set(hour, replace(within, batches=within.batches.set(number, filled)))
    return replace(ledger, hours=hours)


def hour_is_over(hour: int, now: int) -> bool:
    """Return whether every leaf in this hour of the ledger has expired."""
    return (hour + 1) * HOUR <= now


def expired(ledger: Ledger, now: int) -> Ledger:
    """Return the ledger without hours that are over at ``now``."""
    over = [hour for hour in ledger.hours if hour_is_over(hour, now)]
    gone = sum(_size(ledger.hours[hour].batches.values()) for hour in over)
    return replace(ledger, hours=without(ledger.hours, over), leaf_count=ledger.leaf_count - gone)


def without_roots(ledger: Ledger, gone: Iterable[CARoot]) -> Ledger:
    """Return the ledger without the leaves of pruned roots, which have all expired."""
    live_hours = {root.id: set(root.live_by_hour) for root in gone}
    hours, count = ledger.hours, ledger.leaf_count
    for hour in sorted(set().union(*live_hours.values())):
        within = hours.get(hour, _NO_HOUR)
        leaving = {number: batch for number, batch in within.batches.items() if batch.root_id in live_hours}
        hours = hours.set(hour, replace(within, batches=without(within.batches, leaving)))
        count -= _size(leaving.values())
    return replace(ledger, hours=hours, leaf_count=count)


def without[K, V](found: Map[K, V], keys: Iterable[K]) -> Map[K, V]:
    """Return ``found`` without ``keys``; KeyError if one is missing."""
    left = found.mutate()
    for key in keys:
        del left[key]
    return left.finish()


def with_batches(
    ledger: Ledger, hour: int, first: int, following: int, batches: Iterable[tuple[int, LeafBatch]]
) -> Ledger:
    """Return the ledger with batches of an hour added that were read from a snapshot."""
    known = ledger.hours.get(hour, _NO_HOUR).batches
    read = dict(batches)
    added = _size(read.values()) - _size(known[number] for number in read if number in known)
    return replace(
        ledger,
        hours=ledger.hours.set(hour, LedgerHour(first, following, known.update(read))),
        leaf_count=ledger.leaf_count + added,
    )


def _size(batches: Iterable[LeafBatch]) -> int:
    return sum(len(batch.services) for batch in batches)


def _evicted(ledger: Ledger) -> Ledger:
    """Return the ledger within its limit; batches that expire first are removed first, one percent of the limit at once.

    An emptied hour stays until it is over, so that the number of a batch is never used twice.
    """
    hours, count = ledger.hours, ledger.leaf_count
    if count <= ledger.leaves_max:
        return ledger
    kept = ledger.leaves_max - ledger.leaves_max // 100  # not one by one: with long-lived leaves there are 8,760 hours
    for hour in sorted(hour for hour, within in hours.items() if within.batches):
        first, following, left = (within := hours[hour]).first, within.next, within.batches.mutate()
        while left and count > kept:
            if (batch := left.pop(first, None)) is not None:  # a pruned root may have left a gap
                count -= len(batch.services)
            first += 1
        hours = hours.set(hour, LedgerHour(first, following, left.finish()))
        if count <= kept:
            break
    return replace(ledger, hours=hours, leaf_count=count)
