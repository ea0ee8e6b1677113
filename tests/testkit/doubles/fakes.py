"""Fakes with behaviour: a replicated log, clock, entropy and Raft status.

``FakeLog`` is the view of one server on a log in this process. It commits through the real state machine and codec.
``elsewhere`` returns the view of another server. A ``Tripwire`` counts steps and kills at a chosen one, like ``kill -9``:
from then on the dead server neither reads nor writes.
"""

from __future__ import annotations

import asyncio
import builtins
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec
from msgspec.structs import replace

from caserver.common.environment import Clock, release
from caserver.common.key_types import CURVES, MLDSA_KEYS, PrivateKey
from caserver.errors import NotLeader
from caserver.server.internode.addresses import ServerAddress
from caserver.server.internode.releases import Release
from caserver.server.raft.ports import Committed, KeyReport, Leadership, NotCommitted, Outcome, OutcomeUnknown
from caserver.server.state.machine.state_machine import CAStateMachine
from caserver.server.state.stored.commands import Command
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Applied, Result
from tests.testkit.keys import private_key

_derived_key = lru_cache(maxsize=1024)(ec.derive_private_key)  # most tests have the same seed
SETTLE_ROUNDS = 60  # loop turns after which tasks that wait for nothing else have come to rest


async def settle() -> None:
    """Let every task run until it waits for the test."""
    loop: Any = asyncio.get_running_loop()
    for _ in range(SETTLE_ROUNDS):
        await asyncio.sleep(0)
        # asyncio has no public way to ask whether a callback or a socket is ready. Looking consumes no event.
        if not loop._ready and (len(loop._selector.get_map()) == 1 or not loop._selector.select(0)):
            return


class Killed(BaseException):
    """The process died here."""


class Tripwire:
    """Counts steps. At the armed one it kills, or calls the given action."""

    def __init__(self) -> None:
        self.steps: list[str] = []
        self.sprung = False
        self.dead = False
        self._at: int | str | None = None
        self._action: Callable[[], None] | None = None

    def arm(self, ahead: int, action: Callable[[], None] | None = None) -> None:
        """Act at the step that lies ``ahead`` (1 = the next one)."""
        self._at = len(self.steps) + ahead
        self._action = action

    def arm_at(self, label: str, action: Callable[[], None] | None = None) -> None:
        """Act at the next step of this name."""
        self._at = label
        self._action = action

    def step(self, label: str) -> None:
        """Count one step; raises Killed at the armed one and ever after, unless it has another action."""
        if self.dead:
            raise Killed(label)
        self.steps.append(label)
        if self._at not in (len(self.steps), label):
            return
        self.sprung, self._at = True, None
        if self._action is not None:
            self._action()
            return
        self.dead = True
        raise Killed(label)


@asynccontextmanager
async def timeout_by_sleep(clock: Clock, seconds: float) -> AsyncIterator[None]:
    """Return the timeout of a clock whose time is not that of the event loop."""
    loop = asyncio.get_running_loop()
    end = clock.monotonic() + seconds  # the test may move the clock before ``expire`` starts

    async def expire(limit: asyncio.Timeout) -> None:
        await clock.sleep(end - clock.monotonic())
        limit.reschedule(loop.time())

    async with asyncio.timeout(None) as limit:
        expiring = asyncio.ensure_future(expire(limit))
        try:
            yield
        finally:
            expiring.cancel()


