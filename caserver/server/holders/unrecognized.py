"""Finds the holder of an agent that calls without a valid token, as with a wrong clock.

Everybody may read the roots, and must not fill the table of contacts. So only an agent with a known name leaves a record.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from math import inf
from operator import attrgetter

from caserver.common.environment import Clock
from caserver.pki.effect_report import ANNOUNCED, TRANSIENT
from caserver.server.holders.attendance import AttendanceTable
from caserver.server.holders.identity import read_holder, read_ledger_name
from caserver.server.holders.reported import GRACE
from caserver.server.replication.log import Log
from caserver.server.state.machine.expiry import unexpired
from caserver.server.state.stored.model import HeldBatch


class KnownAgents:
    """The agents in the ledger and in the contacts. It reads them only when asked, and at most once in each ``GRACE``."""

    def __init__(self, log: Log, contacts: AttendanceTable, clock: Clock) -> None:
        self._log = log
        self._contacts = contacts
        self._clock = clock
        self._read_at = -inf
        self._by_place: dict[tuple[str, str], str] = {}  # the latest holder, by reporter and ``Holder.place``
        self._by_name: dict[str, str] = {}  # the same by reporter; empty if it has had several owners

    def holder(self, reporter: str, places: Iterable[str]) -> str:
        """Return the holder that a reporter has last been; empty if that is unknown.

        Machines from one image may share a reporter. Then only the place tells a deleted host from one that is off.
        """
        if self._clock.monotonic() >= self._read_at + GRACE:
            self._read()
        at_places = (self._by_place.get((reporter, place)) for place in places if place)
        return next(filter(None, at_places), self._by_name.get(reporter, ""))

    def _read(self) -> None:
        self._read_at, self._by_place, self._by_name = self._clock.monotonic(), {}, {}
        for text, reporter in self._agents():
            if reporter != TRANSIENT and ANNOUNCED.fullmatch(reporter):
                holder, former = read_holder(text), self._by_name.get(reporter, text)
                self._by_place[reporter, holder.place] = text
                self._by_name[reporter] = text if read_holder(former).owner == holder.owner else ""

    def _agents(self) -> Iterator[tuple[str, str]]:
        """Yield holder and reporter, the latest last. A new cluster from a backup has only the ledger."""
        batches = unexpired(self._log.state.ledger, now=0)  # all of them, because the clock may be wrong
        held = sorted((batch for batch in batches if isinstance(batch, HeldBatch)), key=attrgetter("index"))
        latest_first = dict.fromkeys(name for batch in reversed(held) for name in batch.holders)
        yield from map(read_ledger_name, reversed(latest_first))
        for record in sorted(self._contacts, key=attrgetter("began_at")):
            yield record.holder, record.reporter
