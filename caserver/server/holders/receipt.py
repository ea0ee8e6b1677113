"""The record of who got a leaf. ``records`` has the receipts, and ``census`` evaluates them."""

from __future__ import annotations

from caserver.server.state.machine.ledger import BACKDATED
from caserver.server.state.stored.model import Index, LeafBatch, RootID
from caserver.server.state.stored.value import Value

RELEASE_LEVEL = 3
RELEASED = -1.0  # ``Receipt.first_at`` of a leaf that its holder has given up
SHARED_FROM = 2  # cluster level at which servers exchange receipts


class Receipt(Value, frozen=True, array_like=True, gc=False):
    """A server sent a leaf to a holder, or got one that it has not sent."""

    service: str
    serial: int
    root_id: str
    index: int  # of the leaf's batch
    not_before: int
    not_after: int
    holder: str  # a ``Holder.text``; empty: nobody
    cache: str  # ID of the process in whose cache the leaf is; empty: no further holder can get the leaf
    first_at: float  # epoch seconds; a holder can read a cached leaf many times
    at: float  # of the latest time

    @property
    def batch(self) -> LeafBatch:
        """The leaf in the form of the ledger."""
        times = self.not_before, self.not_after
        return LeafBatch(RootID(self.root_id), *times, (self.service,), (self.serial,), Index(self.index), BACKDATED)

    @property
    def is_held(self) -> bool:
        """Whether a holder has got the leaf, and has not given it up."""
        return bool(self.holder) and self.first_at != RELEASED
