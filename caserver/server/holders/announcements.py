"""Finds the agents that have announced reports with the order for a leaf. Only the state says so. Pure functions."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from caserver.pki.effect_report import TRANSIENT
from caserver.server.holders.identity import read_ledger_name
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.reported import LostReport
from caserver.server.state.stored.model import HOUR, CAState, HeldBatch


def announced_reports(state: CAState, leaves: Collection[Receipt]) -> Iterator[LostReport]:
    """Yield a stand-in for each of these leaves whose order has announced reports."""
    wanted = {(leaf.index, leaf.service, leaf.holder): leaf for leaf in leaves}
    for index, service, name in _orders(state, leaves) if leaves else ():
        holder, reporter = read_ledger_name(name)
        if reporter not in {"", TRANSIENT} and (leaf := wanted.get((index, service, holder))):
            yield LostReport.of(leaf, reporter)


def _orders(state: CAState, leaves: Collection[Receipt]) -> Iterator[tuple[int, str, str]]:
    """Yield index, service and ledger name. After a withdrawal, only the stranded leaves have them."""
    indexes = {leaf.index for leaf in leaves}
    hours = filter(None, map(state.ledger.hours.get, sorted({leaf.not_after // HOUR for leaf in leaves})))
    for batch in (batch for hour in hours for batch in hour.batches.values() if batch.index in indexes):
        names = batch.holders if isinstance(batch, HeldBatch) else ()
        yield from ((batch.index, service, name) for service, name in zip(batch.services, names, strict=False))
    yield from ((kept.index, kept.service, kept.holder) for kept in state.stranded or () if kept.index in indexes)
