"""The exchange of ``holders.records`` between servers.

Each server passes all that it knows to the others: soon after it sent a leaf, when a server connects, before a census, and
before it stops. ``record_keeper`` does the same for the disk.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from operator import itemgetter
from sys import intern

from msgspec import UNSET
from msgspec.structs import replace

from caserver.common.environment import Clock, Entropy
from caserver.errors import CaserverError
from caserver.server.acl.permissions import Caller
from caserver.server.holders.census import Census
from caserver.server.holders.contacts import ContactRecord
from caserver.server.holders.disturbances import Disturbances, disturbance
from caserver.server.holders.pod_table import MaySign
from caserver.server.holders.pods import PodReceipt
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.records import RECEIPTS_MAX, Records
from caserver.server.holders.reported import NotedReport, Reported
from caserver.server.node.to_leader import LeaderClient
from caserver.server.operations.receipts import TALLIES_LEVEL, ExchangeReceipts, ReceiptPage
from caserver.server.operations.table import Handlers
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log
from caserver.server.replication.selectors import links
from caserver.server.state.stored.level_numbers import PRESENCE_LEVEL
from caserver.server.state.stored.model import HOUR, CAState

PAGE = 1000  # receipts in a message
_SERVICES_MAX = 5000  # in the lists of a message
_PAUSE = 0.5  # seconds between two exchanges in the background; a crash can lose the receipts of this time
_EXCHANGE = ExchangeReceipts.operation


@dataclass(slots=True)
class _Peer:
    """How far the exchange with another server is."""

    process: str = ""
    received: int = 0  # its number up to which this server has its receipts
    sent: int = 0  # the reverse
    offered: int = 0  # end of the latest page with tallies
    tallied: int = 0  # end of the latest such page that it has received
    echoes: set[int] = field(default_factory=set)  # numbers above ``sent`` of the records that came from it
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    due: asyncio.Event = field(default_factory=asyncio.Event)

    def without_echoes[T](self, numbered: Iterable[tuple[int, T]]) -> list[tuple[int, T]]:
        """Return the records that did not come from this peer."""
        return [record for record in numbered if record[0] not in self.echoes]


class Receipts(Records):
    """The records of this server, and their exchange; ``run`` passes them on."""

    def __init__(
        self,
        log: Log,
        *,
        leader: Callable[[], LeaderClient],
        clock: Clock,
        entropy: Entropy,
        may_sign: MaySign,
        most: int = RECEIPTS_MAX,
    ) -> None:
        super().__init__(log, clock=clock, entropy=entropy, may_sign=may_sign, most=most)
        self._leader = leader  # built later, from the handlers
        self._disturbances = Disturbances(log, clock)
        self._peers = defaultdict[str, _Peer](_Peer)
        self.has_news = asyncio.Event()  # set whenever ``since`` may have another result
        self.handlers: Handlers = {ExchangeReceipts: self._answer}

    async def gather(self) -> None:
        """Get the latest receipts of the other servers that answer."""
        await self._exchange_with_all()

    async def census(self, state: CAState, *, always: bool = False) -> Census:
        """Return the holders. A server that hangs delays this by a second at most.

        Without a former root in the trust bundle, it is empty unless ``always`` is given.
        """
        if not (always or len(state.roots) > 1):
            return Census()
        heard = await self._exchange_with_all()
        self._observe()
        return await self._count(state, self._disturbances.coverage(heard, have_all_answered="" not in heard))

    async def run(self) -> None:
        """Pass new receipts to the other servers, until cancelled."""
        tasks = dict[str, asyncio.Task[None]]()
        seen: object = None
        async with asyncio.TaskGroup() as group:
            group.create_task(self.presence.run())
            while True:
                seen = await self._log.changed(_occasions, seen)
                self._latest_restore()
                self._observe()
                for name in sorted(self._log.leadership.peers):
                    tasks[name] = tasks.get(name) or group.create_task(self._keep_informed(name))
                    self._peers[name].due.set()

    async def hand_over(self) -> None:
        """Tell the other servers that the receipts of this one are complete. It must not send a leaf any more."""
        self._close_caches({self._process})
        await self._exchange_with_all()

    def _close_caches(self, processes: Collection[str]) -> None:
        """Note that no further holder can get a leaf from the caches of these processes."""
        for _, each in list(self._known.values()):
            if each.cache in processes and not each.holder:
                self._add(replace(each, cache="", at=self._next_time()))

    def since(self, number: int) -> ReceiptPage:
        """Return all records above a number as one page."""
        first = bisect_right(self._order, number, key=itemgetter(0))
        page = self._receipt_page(self._order[first:], number, self._number, received=("", 0))
        tallies = tuple(self._tallies.after(number))
        page = replace(page, tallies=tallies, contacts=tuple(self.contacts_after(number)), began_at=self._began_at)
        return self._with_reports(page, self._reports.after(number, self._number), with_notes=True)

    def resume(self, pages: Sequence[ReceiptPage]) -> None:
        """Take the results of ``since`` from an earlier run of this server.

        They name the readers of its cache, apart from those in the last second before a crash. So its cached leaves no
        longer have unknown readers.
        """
        for page in pages:
            self._resume(page)
        self._close_caches({page.process for page in pages})

    def _resume(self, page: ReceiptPage) -> None:
        """A machine may start with a wrong clock. So only the leaves of the page prove how much time has passed."""
        self._expiry_max = max((leaf.not_before for leaf in (*page.receipts, *(page.pod_receipts or ()))), default=0)
        self._began_at = page.began_at or self._began_at
        self._merge_head(page)
        self._merge_records(page)
        self._expiry_max = inf

    def _pass_on(self) -> None:
        self.has_news.set()
        for peer in self._peers.values():
            peer.due.set()

    def _observe(self) -> None:
        self._disturbances.observe({peer.process for name, peer in self._peers.items() if self._can_ask(name)} - {""})

    def _can_ask(self, name: str) -> bool:
        return self._log.state.level >= _EXCHANGE.level and self._log.leadership.peers.get(name, False)

    async def _keep_informed(self, name: str) -> None:
        due = self._peers[name].due
        while await due.wait():
            due.clear()
            while self._can_ask(name) and not await self._exchange(name):
                await self._clock.sleep(_EXCHANGE.timeout)
            await self._clock.sleep(_PAUSE)

    async def _exchange_with_all(self) -> set[str]:
        """Return the processes whose receipts are all here, and an empty one if a linked server has not answered."""
        names = filter(self._can_ask, sorted(self._log.leadership.peers))
        return {self._process, *await asyncio.gather(*map(self._exchange, names))}

    async def _exchange(self, name: str) -> str:
        """Exchange pages until both servers have all receipts; return the process of the other, or nothing if that fails."""
        peer, caller = self._peers[name], Caller(source=self._log.leadership.node)
        with suppress(CaserverError, TimeoutError):
            async with self._clock.timeout(_EXCHANGE.timeout), peer.turn:
                while True:
                    own = self._page(name)
                    page = await self._leader().ask(name, caller, ExchangeReceipts(own))
                    self._merge(peer, page)
                    if not (own.more or page.more) and peer.sent >= own.until and peer.received >= page.until:
                        return page.process
        return ""

    async def _answer(self, caller: Caller, request: ExchangeReceipts) -> ReceiptPage:
        peer = self._peers[caller.source]
        self._merge(peer, request.page)
        return self._page(caller.source)

    def _page(self, name: str) -> ReceiptPage:
        """Return the next records that a peer lacks."""
        peer = self._peers[name]
        contacts = self._contacts.after(peer.sent, PAGE + 1)
        first = bisect_right(self._order, peer.sent, key=itemgetter(0))
        receipts, reports = self._order[first : first + PAGE + 1], self._reports.after(peer.sent, PAGE + 1)
        numbers = sorted(map(itemgetter(0), [*receipts, *reports, *contacts]))
        until = _with_few_services(contacts, numbers[PAGE - 1] if len(numbers) > PAGE else self._number)
        release = self._log.leadership.releases.get(name)
        is_current = (release.level if release else self._log.state.level) >= PRESENCE_LEVEL
        if is_current and peer.sent:  # a new process accepts any first page, and one of release 0.4.0 also later ones
            receipts = peer.without_echoes(receipts)
            reports = peer.without_echoes(reports)
        page = self._receipt_page(receipts, peer.sent, until, received=(peer.process, peer.received))
        # Tallies never precede the receipts that they count.
        if not page.more and self._log.state.level >= TALLIES_LEVEL:
            peer.offered = self._number
            page = replace(page, tallies=tuple(self._tallies.after(peer.tallied)))
        if is_current:
            within = tuple(record for number, record in contacts if number <= until)
            page = replace(page, contacts=within or UNSET, began_at=self._began_at)
        return self._with_reports(page, reports, with_notes=is_current) if self._takes_reports else page

    def _receipt_page(
        self, numbered: Iterable[tuple[int, Receipt]], after: int, until: int, *, received: tuple[str, int]
    ) -> ReceiptPage:
        plain, of_pods = self._current_receipts(numbered, until)
        return ReceiptPage(
            process=self._process,
            after=after,
            until=until,
            more=until < self._number,
            receipts=plain,
            received=received,
            floor=self._floor,
            restore=self._latest_restore(),
            pod_receipts=of_pods or UNSET,
            signers=tuple(self._pods.signers.values()) or UNSET,
        )

    def _current_receipts(
        self, numbered: Iterable[tuple[int, Receipt]], until: int
    ) -> tuple[tuple[Receipt, ...], tuple[PodReceipt, ...]]:
        """Return the receipts up to a number that no later receipt has replaced: the plain ones, and those of pods."""
        plain, of_pods = list[Receipt](), list[PodReceipt]()
        for number, receipt in numbered:
            if number > until or number != self._known[receipt.serial, receipt.holder][0]:
                continue
            if isinstance(receipt, PodReceipt):
                of_pods.append(receipt)
            else:
                plain.append(receipt)
        return tuple(plain), tuple(of_pods)

    def _with_reports(
        self, page: ReceiptPage, numbered: Iterable[tuple[int, Reported]], *, with_notes: bool
    ) -> ReceiptPage:
        """Add the members of a page that only servers which take reports can read."""
        plain = list[Reported]()
        noted = list[NotedReport]()
        for number, report in numbered:
            if number > page.until or not self._reports.is_current(number, report):
                continue
            if not isinstance(report, NotedReport):
                plain.append(report)
            elif with_notes:
                noted.append(report)
            else:
                plain.append(report.released)
        return replace(
            page,
            reports=tuple(plain) or UNSET,
            noted_reports=tuple(noted) or UNSET,
            bundle_read_at=self._bundle_read_at or UNSET,
            offer_read_at=self._offer_read_at or UNSET,
        )

    def _merge(self, peer: _Peer, page: ReceiptPage) -> None:
        if page.process != peer.process:
            peer.process, peer.received = page.process, 0
            peer.echoes.clear()
            self._observe()
        peer.sent = page.received[1] if page.received[0] == self._process else 0
        peer.tallied = peer.sent if peer.sent == peer.offered else min(peer.tallied, peer.sent)
        peer.echoes = {number for number in peer.echoes if number > peer.sent}
        self.has_news.set()
        self._merge_head(page)
        is_for_this_process = page.received[0] == self._process and page.after <= peer.received
        if is_for_this_process or not page.after:
            peer.received = max(peer.received, page.until)
            first = self._number + 1
            self._merge_records(page)
            peer.echoes.update(range(first, self._number + 1))

    def _merge_head(self, page: ReceiptPage) -> None:
        self._floor = max(self._floor, page.floor)
        self._began_at = min(self._began_at, page.began_at or self._began_at)
        for signer in page.signers or ():
            self._pods.add_signer(signer, self._clock.now().timestamp())
        self._restore = max(self._restore, page.restore, key=lambda each: (each[0], -each[1]))

    def _merge_records(self, page: ReceiptPage) -> None:
        now = self._expired_at()
        for each in (*page.receipts, *(page.pod_receipts or ())):
            known = self._known.get((each.serial, each.holder))
            if (known is None or known[1].at < each.at) and each.not_after > now:
                service, root_id, holder = intern(each.service), intern(each.root_id), intern(each.holder)
                self._add(replace(each, service=service, root_id=root_id, holder=holder))
        for tally in page.tallies or ():
            if (tally.hour + 1) * HOUR > now:
                self._tally(tally)
        self._merge_reports(page)

    def _merge_reports(self, page: ReceiptPage) -> None:
        now = self._clock.now().timestamp()
        expired_at = self._expired_at()
        # The nearer time wins, so that one from a wrong clock does not stay.
        self._bundle_read_at = min(self._bundle_read_at, page.bundle_read_at or 0, key=lambda each: abs(now - each))
        self._offer_read_at = min(self._offer_read_at, page.offer_read_at or 0, key=lambda each: abs(now - each))
        for each in (*(page.reports or ()), *(page.noted_reports or ())):
            if each.not_after > expired_at and self._reports.is_newer(each):
                self._add_report(each)
        for record in page.contacts or ():
            known = self._contacts.get(record.key)
            if known is None or known.at < record.at:
                self._add_contact(record)
                self.presence.correct(record)


def _with_few_services(contacts: Iterable[tuple[int, ContactRecord]], until: int) -> int:
    """Return an earlier end of a page if its lists of services would not fit into a message."""
    services = 0
    for number, record in contacts:
        services += len(record.services)
        if services > _SERVICES_MAX:
            return min(number, until)
    return until


def _occasions(state: CAState, leadership: Leadership) -> object:
    """Select what makes an exchange necessary, apart from new receipts."""
    return links(state, leadership), state.level, disturbance(state, leadership)
