"""A cluster in one process: real Raft threads and channels on loopback, and a clock that the test moves.

It is for everything that takes days, such as the removal of old roots.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

from caserver.common.environment import Clock, SystemClock, SystemEntropy
from caserver.common.text.fields import Secret
from caserver.common.workers import DetachedWorkers
from caserver.server.acl.permissions import Caller
from caserver.server.authority.authority import Authority
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.daemon.assembly import Server
from caserver.server.daemon.supervision import Supervisor
from caserver.server.internode.addresses import ServerAddress
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.node_identity import NodeIdentity
from caserver.server.keys.raft_keys import RaftKeys
from caserver.server.node.channel import Channel
from caserver.server.node.to_leader import LeaderClient
from caserver.server.operations.ca import ChangeConfiguration, IssuedLeaf, LeavesSigned, Plan, SignLeaves
from caserver.server.operations.request import Answer, Request
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.providers.ports import ProviderFactory
from caserver.server.raft.ports import Leadership
from caserver.server.raft.thread import RaftSettings, RaftThread
from caserver.server.state.machine.state_machine import CAStateMachine, can_wait
from caserver.server.state.stored.commands import Command
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Result
from tests.testkit.builders.formats import parse_initial
from tests.testkit.doubles.fakes import SkewedClock, timeout_by_sleep
from tests.testkit.processes.cluster import HELD_FOR, LOOPBACK, free_ports, give_back
from tests.testkit.rigs.assembled import OFF, agent_settings, assembled
from tests.testkit.rigs.nodes import csr_for
from tests.testkit.waiting import HANG_LIMIT

SECRET = bytes(range(32))
MULTIPLIER = 4  # no needless elections, although three servers share a process


class SteppedClock:
    """The machine's clock plus the time that the test added. A step wakes sleepers whose time has passed."""

    def __init__(self) -> None:
        self._system = SystemClock()
        self._added = 0.0
        self._stepped = asyncio.Event()

    def now(self) -> datetime:
        return self._system.now() + timedelta(seconds=self._added)

    def monotonic(self) -> float:
        return self._system.monotonic() + self._added

    def sleep(self, seconds: float) -> Awaitable[None]:
        return self._sleep_until(self.monotonic() + seconds)  # a step may come before the task starts

    async def _sleep_until(self, end: float) -> None:
        while (left := end - self.monotonic()) > 0:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(left):  # ``wait_for`` would ignore a cancellation that comes with the step
                    await self._stepped.wait()
        await asyncio.sleep(0)

    def timeout(self, seconds: float) -> AbstractAsyncContextManager[object]:
        return timeout_by_sleep(self, seconds)

    def step(self, by: timedelta) -> None:
        """Set the clocks of all servers forward."""
        self._added += by.total_seconds()
        stepped, self._stepped = self._stepped, asyncio.Event()
        stepped.set()


@dataclass(slots=True)
class Member:
    """One server."""

    name: str
    raft: RaftThread[Command, CAState, Result]
    server: Server
    clocks: tuple[SkewedClock, SkewedClock]  # of the authority and of the log
    stack: AsyncExitStack = field(default_factory=AsyncExitStack)
    running: bool = True

    @property
    def state(self) -> CAState:
        return self.raft.state

    @property
    def leader(self) -> LeaderClient:
        return self.server.node.leader

    @property
    def authority(self) -> Authority:
        return self.server.authority

    async def execute(self, request: Request[Any], token: Secret | None = None) -> Answer:
        """Send a request through this server to the leader."""
        return await self.leader.execute(Caller(token=token), request)

    async def sign(self, service: str = "web") -> IssuedLeaf:
        """Issue a leaf through this server."""
        answer = await self.execute(SignLeaves((csr_for(service, trust_domain=self.state.trust_domain or ""),)))
        assert isinstance(answer, LeavesSigned)
        (leaf,) = answer.results
        assert isinstance(leaf, IssuedLeaf), leaf
        return leaf

    async def until[Value](
        self, select: Callable[[CAState, Leadership], Value], wanted: Callable[[Value], bool]
    ) -> Value:
        """Wait until ``wanted`` accepts the selected value."""

        async def wait() -> Value:
            value = select(self.raft.state, self.raft.leadership)
            while not wanted(value):
                value = await self.raft.changed(select, value)
            return value

        return await asyncio.wait_for(wait(), HANG_LIMIT)

    def set_wall(self, seconds: float) -> None:
        """Set the wall clock of this server wrong by so many seconds."""
        for clock in self.clocks:
            clock.skew = seconds

    async def stop(self) -> None:
        """Hand leadership over and stop."""
        self.running = False
        await self.stack.aclose()


