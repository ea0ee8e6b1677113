"""Keys and leaves of local services: issued once, served from memory, renewed in the background.

Step 2 of a leaf: look into the cache.

Only its caller gets a key, and no key is stored on disk. Concurrent requests for one service share one request to the
leader. A leaf is renewed at a random point of its lifetime. In a new CA epoch, all leaves are renewed at random points of
one window, and blocking queries return. The same holds for the leaf of a service whose grant changes.

The leaf of a denied service is dropped at once. A leaf is dropped instead of renewed
if nobody read it for a whole lifetime, or if the token of its last reader has ended. When a chain is shortened, its
leaf gets a higher index, so that blocking queries return.

If one caller has asked for very many services, its further leaves are spare until somebody reads them again. A full cache
drops those first, and a new epoch does not renew them. So a loop that invents names harms no other service.
"""

from __future__ import annotations

import asyncio
import functools
import heapq
import math
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from itertools import chain

import structlog
from immutables import Map
from msgspec.structs import replace

from caserver.common.awaiting import wait_at_most
from caserver.common.environment import Clock, Entropy
from caserver.errors import CaserverError, PermissionDenied, RateLimited, Unavailable
from caserver.pki.spiffe import check_service_name
from caserver.server.acl.permissions import SERVICE_WRITE, Caller
from caserver.server.holders.contacts import LINGER
from caserver.server.holders.reissue import HOLDER_LEAVES_MAX, RENEW_WINDOW_MIN
from caserver.server.node.gate import CATCH_UP, NodeGate
from caserver.server.node.held_chains import HeldChains, cut_at, joined, split
from caserver.server.node.leaf_entries import Entry, Held
from caserver.server.node.leaf_requests import LeafRequests, NewLeaf, fail
from caserver.server.node.receipts import Receipts
from caserver.server.operations.ca import IssuedLeaf
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log, passed
from caserver.server.replication.selectors import epoch
from caserver.server.state.machine.claims import NO_GRANTS, changed_services, grants_of
from caserver.server.state.machine.revocation import revoked_roots
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.denial import denial
from caserver.server.state.views.leaf_contents import OUTDATED, has_revisions, revision_for
from caserver.server.state.views.lifecycle import renew_at
from caserver.server.state.views.lineage import lineage
from caserver.server.state.views.links import LAST_MINUTES

WAIT_MAX = 600.0  # seconds that a blocking read waits by default
RENEWALS_MAX = 8  # at once in the background; after an election, all of them reach the new leader together
_LATE = 1.0  # seconds after which a renewal is planned anew, so that not all of them follow when the leader is back
_RETRY = (5.0, 15.0)  # seconds until a failed renewal is repeated
_SLEEP_MAX = 30.0  # seconds, so that a jump of the wall clock is noticed
_DUE_SLACK = 64  # outdated items that the heap may have, in addition to one for each entry
_EXPIRY_MARGIN = 1  # seconds before NotAfter at which a leaf counts as expired
_SKEW = 30.0  # seconds by which right clocks may differ
_log = structlog.get_logger("caserver.leaf_cache")


@dataclass(slots=True)  # each read gets its own, and a frozen one is slow to create
class CachedLeaf:
    """A leaf with its key, as a caller gets it."""

    leaf: IssuedLeaf
    key_pem: str = field(repr=False)  # SEC1
    age: float  # seconds since this server received it
    hit: bool  # it was in the cache
    renew_after: float  # seconds until this server renews it
    index: int  # of the latest change of leaf or chain
    asked_for: Caller | None = field(default=None, repr=False, compare=False)  # the caller that the leader has checked
    memo: dict[bool, object] = field(default_factory=dict, repr=False, compare=False)  # rendered answers, for the API


