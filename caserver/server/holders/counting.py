"""Takes a census: joins receipts, ledger, reports and contacts. Pure functions.

Receipts say who got a leaf, and from level 4 on the ledger names the sender of each CSR, too. A leaf with neither has an unknown
holder. An agent that has announced reports moves only by them, so a stand-in replaces a report that the servers have lost.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from functools import cache, cached_property
from math import inf
from operator import attrgetter

from msgspec.structs import replace

from caserver.common.long_work import Steps
from caserver.common.text.quoting import first_few
from caserver.common.text.times import format_time
from caserver.pki.effect_report import TRANSIENT, tag_of_id
from caserver.server.holders import lost_hosts
from caserver.server.holders.announcements import announced_reports
from caserver.server.holders.census import AT_ONCE, Census, Lag
from caserver.server.holders.contacts import LINGER, ContactRecord
from caserver.server.holders.deleted import DeletedCallers, has_left, lacks_service
from caserver.server.holders.doubts import Doubts
from caserver.server.holders.heirs import heirs
from caserver.server.holders.holding import Holding
from caserver.server.holders.identity import CACHED_LEAF, UNKNOWN, Holder, Kind, read_holder, read_ledger_name
from caserver.server.holders.pod_table import MaySign
from caserver.server.holders.pods import PodReceipt
from caserver.server.holders.presence import Presence
from caserver.server.holders.processes import Processes
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.reported import Goal, KnownRoots, LostReport, Note, Reported, note_of, secret_of
from caserver.server.state.machine.ledger import hour_is_over
from caserver.server.state.stored.level_numbers import HOLDERS_LEVEL
from caserver.server.state.stored.model import HOUR, TAKEN_OVER, CAState, HeldBatch, LeafBatch
from caserver.server.state.views.contacts import are_told_apart, is_shared, successors
from caserver.server.state.views.hosts import host_title

_NAMED_MAX = 3  # hosts in a reason

_Key = tuple[str, Holder]  # with the service first
_Unrecorded = dict[tuple[str, str], list[LeafBatch]]  # by service and root


def count_holders(
    census: Census,
    state: CAState,
    receipts: Iterable[Receipt],
    reports: Iterable[Reported] = (),
    *,
    heard: Collection[str],
    restored_at: int,
    now: int,
    complete: Collection[str] = (),
    contacts: Collection[ContactRecord] = (),
    may_sign: MaySign = lambda _token, _service: True,
) -> Steps[None]:
    """Fill a census that has only the facts of pods and of this server.

    ``heard`` are the processes whose receipts are all there. The latest restore was not after ``restored_at``.
    ``complete`` are roots whose leaves are known to have had receipts; they need no comparison with the ledger.
    """
    calls = lost_hosts.latest_calls(contacts) if state.restored_index else []
    count = _Count(census, state, now, lost_hosts.rejoined(state, calls), may_sign)
    yield from count.read_receipts(receipts, heard)
    yield from count.read_ledger(complete)
    yield from count.read_stranded()
    yield from count.read_contacts(contacts)
    count.note_restore(restored_at)
    is_exact = not (census.restored or census.unlisted) and all(root.id in complete for root in state.roots)
    yield from count.read_reports(reports, is_exact=is_exact)
    yield from count.sort()
    count.note_clones()
    count.note_nameless()
    count.note_missing_hosts()
    count.note_presence()
    census.note_lost_hosts(lost_hosts.still_calling(state, calls, now), now)


class _Count:
    """The work on one census."""

    def __init__(self, census: Census, state: CAState, now: int, rejoined: dict[str, str], may_sign: MaySign) -> None:
        self._census, self._state, self._now = census, state, now
        self._active: str = state.active_root.id if state.active_root else ""
        self._listed = {root.id for root in state.roots}
        self._roots = KnownRoots(state)
        self._renamed = successors(state.acl) | rejoined
        self._processes = Processes(
            state, census.coverage, self._renamed, now, census.records_began_at, may_sign=may_sign
        )
        self._remembered = set[tuple[_Key, int]]()  # with the index of each leaf under a root that has left
        self._holders: dict[str, Holder] = {}  # results of ``_merged``
        self._accounted = Counter[tuple[int, str]]()  # leaves with complete receipts, by batch and service
        self._latest = dict[_Key, Receipt]()
        self._got_old = dict[_Key, Receipt]()  # the same under former roots
        self._ordered = list[Receipt]()  # all held leaves that are not from a cache
        self._arrived = dict[_Key, float]()  # first receipt under the active root
        self._recorded = dict[_Key, Receipt]()  # the latest leaf that only the ledger knows
        self._recorded_old = dict[_Key, Receipt]()  # the same under former roots
        self._cached: _Unrecorded = defaultdict(list)  # leaves of a cache whose readers are unknown
        self._nameless: _Unrecorded = defaultdict(list)  # leaves for which the ledger names nobody
        self._of_clones = defaultdict[str, list[Receipt]](list)  # by the ID of a host whose key is shared
        self._withdrawn = dict[tuple[_Key, str], str]()  # a root that an agent has beside that of its leaf
        self._stranded = dict[_Key, Receipt]()  # of holders that do not report
        self._announced = dict[tuple[_Key, str], Receipt]()  # the same for each agent, by the name of its reporter
        self._first_orders = dict[tuple[_Key, str], float]()  # the time of the earliest of those
        self._transient = set[_Key]()  # have such a leaf, which ends with its process
        self._unannounced = Counter[_Key]()  # index of the latest order without a reporter
        self._reports = defaultdict[_Key, list[Reported]](list)

    def read_receipts(self, receipts: Iterable[Receipt], heard: Collection[str]) -> Iterator[None]:
        """Find the last leaf that each holder got."""
        latest, active = self._latest, self._active
        for done, each in enumerate(receipts, 1):
            key = self._key(each)
            if not each.cache or (not each.holder and each.cache in heard):
                self._accounted[each.index, each.service] += 1
            if each.root_id not in self._listed:
                self._remembered.add((key, each.index))
            is_over = each.not_after <= self._now and each.root_id != active  # an earlier leaf may live longer
            if each.is_held and not (is_over or isinstance(each, PodReceipt)) and each.at >= latest.get(key, each).at:
                latest[key] = each
            if each.is_held and not is_over and each.root_id != active:
                self._got_old[key] = max(each, self._got_old.get(key, each), key=attrgetter("at"))
            if each.is_held and not each.cache:
                self._ordered.append(each)
            if each.is_held and each.root_id == active:
                self._arrived[key] = min(each.first_at, self._arrived.get(key, each.first_at))
            if done % AT_ONCE == 0:
                yield
        # A pod is behind as long as one of its leaves is.
        pods = sorted(self._census.pods, key=lambda each: each.root_id != active)
        latest |= {(pod.service, read_holder(pod.holder)): pod for pod in pods}

    def read_ledger(self, complete: Collection[str]) -> Iterator[None]:
        """Find the leaves that lack receipts, or are missing in the ledger."""
        state, now = self._state, self._now
        missing = {root.id: Counter(dict(root.live_by_hour)) for root in state.roots if root.id not in complete}
        batches = (batch for within in state.ledger.hours.values() for batch in within.batches.values())
        for done, batch in enumerate(batches if missing else (), 1):
            if isinstance(batch, HeldBatch):
                self._note_unannounced(batch)
            if batch.root_id in missing:
                missing[batch.root_id][batch.not_after // HOUR] -= len(batch.services)
                self._accounted.subtract((batch.index, service) for service in batch.services)
                for place, service in enumerate(batch.services if batch.not_after > now else ()):
                    if self._accounted[batch.index, service] < 0:
                        self._without_receipt(batch, place)
            if done % AT_ONCE == 0:
                yield
        for root_id, hours in missing.items():
            if not all(hour_is_over(hour, now) for hour in +hours):
                self._doubts(root_id).unlisted[root_id] = "the ledger is full and has dropped leaves"

    def read_stranded(self) -> Iterator[None]:
        """Add the holders that a withdrawal has left behind, unless the servers still have their receipts."""
        for done, kept in enumerate(self._state.stranded or (), 1):
            holder, reporter = read_ledger_name(kept.holder)
            at = kept.seen_at
            leaf = Receipt(kept.service, 0, kept.root_id, kept.index, at, kept.not_after, holder, "", at, at)
            key = kept.service, self._merged(holder)
            is_known = kept.root_id in self._listed or (key, kept.index) in self._remembered
            if kept.not_after > self._now and not is_known:
                self._note_stranded(key, leaf, reporter)
            if done % AT_ONCE == 0:
                yield

    def _note_stranded(self, key: _Key, leaf: Receipt, reporter: str) -> None:
        if not reporter:
            self._stranded[key] = leaf
        elif (key, reporter) not in self._announced:
            self._note_recorded(key, leaf, reporter)
        else:  # a later leaf does not prove that it has dropped the root
            self._withdrawn[key, reporter] = tag_of_id(leaf.root_id)

    def read_contacts(self, contacts: Iterable[ContactRecord]) -> Iterator[None]:
        """Find out which processes are connected."""
        for done, record in enumerate(contacts, 1):
            self._processes.add(record)
            if done % AT_ONCE == 0:
                yield

    def _doubts(self, root_id: str) -> Doubts:
        return self._census.under_active if root_id == self._active else self._census

    def _note_unannounced(self, batch: HeldBatch) -> None:
        for service, (holder, reporter) in zip(batch.services, map(read_ledger_name, batch.holders), strict=False):
            if holder and not reporter:
                key = service, self._merged(holder)
                self._unannounced[key] = max(batch.index, self._unannounced[key])

    def _without_receipt(self, batch: LeafBatch, place: int) -> None:
        service = batch.services[place]
        name = batch.holders[place] if isinstance(batch, HeldBatch) else ""
        holder, reporter = read_ledger_name(name)
        if not holder:
            self._census.has_gaps = True
            (self._cached if name == CACHED_LEAF else self._nameless)[service, batch.root_id].append(batch)
            return
        times, at = (batch.not_before, batch.not_after), batch.issued_at
        leaf = Receipt(service, batch.serials[place] or 0, batch.root_id, batch.index, *times, holder, "", at, at)
        key = self._key(leaf)
        if reporter == TRANSIENT:
            self._transient.add(key)
        else:
            self._note_recorded(key, leaf, reporter)
            self._processes.add_order(service, holder, reporter, at)

    def _note_recorded(self, key: _Key, leaf: Receipt, reporter: str) -> None:
        for found in (self._recorded, *([self._recorded_old] if leaf.root_id != self._active else [])):
            found[key] = max(leaf, found.get(key, leaf), key=attrgetter("index"))
        if reporter:
            self._announced[key, reporter] = max(
                leaf, self._announced.get((key, reporter), leaf), key=attrgetter("index")
            )
            self._first_orders[key, reporter] = min(leaf.at, self._first_orders.get((key, reporter), inf))

    def note_nameless(self) -> None:
        """Note the leaves without a known holder, unless an operator has dismissed their holders since.

        Readers of a cache that keep a query open get a new receipt, so the others count as one holder that is offline. Any
        other such leaf may belong to a pod, which follows no change. Nothing but a dismissal gets past that leaf.
        """
        behind = set[str]()
        for (service, root_id), holding in self._unknown_holders(self._cached):
            if root_id != self._active or service not in behind:  # otherwise it adds only a second row
                self._note_holder(holding, self._old_leaf(holding))
                behind.add(service)
        for (service, root_id), holding in self._unknown_holders(self._nameless):
            self._census.nameless.append(holding)
            self._note_unknown(service, max(self._nameless[service, root_id], key=attrgetter("index")))

    def _unknown_holders(self, leaves: _Unrecorded) -> Iterator[tuple[tuple[str, str], Holding]]:
        """Yield one holder for each service and root, unless it is dismissed. Those under the active root come last."""
        for service, root_id in sorted(leaves, key=lambda key: key[1] == self._active):
            batches = leaves[service, root_id]
            last = max(batches, key=attrgetter("index"))
            times = last.not_before, max(batch.not_after for batch in batches)
            leaf = Receipt(service, 0, root_id, last.index, *times, UNKNOWN.text, "", last.issued_at, last.issued_at)
            if (holding := self._without_gone(self._holding((service, UNKNOWN), leaf))) is not None:
                yield (service, root_id), holding

    def _note_unknown(self, service: str, batch: LeafBatch) -> None:
        leaves = self._doubts(batch.root_id).unknown.setdefault(service, {})
        leaves[batch.root_id] = max(batch, leaves.get(batch.root_id, batch), key=attrgetter("index"))

    def note_restore(self, restored_at: int) -> None:
        """Find the roots that may have signed leaves after the restored backup.

        Running agents report these leaves, and other clients follow a rotation by themselves. Pods and the agents of Consul
        do neither. Below level 4, the ledger does not even name the holders from before the backup.
        """
        census, state = self._census, self._state
        for root in state.roots:
            if root.create_index <= state.restored_index and self._now < restored_at + root.leaf_ttl_max:
                census.restored.add(root.id)
                is_open = census.pod_renewal or root.create_index == TAKEN_OVER or state.level < HOLDERS_LEVEL
                if is_open:
                    self._doubts(root.id).unlisted[root.id] = (
                        "leaves of Consul, or from after the restored backup, are not in the ledger"
                    )

    def note_missing_hosts(self) -> None:
        """Find the hosts that ran before the restored backup, and have not called since. They may have renewed their leaves."""
        census, state = self._census, self._state
        if not (roots := census.restored - {*census.unlisted, *census.under_active.unlisted}):
            return
        known = {holding.host_id for holding in (*census.holdings, *census.gone)}
        missing = [
            f"{host_title(host)} (last contact: {format_time(host.proved_at)})"
            for host in state.acl.hosts.values()
            if host.modify_index <= state.restored_index and host.id not in known and host.is_present
            if any(each.at > each.first_at for each in host.contacts or ())  # a join alone makes no holder
        ]
        if missing:
            hosts = first_few(sorted(missing), _NAMED_MAX)
            why = f"these hosts may have leaves from after the restored backup, so start their agents or delete them: {hosts}"
            for root_id in roots:
                self._doubts(root_id).unlisted[root_id] = why

    def note_presence(self) -> None:
        """Add the hosts that are in contact without being holders, and note for how long all this holds."""
        census = self._census
        for host_id, last_seen in self._processes.seen.hosts.items():
            census.hosts.setdefault(host_id, census.coverage.checked(last_seen, self._now))
        is_passing = self._processes.is_fleeting or not census.coverage.is_whole
        census.presence_lasts = min(census.coverage.known_in or inf, LINGER if is_passing else inf)

    def read_reports(self, reports: Iterable[Reported], *, is_exact: bool) -> Iterator[None]:
        """Give each holder its reports. ``is_exact``: all leaves are known, so a caller without a leaf is no holder.

        A process whose address has changed has also reported under its former name. Only its latest report counts;
        otherwise the former name would stay behind.
        """
        with_leaves = self._accounts_with_leaves() if is_exact else None
        # A refusal ends sooner than the leaf that the program may still have, and must not hide its stand-in.
        lasting = (report for report in reports if report.not_after > self._now or note_of(report) != Note.NO_LEAF)
        latest_first = sorted([*lasting, *self._stand_ins(), *self._of_failures()], key=attrgetter("at"), reverse=True)
        if with_leaves is not None:
            with_leaves |= yield from heirs(latest_first, with_leaves, self._merged)
        processes = set[tuple[str, Holder, str]]()  # whose latest report has been read
        for done, report in enumerate(latest_first, 1):
            holder = self._merged(report.holder)
            process = report.service, holder.at_any_address, report.reporter
            is_latest = process not in processes
            if not self._is_name_used_again(report, holder):
                processes.add(process)
            is_current = is_latest or self._fails_at_own_address(report, holder)
            if is_current and self._has_live_leaf(report, holder, with_leaves):
                self._reports[report.service, holder].append(self._since_first_order(report, holder))
            if done % AT_ONCE == 0:
                yield
        yield from self._read_unreported(processes)
        self._note_transients()

    def _read_unreported(self, reporters: set[tuple[str, Holder, str]]) -> Iterator[None]:
        """Add a stand-in for each agent without a first report, if it has lost contact or another report would hide it."""
        agents = self._processes.seen.agents()

        @cache  # thousands of agents may share a token
        def without_report(service: str, caller: Holder) -> set[Presence]:
            own = agents.get(caller, {})
            return {own[name] for name in own if (service, caller, name) not in reporters}

        leaves = list[Receipt]()
        for done, leaf in enumerate(self._ordered if agents else (), 1):
            key = leaf.service, self._merged(leaf.holder)
            unreported = without_report(leaf.service, key[1].at_any_address)
            is_absent = unreported != {Presence.CONNECTED} and leaf is self._latest.get(key)
            if unreported and (is_absent or key in self._reports):
                leaves.append(leaf)
            if done % AT_ONCE == 0:
                yield
        for report in sorted(announced_reports(self._state, leaves), key=attrgetter("at"), reverse=True):
            holder = self._merged(report.holder)
            process = report.service, holder.at_any_address, report.reporter
            if report.not_after > self._now and process not in reporters:
                reporters.add(process)
                # An order does not prove that it has taken over from an earlier agent.
                self._reports[report.service, holder].append(replace(report, since=0.0))

    def _accounts_with_leaves(self) -> set[_Key]:
        """Return service and account of each holder with a leaf."""
        return {(service, holder.owner) for service, holder in (*self._latest, *self._recorded)}

    def _stand_ins(self) -> Iterator[LostReport]:
        """Yield a report for each agent that only the ledger knows, so that a loss of the records hides no stopped agent."""
        for (key, reporter), leaf in self._announced.items():
            report = LostReport.of(leaf, reporter)
            if withdrawn := self._withdrawn.get((key, reporter)):
                report = replace(report, roots=(*report.roots, withdrawn))
            has_later_order = leaf.index < self._unannounced[key]  # by a client that does not report
            if not (has_later_order and report.yields_to_order(self._now)):
                yield report

    def _of_failures(self) -> Iterator[LostReport]:
        """Yield a report for each failed agent of a known holder, in case that nothing else names this agent."""
        for failure in self._state.failures.values() if self._state.failures else ():
            key = failure.service, self._merged(failure.holder)
            if failure.has_leaf and (leaf := self._recorded.get(key)):
                ends = min(leaf.not_after, failure.not_after)
                own = replace(leaf, holder=failure.holder, not_after=ends, index=0, at=min(leaf.at, failure.at))
                report = LostReport.of(own, failure.reporter)
                # An order from before the loss of the records has not ended the failure, so the agent was still running then.
                if not (self._unannounced[key] >= self._census.remembered_from and report.yields_to_order(self._now)):
                    yield report

    def _is_name_used_again(self, report: Reported, holder: Holder) -> bool:
        """Return whether a report ends a name under which a later leaf was ordered. It must not hide that order."""
        order = self._announced.get(((report.service, holder), report.reporter))
        return report.is_void and order is not None and order.at > report.seen_at

    def _fails_at_own_address(self, report: Reported, holder: Holder) -> bool:
        """Return whether a holder with an address or a name reports a present obstacle. No later report hides that."""
        return bool(report.obstacle_at(self._now)) and holder != holder.owner

    def _has_live_leaf(self, report: Reported, holder: Holder, with_leaves: Collection[_Key] | None) -> bool:
        """Return whether the sender of a report still holds a leaf. ``with_leaves`` is None unless all leaves are known."""
        if report.is_void or report.not_after <= self._now:
            return False
        if with_leaves is None or holder.keeps_secrets:  # a Secret keeps its leaf when its signer gets another token
            return True
        is_unrecorded = note_of(report) == Note.NO_LEAF or self._roots.has_lost(report.path[:1])
        return is_unrecorded or (report.service, holder.owner) in with_leaves

    def _since_first_order(self, report: Reported, holder: Holder) -> Reported:
        """Date a reporter back to its first order, so that it does not pass for the successor of an agent that ran beside it."""
        ordered_at = self._first_orders.get(((report.service, holder), report.reporter), inf)
        return replace(report, since=ordered_at) if ordered_at < report.since else report

    def _note_transients(self) -> None:
        """Note the transient processes that only the ledger knows. Only their next report tells whether they still run."""
        census = self._census
        census.has_gaps |= any(key not in self._reports and key not in self._latest for key in self._transient)
        census.has_transients = bool(self._transient)

    def sort(self) -> Iterator[None]:
        """Enter each holder as moved, behind, gone or deleted."""
        deleted = DeletedCallers(self._state)
        for done, key in enumerate(self._latest | self._recorded | self._reports | self._stranded, 1):
            for holding in self._holdings(key):
                is_deleted = deleted.has(holding.holder, holding.leaf.index) and not self._awaits_signer(holding)
                if is_deleted or (not holding.reports and lacks_service(self._state, *key)):
                    self._note_deleted(holding, self._old_leaf(holding))
                elif (present := self._without_gone(holding)) is not None:
                    self._note_holder(present, self._old_leaf(present))
            if done % AT_ONCE == 0:
                yield

    def _awaits_signer(self, holding: Holding) -> bool:
        """Return whether its signer has neither reported nor dropped a Secret with a later token.

        Its pods outlast the token of their signer. If that ended the holder, a revocation of the token would cut all of them off.
        """
        reports = holding.reports if holding.holder.keeps_secrets else ()
        return any(
            self._last_of_signers[report.service, report.reporter] <= report.at and not self._is_unlisted(report)
            for report in reports
        )

    def _is_unlisted(self, report: Reported) -> bool:
        listing = self._lists_of_signers.get(report.reporter)
        return listing is not None and listing.listed_at > report.at and report.service not in listing.services

    @cached_property
    def _lists_of_signers(self) -> dict[str, ContactRecord]:
        """The latest list of services of each signer, with any token."""
        lists = sorted(self._processes.seen.lists.items(), key=lambda item: item[1].listed_at)
        return {reporter: listing for (caller, reporter), listing in lists if caller.keeps_secrets}

    @cached_property
    def _last_of_signers(self) -> dict[tuple[str, str], float]:
        """The time of the latest report on a Secret, by service and reporter."""
        found = (report for (_, holder), own in self._reports.items() if holder.keeps_secrets for report in own)
        return {(report.service, report.reporter): report.at for report in sorted(found, key=attrgetter("at"))}

    def _without_gone(self, holding: Holding) -> Holding | None:
        """Count the processes that are gone, and return the holder without them; None if no process is left."""
        hosts = self._census.hosts
        if holding.host_id and has_left(self._state, holding.holder.text):
            self._census.gone.append(holding)
            return None
        for process in holding.serving if holding.host_id else ():
            hosts[holding.host_id] = process.last_seen.joined(hosts.get(holding.host_id))
        left = tuple(process for process in holding.processes if process.last_seen.presence is not Presence.GONE)
        if len(left) == len(holding.processes):
            return holding
        self._census.gone.append(holding)
        reports = tuple(process.report for process in left if process.report)
        return replace(holding, processes=left, reports=reports) if left else None

    def _note_deleted(self, holding: Holding, old: LeafBatch | None) -> None:
        if old is not None:
            self._census.deleted.setdefault(holding.service, {})[holding.name] = old
        if old is not None or holding.reports or holding.leaf.not_after > self._now:
            root_id = holding.leaf.root_id if old is None else old.root_id
            self._census.deleted_accounts.setdefault(root_id, set()).add(holding.holder.owner)

    def _note_holder(self, holding: Holding, old: LeafBatch | None) -> None:
        census, key, leaf = self._census, (holding.service, holding.holder), holding.leaf
        if holding.reports or leaf.not_after > self._now:
            census.holdings.append(holding)
            census.lost += (report for report in holding.running if isinstance(report, LostReport))
        if old is not None:
            census.behind.setdefault(holding.service, {})[holding.name] = old
            if census.lags.get(name := (holding.service, holding.name)) is not Lag.LEAF:  # two may share a name
                census.lags[name] = self._lag(holding)
            former = self._got_old.get(key) or self._recorded_old.get(key)
            if former and former.root_id == old.root_id != leaf.root_id:
                census.loaded[name] = former.batch
        elif holding.reports or holding.has_receipt:
            at = max([int(self._arrived.get(key, leaf.first_at)), *(each.moved_at for each in holding.reports)])
            census.moved_at[holding.service] = max(at, census.moved_at.get(holding.service, 0))
        elif (former := self._recorded_old.get(key)) is not None:  # it has asked for a new leaf, and may not have it
            self._note_unknown(holding.service, former.batch)

    def _holdings(self, key: _Key) -> Iterator[Holding]:
        """Yield the holder of a key. A program that reads the cache of a server counts apart from one that reports."""
        reports = tuple(self._reports.get(key, ()))
        got = self._latest.get(key)
        stranded = self._stranded.get(key)
        if stranded is not None and not self._has_fetched_since(key, stranded):
            yield self._holding(key, stranded)
        if not (got or reports or key in self._recorded):
            return
        leaf = got or self._recorded.get(key) or self._roots.claimed_leaf(reports)
        if got is not None and (old := self._recorded_old.get(key)) is not None and old.index > got.index:
            leaf = old
        has_receipt = leaf is got
        if key in self._recorded and not has_receipt:
            self._census.recorded.append(leaf)
            # A later leaf would have a receipt if it had been sent.
            has_receipt = self._unannounced[key] == leaf.index < self._census.remembered_from
        if reports and leaf.cache:
            yield self._holding(key, leaf)
        yield self._holding(key, leaf, reports, has_receipt=has_receipt)

    def _has_fetched_since(self, key: _Key, leaf: Receipt) -> bool:
        """Return whether a holder has got a later leaf, in place of one that it has never reported on."""
        later = self._latest.get(key) or self._recorded.get(key)
        return later is not None and later.index > leaf.index

    def _holding(
        self, key: _Key, leaf: Receipt, reports: tuple[Reported, ...] = (), *, has_receipt: bool = True
    ) -> Holding:
        service, holder = key
        host = self._state.acl.host(holder.host_id) if holder.host_id else None
        name = (replace(holder, account=host_title(host)) if host else holder).text
        if secret := next(filter(None, map(secret_of, reports)), None):
            name = holder.title_of_secret(secret.name)
        finder = self._processes
        return Holding(
            service=service,
            holder=holder,
            name=leaf.pod.title if isinstance(leaf, PodReceipt) else name,
            leaf=leaf,
            reports=reports,
            has_receipt=has_receipt,
            last_contact=min(
                self._now, max(int(leaf.at), host.proved_at if host else 0, *(report.seen_at for report in reports))
            ),
            host_id=host.id if host else "",
            processes=tuple(finder.of_reports(holder, leaf, reports))
            if reports
            else (finder.of_receipt(holder, leaf),),
            is_ephemeral=host is not None and host.is_ephemeral,
        )

    @cached_property
    def _goal(self) -> Goal:
        return Goal.of_rotation(self._state)

    def _lag(self, holding: Holding) -> Lag:
        """Return how a holder that is behind depends on a former root."""
        reports = [report for report in holding.running if self._goal.lacking(report)]
        if not reports or not all(map(self._goal.has_leaf, reports)):
            return Lag.LEAF
        return Lag.ROOTS if any(report.roots for report in reports) else Lag.UNKNOWN_ROOTS

    def _old_leaf(self, holding: Holding) -> LeafBatch | None:
        """Return the leaf by which a holder depends on a former root; None if it has moved."""
        leaf = holding.leaf
        if not holding.reports:
            return None if leaf.root_id == self._active else leaf.batch
        report = next(filter(self._goal.lacking, holding.running), None)
        if report is None:
            return None
        former = [root.id for root in sorted(self._state.roots, key=lambda root: -root.epoch) if not root.active]
        named = (each for each in former if tag_of_id(each) in (*report.path[:1], *report.roots))
        root_id = leaf.root_id if leaf.root_id != self._active else next(named, former[0] if former else "")
        return replace(leaf, root_id=root_id).batch if root_id else None

    def _key(self, leaf: Receipt) -> _Key:
        """Return service and holder of a leaf."""
        holder = self._merged(leaf.holder)
        if holder.host_id and holder.address and leaf.root_id in self._listed and leaf.not_after > self._now:
            self._of_clones[holder.host_id].append(leaf)
        return leaf.service, holder

    def note_clones(self) -> None:
        """Doubt the leaves of a host whose machines have neither an address nor a reporter of their own.

        One of them could confirm a change for the others.
        """
        places = defaultdict[str, set[str]](set)
        for (_, holder), reports in self._reports.items() if self._of_clones else ():
            places[holder.host_id].update(report.place for report in reports if not report.is_transient)
        for host_id, leaves in self._of_clones.items():
            if (host := self._state.acl.host(host_id)) and not are_told_apart(host, len(places[host_id])):
                for leaf in leaves:
                    self._note_unknown(leaf.service, leaf.batch)
                    self._doubts(leaf.root_id).clones[leaf.service, leaf.root_id] = host_title(host)

    def _merged(self, text: str) -> Holder:
        """Return the holder of a caller. A host may change its address, so that counts only if its key is shared."""
        if (known := self._holders.get(text)) is not None:
            return known
        holder = read_holder(text)
        if holder.host_id and not ((host := self._state.acl.host(holder.host_id)) and is_shared(host)):
            holder = Holder(Kind.HOST, self._renamed.get(holder.host_id, holder.host_id))
        self._holders[text] = holder
        return holder
