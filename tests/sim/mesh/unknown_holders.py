"""The leaves whose holders the servers call unknown, and the events after which no server can know them.

For each service and root, a census keeps only the latest such leaf. That is enough, because an event after its issuance has
also followed all earlier leaves.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import zip_longest
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from caserver.server.holders.identity import CACHED_LEAF, UNKNOWN
from caserver.server.state.stored.level_numbers import HOLDERS_LEVEL
from caserver.server.state.stored.model import CAState, HeldBatch, LeafBatch

if TYPE_CHECKING:
    from caserver.server.holders.census import Census
    from tests.sim.mesh.clocks import MeshLoop

_IN_FLIGHT = 3.5  # seconds in which a leader, also the next one, may still record the order of a server that has failed


class Leaf(NamedTuple):
    """The leaves of one service in one batch of the ledger."""

    service: str
    root_id: str
    batch_index: int
    not_before: int  # a new cluster uses the indexes after its backup again

    @classmethod
    def of(cls, service: str, batch: LeafBatch) -> Leaf:
        return cls(service, batch.root_id, batch.index, batch.not_before)


class Unknown(NamedTuple):
    """A leaf whose holder the servers do not know."""

    leaf: Leaf
    shared_key: str = ""  # the title of a host, if the servers cannot tell its machines apart


def unknown_under(census: Census, root_ids: Collection[str]) -> Iterator[Unknown]:
    """Yield the leaves under these roots whose holders are unknown."""
    for doubts in (census, census.under_active):
        for service, batches in doubts.unknown.items():
            for root_id in filter(batches.__contains__, root_ids):
                yield Unknown(Leaf.of(service, batches[root_id]), doubts.clones.get((service, root_id), ""))
    for service, leaves in census.behind.items():
        if (batch := leaves.get(UNKNOWN.text)) and batch.root_id in root_ids:
            yield Unknown(Leaf.of(service, batch))
    for holding in census.nameless:  # a shared key may hide them above
        if holding.leaf.root_id in root_ids:
            yield Unknown(Leaf.of(holding.service, holding.leaf.batch))


class Losses:
    """The failures of servers, losses of records and shared host keys of one cluster. Times are as ``MeshLoop.lived``."""

    def __init__(self, loop: MeshLoop) -> None:
        self._loop = loop
        self._issued_at: dict[Leaf, float] = {}  # of the leaves for which the ledger names no holder
        self._failures: list[float] = []
        self._records_lost_at = -inf
        self.below_level_4: set[Leaf] = set()  # those of them that were issued there
        self.shared_keys: set[str] = set()  # IDs of the hosts whose disk was copied, or replaced by an older one

    @property
    def has_any(self) -> bool:
        """Whether a server has failed, or all have lost their records."""
        return bool(self._failures) or self._records_lost_at > -inf

    def committed(self, before: CAState, state: CAState) -> None:
        """Note the leaves that a command has added."""
        hours = state.ledger.hours.values() if state.leaves_index > before.index else ()
        for batch in (batch for hour in hours for batch in hour.batches.values() if batch.index == state.index):
            holders = batch.holders if isinstance(batch, HeldBatch) else ()
            unnamed = [
                Leaf.of(service, batch)
                for service, holder in zip_longest(batch.services, holders)
                if holder in {None, "", CACHED_LEAF}
            ]
            self._issued_at |= dict.fromkeys(unnamed, self._loop.lived)
            self.below_level_4.update(unnamed if state.level < HOLDERS_LEVEL else ())

    def fail_server(self) -> None:
        self._failures.append(self._loop.lived)

    def lose_records(self) -> None:
        self._records_lost_at = self._loop.lived

    def has_failure_since(self, leaf: Leaf, *, within: float = inf) -> bool:
        """Whether the ledger names no holder of a leaf, and a server has failed since its issuance."""
        issued_at = self._issued_at.get(leaf, inf)
        return any(-_IN_FLIGHT <= failed_at - issued_at <= within for failed_at in self._failures)

    def is_unrecorded(self, leaf: Leaf) -> bool:
        """Whether the ledger names no holder of a leaf, and all servers have lost their records since its issuance."""
        return self._issued_at.get(leaf, inf) <= self._records_lost_at

    def has_unrecorded(self, service: str, not_before: float) -> bool:
        """Whether the leaf of a program is such a leaf."""
        leaves = (each for each in self._issued_at if (each.service, each.not_before) == (service, not_before))
        return any(map(self.is_unrecorded, leaves))