class ManualClock:
    """A clock that only the test moves."""

    def __init__(self, start: datetime = datetime(2026, 3, 1, 12, 0, 0, tzinfo=UTC), *, elapsed: float = 0.0) -> None:
        self._start = start
        self.elapsed = elapsed
        self._sleepers: list[tuple[float, asyncio.Future[None]]] = []

    def now(self) -> datetime:
        return self._start + timedelta(seconds=self.elapsed)

    def monotonic(self) -> float:
        return self.elapsed

    def sleep(self, seconds: float) -> Awaitable[None]:
        return self._sleep_until(self.elapsed + seconds)  # a jump may come before the task starts

    async def _sleep_until(self, end: float) -> None:
        if end <= self.elapsed:
            await asyncio.sleep(0)
            return
        wake: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        entry = (end, wake)
        self._sleepers.append(entry)
        try:
            await wake
        finally:
            if entry in self._sleepers:
                self._sleepers.remove(entry)

    def timeout(self, seconds: float) -> AbstractAsyncContextManager[object]:
        return timeout_by_sleep(self, seconds)

    def set_wall(self, seconds: float) -> None:
        """Move the wall clock alone, forward or back."""
        self._start += timedelta(seconds=seconds)

    def jump(self, seconds: float) -> None:
        """Move time without waking sleepers, like a process that stood still."""
        self.elapsed += seconds

    async def advance(self, seconds: float) -> None:
        """Move time forward and wake sleepers in order, each at its instant."""
        target = self.elapsed + seconds
        await settle()
        while due := [entry for entry in self._sleepers if entry[0] <= target]:
            entry = min(due, key=lambda each: each[0])
            self._sleepers.remove(entry)
            self.elapsed = max(self.elapsed, entry[0])
            if not entry[1].done():
                entry[1].set_result(None)
            await settle()
        self.elapsed = target
        await settle()


