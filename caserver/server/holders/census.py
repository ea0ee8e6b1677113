"""The holders of all services, each with its last leaf and its reports.

A holder has received a leaf that is still valid. ``counting`` finds the holders, and ``evidence`` judges them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from enum import Enum, auto
from math import ceil, inf
from typing import Protocol

from msgspec import field

from caserver.common import notes
from caserver.common.note_codes import NoteCode
from caserver.server.holders.doubts import Doubts
from caserver.server.holders.holding import Holding
from caserver.server.holders.identity import Holder
from caserver.server.holders.lost_hosts import LostCall, lasts, warning_of
from caserver.server.holders.pods import PodReceipt, named_signers
from caserver.server.holders.presence import Coverage, LastSeen
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.reported import Reported
from caserver.server.state.stored.model import CAState, LeafBatch

AT_ONCE = 50  # receipts, batches, reports or holders in one step of ``long_work``
# So many lengthen the pause by a second. Repeated censuses then take up to a fifth of the time.
_HOLDERS_PER_SECOND = 2000
_RECEIPTS_PER_SECOND = 10_000
PAUSE_MAX = 10.0  # seconds

AFTER_RESTORE = notes.Note(
    NoteCode.HOLDERS_UNKNOWN_AFTER_RESTORE,
    "a holder that got its first leaf after the restored backup is known only if it reports; one that does not run, or "
    "whose token the backup lacks, is cut off and keeps the old roots",
)


class Lag(Enum):
    """How a holder depends on a former root. That decides who refuses whom after a withdrawal."""

    LEAF = auto()  # its leaf may be under that root, so its peers will refuse it
    ROOTS = auto()  # its leaf is current, but it lacks the active root, so it will refuse its peers
    UNKNOWN_ROOTS = auto()  # its leaf is current, and its agent does not know the roots of the program


class Census(Doubts):
    """All holders, and those that depend on former roots. Unless noted, the dictionaries are by service."""

    holdings: list[Holding] = field(default_factory=list)  # without those that are deleted or gone
    behind: dict[str, dict[str, LeafBatch]] = field(default_factory=dict)  # holder -> its leaf under a former root
    lags: dict[tuple[str, str], Lag] = field(default_factory=dict)  # of those, by service and holder
    # The same key -> the last leaf under a former root, if the agent has a newer one that its program has not loaded.
    loaded: dict[tuple[str, str], LeafBatch] = field(default_factory=dict)
    deleted: dict[str, dict[str, LeafBatch]] = field(default_factory=dict)  # as ``behind``; they get no new leaf
    moved_at: dict[str, int] = field(default_factory=dict)  # when its last holder came to the active root
    restored: set[str] = field(default_factory=set)  # roots that may have had new holders after the restored backup
    lost_hosts: list[LostCall] = field(default_factory=list)  # they still call, and are no holders
    deleted_accounts: dict[str, set[Holder]] = field(default_factory=dict)  # root ID -> deleted holders of its leaves
    pods: list[PodReceipt] = field(default_factory=list)  # the leaves that pods use, under any root
    pod_renewal: int = 0  # seconds in which every pod gets a new leaf; 0 without a signer
    pod_signers: tuple[str, ...] = ()  # whose calls have set that time
    recorded: list[Receipt] = field(default_factory=list)  # last leaves of the holders that only the ledger knows
    lost: list[Reported] = field(default_factory=list)  # stand-ins for the reports that the servers have lost
    has_transients: bool = False  # only the ledger knows of a leaf that ends with its process
    has_gaps: bool = False  # some live leaves have a holder that is not in ``holdings``, and may still report
    running_for: float = inf  # seconds in which holders could report
    records_began_at: float = 0.0  # epoch seconds; when the servers have last started without any records
    remembered_from: float = inf  # index of the first leaf that the records know
    is_bundle_read: bool = False  # a program has lately fetched the SPIFFE bundle
    is_offer_read: bool = False  # another caserver has lately fetched the roots
    under_active: Doubts = field(default_factory=Doubts)  # they will matter in the next change
    gone: list[Holding] = field(default_factory=list)  # holders with a process that is gone
    nameless: list[Holding] = field(default_factory=list)  # stand for unrecorded leaves that may belong to pods
    hosts: dict[str, LastSeen] = field(default_factory=dict)  # by ID; without hosts of which nothing is known
    coverage: Coverage = field(default_factory=Coverage)
    presence_lasts: float = inf  # seconds until time alone may change the presence of a holder
    number: int = 0  # of the last record that it has read
    receipts: int = 0  # that it has read

    @property
    def awaits_reports(self) -> bool:
        """Whether a running process may be missing, because it has not reported since the servers started."""
        is_unheard = any(not (each.has_receipt or each.reports) for each in self.holdings)
        return bool(is_unheard or self.lost or self.has_gaps or self.has_transients)

    @property
    def pause(self) -> float:
        """The least seconds until the next census of this size."""
        return min(max(len(self.holdings) / _HOLDERS_PER_SECOND, self.receipts / _RECEIPTS_PER_SECOND), PAUSE_MAX)

    def lag_of(self, service: str, holder: str) -> Lag:
        """Return how a holder in ``behind`` depends on its former root."""
        return self.lags.get((service, holder), Lag.LEAF)

    def old_leaves(self, service: str) -> list[LeafBatch]:
        """Return the leaves by which a service depends on former roots, or may depend on them."""
        return [*self.behind.get(service, {}).values(), *self.unknown.get(service, {}).values()]

    def old_leaves_in_use(self, service: str) -> list[LeafBatch]:
        """Return the leaves under former roots that the programs of a service present, or may present."""
        behind = self.behind.get(service, {})
        names = (name for name in behind if self.lag_of(service, name) is Lag.LEAF)
        known = (self.loaded.get((service, name), behind[name]) for name in names)
        return [*known, *self.unknown.get(service, {}).values()]

    def deleted_under(self, root_ids: Iterable[str]) -> set[Holder]:
        """Return the accounts of the deleted holders that have leaves under these roots."""
        return {account for root_id in root_ids for account in self.deleted_accounts.get(root_id, ())}

    def note_lost_hosts(self, calls: Collection[LostCall], now: int) -> None:
        """Enter the lost hosts, after all holders. A host that is still a holder has a finding of its own."""
        holders = {holding.holder.host_id for holding in self.holdings} - {""} if calls else set()
        self.lost_hosts = [call for call in calls if call.host_id not in holders]
        self.presence_lasts = min(self.presence_lasts, lasts(self.lost_hosts, now))

    def after_restore(self, root_ids: Iterable[str]) -> list[notes.Note]:
        """Warn of the holders from after a restored backup, whom the withdrawal of these roots cuts off."""
        if self.lost_hosts:
            return [warning_of(self.lost_hosts)]
        return [AFTER_RESTORE] if self.restored.intersection(root_ids) else []

    def doubt(self, root_ids: Collection[str] = ()) -> str:
        """Return why further holders may depend on these former roots, by default on any; empty if all are known."""
        return self._with_pods(self.reasons(root_ids))

    def next_doubt(self) -> str:
        """Return the same for all roots after a further rotation."""
        return self._with_pods([*dict.fromkeys([*self.reasons(), *self.under_active.reasons()])])

    def _with_pods(self, reasons: list[str]) -> str:
        if reasons and self.pod_renewal:
            minutes = ceil(self.pod_renewal / 60)
            reasons.append(f"restart all pods from before the rotation, or wait until {minutes} min after it")
            reasons += [named_signers(self.pod_signers)] if self.pod_signers else []
        return "; ".join(reasons)


class TakeCensus(Protocol):
    """Counts the holders, as ``node.receipts`` does."""

    async def __call__(self, state: CAState, *, always: bool = False) -> Census:
        """Return the census; without a former root, it is empty unless ``always`` is given."""
        ...
