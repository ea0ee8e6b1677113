"""Which processes are in contact with which server. ``presence`` draws the conclusions.

A running agent always waits in a blocking query, so it needs no further message. Only the beginning and the end of a contact
make a record: the next query of an idle host causes no work at the other servers.
"""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Iterator
from itertools import takewhile
from math import inf

from msgspec.structs import replace

from caserver.common.environment import Clock, epoch_seconds
from caserver.server.holders.identity import Holder, read_holder
from caserver.server.holders.receipt_eviction import above_share
from caserver.server.state.stored.value import Value

LINGER = 18.0  # seconds after a query in which its agent sends the next one; a busy agent takes up to 16
_TICK = 1.0  # seconds between two looks for lapsed contacts
SIZE_MAX = 200_000  # records and the services in them; then a quarter is evicted
_SWEEP_MIN = 1000
_SERVICE_MAX = 256  # characters
WITHOUT_TOKEN = "without token "  # noqa: S105 - precedes the reporter in the contacts of an ``unrecognized`` agent

_Client = tuple[str, str]  # holder and reporter
_Key = tuple[str, str, str]  # the same with the server


class ContactRecord(Value, frozen=True, array_like=True, gc=False):
    """The latest contact of one process with one server. Times with a fraction are like ``Receipt.at``."""

    holder: str  # as in receipts
    reporter: str  # empty: all clients of the holder that do not name themselves
    server: str
    process: str = ""  # of the server
    began_at: float = 0.0
    left_at: int = 0  # epoch seconds; 0 while the contact lasts
    at: float = 0.0
    services: tuple[str, ...] = ()  # ``Report.configured``
    listed_at: float = 0.0  # 0: the process has sent no such list to this server
    run: str = ""  # that has sent it; for ``lost_hosts``, the facts of the call

    @property
    def key(self) -> _Key:
        """The members that a later record for the same contact repeats."""
        return self.holder, self.reporter, self.server


def reader_of(service: str) -> str:
    """Return the ``ContactRecord.reporter`` of the clients that wait for the cached leaf of a service.

    It also names all clients that cannot report in stored skips and dismissals, so never change it.
    """
    return f"leaf of {service[:_SERVICE_MAX]}"