class SkewedClock:
    """The clock of one server, whose wall clock may be wrong."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.skew = 0.0  # seconds

    def now(self) -> datetime:
        return self._clock.now() + timedelta(seconds=self.skew)

    def monotonic(self) -> float:
        return self._clock.monotonic()

    def sleep(self, seconds: float) -> Awaitable[None]:
        return self._clock.sleep(seconds)

    def timeout(self, seconds: float) -> AbstractAsyncContextManager[object]:
        return timeout_by_sleep(self, seconds)


class SeededEntropy:
    """Equal seeds give equal bytes and keys. RSA keys come from ``tests/testkit/keys``."""

    def __init__(self, seed: int | str = 1) -> None:
        self._random = random.Random(seed)
        self._rsa_drawn = 0

    def bytes(self, count: int) -> builtins.bytes:
        return self._random.randbytes(count)

    def uniform(self, low: float, high: float) -> float:
        return self._random.uniform(low, high)

    def private_key(self, kind: str, bits: int) -> PrivateKey:
        if kind == "rsa":
            self._rsa_drawn += 1
            return private_key("rsa-4096" if bits == 4096 else ("rsa-2048", "rsa-2048-b")[self._rsa_drawn % 2])
        if kind == "mldsa":
            return MLDSA_KEYS[bits].from_seed_bytes(self._random.randbytes(32))
        # 190 bits are below the order of every curve and above the first 2**64 multiples.
        return _derived_key(self._random.getrandbits(190) | 1 << 189, CURVES[bits])


@dataclass
class _Waiter:
    evaluate: Callable[[], object]
    seen: object
    found: asyncio.Future[Any]


@dataclass
class _Shared:
    machine: CAStateMachine
    views: list[FakeLog]
    leader: str | None = None
    term: int = 1
    unlisted: set[str] = field(default_factory=set)
    list_index: int = 0
    entries: list[tuple[Command, Result]] = field(default_factory=list)

    def notify(self) -> None:
        for view in self.views:
            view.notify()


class FakeLog:
    """The view of one server on a replicated log in this process (port ``Log``)."""

    _leadership: Leadership | None = None
    _facts: tuple[object, ...] = ()  # from which ``_leadership`` was made

    def __init__(
        self,
        node: str = "n1",
        *,
        leader: bool = True,
        tripwire: Tripwire | None = None,
        shared: _Shared | None = None,
    ) -> None:
        self.node = node
        self.tripwire = tripwire or Tripwire()
        self._shared = shared or _Shared(machine=CAStateMachine(), views=[])
        self._shared.views.append(self)
        if leader:
            self._shared.leader = node
        self._waiters: list[_Waiter] = []
        self._fail = 0
        self._lose_command = 0
        self._lose_reply = 0
        self._open = asyncio.Event()
        self._held: tuple[type, ...] = ()
        self.held = 0  # proposals that wait until ``release``
        self.clock_offset = 0.0
        self.outvoted = True  # whether the offset comes from a majority of clocks
        self.majority_clock: float | None = None
        self.keys: dict[str, KeyReport] = {}  # reports of the servers about their cluster secrets
        self.links: dict[str, bool] = {}  # overrides for single peers
        self.releases: dict[str, Release] = {}  # overrides for single servers
        self.addresses: dict[str, ServerAddress] = {}
        self.is_removed = False
        self.unstable: tuple[str, ...] = ()
        self.fresh_until = float("inf")  # end of the lease
        self.seen_at = float("inf")  # an earlier time stands for a frozen thread of Raft
        self.unproven = False  # a leader without a quorum: barriers fail

    def elsewhere(self, node: str, *, tripwire: Tripwire | None = None) -> FakeLog:
        """Return the view of another server, a follower at first."""
        return FakeLog(node, leader=False, tripwire=tripwire, shared=self._shared)

    # -- the port

    @property
    def state(self) -> CAState:
        return self._shared.machine.state

    @property
    def leadership(self) -> Leadership:
        """Like the real log, return the same object until something changes."""
        shared = self._shared
        peers = {view.node: True for view in shared.views if view.node != self.node} | self.links
        tables = (
            peers,
            set(shared.unlisted),
            dict(self.addresses),
            dict(self.releases),
            dict(self.keys),
            self.unstable,
        )
        clocks = (self.fresh_until, self.seen_at, self.clock_offset, self.outvoted, self.majority_clock)
        facts = (self.node, shared.leader, shared.term, shared.list_index, self.is_removed, clocks, tables)
        if facts != self._facts:  # tests ask millions of times
            self._facts, self._leadership = facts, self._new_leadership(peers)
        return self._leadership

    def _new_leadership(self, peers: dict[str, bool]) -> Leadership:
        shared = self._shared
        return Leadership(
            node=self.node,
            leader=shared.leader,
            term=shared.term,
            is_leader=shared.leader == self.node,
            fresh_until=self.fresh_until,
            seen_at=self.seen_at,
            clock_offset=self.clock_offset,
            clock_outvoted=self.clock_offset if self.outvoted else 0.0,
            majority_clock=self.majority_clock,
            peers={name: linked for name, linked in peers.items() if name not in shared.unlisted},
            is_listed=self.node not in shared.unlisted,
            is_removed=self.is_removed,
            unstable=self.unstable,
            addresses=dict(self.addresses),
            list_index=shared.list_index,
            releases=dict.fromkeys((self.node, *peers), Release(release(), HIGHEST_LEVEL)) | self.releases,
            keys=dict(self.keys),
        )

    async def propose(self, command: Command, *, deadline: float = 5.0) -> Outcome[Result]:
        name = type(command).__name__
        self.tripwire.step(f"propose {name}")
        await asyncio.sleep(0)
        if isinstance(command, self._held):
            self.held += 1
            await self._open.wait()
            self.held -= 1
        if self.tripwire.dead:
            raise Killed(name)
        if not self.leadership.is_leader:
            return NotCommitted("this node does not lead")
        if self._fail:
            self._fail -= 1
            return NotCommitted("simulated failure")
        if self._lose_command:
            self._lose_command -= 1
            return OutcomeUnknown("simulated loss of the command")
        result = self._commit(command)
        self.tripwire.step(f"committed {name}")
        if self._lose_reply:
            self._lose_reply -= 1
            return OutcomeUnknown("simulated loss of the reply")
        return Committed(result)

    async def barrier(self, *, deadline: float = 5.0) -> None:
        self.tripwire.step("barrier")
        await asyncio.sleep(0)
        if self.unproven or not self.leadership.is_leader:
            raise NotLeader("this node does not lead")

    async def changed[T](self, select: Callable[[CAState, Leadership], T], seen: T) -> T:
        def evaluate() -> T:
            return select(self.state, self.leadership)

        current = evaluate()
        if current != seen:
            return current
        found: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        waiter = _Waiter(evaluate=evaluate, seen=seen, found=found)
        self._waiters.append(waiter)
        try:
            return await found
        finally:
            if waiter in self._waiters:
                self._waiters.remove(waiter)

    # -- controls for the test

    def become_leader(self) -> None:
        """Win the next term."""
        self._shared.leader = self.node
        self._shared.term += 1
        self._shared.notify()

    def step_down(self) -> None:
        """Leave the cluster without a leader."""
        self._shared.leader = None
        self._shared.notify()

    def link(self, peer: str, *, up: bool) -> None:
        """Connect or break the link to a peer."""
        self.links[peer] = up
        self._shared.notify()

    def set_listed(self, name: str, *, listed: bool) -> None:
        """Put a connected server on the list of every view, or take it off."""
        shared = self._shared
        (shared.unlisted.discard if listed else shared.unlisted.add)(name)
        shared.list_index += 1
        for view in shared.views:
            view.links |= {} if view.node == name else {name: True}
        shared.notify()

    def limit_ledger(self, leaves: int) -> None:
        """Make the ledger small, so that a test can fill it."""
        self._shared.machine.state = replace(self.state, ledger=replace(self.state.ledger, leaves_max=leaves))

    def fail_next(self, count: int = 1) -> None:
        """Let the next proposals end as not committed."""
        self._fail += count

    def lose_next_command(self, count: int = 1) -> None:
        """Lose the next proposals: their outcome is unknown, and they are never committed."""
        self._lose_command += count

    def lose_next_reply(self, count: int = 1) -> None:
        """Commit the next proposals, but report their outcome as unknown."""
        self._lose_reply += count

    def hold(self, kind: type = object) -> None:
        """Delay proposals, of one kind or all, until ``release``."""
        self._held = (kind,)
        self._open = asyncio.Event()

    def release(self) -> None:
        """Let delayed proposals continue."""
        self._held = ()
        self._open.set()

    def commit(self, command: Command) -> Result:
        """Commit a command directly, for the initial state of a test."""
        return self._commit(command)

    @property
    def waiting(self) -> int:
        """Number of waiters for a change."""
        return len(self._waiters)

    @property
    def entries(self) -> Sequence[tuple[Command, Result]]:
        """Every committed command with its result."""
        return tuple(self._shared.entries)

    def applied(self, kind: type[Command] | None = None) -> list[Command]:
        """Committed commands that were not refused, of one kind or all."""
        return [
            command
            for command, result in self._shared.entries
            if isinstance(result, Applied) and (kind is None or isinstance(command, kind))
        ]

    @property
    def views(self) -> Sequence[FakeLog]:
        """Every node's view of this log."""
        return tuple(self._shared.views)

    def notify(self) -> None:
        """Wake the waiters whose selection changed."""
        for waiter in list(self._waiters):
            value = waiter.evaluate()
            if value != waiter.seen and not waiter.found.done():
                self._waiters.remove(waiter)
                waiter.found.set_result(value)

    def _commit(self, command: Command) -> Result:
        machine = self._shared.machine
        result = machine.apply(machine.encode(command))
        self._shared.entries.append((command, result))
        self._shared.notify()
        return result


@dataclass
class FakeReset:
    """The ACL bootstrap reset file of a server without a disk."""

    index: int = 0
    removed: int = 0

    def read(self) -> int:
        return self.index

    def remove(self) -> None:
        self.index = 0
        self.removed += 1
