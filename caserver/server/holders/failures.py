"""Decides which reported failures the state keeps. Pure functions.

An agent that fails and then stops cannot report again. Without these entries, a new cluster from a backup would turn it into
a holder that is merely away, and ``-skip-away`` would cut off its program.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import attrgetter

from msgspec.structs import replace

from caserver.server.holders.contacts import ContactRecord
from caserver.server.holders.holding import process_id
from caserver.server.holders.identity import Holder, read_holder
from caserver.server.holders.presence import LastSeen
from caserver.server.holders.reasons import FAILURES
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.receipt_eviction import above_share
from caserver.server.holders.reported import Note, Reported, note_of
from caserver.server.raft.ports import CLOCK_SKEW_MAX
from caserver.server.state.stored.holders import LastFailure
from caserver.server.state.stored.model import CAState

FAILURES_MAX = 10_000  # in the state; owners share the places equally


class StoredFailures:
    """Finds the stored failure of a process that is out of contact."""

    def __init__(self, state: CAState) -> None:
        self._stored: Mapping[str, LastFailure] = state.failures or {}
        self._reporters = {failure.reporter for failure in self._stored.values()}  # saves a hash for each other report
        refusals = sorted((failure for failure in self._stored.values() if not failure.has_leaf), key=attrgetter("at"))
        self._refusals = {_holding(failure): failure for failure in refusals}

    def failed_at(self, report: Reported) -> float:
        """Return the time of the stored failure of the same process and service; 0 if there is none."""
        own = self._own(report)
        return own.at if own else 0.0

    def _own(self, report: Reported) -> LastFailure | None:
        return self._stored.get(_key(report)) if report.reporter in self._reporters else None

    def after(self, last: Reported | Receipt, last_seen: LastSeen) -> str:
        """Return the obstacle that has followed the last record of a process; empty if there is none.

        An agent without a leaf may have come to serve the program of an earlier process, so its refusal counts for that one.
        """
        if not self._stored:
            return ""
        if isinstance(last, Reported) and (own := self._own(last)) and last.at < own.at:
            return own.obstacle
        refusal = self._refusals.get(_holding(last))
        return refusal.obstacle if refusal and max(last_seen.last_at, last_seen.called_at) < refusal.at else ""


def failure_changes(
    stored: Mapping[str, LastFailure],
    reports: Sequence[Reported],
    contacts: Iterable[ContactRecord],
    *,
    now: float,
    last_expiry: int,
) -> dict[str, LastFailure | None]:
    """Return the entries that new records change; None removes one. A repeated failure changes nothing.

    ``last_expiry`` is the end of all present leaves.
    """
    wanted = dict(stored.items())
    reporters = {failure.reporter for failure in wanted.values()}
    reporters.update(report.reporter for report in reports if report.obstacle)
    for report in sorted((report for report in reports if report.reporter in reporters), key=attrgetter("at")):
        key = _key(report)
        known = wanted.get(key)
        if known and report.at < known.at <= now + CLOCK_SKEW_MAX:  # a later time comes from a wrong clock
            continue
        failure = _failure_in(report, known.not_after if known and not known.has_leaf else last_expiry)
        if failure is None:
            wanted.pop(key, None)
        elif failure.not_after > now and (known is None or replace(known, at=failure.at) != failure):
            wanted[key] = failure
    for key in {*_unlisted(wanted, contacts), *_surplus(wanted)}:
        del wanted[key]
    return {key: wanted.get(key) for key in sorted({*stored, *wanted}) if wanted.get(key) != stored.get(key)}


def _key(report: Reported) -> str:
    """The key is stored, so never change it."""
    return f"{process_id(*_process(report))} {report.service}"


def _process(record: Reported | LastFailure | ContactRecord) -> tuple[Holder, str]:
    return read_holder(record.holder).at_any_address, record.reporter


def _holding(record: Reported | Receipt | LastFailure) -> tuple[str, Holder]:
    holder = read_holder(record.holder)
    return record.service, holder.owner if holder.host_id else holder


def _failure_in(report: Reported, last_expiry: int) -> LastFailure | None:
    """Return the failure of a program that may outlast its agent."""
    if report.obstacle not in FAILURES or report.is_void or report.is_transient:
        return None
    # An agent that has lost its state does not know the leaf that its program still has.
    has_leaf = note_of(report) != Note.NO_LEAF
    ends = report.not_after if has_leaf else last_expiry
    return LastFailure(
        report.service, report.holder, report.reporter, report.obstacle, report.is_last, report.at, ends, has_leaf
    )


def _unlisted(failures: Mapping[str, LastFailure], contacts: Iterable[ContactRecord]) -> Iterator[str]:
    """Yield the keys of services that their agents have dropped. A single run may share its name with such an agent."""
    lists = {_process(record): record for record in sorted(contacts, key=attrgetter("listed_at"))} if failures else {}
    for key, failure in failures.items() if lists else ():
        listing = lists.get(_process(failure))
        if listing and failure.at < listing.listed_at and not (failure.is_last or failure.service in listing.services):
            yield key


def _surplus(failures: Mapping[str, LastFailure]) -> list[str]:
    """Return the keys above the limit. The oldest entries stay, so that repeated reports do not displace each other."""
    if len(failures) <= FAILURES_MAX:
        return []
    owners = defaultdict[Holder, list[str]](list)
    for key in sorted(failures, key=lambda key: failures[key].at):
        owners[read_holder(failures[key].holder).owner].append(key)
    return above_share([*reversed(owners.values())], FAILURES_MAX)  # the last groups get the places that remain
