"""The records of holders in the memory of one server: receipts, reports, tallies and presence.

A read must not cause a log entry, so they are not replicated. All share one sequence of numbers, by which
``node.receipts`` passes them on, and ``node.record_keeper`` stores them.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Iterable
from functools import lru_cache
from math import inf, nextafter
from operator import itemgetter
from sys import intern
from typing import Protocol

from msgspec.structs import asdict, replace

from caserver.common.environment import Clock, Entropy, epoch_seconds
from caserver.common.long_work import Steps, at_once, in_turns
from caserver.health.faults import Fault
from caserver.pki.effect_report import tag_of_id
from caserver.server.holders.census import Census
from caserver.server.holders.contacts import ContactRecord, ContactTable, OwnContacts
from caserver.server.holders.counting import count_holders
from caserver.server.holders.exemptions import exemption_times
from caserver.server.holders.lost_calls import LostCalls
from caserver.server.holders.pod_table import MaySign, PodTable
from caserver.server.holders.pods import Pod, PodReceipt, Signer, pod_holder
from caserver.server.holders.presence import Coverage
from caserver.server.holders.receipt import RELEASED, Receipt
from caserver.server.holders.receipt_eviction import evicted
from caserver.server.holders.recent_readers import RecentReaders
from caserver.server.holders.reissue import SPARE, reissued_leaves, renew_window
from caserver.server.holders.report_table import ReportTable
from caserver.server.holders.reported import Reported, due_of, end_of, takes_reports
from caserver.server.holders.tallies import Tallies, Tally
from caserver.server.holders.unrecognized import KnownAgents
from caserver.server.replication.log import Log
from caserver.server.state.stored.level_numbers import PRESENCE_LEVEL
from caserver.server.state.stored.model import HOUR, CAState, LeafBatch

RECEIPTS_MAX = 100_000  # then a quarter is evicted
# The leaves are counted again after changes of one part in so many: for a window, and for a plan.
_RECOUNT_WINDOW = 4
_RECOUNT_PLAN = 1000
_READ_EVERY, _READ_LASTS = 60, HOUR  # seconds between two notes of a reader of the bundle, and for which one counts
# Seconds between two receipts of a client that keeps reading a leaf. Each receipt causes a census.
UPDATE_AT_REST = 600.0
_TICK = 1e-6  # seconds
_SWEEP_MIN = 1000  # receipts


class _Leaf(Protocol):
    """A leaf that the leader has signed."""

    @property
    def service(self) -> str: ...

    @property
    def serial(self) -> int: ...

    @property
    def root_id(self) -> str: ...

    @property
    def index(self) -> int: ...

    @property
    def not_before(self) -> int: ...

    @property
    def not_after(self) -> int: ...


class Records(ABC):
    """The records of all servers, as far as this server knows them."""

    def __init__(self, log: Log, *, clock: Clock, entropy: Entropy, may_sign: MaySign, most: int) -> None:
        self._log = log
        self._clock = clock
        self._most = most
        self._process = entropy.bytes(8).hex()
        self._known: dict[tuple[int, str], tuple[int, Receipt]] = {}  # serial, holder -> number, receipt; by number
        self._order: list[tuple[int, Receipt]] = []  # the values of ``_known``, and some replaced ones
        self._number = 0  # of the latest receipt or report
        self._has_arrived = asyncio.Event()
        self._added = 0  # receipts and tallies so far
        self._latest = 0.0  # time of any receipt; later ones get a later time, even if the clocks of servers differ
        self._sweep_above = min(_SWEEP_MIN, most)
        self._floor = 0  # as in ``ReceiptPage``
        self._tallies = Tallies(self._process)
        self._counted: tuple[object, int, int] = (None, 0, 0)  # occasion, changes until then, result
        self._restore = (0, 0)
        self._exempted: tuple[object, float] = None, 0.0  # see ``_last_exemption``
        self._may_sign = may_sign
        self._pods = PodTable(may_sign)
        self._reports = ReportTable(clock)
        self._contacts = ContactTable()
        self.presence = OwnContacts(
            self._contacts,
            server=log.leadership.node,
            process=self._process,
            write=self._write_contact,
            next_time=self._next_time,
            clock=clock,
        )
        self.readers = RecentReaders(log, clock)
        self.agents = KnownAgents(log, self._contacts, clock)
        self.lost_calls = LostCalls(log, self._contacts, self.presence, recipients=self._recipients, clock=clock)
        self._bundle_read_at = self._offer_read_at = 0
        self._started_at = clock.monotonic()
        self._began_at = clock.now().timestamp()  # as in ``ReceiptPage``
        self._expiry_max = inf  # no record that ends later counts as expired, whatever the clock says
        self.storage_fault: Fault | None = None  # why the last write of these records has failed

    def note(self, leaf: _Leaf, holder: str = "", *, cached: bool = False) -> None:
        """Note that ``holder`` got a leaf, or nobody. ``cached``: it came from the cache; otherwise it is new."""
        known = self._known.get((leaf.serial, holder))
        if known and known[1].first_at == RELEASED:
            known = None
        if known and holder and self._needs_no_update(known[1]):
            return
        first_at = known[1].first_at if known else None
        self._write(self._receipt(leaf, holder, self._process if cached else "", first_at))
        if not cached:
            self._tally(self._tallies.count(leaf.root_id, leaf.not_after, leaf.index))

    def _needs_no_update(self, receipt: Receipt) -> bool:
        """Whether a receipt is recent, and neither another root nor a skip or dismissal can have come since."""
        if len(self._log.state.roots) > 1 or self._log.leadership.leader is None:
            return False
        return receipt.at > max(self._last_exemption(), self._clock.now().timestamp() - UPDATE_AT_REST)

    def _last_exemption(self) -> float:
        """Return the time of the latest skip or dismissal; 0 without any."""
        state, (known, at) = self._log.state, self._exempted
        if known != (decisions := (state.dismissed, state.revocation)):
            at = max(exemption_times(state).values(), default=0.0)
        self._exempted = decisions, at  # after a snapshot, only the new objects compare quickly
        return at

    def note_pod(self, leaf: _Leaf, pod: Pod, refresh_at: int, anchor: str) -> None:
        """Note that the signer of a pod got a new leaf for it."""
        facts = asdict(self._receipt(leaf, pod.holder, "", None))
        self._write(PodReceipt(**facts, pod=pod, refresh_at=refresh_at, anchor=intern(anchor)))
        self._tally(self._tallies.count(leaf.root_id, leaf.not_after, leaf.index))

    def note_signer(self, cluster: str, account: str, accessor_id: str, renewal: int) -> None:
        """Note that the signer of a cluster has called, whose pods get new leaves within so many seconds."""
        now = self._clock.now().timestamp()
        self._pods.add_signer(Signer(cluster, account, accessor_id, renewal, now), now)
        self._pass_on()

    def note_delivered(self, receipts: Iterable[PodReceipt]) -> None:
        """Note that Kubernetes has these leaves."""
        for each in receipts:
            latest = self.of_pod(each.pod.uid, each.serial)  # the pod may have been released meanwhile
            if latest is not None and not latest.delivered_at:
                self._write(replace(latest, delivered_at=epoch_seconds(self._clock), at=self._next_time()))

    def note_cached(self, leaf: _Leaf, *, is_new: bool, spare: bool) -> None:
        """Note that holders can get a leaf from the cache of this server. ``spare``: a rotation does not replace it."""
        self._write(self._receipt(leaf, "", self._process, SPARE if spare else None))
        if is_new:
            self._tally(self._tallies.count(leaf.root_id, leaf.not_after, leaf.index))

    def note_dropped(self, leaf: _Leaf) -> None:
        """Note that a leaf has left the cache."""
        self._write(self._receipt(leaf, "", "", None))

    def note_withheld(self, batch: LeafBatch | _Leaf) -> None:
        """Note that one leaf of a recorded batch was not issued, so that nobody holds it."""
        self._tally(self._tallies.count(batch.root_id, batch.not_after, batch.index))
        self._pass_on()

    @property
    def process(self) -> str:
        """The random ID of this process."""
        return self._process

    @property
    def running_for(self) -> float:
        """Seconds in which holders could report to this server."""
        return self._clock.monotonic() - self._started_at

    def admit_report(self, holder: str, services: int) -> None:
        """Count a report on so many services, or raise RateLimited."""
        self._reports.admit(holder, services)

    def note_reports(self, reports: Iterable[Reported]) -> None:
        """Note what a holder has in effect."""
        for each in reports:
            known = self._reports.former(each)
            moved_at = 0 if known is None else known.moved_at if known.issuer == each.issuer else each.seen_at
            at = self._next_time()
            since = at if known is None or known.is_void else min(at, known.since)
            not_after, due_at = end_of(each, known), due_of(each, known)
            self._add_report(replace(each, at=at, moved_at=moved_at, since=since, not_after=not_after, due_at=due_at))
            for former in self._reports.under_other_names(each):  # they would look like stopped agents
                # Its time hardly moves, so the report of a process that has taken the name since wins on every server.
                self._add_report(replace(former, is_void=True, at=nextafter(former.at, inf)))
        self._pass_on()

    def void_reports(self, holder: str, service: str, *, has_ended: bool) -> None:
        """Note that a holder has ended, or has got a leaf without reporting."""
        now, known = self._clock.now().timestamp(), self._reports.of(holder, service)
        if over := [each for each in known if not each.is_void and (has_ended or each.yields_to_order(now))]:
            self.note_reports(replace(each, is_void=True) for each in over)

    def note_bundle_read(self) -> None:
        """Note that a program has fetched the SPIFFE bundle, and so may depend on it."""
        if abs((now := epoch_seconds(self._clock)) - self._bundle_read_at) > _READ_EVERY:
            self._bundle_read_at = now
            self._pass_on()

    def note_offer_read(self) -> None:
        """Note that another caserver has fetched our roots. It may trust this cluster without being a partner here."""
        if abs((now := epoch_seconds(self._clock)) - self._offer_read_at) > _READ_EVERY:
            self._offer_read_at = now
            self._pass_on()

    def of_holder(self, holder: str) -> list[Receipt]:
        """Return the receipts of the leaves that a holder has not given up."""
        return [each for _, each in self._known.values() if each.holder == holder and each.is_held]

    def _recipients(self, serials: set[int]) -> dict[int, str]:
        """Return a holder of each of these leaves that has a receipt."""
        return {serial: holder for serial, holder in self._known if serial in serials}

    def of_pod(self, uid: str, serial: int) -> PodReceipt | None:
        """Return the receipt of one leaf."""
        _, found = self._known.get((serial, pod_holder(uid)), (0, None))
        return found if isinstance(found, PodReceipt) else None

    def of_cluster(self, cluster: str) -> list[PodReceipt]:
        """Return the leaves that the pods of a cluster use."""
        return [*self._pods.in_use(epoch_seconds(self._clock), cluster)]

    def release(self, receipts: Iterable[Receipt]) -> None:
        """Note that their holders do not use these leaves."""
        for each in receipts:
            self._write(replace(each, first_at=RELEASED, at=self._next_time()))
            self.void_reports(each.holder, each.service, has_ended=True)

    def pod_leaves(self, state: CAState) -> list[PodReceipt]:
        """Return the leaves that pods use, as plans need them."""
        return self._pods.for_plans(state.acl, epoch_seconds(self._clock))

    def reissued(self, state: CAState) -> int:
        """Return how many leaves a rotation replaces. In a large fleet, the callers of one moment share a count."""
        return self._recounted(state, _RECOUNT_PLAN)

    def counting_reissued(self, state: CAState) -> Steps[int]:
        """Like ``reissued``, but in steps."""
        receipts = [receipt for _, receipt in self._known.values()]
        servers = len(self._log.leadership.peers) + 1
        tallied = self._tallies.live(state)
        return reissued_leaves(state, receipts, tallied=tallied, servers=servers, now=epoch_seconds(self._clock))

    def window(self, state: CAState, leaves: int | None = None) -> float:
        """Return the seconds over which leaves are replaced. Cheap: while the active root stays, it may lag a little.

        ``leaves`` is a recent result of ``reissued``, which saves a count.
        """
        return renew_window(state, self._recounted(state, _RECOUNT_WINDOW, leaves))

    def _recounted(self, state: CAState, parts: int, leaves: int | None = None) -> int:
        occasion = state.active_root and state.active_root.id, state.restored_index, epoch_seconds(self._clock) // HOUR
        changes, (counted_for, counted_at, _) = self._added + state.index, self._counted
        size = len(self._known) + len(state.acl.tokens) + len(state.acl.hosts)
        if occasion != counted_for or abs(changes - counted_at) >= size // parts:
            self._counted = occasion, changes, at_once(self.counting_reissued(state)) if leaves is None else leaves
        return self._counted[2]

    @property
    def number(self) -> int:
        """The number of the latest receipt or report."""
        return self._number

    def after(self, number: int) -> list[Receipt | Reported]:
        """Return the receipts and reports with a higher number. Some may have been replaced."""
        receipts = self._order[bisect_right(self._order, number, key=itemgetter(0)) :]
        return [*(receipt for _, receipt in receipts), *self.reports_after(number)]

    def reports_after(self, number: int) -> list[Reported]:
        """Return only the reports among them."""
        return [report for _, report in self._reports.after(number, self._number)]

    def contacts_after(self, number: int) -> list[ContactRecord]:
        """Return the same for the records of contacts."""
        return [record for _, record in self._contacts.after(number, self._number)]

    async def arrival(self, number: int) -> None:
        """Wait for a record with a higher number."""
        while self._number <= number:
            self._has_arrived.clear()
            await self._has_arrived.wait()

    async def _count(self, state: CAState, coverage: Coverage) -> Census:
        """Return the holders."""
        found = Census(coverage=coverage, records_began_at=self._began_at)
        heard = coverage.heard
        self.presence.close_lapsed()
        now = epoch_seconds(self._clock)
        floor, (_, restored_at) = self._floor, self._latest_restore()
        # Up to the floor, the receipt of a cache does not prove that those of its readers are there.
        receipts = [each for _, each in self._known.values() if each.holder or each.index > floor]
        unheard = {each.root_id for each in receipts if each.cache and not (each.holder or each.cache in heard)}
        complete = self._tallies.complete_roots(state, floor, now) - unheard
        found.pods, found.pod_renewal = self.pod_leaves(state), self._pods.renewal(state.acl, now)
        found.pod_signers = self._pods.renewers(state.acl, now)
        found.is_bundle_read = abs(now - self._bundle_read_at) < _READ_LASTS
        found.is_offer_read = abs(now - self._offer_read_at) < _READ_LASTS
        found.number = self._number
        found.receipts = len(receipts)
        found.running_for, found.remembered_from = self.running_for, self._tallies.first_index()
        reports = [*self._reports] if self._takes_reports else []
        steps = count_holders(
            found,
            state,
            receipts,
            reports,
            heard=heard,
            restored_at=restored_at,
            now=now,
            complete=complete,
            may_sign=self._may_sign,
            contacts=[*self._contacts],
        )
        await in_turns(self._clock, steps)
        self.lost_calls.note_joins()  # a server of release 0.5.0 may have taken them
        if state.level < PRESENCE_LEVEL:  # from then on, the state keeps them
            self._keep_cut_off(found)
        return found

    def _receipt(self, leaf: _Leaf, holder: str, cache: str, first_at: float | None) -> Receipt:
        facts = intern(leaf.service), leaf.serial, intern(leaf.root_id), leaf.index, leaf.not_before, leaf.not_after
        at = self._next_time()
        return Receipt(*facts, intern(holder), cache, at if first_at is None else first_at, at)

    def _write(self, receipt: Receipt) -> None:
        self._add(receipt)
        self._pass_on()

    @abstractmethod
    def _pass_on(self) -> None:
        """Let the other servers know soon that there are new records."""

    def _tally(self, tally: Tally) -> None:
        if self._tallies.add(tally, self._number + 1):
            self._number, self._added = self._number + 1, self._added + 1

    def _expired_at(self) -> float:
        return min(self._clock.now().timestamp(), self._expiry_max)

    def _next_time(self) -> float:
        """A call must get a later time than any skip or dismissal, even if that has the time of a wrong clock."""
        return max(self._clock.now().timestamp(), self._latest + _TICK, self._last_exemption() + _TICK)

    def _note_arrival(self, at: float) -> None:
        self._latest = max(self._latest, at)
        self._has_arrived.set()

    def _add(self, receipt: Receipt) -> None:
        receipt = self._pods.add(receipt) if isinstance(receipt, PodReceipt) else receipt
        key = receipt.serial, receipt.holder
        self.readers.follow(receipt)
        self._number, self._added = self._number + 1, self._added + 1
        self._known.pop(key, None)
        self._known[key] = numbered = self._number, receipt
        self._order.append(numbered)
        self._note_arrival(receipt.at)
        if len(self._known) > self._sweep_above:
            self._sweep()
        elif len(self._order) > 2 * self._sweep_above:
            self._order = list(self._known.values())

    def _keep_cut_off(self, census: Census) -> None:
        """Remember the holders that only the ledger knew. A withdrawal has dropped their leaves there since the census."""
        listed = {root.id for root in self._log.state.roots}
        tags = set(map(tag_of_id, listed))
        for report in (each for each in census.lost if tags.isdisjoint(each.roots)):
            if self._reports.is_newer(report):
                self._add_report(report)
                self._pass_on()
        for leaf in (each for each in census.recorded if each.root_id not in listed):
            if (leaf.serial, leaf.holder) not in self._known:
                self._write(leaf)

    def _write_contact(self, record: ContactRecord) -> None:
        self._add_contact(record)
        self._pass_on()

    def _add_contact(self, record: ContactRecord) -> None:
        self._number += 1
        lifetime = max((root.leaf_ttl_max for root in self._log.state.roots), default=inf)
        names = {name: intern(getattr(record, name)) for name in ("holder", "server", "process")}
        shared = replace(record, services=_shared(record.services), **names)
        self._contacts.add(shared, self._number, expired_at=self._expired_at() - lifetime)
        self._note_arrival(record.at)

    def _add_report(self, report: Reported) -> None:
        self._number += 1
        self._reports.add(_with_shared_names(report), self._number, expiry_max=self._expiry_max)
        self._note_arrival(report.at)

    @property
    def _takes_reports(self) -> bool:
        return takes_reports(self._log.state, self._log.leadership)

    def _sweep(self) -> None:
        """Drop the receipts of expired leaves, and those above the limit."""
        now = self._expired_at()
        kept = self._most * 3 // 4
        for key in [key for key, (_, each) in self._known.items() if each.not_after <= now]:
            del self._known[key]
        if len(self._known) > kept:
            gone, floor = evicted((each for _, each in self._known.values()), kept, self._pods.in_use(now))
            self._floor = max(self._floor, floor)
            for each in gone:
                del self._known[each.serial, each.holder]
        self._pods.keep(lambda each: (each.serial, each.holder) in self._known)
        self._tallies.expire(int(now))
        self._order = list(self._known.values())
        self._sweep_above = min(self._most, 2 * len(self._known) + _SWEEP_MIN)

    def _latest_restore(self) -> tuple[int, int]:
        if (index := self._log.state.restored_index) > self._restore[0]:
            self._restore = index, epoch_seconds(self._clock)
        return self._restore


def _with_shared_names(report: Reported) -> Reported:
    """Return a report whose names are in memory once."""
    return replace(
        report,
        service=intern(report.service),
        holder=intern(report.holder),
        reporter=intern(report.reporter),
        run=intern(report.run),
        roots=_shared(report.roots),
        path=_shared(report.path),
    )


@lru_cache(maxsize=256)
def _shared(tags: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(map(intern, tags))