class LeafCache:
    """Serves leaves with their keys; ``run`` renews them."""

    def __init__(
        self,
        log: Log,
        requests: LeafRequests,
        *,
        gate: NodeGate,
        receipts: Receipts,
        clock: Clock,
        entropy: Entropy,
        datacenter: str,
        max_entries: int,
        clock_fault: Callable[[], str | None],
        delivering: Callable[[Caller, IssuedLeaf], Awaitable[None]],
        delivered: Callable[[Caller, IssuedLeaf], bool],
    ) -> None:
        """``max_entries`` may be changed at any time.

        ``clock_fault`` returns why the wall clock is wrong; until it is right, nothing is renewed in the background.
        ``delivering`` records each delivery of a key; if it fails, the caller gets the error instead. ``delivered`` returns
        whether it has nothing to record.
        """
        self._log = log
        self._requests = requests
        self._gate = gate
        self._receipts = receipts
        self._clock = clock
        self._entropy = entropy
        self._datacenter = datacenter
        self.max_entries = max_entries
        self._clock_fault = clock_fault
        self._delivering = delivering
        self._delivered = delivered
        self._entries: OrderedDict[str, Entry] = OrderedDict()  # least recently read first
        self._created = Counter[str]()  # entries by creator
        self._spare: OrderedDict[str, Entry] = OrderedDict()  # oldest first
        self._due: list[tuple[float, int, Entry]] = []  # heap by time; see _is_current_item
        self._window = RENEW_WINDOW_MIN  # seconds over which leaves move to the present CA epoch
        self._chains = HeldChains()
        self._planned_with = -math.inf  # highest lead of the wall clock over the monotonic one in any plan
        self._pushed = 0
        self._kick = asyncio.Event()

    def __contains__(self, service: str) -> bool:
        """Whether the leaf of a service is cached or in progress."""
        return service in self._entries

    def cached(self, caller: Caller, service: str) -> CachedLeaf | None:
        """Return what ``leaf`` would return at once; None if it would wait, record a delivery, or refuse the caller."""
        entry = self._entries.get(service)
        if entry is None or (held := entry.held) is None or held.leaf.epoch > self._log.state.ca_epoch:
            return None
        now = self._clock.now().timestamp()
        if self._is_invalid(held, now) or self._is_nearly_expired(entry, held, now):
            return None
        if not (self._gate.allows(caller, entry.permission) and self._delivered(caller, held.leaf)):
            return None
        self._note_read(entry, caller)
        return self._served(entry, held, now, hit=True)

    async def leaf(
        self,
        caller: Caller,
        service: str,
        *,
        after: int = 0,
        wait: float = WAIT_MAX,
        current: bool = False,
        on_block: Callable[[], None] = lambda: None,
    ) -> CachedLeaf:
        """Return the leaf of a service with its key, never an expired one.

        With ``after``, wait up to ``wait`` seconds until the index of the leaf is greater; ``on_block`` is called before such
        a wait. PermissionDenied unless the caller may write the service; this is checked at every read. With ``current``,
        first try to replace a leaf of a former CA epoch.
        """
        check_service_name(
            service, trust_domain=self._log.state.trust_domain or "<trust domain>", datacenter=self._datacenter
        )
        permission = SERVICE_WRITE.of(service)
        await self._gate.require(caller, permission, operation="leaf")
        entry = self._entry(caller, service)
        entry.readers[call := object()] = caller
        try:
            read = functools.partial(self._read, entry, on_block, after=after, wait=wait, current=current)
            found = await self._read_for(caller, entry, read)
            if await self._caught_up(caller, found) or not found.hit:  # the token may have been deleted meanwhile
                await self._gate.require(caller, permission, operation="leaf")
            await self._delivering(caller, found.leaf)
            return found
        finally:
            del entry.readers[call]
            if entry.held is None and entry.waiting is None and not entry.readers:
                self._drop(entry)

    @property
    def size(self) -> int:
        """Number of services in the cache."""
        return len(self._entries)

    async def run(self) -> None:
        """Renew leaves when they are due, and drop unread ones, until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._follow_epoch())
                group.create_task(self._follow_denied())
                group.create_task(self._follow_roots())
                group.create_task(self._renew_when_due())
        finally:
            self._requests.close()

    # -- reading

    async def _read_for(self, caller: Caller, entry: Entry, read: Callable[[], Awaitable[CachedLeaf]]) -> CachedLeaf:
        while True:
            try:
                return await read()
            except PermissionDenied, RateLimited:
                if entry.asked_for.token == caller.token:
                    raise
                entry.caller = caller  # the leader refused another token, whose request this reader had joined

    async def _caught_up(self, caller: Caller, found: CachedLeaf) -> bool:
        """Wait until this server knows the CA epoch of another caller's leaf; return whether it had to wait.

        The epoch may come from the revocation of this caller's token. Its leaves outlast that revocation.
        """
        if found.leaf.epoch <= self._log.state.ca_epoch or (found.asked_for and found.asked_for.token == caller.token):
            return False
        await wait_at_most(self._clock, CATCH_UP, passed(self._log, epoch, found.leaf.epoch - 1))
        if found.leaf.epoch > self._log.state.ca_epoch:
            raise Unavailable(
                "this server has not heard of the latest change of the CA; try again, or use another server"
            )
        return True

    async def _read(
        self, entry: Entry, on_block: Callable[[], None], *, after: int, wait: float, current: bool
    ) -> CachedLeaf:
        held, hit, now = entry.held, True, self._clock.now().timestamp()
        if held is None or self._is_invalid(held, now):
            held, hit = await self._new_leaf(entry), False
        for _ in range(2):  # the first answer may be that of a request from the former epoch
            is_outdated = current and not self._is_current(held)
            if not (is_outdated or (hit and self._is_nearly_expired(entry, held, now))):
                break
            try:
                held, hit = await self._new_leaf(entry), False
            except PermissionDenied:  # the leader knows more about the token than this server
                raise
            except CaserverError:
                break  # the old leaf is still valid
        if after:
            self._shorten(entry, held, now)
        if after and held.index <= after:
            on_block()
            held, hit = await self._wait_for_newer(entry, after, wait), False
        return self._served(entry, held, self._clock.now().timestamp(), hit=hit)

    def _served(self, entry: Entry, held: Held, now: float, *, hit: bool) -> CachedLeaf:
        if held.roots_index != self._log.state.roots_index or now >= held.cut_at:
            self._shorten(entry, held, now)
        leaf, memo = (joined(held.leaf, held.rest), {}) if held.rest else (held.leaf, held.memo)
        age = self._clock.monotonic() - held.received
        pause = entry.renew_at - now
        if pause > leaf.not_after - leaf.not_before:  # the clock is behind, or has just come back
            pause = _SLEEP_MAX
        return CachedLeaf(leaf, held.key_pem, age, hit, max(0.0, pause), held.index, held.asked_for, memo)

    def _shorten(self, entry: Entry, held: Held, now: float) -> None:
        """Keep the chain one valid path to a listed root."""
        state, leaf = self._log.state, joined(held.leaf, held.rest)
        if leaf.index > state.index:  # this server lags behind
            return
        is_ending = now >= held.cut_at and self._clock_fault() is None
        chain_pem = self._chains.shortened(leaf, state, now if is_ending else None)
        if chain_pem != leaf.chain_pem and not self._is_void(leaf):
            leaf = replace(leaf, chain_pem=chain_pem)
            (held.leaf, held.rest), held.memo = split(leaf), {}
            held.index, held.cut_at = max(held.index + 1, state.roots_index), cut_at(leaf)
            _wake(entry)
        held.roots_index = state.roots_index

    async def _wait_for_newer(self, entry: Entry, after: int, wait: float) -> Held:
        await wait_at_most(self._clock, wait, self._newer_leaf_arrives(entry, after))
        held, now = entry.held, self._clock.now().timestamp()
        return await self._new_leaf(entry) if held is None or self._is_invalid(held, now) else held

    async def _newer_leaf_arrives(self, entry: Entry, after: int) -> None:
        """Wait for a newer leaf, or until the service is denied."""
        while entry.held is not None and entry.held.index <= after:
            entry.renewed = entry.renewed or asyncio.Event()
            await entry.renewed.wait()

    def _is_invalid(self, held: Held, now: float) -> bool:
        leaf = held.leaf
        if now < leaf.not_before - _SKEW and self._clock_fault() is None:  # otherwise the leaf may be right
            return True
        return now >= leaf.not_after - _EXPIRY_MARGIN or self._is_void(leaf)

    def _is_void(self, leaf: IssuedLeaf) -> bool:
        """Whether its service was denied, or its root withdrawn or removed by a restore, as far as this server knows."""
        state = self._log.state
        if leaf.index > state.index:  # this server lags behind
            return False
        return leaf.service in state.denied or state.root(leaf.root_id) is None

    def _is_nearly_expired(self, entry: Entry, held: Held, now: float) -> bool:
        return now >= held.last_tenth and self._clock.monotonic() >= entry.retry_at and not self._ends_with_issuer(held)

    def _ends_with_issuer(self, held: Held) -> bool:
        """Whether the leaf expires with the issuing certificate or its chain, so that a renewal would not help."""
        root = self._log.state.active_root
        if root is None or root.id != held.leaf.root_id:
            return False
        return (root.not_after if root.custody.is_generated else lineage(root).issues_until) <= held.leaf.not_after

    def _renewal_time(self, held: Held) -> float:
        """Return when to renew a new leaf, unless a new CA epoch begins earlier."""
        leaf = held.leaf
        chain_ends = None if held.cut_at == math.inf else int(held.cut_at) + LAST_MINUTES
        if chain_ends is None and self._ends_with_issuer(held):
            return float(leaf.not_after)
        jitter, now = self._entropy.uniform(0.0, 1.0), self._clock.now().timestamp()
        return float(renew_at(leaf.not_before, leaf.not_after, jitter, now=now, chain_ends=chain_ends))

    def _is_current(self, held: Held) -> bool:
        """Whether the leaf belongs to the current CA epoch and grant, as far as this server knows."""
        state, leaf = self._log.state, held.leaf
        if leaf.epoch < state.ca_epoch:
            return False
        if leaf.index > state.index:  # the leader knew more; a later change reaches ``_follow_epoch``
            return leaf.revision != OUTDATED
        return (leaf.revision or "") == revision_for(state, leaf.service)

    # -- entries

    def _entry(self, caller: Caller, service: str) -> Entry:
        entry = self._entries.get(service)
        if entry is not None:
            self._note_read(entry, caller)
            return entry
        self._make_room()
        creator = self._requests.name_of(caller)
        entry = Entry(service, SERVICE_WRITE.of(service), caller, caller, self._clock.monotonic(), creator)
        self._entries[service] = entry
        self._created[creator] += 1
        if self._created[creator] > HOLDER_LEAVES_MAX:
            self._spare[service] = entry
        return entry

    def _note_read(self, entry: Entry, caller: Caller) -> None:
        entry.caller = caller
        entry.last_read = self._clock.monotonic()
        self._entries.move_to_end(entry.service)
        if self._spare.pop(entry.service, None) and entry.held is not None:
            self._receipts.note_cached(entry.held.leaf, is_new=False, spare=False)
            if not self._is_current(entry.held):
                self._renew_within_window(entry)

    def _make_room(self) -> None:
        while len(self._entries) >= self.max_entries:
            entries = chain(self._spare.values(), self._entries.values())
            idle = next((each for each in entries if not each.readers and each.waiting is None), None)
            if idle is None:
                raise Unavailable(
                    "the leaf cache is full of leaves that are being issued; raise leaf_cache_max or use another server"
                )
            self._drop(idle)

    def _drop(self, entry: Entry) -> None:
        """Delete a leaf and its key; the heap may still refer to the entry."""
        if self._entries.get(entry.service) is entry:
            del self._entries[entry.service]
            self._spare.pop(entry.service, None)
            self._created[entry.creator] -= 1
            if not self._created[entry.creator]:
                del self._created[entry.creator]
        self._hold(entry, None)
        _wake(entry)

    def _hold(self, entry: Entry, held: Held | None) -> None:
        if entry.held is not None:
            self._receipts.note_dropped(entry.held.leaf)
        if held is not None:
            self._receipts.note_cached(held.leaf, is_new=True, spare=entry.service in self._spare)
        entry.held = held

    # -- issuing

    def _new_leaf(self, entry: Entry) -> asyncio.Future[Held]:
        """Join the current request for this service, or start one. It continues if its callers are cancelled."""
        if entry.waiting is None:
            done = functools.partial(self._answered, entry, entry.held)
            self._requests.add(entry.caller, entry.service, done)
            entry.waiting, entry.asked_for = [], entry.caller
        waiter: asyncio.Future[Held] = asyncio.get_running_loop().create_future()
        entry.waiting.append(waiter)
        return waiter

    def _answered(self, entry: Entry, before: Held | None, outcome: NewLeaf | BaseException) -> None:
        """Store the new leaf, or plan another attempt, and wake the readers."""
        if isinstance(outcome, NewLeaf) and self._is_void(outcome.leaf):
            outcome = denial(self._log.state, entry.service) or outcome
        waiting, entry.waiting = entry.waiting or (), None
        readers = [each for each in waiting if not each.done()]
        if isinstance(outcome, NewLeaf):
            held = Held.of(outcome, entry, self._clock.monotonic())
            self._store(entry, held)
            for reader in readers:
                reader.set_result(held)
            return
        if before is not None and entry.held is before:
            now, pause = self._clock.now().timestamp(), self._entropy.uniform(*_RETRY)
            entry.retry_at = self._clock.monotonic() + pause
            self._schedule(entry, now + pause)
            self._shorten(entry, before, now)
        if entry.held is None and not entry.readers:
            self._drop(entry)
        for reader in readers:
            fail(reader, outcome)
        _log_failure(entry.service, outcome)

    def _store(self, entry: Entry, held: Held) -> None:
        self._hold(entry, held)
        self._plan(entry, held)
        _wake(entry)

    # -- renewing

    def _plan(self, entry: Entry, held: Held) -> None:
        self._schedule(entry, self._renewal_time(held))
        if not self._is_current(held):
            self._renew_within_window(entry)  # a new epoch began while the leader signed

    def _follow_clock(self, now: float) -> None:
        """Plan all renewals anew if the wall clock went back."""
        if now - self._clock.monotonic() >= self._planned_with - _SKEW:
            return
        self._planned_with = -math.inf
        for entry in self._entries.values():
            if entry.held is not None:
                self._plan(entry, entry.held)
                if now < entry.held.leaf.not_before - _SKEW:
                    self._renew_within_window(entry)

    def _schedule(self, entry: Entry, at: float) -> None:
        self._planned_with = max(self._planned_with, self._clock.now().timestamp() - self._clock.monotonic())
        entry.renew_at = at
        self._pushed += 1
        heapq.heappush(self._due, (at, self._pushed, entry))
        if len(self._due) > 2 * len(self._entries) + _DUE_SLACK:
            self._due = [item for item in self._due if self._is_current_item(item[0], item[2])]
            heapq.heapify(self._due)
        if self._due[0][2] is entry:
            self._kick.set()

    def _is_current_item(self, at: float, entry: Entry) -> bool:
        """Whether an item of the heap is the latest one of an entry in the cache."""
        return at == entry.renew_at and self._entries.get(entry.service) is entry

    def _renew_within_window(self, entry: Entry) -> None:
        """Renew at a random point of the window, or earlier if that is already planned."""
        at = self._clock.now().timestamp() + self._entropy.uniform(0.0, self._window)
        if at < entry.renew_at:
            self._schedule(entry, at)

    async def _follow_epoch(self) -> None:
        seen = _epoch_and_grants(self._log.state, self._log.leadership)
        rules, grants = None, NO_GRANTS
        while True:
            state = self._log.state
            self._window = self._receipts.window(state)
            present = state.ca_epoch, state.roots_index
            services = changed_services(grants, grants_of(state)) if rules == present else None
            rules, grants = present, grants_of(state)
            for entry in filter(None, map(self._entries.get, [*self._entries] if services is None else services)):
                is_wanted = entry.readers or entry.service not in self._spare
                if is_wanted and entry.held is not None and not self._is_current(entry.held):
                    self._renew_within_window(entry)
            seen = await self._log.changed(_epoch_and_grants, seen)

    async def _follow_denied(self) -> None:
        seen: Map[str, int] = Map()
        while True:
            seen = await self._log.changed(_denied, seen)
            for service in seen:
                entry = self._entries.get(service)
                if entry is not None and entry.held is not None:
                    self._drop(entry)

    async def _follow_roots(self) -> None:
        """Shorten a chain, or renew a leaf under a withdrawn root, if a reader waits; other readers cause that themselves."""
        seen: tuple[object, ...] = ()
        while True:
            seen = await self._log.changed(_roots, seen)
            self._drop_revoked()
            now = self._clock.now().timestamp()
            for entry in self._entries.values():
                if entry.readers and entry.held is not None:
                    self._shorten(entry, entry.held, now)
                    if self._is_void(entry.held.leaf):
                        self._schedule(entry, now)

    def _drop_revoked(self) -> None:
        """Drop the idle leaves under a root that a revocation has replaced, so that their list of holders is final.

        Otherwise the loss of this server would stop the revocation: nobody would know who else has read them.
        """
        revoked = {root.id for root in revoked_roots(self._log.state) if not root.active}
        read_before = self._clock.monotonic() - LINGER
        for entry in [*self._entries.values()] if revoked else ():
            is_idle = not entry.readers and entry.waiting is None and entry.last_read < read_before
            if is_idle and entry.held is not None and entry.held.leaf.root_id in revoked:
                self._drop(entry)

    async def _renew_when_due(self) -> None:
        limit = asyncio.Semaphore(RENEWALS_MAX)
        while True:
            await limit.acquire()  # first: an entry that is due could be dropped during the wait
            entry = await self._next_due()
            if entry.held is not None and entry.waiting is None and not self._is_unread(entry):
                entry.caller = self._renewer(entry)
                self._new_leaf(entry).add_done_callback(functools.partial(_renewed, limit))
                continue
            limit.release()
            if self._is_unread(entry):
                self._drop(entry)

    def _renewer(self, entry: Entry) -> Caller:
        """Return the last reader, or a waiting one if that token has ended or was just refused: it does not ask itself."""
        callers = [entry.caller, *entry.readers.values()]
        if entry.held is not None and entry.retry_at > entry.held.received:
            callers.sort(key=lambda each: each.token == entry.asked_for.token)
        return next((each for each in callers if self._gate.allows(each, entry.permission)), entry.caller)

    def _is_unread(self, entry: Entry) -> bool:
        """Whether nobody has read the leaf for a whole lifetime, or the token of the last reader has ended."""
        if entry.held is None or entry.readers:
            return False
        leaf = entry.held.leaf
        is_old = self._clock.monotonic() - entry.last_read >= leaf.not_after - leaf.not_before
        return is_old or not self._gate.allows(entry.caller, entry.permission)

    async def _next_due(self) -> Entry:
        """Wait for the next entry that is due."""
        while True:
            now, is_wrong = self._clock.now().timestamp(), self._clock_fault() is not None
            self._follow_clock(now)
            while not is_wrong and self._due and self._due[0][0] <= now:
                at, _, entry = heapq.heappop(self._due)
                if not self._is_current_item(at, entry):
                    continue
                if now - at < _LATE or entry.held is None or now >= entry.held.last_tenth:
                    return entry
                self._schedule(entry, now + self._entropy.uniform(0.0, min(2 * (now - at), self._window)))
            pause = min(_SLEEP_MAX, self._due[0][0] - now) if self._due and not is_wrong else _SLEEP_MAX
            self._kick.clear()
            await wait_at_most(self._clock, pause, self._kick.wait())


def _epoch_and_grants(state: CAState, _leadership: Leadership) -> tuple[int, int]:
    """Select the CA epoch and the last change of any grant, or of the roots that limit it."""
    return state.ca_epoch, max(grants_of(state).index, state.roots_index) if has_revisions(state) else 0


def _denied(state: CAState, _leadership: Leadership) -> Map[str, int]:
    """Select the denied services."""
    return state.denied


def _roots(state: CAState, _leadership: Leadership) -> tuple[object, ...]:
    """Select the index and the IDs of the trusted roots."""
    return state.roots_index, *(root.id for root in state.roots)


def _wake(entry: Entry) -> None:
    """Wake the readers that wait for another leaf."""
    if entry.renewed is not None:
        entry.renewed.set()
        entry.renewed = None


def _renewed(limit: asyncio.Semaphore, renewal: asyncio.Future[Held]) -> None:
    limit.release()
    if not renewal.cancelled():
        renewal.exception()  # logged already


def _log_failure(service: str, error: BaseException) -> None:
    if isinstance(error, RateLimited | asyncio.CancelledError):
        return  # the leader counts refused requests; a flood must not fill the log
    if isinstance(error, CaserverError):
        _log.warning("leaf not issued", service=service, error=error.detail)
    else:
        _log.error("leaf request failed unexpectedly", service=service, exc_info=error)
