"""Agents that call without a valid token, as with a wrong clock. Such a call shows only a reporter and a place."""

from __future__ import annotations

from collections import defaultdict
from functools import cached_property
from math import inf

from caserver.common.environment import Clock
from caserver.pki.effect_report import TRANSIENT
from caserver.server.holders.contacts import ContactTable
from caserver.server.holders.identity import Holder, read_ledger_name
from caserver.server.holders.presence import LastSeen, Presence
from caserver.server.holders.reported import GRACE
from caserver.server.replication.log import Log
from caserver.server.state.machine.expiry import unexpired
from caserver.server.state.stored.model import HeldBatch


class KnownAgents:
    """The reporters whose calls leave a record. Everybody may read the roots, and must not fill the table of contacts."""

    def __init__(self, log: Log, contacts: ContactTable, clock: Clock) -> None:
        self._log = log
        self._contacts = contacts
        self._clock = clock
        self._read_at = -inf
        self._in_ledger = set[str]()  # a new cluster from a backup has no contacts

    def __contains__(self, reporter: str) -> bool:
        if reporter in ("", TRANSIENT):
            return False
        return reporter in self._contacts.reporters or reporter in self._read_ledger()

    def _read_ledger(self) -> set[str]:
        """Return its reporters. It may be large, so they are up to ``GRACE`` old."""
        if self._clock.monotonic() >= self._read_at + GRACE:
            batches = unexpired(self._log.state.ledger, now=0)  # all of them, because the clock may be wrong
            names = set[str]().union(*(batch.holders for batch in batches if isinstance(batch, HeldBatch)))
            self._read_at, self._in_ledger = self._clock.monotonic(), {read_ledger_name(name)[1] for name in names}
        return self._in_ledger


class CallsWithoutToken:
    """Assigns these calls to the agents of one census.

    Machines from one image may share a reporter. A call counts for each of them that is not connected, and was last at its
    place. If there is none, it counts for all, because a skip would cut off the one that calls.
    """

    def __init__(self) -> None:
        self._agents = list[tuple[Holder, str, LastSeen]]()
        self._calls = defaultdict[tuple[str, str], list[LastSeen]](list)  # by reporter and place

    def add_agent(self, holder: Holder, reporter: str, last_seen: LastSeen) -> None:
        """Enter a contact with a valid token."""
        self._agents.append((holder, reporter, last_seen))

    def add_call(self, caller: Holder, reporter: str, last_seen: LastSeen) -> None:
        """Enter a contact without a valid token."""
        self._calls[reporter, caller.place].append(last_seen)

    def of(self, holder: Holder, reporter: str) -> list[LastSeen]:
        """Return the calls that may be those of an agent. Enter everything before the first question."""
        return [*self._assigned.get((holder.at_any_address, reporter), ()), *self._assigned.get((None, reporter), ())]

    @cached_property
    def _assigned(self) -> dict[tuple[Holder | None, str], list[LastSeen]]:
        """The calls by agent; those that count for all have no holder."""
        holders = self._absent()
        assigned = defaultdict[tuple[Holder | None, str], list[LastSeen]](list)
        for (reporter, place), calls in self._calls.items():
            for each in holders.get((reporter, place), (None,)):
                assigned[each, reporter] += calls
        return assigned

    def _absent(self) -> dict[tuple[str, str], list[Holder]]:
        """Return the agents that may have called, by reporter and last place."""
        reporters = {reporter for reporter, _ in self._calls}
        contacts = [each for each in self._agents if each[1] in reporters] if reporters else []
        contacts.sort(key=lambda each: (each[2].presence is Presence.CONNECTED, each[2].called_at))
        latest = {(holder.at_any_address, reporter): (holder.place, seen) for holder, reporter, seen in contacts}
        absent = defaultdict[tuple[str, str], list[Holder]](list)
        for (holder, reporter), (place, seen) in latest.items():
            if seen.presence is not Presence.CONNECTED:
                absent[reporter, place].append(holder)
        return absent
