"""Chooses the processes that a skip or a dismissal names, and the leaves that outlast a withdrawal. Pure functions."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping

from msgspec import Struct

from caserver.pki.effect_report import tag_of_id
from caserver.server.holders.census import Census
from caserver.server.holders.contacts import ContactRecord, reader_of
from caserver.server.holders.holding import Holding, Process, process_id
from caserver.server.holders.identity import UNKNOWN, Holder, ledger_name, read_holder
from caserver.server.holders.pods import PodReceipt
from caserver.server.holders.presence import Coverage, LastSeen, Presence
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.reported import Reported
from caserver.server.state.machine.revocation import is_unfinished, job_of
from caserver.server.state.stored.holders import EXEMPTED_MAX, Dismissal, Exemption, StrandedLeaf
from caserver.server.state.stored.model import CAState


def out_of_contact(holdings: Iterable[Holding]) -> Iterator[tuple[Holding, Process]]:
    """Yield the processes that are not known to be connected. Pods are never among them."""
    return ((holding, process) for holding in holdings for process in holding.processes if process.id)


def exemption_of(processes: Collection[Process], now: float) -> Exemption:
    """Name these processes as of now. If they are too many for one command, those that are surely away come first."""
    ids = dict.fromkeys(process.id for process in sorted(processes, key=lambda process: not process.is_away))
    return Exemption(tuple(ids)[:EXEMPTED_MAX], max([now, *(process.last_seen.called_at for process in processes)]))


def to_skip(state: CAState, census: Census, now: float) -> Exemption:
    """Return the processes for ``-skip-away``.

    It includes those whose presence is unknown. Their skip counts only once they are known to be away, and only if they have
    not called in between. So they were away all the time.
    """
    found = (process for holding, process in out_of_contact(census.holdings) if holding.may_be_skipped)
    return exemption_of([process for process in found if not (process.last_failure or is_skipped(state, process))], now)


def is_skipped(state: CAState, process: Process) -> bool:
    """Return whether the latest revocation goes on without a process."""
    job = state.revocation and state.revocation.job
    if not (job and process.is_away) or process.last_failure:
        return False
    skipped_at = job.skipped.get(process.id)
    return skipped_at is not None and process.last_seen.called_at <= skipped_at


def exemptions_of(state: CAState) -> tuple[Mapping[str, Dismissal], Mapping[str, float]]:
    """Return the dismissals, and the skips of an unfinished revocation."""
    job = job_of(state)
    return state.dismissed or {}, job.skipped if job and is_unfinished(state) else {}


def _exempted(census: Census, names: Collection[str]) -> Iterator[tuple[Holding, Process, str]]:
    """Yield the processes with these IDs, also connected ones."""
    for holding in (*census.holdings, *census.gone):
        for process in holding.processes:
            reporter = process.report.reporter if process.report else reader_of(holding.service)
            name = process.id or process_id(holding.holder, reporter)
            if name in names:
                yield holding, process, name


def exemption_times(state: CAState) -> dict[str, float]:
    """Return the time of the latest skip or dismissal of each process."""
    dismissed, skipped = exemptions_of(state)
    return {**skipped, **{name: max(dismissal.at, skipped.get(name, 0)) for name, dismissal in dismissed.items()}}


def _outdated(times: Mapping[str, float], found: Collection[tuple[str, LastSeen]], coverage: Coverage) -> Exemption:
    """Return the skips and dismissals that no longer count: their processes have called since, perhaps at another address.

    Only the records have that call, so a new cluster from a backup would revive them.
    """
    ended = {name for name, seen in found if seen.presence is Presence.CONNECTED or seen.called_at > times[name]}
    if coverage.is_whole:  # otherwise another server may know the missing processes
        ended |= times.keys() - {name for name, _ in found}
    return Exemption(tuple(sorted(ended))[:EXEMPTED_MAX], max((times[name] for name in ended), default=0.0))


class Exempted(Struct, frozen=True):
    """The names under which skipped and dismissed processes would call. Other calls need no census."""

    ids: frozenset[str] = frozenset()  # also of processes that an incomplete census lacks
    holders: frozenset[Holder] = frozenset()
    agents: frozenset[tuple[Holder, str]] = frozenset()  # with their reporters; they may return at another address
    outdated: Exemption = Exemption()  # those that have called already

    @classmethod
    def of(cls, state: CAState, census: Census) -> Exempted:
        """Find the names in a census."""
        times = exemption_times(state)
        found = [*_exempted(census, times)]
        return cls(
            ids=frozenset(times),
            holders=frozenset(holding.holder for holding, _, _ in found),
            agents=frozenset(
                (holding.holder.at_any_address, process.report.reporter)
                for holding, process, _ in found
                if process.report
            ),
            outdated=_outdated(times, [(name, process.last_seen) for _, process, name in found], census.coverage),
        )

    def may_have_sent(self, records: Iterable[Receipt | Reported | ContactRecord]) -> bool:
        """Return whether one of these records may show a call of such a process."""
        callers = {
            (record.holder, reader_of(record.service) if isinstance(record, Receipt) else record.reporter)
            for record in records
        }
        return any(self._may_be(read_holder(holder), reporter) for holder, reporter in callers)

    def _may_be(self, caller: Holder, reporter: str) -> bool:
        return any(
            holder in self.holders or (holder, reporter) in self.agents or process_id(holder, reporter) in self.ids
            for holder in {caller, caller.at_any_address}
        )


def _kept_roots(process: Process) -> tuple[str, ...]:
    """Return the root of the leaf in effect. A process that does not follow a withdrawal at once keeps all its roots."""
    if (report := process.report) is None:
        return ()
    is_stuck = process.id or report.obstacle or not report.path
    return (*report.path[:1], *report.roots) if is_stuck else report.path[:1]


def stranded_by(census: Census, root_ids: Collection[str]) -> Iterator[StrandedLeaf]:
    """Yield a leaf for each process that the ledger may no longer know after the withdrawal of these roots.

    Without them, a loss of the records would hide a holder that still accepts the thief.
    """
    going = {tag_of_id(root_id): root_id for root_id in root_ids}
    may_return = (holding for holding in census.gone if holding.holder != UNKNOWN)
    for holding in (*census.holdings, *may_return):
        leaf = holding.leaf
        for process in () if isinstance(leaf, PodReceipt) else holding.processes:
            report = process.report
            tags = [*_kept_roots(process), tag_of_id(leaf.root_id)]
            if root_id := next((going[tag] for tag in tags if tag in going), None):
                name = ledger_name(report.holder, report.reporter) if report else leaf.holder
                seen_at = int(process.last_seen.called_at)
                yield StrandedLeaf(holding.service, name, root_id, leaf.index, seen_at, (report or leaf).not_after)
    for service, leaves in census.unknown.items():
        for batch in (batch for root_id, batch in leaves.items() if root_id in root_ids):
            yield StrandedLeaf(service, UNKNOWN.text, batch.root_id, batch.index, batch.issued_at, batch.not_after)