def _cluster_id(state: CAState) -> str | None:
    return state.first_cluster_id


def _leader_of(state: CAState, leadership: Leadership) -> str | None:
    return leadership.leader


class InProcessCluster:
    """The servers and their clock."""

    def __init__(self, clock: SteppedClock, members: Sequence[Member]) -> None:
        self.clock = clock
        self.members = members

    @property
    def running(self) -> list[Member]:
        return [member for member in self.members if member.running]

    async def leader(self) -> Member:
        """Return the current leader."""
        names = {member.name: member for member in self.running}
        found = await self.running[0].until(_leader_of, lambda name: name in names)
        assert found is not None
        return names[found]

    async def configure(
        self, config: Mapping[str, object], *, through: Member | None = None, **changes: object
    ) -> Plan:
        """Change the CA configuration and wait until all servers know it."""
        provider = "vault" if "Address" in config else "consul"
        body = json.dumps({"Provider": provider, "Config": {**config, "CSRMaxPerSecond": 0, **changes}})
        answer = await (through or self.running[0]).execute(ChangeConfiguration(body=Secret(body)))
        assert isinstance(answer, Plan)
        await self.everywhere(lambda state: state.index >= answer.index)
        return answer

    async def everywhere(self, holds: Callable[[CAState], bool]) -> None:
        """Wait until ``holds`` is true for the state of every running server."""

        def select(state: CAState, leadership: Leadership) -> bool:
            return holds(state)

        for member in self.running:
            await member.until(select, bool)


@asynccontextmanager
async def in_process_cluster(
    names: Sequence[str] = ("n1", "n2", "n3"),
    *,
    acl: ACLSettings = OFF,
    external: Callable[[Clock], Mapping[str, ProviderFactory]] = lambda _: {},
) -> AsyncIterator[InProcessCluster]:
    """Build, start and finally stop the servers; ``external`` returns further providers."""
    clock = SteppedClock()
    ports = free_ports(2 * len(names))
    servers = {name: (LOOPBACK, port) for name, port in zip(names, ports[0::2], strict=True)}
    forwards = {name: (LOOPBACK, port) for name, port in zip(names, ports[1::2], strict=True)}
    members = [await _start(name, clock, servers, forwards, acl, external) for name in names]
    try:
        yield InProcessCluster(clock, members)
    finally:
        for member in members:
            if member.running:
                await member.stop()
        give_back(ports)


async def _start(
    name: str,
    clock: SteppedClock,
    servers: dict[str, tuple[str, int]],
    forwards: dict[str, tuple[str, int]],
    acl: ACLSettings,
    external: Callable[[Clock], Mapping[str, ProviderFactory]],
) -> Member:
    # Threads, as in a real server: on the loop, the proof of a rotation would use up the deadline of every request.
    entropy, workers, keyring = SystemEntropy(), DetachedWorkers(), Keyring([SECRET])
    blocks = {each: ServerAddress(*address, forwards[each][1]) for each, address in servers.items()}
    raft_settings = RaftSettings(node=name, peers=blocks, bind=servers[name], multiplier=MULTIPLIER, data_dir=None)
    own, log_clock = SkewedClock(clock), SkewedClock(SystemClock())
    raft: RaftThread[Command, CAState, Result] = RaftThread(
        raft_settings,
        CAStateMachine(),
        keys=RaftKeys(keyring),
        clock=log_clock,
        entropy=entropy,
        cluster_id=_cluster_id,
        can_wait=can_wait,
    )
    await raft.start()
    channel = Channel(NodeIdentity(keyring, name), address_of=forwards.get, bind=forwards[name])
    server = assembled(
        raft,
        raft=raft,
        hop=channel,
        config=agent_settings(node_name=name, acl=acl, rpc_hold_timeout=HELD_FOR),
        keyring=keyring,
        clock=own,
        entropy=entropy,
        workers=workers,
        providers={"consul": BuiltinFactory(own, entropy, workers), **external(own)},
        initial=parse_initial(None, {}),
    )
    await channel.start(server.execute)
    member = Member(name, raft, server, (own, log_clock))
    member.stack.push_async_callback(raft.stop)
    member.stack.push_async_callback(channel.close)
    for work in ("authority", "leaf cache"):
        await member.stack.enter_async_context(Supervisor().running(work, server.background[work]))
    return member