class ContactTable:
    """The records of all servers, numbered together with the receipts."""

    def __init__(self, most: int = SIZE_MAX) -> None:
        self._most = most
        self._known: dict[_Key, tuple[int, ContactRecord]] = {}  # by number
        self.reporters = set[str]()  # of the records
        self._size = 0  # at least that of the records
        self._sweep_above = min(_SWEEP_MIN, most)

    def __iter__(self) -> Iterator[ContactRecord]:
        return (record for _, record in self._known.values())

    def get(self, key: _Key) -> ContactRecord | None:
        """Return the record of a contact."""
        known = self._known.get(key)
        return known[1] if known else None

    def add(self, record: ContactRecord, number: int, *, expired_at: float) -> None:
        """Enter a record. A process that has left by ``expired_at`` has no valid leaf any more."""
        self._known.pop(record.key, None)
        self._known[record.key] = number, record
        self.reporters.add(record.reporter)
        self._size += _size(record)
        if self._size > self._sweep_above:
            self._sweep(expired_at)

    def after(self, number: int, most: int) -> list[tuple[int, ContactRecord]]:
        """Return the next records above a number."""
        later = [*takewhile(lambda numbered: numbered[0] > number, reversed(self._known.values()))]
        return later[::-1][:most]

    def _sweep(self, expired_at: float) -> None:
        """Drop expired records. In a full table, a caller that makes up names displaces only its own."""
        running = {record.server: record.process for record in sorted(self, key=lambda record: record.at)}

        def ended_at(record: ContactRecord) -> float:  # a server that stops does not end its records
            return record.left_at or (inf if record.process == running[record.server] else record.at)

        gone = {record.key for record in self if ended_at(record) <= expired_at}
        groups = defaultdict[Holder, list[_Key]](list)
        for record in sorted(self, key=ended_at, reverse=True):
            if record.key not in gone:
                groups[read_holder(record.holder).owner] += [record.key] * _size(record)
        for key in gone.union(above_share(groups.values(), self._most * 3 // 4)):
            del self._known[key]
        self.reporters = {record.reporter for record in self}
        self._size = sum(map(_size, self))
        self._sweep_above = min(self._most, 2 * self._size + _SWEEP_MIN)


def _size(record: ContactRecord) -> int:
    return 1 + len(record.services)


class OwnContacts:
    """Writes the records of the clients of this server."""

    def __init__(
        self,
        table: ContactTable,
        *,
        server: str,
        process: str,
        write: Callable[[ContactRecord], None],
        next_time: Callable[[], float],
        clock: Clock,
    ) -> None:
        self._table = table
        self._server = server
        self._process = process
        self._write = write
        self._next_time = next_time
        self._clock = clock
        self._queries = Counter[_Client]()
        # The end of the last query by ``_listened`` and by the monotonic clock, the earliest first.
        self._ended = OrderedDict[_Client, tuple[float, float]]()
        self._wakes_at = inf  # monotonic; while ``run`` sleeps
        self._overslept = 0.0  # seconds so far
        self._has_ended = asyncio.Event()

    def begin(self, holder: str, reporter: str) -> None:
        """Note the beginning of a blocking query."""
        self.close_lapsed()
        self._queries[holder, reporter] += 1
        self._ended.pop((holder, reporter), None)
        known = self._record(holder, reporter)
        if known.left_at or known.process != self._process:
            at = self._next_time()
            self._write(replace(known, process=self._process, began_at=at, left_at=0, at=at))

    def end(self, holder: str, reporter: str) -> None:
        """Note the end of that query."""
        self._queries[holder, reporter] -= 1
        if self._queries[holder, reporter] <= 0:
            del self._queries[holder, reporter]
            self._ended[holder, reporter] = self._listened(), self._clock.monotonic()
            self._has_ended.set()

    def note_call(self, holder: str, reporter: str) -> None:
        """Note a contact that does not wait, such as an order for leaves, whose report may get lost."""
        self.begin(holder, reporter)
        self.end(holder, reporter)

    def note_services(self, holder: str, reporter: str, run: str, services: tuple[str, ...]) -> None:
        """Note all services that a process is configured for."""
        self.begin(holder, reporter)
        at = self._next_time()
        self._write(replace(self._record(holder, reporter), services=services, listed_at=at, run=run, at=at))
        self.end(holder, reporter)

    def note_refused(self, holder: str, reporter: str, facts: str) -> None:
        """Note a single call that was refused. Its record has ended at once, and has ``facts`` in place of a run."""
        at, now = self._next_time(), epoch_seconds(self._clock)
        self._write(ContactRecord(holder, reporter, self._server, self._process, at, now, at, run=facts))

    def correct(self, record: ContactRecord) -> None:
        """Write a lasting contact again that a record of a former process has replaced, because its clock was ahead."""
        if record.server == self._server and self._queries[record.holder, record.reporter]:
            self.note_call(record.holder, record.reporter)

    def close_lapsed(self) -> None:
        """End each contact that has had no query for ``LINGER``."""
        while self._ended and next(iter(self._ended.values()))[0] + LINGER <= self._listened():
            client, (_, ended_at) = self._ended.popitem(last=False)
            left_at = epoch_seconds(self._clock) - int(self._clock.monotonic() - ended_at)
            self._write(replace(self._record(*client), left_at=left_at, at=self._next_time()))

    async def run(self) -> None:
        """Call ``close_lapsed`` in time, until cancelled."""
        while await self._has_ended.wait():
            while self._ended:
                self._wakes_at = self._clock.monotonic() + _TICK
                await self._clock.sleep(_TICK)
                self._overslept += max(0.0, self._clock.monotonic() - self._wakes_at)
                self._wakes_at = inf
                self.close_lapsed()
            self._has_ended.clear()

    def _listened(self) -> float:
        """Return the monotonic time without the delays of the event loop.

        During such a delay, the next query of a host may wait unread. If the delay counted, an overloaded server would take
        its hosts for away, and ``-skip-away`` would cut them off.
        """
        return min(self._clock.monotonic(), self._wakes_at) - self._overslept

    def _record(self, holder: str, reporter: str) -> ContactRecord:
        key = holder, reporter, self._server
        return self._table.get(key) or ContactRecord(*key)
