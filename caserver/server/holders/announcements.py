"""Finds the agents that have announced reports with the order for a leaf. Only the ledger says so. Pure functions."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from caserver.pki.effect_report import TRANSIENT
from caserver.server.holders.identity import read_ledger_name
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.reported import LostReport
from caserver.server.state.stored.model import HOUR, HeldBatch, Ledger


def announced_reports(ledger: Ledger, leaves: Collection[Receipt]) -> Iterator[LostReport]:
    """Yield a stand-in for each of these leaves that such an agent has ordered."""
    wanted = {(leaf.index, leaf.service, leaf.holder): leaf for leaf in leaves}
    indexes = {leaf.index for leaf in leaves}
    hours = filter(None, map(ledger.hours.get, sorted({leaf.not_after // HOUR for leaf in leaves})))
    for batch in (batch for hour in hours for batch in hour.batches.values() if batch.index in indexes):
        names = batch.holders if isinstance(batch, HeldBatch) else ()
        for service, (holder, reporter) in zip(batch.services, map(read_ledger_name, names), strict=False):
            if reporter not in {"", TRANSIENT} and (leaf := wanted.get((batch.index, service, holder))):
                yield LostReport.of(leaf, reporter)
