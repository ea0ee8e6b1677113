"""The reports of holders that a server knows. ``node.receipts`` numbers them with the receipts, and passes them on."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from math import inf
from operator import attrgetter, itemgetter

from caserver.common.environment import Clock
from caserver.errors import RateLimited
from caserver.server.holders.identity import Holder, read_holder
from caserver.server.holders.receipt_eviction import above_share
from caserver.server.holders.reported import Reported, note_of

REPORTS_MAX = 200_000  # then a quarter is evicted
ACCOUNT_MAX, REPORTERS_MAX = 20_000, 64  # reports that stay of one account, and of one holder on one service
RATE, BURST = 200.0, 2000  # services in the reports of one account: in a second, and at once
_SWEEP_MIN = 1000  # entries

Numbered = tuple[int, Reported]


class ReportTable:
    """The latest report of each process on each of its services."""

    def __init__(self, clock: Clock, most: int = REPORTS_MAX) -> None:
        self._clock, self._most = clock, most
        self._known: dict[tuple[str, str], dict[str, Numbered]] = {}  # by holder and service, then by reporter
        self._order: list[Numbered] = []  # by number; some are replaced
        self._sweep_above = min(_SWEEP_MIN, most)
        self._ahead: dict[
            Holder, float
        ] = {}  # by account: monotonic time at which its reports are within the rate again
        self._forget_above = _SWEEP_MIN

    def __iter__(self) -> Iterator[Reported]:
        return (each for group in self._known.values() for _, each in group.values())

    def admit(self, holder: str, services: int) -> None:
        """Count a report, or raise RateLimited."""
        now, account = self._clock.monotonic(), read_holder(holder).owner
        end = max(now, self._ahead.get(account, now)) + max(1, services) / RATE
        if (excess := end - now - BURST / RATE) > 0:
            raise RateLimited("this caller sends too many reports; try again later", retry_after=excess)
        self._ahead[account] = end
        if len(self._ahead) > self._forget_above:
            self._ahead = {name: at for name, at in self._ahead.items() if at > now}
            self._forget_above = 2 * len(self._ahead) + _SWEEP_MIN

    def of(self, holder: str, service: str) -> list[Reported]:
        """Return the reports of all processes of a holder on a service."""
        return [each for _, each in self._known.get((holder, service), {}).values()]

    def former(self, report: Reported) -> Reported | None:
        """Return the known report of the same process on the same service."""
        known = self._entry(report)
        return known[1] if known else None

    def under_other_names(self, report: Reported) -> list[Reported]:
        """Return the reports of the same process on the same service, from before a reload changed its name."""
        known = self.of(report.holder, report.service) if report.run and not report.is_void else ()
        return [
            each for each in known if each.run == report.run and each.reporter != report.reporter and not each.is_void
        ]

    def is_newer(self, report: Reported) -> bool:
        """Return whether a report from another server replaces the known one. An older server drops the note."""
        known = self.former(report)
        return known is None or (known.at, note_of(known)) < (report.at, note_of(report))

    def add(self, report: Reported, number: int, *, expiry_max: float = inf) -> None:
        """Enter a report under a number that is higher than all before. No report after ``expiry_max`` counts as expired."""
        group = self._known.setdefault((report.holder, report.service), {})
        if len(group) >= REPORTERS_MAX and report.reporter not in group:
            del group[min((each for _, each in group.values()), key=_worth).reporter]
        group[report.reporter] = numbered = number, report
        self._order.append(numbered)
        if len(self._order) > self._sweep_above:
            self._sweep(min(expiry_max, self._clock.now().timestamp()))

    def after(self, number: int, most: int) -> list[Numbered]:
        """Return the next entries above a number. Those that are not ``is_current`` need not be sent."""
        first = bisect_right(self._order, number, key=itemgetter(0))
        return self._order[first : first + most]

    def is_current(self, number: int, report: Reported) -> bool:
        """Return whether no later report has replaced this one."""
        known = self._entry(report)
        return known is not None and known[0] == number

    def _entry(self, report: Reported) -> Numbered | None:
        return self._known.get((report.holder, report.service), {}).get(report.reporter)

    def _sweep(self, now: float) -> None:
        """Drop replaced and expired reports. In a full table, a caller that makes up reports displaces only its own."""
        kept = self._most * 3 // 4
        live = [each for each in self._order if each[1].not_after > now and self.is_current(*each)]
        if len(live) > min(kept, ACCOUNT_MAX):
            groups = defaultdict[Holder, list[Reported]](list)
            for each in sorted(map(itemgetter(1), live), key=attrgetter("at"), reverse=True):
                groups[read_holder(each.holder).owner].append(each)
            gone = {each for group in groups.values() for each in group[ACCOUNT_MAX:]}
            gone.update(above_share([group[:ACCOUNT_MAX] for group in groups.values()], kept))
            live = [each for each in live if each[1] not in gone]
        self._order, self._known = live, {}
        for numbered in live:
            self._known.setdefault((numbered[1].holder, numbered[1].service), {})[numbered[1].reporter] = numbered
        self._sweep_above = min(self._most, 2 * len(live) + _SWEEP_MIN)


def _worth(report: Reported) -> tuple[bool, bool, float]:
    """Order reports for eviction: first those whose programs have ended, last those whose programs outlast their process."""
    return not (report.is_void or (report.is_last and report.is_transient)), not report.is_transient, report.at
