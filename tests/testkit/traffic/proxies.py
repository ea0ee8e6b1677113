"""Proxies of a mesh under load: each one requests leaves continuously, and all of them connect to each other."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from caserver.common.environment import Workers
from caserver.server.acl.permissions import Caller
from caserver.server.node.leaf_cache import RENEWALS_MAX, LeafCache
from tests.testkit.keys import key_pem
from tests.testkit.rigs.in_process import Member
from tests.testkit.traffic.handshake import Proxy, shake
from tests.testkit.waiting import HANG_LIMIT

KEY = "ec-256"  # of CSRs from ``csr_for``
PAUSE = 0.2  # seconds between two requests of one proxy, to limit the load
ROUND_PAUSE = 0.3  # seconds between two rounds of handshakes


class Habit(Enum):
    """Part of a new CA that a proxy uses immediately; the rest waits for ``catch_up``."""

    LEAF_FIRST = auto()
    ROOTS_FIRST = auto()
    BOTH = auto()


@dataclass(slots=True)
class Sidecar:
    """One proxy with its leaf and trust bundle."""

    service: str
    member: Member
    habit: Habit
    cache: LeafCache | None  # creates its key; None: the proxy sends its own CSR
    spare: bool  # trusts only the roots since its last update, not all listed ones
    held: Proxy = field(default_factory=lambda: Proxy("", "", ""))
    uri: str = ""
    root_id: str = ""  # root of its leaf
    trusted: tuple[str, ...] = ()  # IDs of the roots in its trust bundle
    asked: int = 0  # answered requests
    latest: tuple[str, str, str, str] = ("", "", "", "")  # chain, key, uri and root of the newest leaf

    async def ask(self) -> None:
        """Request a leaf, and use the parts of the CA that ``habit`` names."""
        self.latest = await self._leaf()
        self.asked += 1
        if self.habit is not Habit.ROOTS_FIRST:
            self._take_leaf()
        if self.habit is not Habit.LEAF_FIRST:
            self._take_roots()

    def catch_up(self) -> None:
        """Update leaf and trust bundle."""
        self._take_leaf()
        if self.spare:
            self.trusted = ()
        self._take_roots()

    async def _leaf(self) -> tuple[str, str, str, str]:
        if self.cache is not None:
            self.cache.max_entries = RENEWALS_MAX + 1  # renewals after a rotation leave one place free
            cached = await self.cache.leaf(Caller(), f"{self.service}-{self.asked}")  # a new name gets a new leaf
            leaf, key = cached.leaf, cached.key_pem
        else:
            leaf, key = await self.member.sign(self.service), key_pem(KEY)
        return leaf.chain_pem, key, leaf.service_uri, leaf.root_id

    def _take_leaf(self) -> None:
        chain, key, self.uri, self.root_id = self.latest
        self.held = Proxy(chain, key, self.held.bundle)

    def _take_roots(self) -> None:
        state = self.member.state
        roots, active = {str(root.id): root.pem for root in state.roots}, state.active_root
        assert active is not None
        if not self.spare:
            self.trusted = tuple(roots)
        elif active.id not in self.trusted[-1:]:
            self.trusted = (*self.trusted, active.id)
        self.held = Proxy(self.held.chain, self.held.key, "".join(roots[root_id] for root_id in self.trusted))


@dataclass(slots=True)
class Mesh:
    """The proxies, their handshakes and their errors."""

    sidecars: Sequence[Sidecar]
    workers: Workers
    step: str = "at first"
    rounds: int = 0
    handshakes: Counter[str] = field(default_factory=Counter)  # by step
    mixed: Counter[str] = field(default_factory=Counter)  # handshakes without a directly trusted root
    failures: list[str] = field(default_factory=list)
    _moved: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def requests(self) -> int:
        return sum(each.asked for each in self.sidecars)

    async def served(self) -> None:
        """Wait until each proxy has made a new request, and a new round of handshakes is complete."""
        asked = [each.asked + 2 for each in self.sidecars]  # the first one may already be in progress
        await self._until(
            lambda: all(each.asked >= least for each, least in zip(self.sidecars, asked, strict=True)),
            "an answer for every proxy",
        )
        rounds = self.rounds + 2
        await self._until(lambda: self.rounds >= rounds, "handshakes of all with all")

    def catch_up(self) -> None:
        """Update all proxies from their servers."""
        for each in self.sidecars:
            each.catch_up()

    async def _until(self, holds: Callable[[], bool], event: str) -> None:
        async def wait() -> None:
            while not (holds() or self.failures):
                self._moved.clear()
                await self._moved.wait()

        try:
            await asyncio.wait_for(wait(), HANG_LIMIT)
        except TimeoutError:
            raise AssertionError(f"{self.step}: waited {HANG_LIMIT:g} s for {event}") from None
        assert not self.failures, self.failures

    async def fetch(self, sidecar: Sidecar) -> None:
        """Request leaves until cancelled."""
        while True:
            await self._recorded(f"{sidecar.service} asks {sidecar.member.name}", sidecar.ask())
            await asyncio.sleep(PAUSE)

    async def shake_hands(self) -> None:
        """Connect all proxies to each other until cancelled."""
        while True:
            step, held = self.step, [replace(each) for each in self.sidecars]
            await self._recorded("handshakes", self.workers.run(self._round, step, held))
            self.rounds += 1
            self._moved.set()
            await asyncio.sleep(ROUND_PAUSE)

    def _round(self, step: str, held: Sequence[Sidecar]) -> None:
        for pair_of in itertools.combinations_with_replacement(held, 2):
            client, server = pair_of if self.rounds % 2 else pair_of[::-1]  # change the direction in each round
            pair = f"{step}: {client.service} to {server.service}"
            try:
                seen = shake(client.held, server.held)
            except ssl.SSLError as exc:
                self.failures.append(f"{pair}: {exc}")
                continue
            if seen != ([server.uri], [client.uri]):
                self.failures.append(f"{pair}: they saw {seen}")
            self.handshakes[step] += 1
            self.mixed[step] += client.root_id not in server.trusted or server.root_id not in client.trusted

    async def _recorded(self, action: str, work: Awaitable[None]) -> None:
        try:
            await work
        except Exception as exc:  # noqa: BLE001 - every error that a client would see is a failure
            self.failures.append(f"{self.step}: {action}: {exc!r}")
            await asyncio.sleep(PAUSE)
        self._moved.set()


@asynccontextmanager
async def meshed(sidecars: Sequence[Sidecar], workers: Workers) -> AsyncIterator[Mesh]:
    """Run the proxies, each with a first leaf and trust bundle."""
    mesh = Mesh(sidecars, workers)
    for each in sidecars:
        await each.ask()
        each.catch_up()
    tasks = [asyncio.ensure_future(mesh.fetch(each)) for each in sidecars]
    tasks.append(asyncio.ensure_future(mesh.shake_hands()))
    try:
        yield mesh
    finally:
        for task in tasks:
            task.cancel()
        for task in tasks:
            with contextlib.suppress(asyncio.CancelledError):
                await task
