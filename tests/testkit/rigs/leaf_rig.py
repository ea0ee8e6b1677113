"""A leaf cache on a log and a signer that the test controls."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, cast

from msgspec import UNSET
from msgspec.structs import replace

from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, PermissionDenied
from caserver.pki.spiffe import ServiceID
from caserver.server.acl.permissions import Caller, Permission
from caserver.server.node.leaf_cache import CachedLeaf, LeafCache
from caserver.server.node.leaf_requests import LeafRequests
from caserver.server.node.overload import BURST, FULL, Overload
from caserver.server.node.receipts import Receipts
from caserver.server.operations.ca import ClientCSR, IssuedLeaf, LeavesSigned, ServiceKey, SignForClients
from caserver.server.operations.request import Answer, Failure, Request
from caserver.server.raft.ports import Leadership
from caserver.server.state.stored.model import CARoot, CAState, Index, RootID
from caserver.server.state.stored.sealed import Sealed
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy, settle

CLUSTER = "11111111-2222-3333-4444-555555555555"
CALLER = Caller(token=Secret("web-token"), source="n1 127.0.0.1:9")
LIFE = 3600  # seconds


def root(name: str) -> CARoot:
    return CARoot(
        id=RootID(name),
        name="Consul CA Root Cert",
        pem=name,
        serial=1,
        not_before=0,
        not_after=1 << 40,
        key_type="ec",
        key_bits=256,
        signing_key_id=f"ski of {name}",
        provider="consul",
        intermediates=(),
        sealed_key=Sealed(b"the built-in provider has it"),
        active=True,
        leaf_ttl_max=LIFE,
        create_index=Index(1),
        modify_index=Index(1),
    )


class StateLog:
    """A log whose state the test sets."""

    def __init__(self) -> None:
        self.state = CAState(cluster_id=CLUSTER, index=Index(1), ca_epoch=1, roots=(root("r1"),))
        self.leadership = Leadership(node="n1", leader="n1", term=1, is_leader=True)
        self._moved = asyncio.Event()

    def set(self, state: CAState) -> None:
        self.state = state
        moved, self._moved = self._moved, asyncio.Event()
        moved.set()

    def rotate(self, name: str) -> None:
        state = self.state
        self.set(replace(state, index=Index(state.index + 1), ca_epoch=state.ca_epoch + 1, roots=(root(name),)))

    async def changed(self, select: Callable[[CAState, Leadership], object], seen: object) -> object:
        while (value := select(self.state, self.leadership)) == seen:
            await self._moved.wait()
        return value


class Signer:
    """A leader that signs with the active root, and fails on request."""

    def __init__(self, log: StateLog, clock: ManualClock) -> None:
        self._log = log
        self._clock = clock
        self.failure: CaserverError | None = None
        self.denies: str | None = None  # only this token gets the failure
        self.as_failure: Failure | None = None
        self.gate = asyncio.Event()
        self.gate.set()
        self.callers: list[Caller] = []
        self.signed = 0
        self.ahead = 0  # how far the leader is ahead of this node
        self.revision = ""  # of the grant at the leader
        self.epoch: int | None = None  # in which it signs, if not in that of this node
        self.backdated = 0  # seconds

    async def execute(self, caller: Caller, request: Request[Any]) -> Answer:
        assert isinstance(request, SignForClients)
        clients = request.clients(caller)
        self.callers += clients
        await self.gate.wait()
        if self.failure is not None and self.denies is None:
            raise self.failure
        state = self._log.state
        self._log.set(replace(state, index=Index(state.index + 1)))
        return LeavesSigned(tuple(map(self._sign, clients, request.wanted, strict=True)))

    def _sign(self, caller: Caller, key: ServiceKey | ClientCSR) -> IssuedLeaf | Failure:
        assert isinstance(key, ServiceKey)
        if self.failure is not None and caller.token is not None and caller.token.reveal() == self.denies:
            return Failure(self.failure.kind, self.failure.detail)
        if self.as_failure is not None:
            return self.as_failure
        now, root = int(self._clock.now().timestamp()), self._log.state.roots[0]
        self.signed += 1
        return IssuedLeaf(
            serial=self.signed,
            chain_pem=f"chain {self.signed}",
            service=key.service,
            service_uri=ServiceID(f"{CLUSTER}.consul", "dc1", key.service).uri,
            not_before=now - self.backdated,
            not_after=min(now + LIFE, root.not_after),
            root_id=root.id,
            epoch=self.epoch or self._log.state.ca_epoch,
            index=self._log.state.index + self.ahead,
            revision=self.revision or UNSET,
        )

    @property
    def count(self) -> int:
        return len(self.callers)


class FakeGate:
    """A gate that refuses chosen tokens and records all questions."""

    def __init__(self) -> None:
        self.refused: set[str] = set()
        self.asked: list[tuple[Caller, Permission]] = []

    def allows(self, caller: Caller, permission: Permission) -> bool:
        self.asked.append((caller, permission))
        return caller.token is None or caller.token.reveal() not in self.refused

    async def require(self, caller: Caller, permission: Permission, *, operation: str) -> None:
        if not self.allows(caller, permission):
            raise PermissionDenied("Permission denied")


async def _record_nothing(_caller: Caller, _leaf: IssuedLeaf) -> None: ...


def new_receipts(log: object, clock: ManualClock) -> Receipts:
    """Return receipts that are passed to no other server."""
    return Receipts(
        cast("Any", log),
        leader=lambda: cast("Any", None),
        clock=clock,
        may_sign=lambda *_: True,
        entropy=SeededEntropy(),
    )


def new_cache(log: object, leader: object, clock: ManualClock, *, seed: int = 1, **options: Any) -> LeafCache:
    """Return a leaf cache that is not running yet."""
    defaults: dict[str, Any] = {
        "gate": FakeGate(),
        "receipts": new_receipts(log, clock),
        "max_entries": 1000,
        "clock_fault": lambda: None,
        "delivering": _record_nothing,
        "delivered": lambda _caller, _leaf: True,
    }
    requests = LeafRequests(
        cast("Any", log),
        cast("Any", leader),
        overload=Overload(clock, accessor=lambda caller: caller.source, has_leader=lambda: True),
        clock=clock,
        entropy=SeededEntropy(seed),
        datacenter="dc1",
        hold_timeout=7.0,
    )
    return LeafCache(
        cast("Any", log),
        requests,
        clock=clock,
        entropy=SeededEntropy(seed),
        datacenter="dc1",
        **(defaults | options),
    )


def overload(found: Overload, clock: ManualClock, caller: str, leaves: int = FULL) -> None:
    """Let a caller want so many leaves until an overload has begun."""
    for _ in range(leaves):
        found.enter(caller)
    for _ in range(3):
        found.refuses(caller)
        clock.jump(BURST / 2)


class Rig:
    def __init__(self, *, max_entries: int = 100) -> None:
        self.clock = ManualClock()
        self.log = StateLog()
        self.signer = Signer(self.log, self.clock)
        self.gate = FakeGate()
        self.cache = new_cache(
            self.log,
            self.signer,
            self.clock,
            gate=self.gate,
            max_entries=max_entries,
            clock_fault=lambda: self.clock_fault,
            delivering=self._delivering,
            delivered=lambda caller, _leaf: caller in self.recorded,
        )
        self.clock_fault: str | None = None
        self.recorded: list[Caller] = []  # of deliveries

    async def _delivering(self, caller: Caller, leaf: IssuedLeaf) -> None:
        self.recorded.append(caller)

    async def get(self, service: str = "web", **options: Any) -> CachedLeaf:
        return await self.cache.leaf(CALLER, service, **options)

    def start(self, service: str = "web", **options: Any) -> asyncio.Task[CachedLeaf]:
        return asyncio.ensure_future(self.get(service, **options))


@asynccontextmanager
async def running(*, max_entries: int = 100) -> AsyncIterator[Rig]:
    rig = Rig(max_entries=max_entries)
    runner = asyncio.ensure_future(rig.cache.run())
    await settle()
    try:
        yield rig
    finally:
        runner.cancel()
        await asyncio.gather(runner, return_exceptions=True)
