"""Finds the agents that have announced reports with the order for a leaf. Only the state says so. Pure functions."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from caserver.pki.effect_report import TRANSIENT
from caserver.server.holders.identity import read_ledger_name
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.reported import LostReport
from caserver.server.state.stored.model import HOUR, CAState, HeldBatch


def announced_reports(state: CAState, leaves: Collection[Receipt]) -> Iterator[LostReport]:
    """Yield a stand-in for each of these leaves whose order has announced reports."""
    for leaf, reporter in _orders(state, leaves) if leaves else ():
        if reporter not in {"", TRANSIENT}:
            yield LostReport.of(leaf, reporter)


def _orders(state: CAState, leaves: Collection[Receipt]) -> Iterator[tuple[Receipt, str]]:
    """Yield the leaves with their reporters. After a withdrawal, only the stranded leaves name those."""
    wanted = {(leaf.index, leaf.service, leaf.holder): leaf for leaf in leaves}
    indexes = {leaf.index for leaf in leaves}
    hours = filter(None, map(state.ledger.hours.get, sorted({leaf.not_after // HOUR for leaf in leaves})))
    for batch in (batch for hour in hours for batch in hour.batches.values() if batch.index in indexes):
        names = batch.holders if isinstance(batch, HeldBatch) else ()
        for service, (holder, reporter) in zip(batch.services, map(read_ledger_name, names), strict=False):
            if leaf := wanted.get((batch.index, service, holder)):
                yield leaf, reporter
    for kept in state.stranded or ():
        holder, reporter = read_ledger_name(kept.holder)
        if leaf := wanted.get((kept.index, kept.service, holder)):  # it may be the later leaf of another process
            yield replace(leaf, root_id=kept.root_id, not_after=kept.not_after, at=kept.seen_at), reporter
