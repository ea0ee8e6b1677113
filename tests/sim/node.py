"""One simulated server: the real parts on a simulated disk, network and clock.

The subclasses here only report to the witness. ``Parts`` lets a test replace a part with a defective one.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from typing import Any

import msgspec
from msgspec.structs import replace

from caserver.common.environment import Clock, Entropy
from caserver.errors import CaserverError, Corrupt
from caserver.pki.proof import prove
from caserver.server.acl.permissions import Caller
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.daemon.check_process import PAUSE
from caserver.server.internode.addresses import AddressBook, ServerAddress
from caserver.server.internode.releases import Release
from caserver.server.keys.key_ids import KeyIDs
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.node.frames import decode_request, encode_answer
from caserver.server.node.to_leader import LeaderClient
from caserver.server.operations.ca import LeavesSigned
from caserver.server.operations.request import Answer, Request
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.providers.pkcs11.factory import Pkcs11Factory
from caserver.server.providers.ports import ProviderFactory
from caserver.server.raft.elections import Timing
from caserver.server.raft.engine import Engine
from caserver.server.raft.messages import Message
from caserver.server.raft.ports import ChangeOutcome, Committed, NotCommitted, Outcome, Seals, ServerChange
from caserver.server.raft.replicated_log import ReplicatedLog
from caserver.server.raft.status import RaftStatus
from caserver.server.raft.storage.data_dir import DataDir
from caserver.server.raft.storage.journal import Journal
from caserver.server.raft.stored_keys import UPDATE_SECONDS, StoredKeys
from caserver.server.raft.thread import bind_cluster, bind_level
from caserver.server.replication.log import Log, is_removed
from caserver.server.state.machine.sealing import erases, keys_in_command, keys_in_state
from caserver.server.state.machine.state_machine import CAStateMachine, can_wait
from caserver.server.state.stored.commands import Command, IssueLeaves
from caserver.server.state.stored.level_numbers import FIRST_LEVEL
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Result
from tests.sim.defects import named, traced
from tests.sim.disk import Crash, Death, Platter, SimDisk
from tests.sim.hsm import PROVIDER, REQUEST, Hsm, SimModule
from tests.sim.loop import Process, VirtualLoop
from tests.sim.network import SimHop, SimNetwork, Wires
from tests.sim.server import SimServer
from tests.sim.witness import Witness
from tests.testkit.builders.formats import parse_initial
from tests.testkit.doubles.checker import FakeChecker
from tests.testkit.doubles.fakes import SeededEntropy
from tests.testkit.rigs.assembled import OFF, agent_settings, assembled
from tests.testkit.rigs.nodes import verify_chains

HANDSHAKES = 0.1  # share of proofs with real handshakes
EPOCH = datetime(2026, 3, 1, 12, tzinfo=UTC)  # the begin of every simulation
DATACENTER = "dc1"
SECRET = bytes(range(32))
TIMING = Timing.scaled(1.0)
CA_CONFIG = {"leaf_cert_ttl": "1h"}
PIECE = 6000  # characters of a restored state in one command


class SimClock:
    """The virtual time of the loop, and a wall clock that may be wrong (port ``Clock``)."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self.ahead = 0.0  # seconds that the wall clock of this node is ahead

    def now(self) -> datetime:
        return EPOCH + timedelta(seconds=self._loop.time() + self.ahead)

    def monotonic(self) -> float:
        return self._loop.time()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def timeout(self, seconds: float) -> AbstractAsyncContextManager[object]:
        return asyncio.timeout(seconds)


class SimWorkers:
    """Runs functions after a short delay, like threads do (port ``Workers``).

    Most proofs only verify chains: handshakes are slow, and the witness verifies every leaf.
    """

    def __init__(self, chance: random.Random) -> None:
        self._chance = chance

    async def run[T](self, function: Callable[..., T], *args: object) -> T:
        await asyncio.sleep(self._lag())
        shorter: Any = verify_chains if function == prove and self._chance.random() > HANDSHAKES else function
        result: T = shorter(*args)
        await asyncio.sleep(self._lag())
        return result

    def _lag(self) -> float:
        return self._chance.choice((0.0, self._chance.uniform(0.0, 0.002), self._chance.uniform(0.0, 0.05)))


class SimEngine(Engine):
    """Reports applied entries to the witness."""

    def __init__(self, life: Life, **parts: Any) -> None:
        self.life = life
        super().__init__(**parts)

    def apply(self, index: int, command: bytes) -> object:
        entry = self._core.entry(index)
        self.life.witness.commits(self.life, index, command, 0 if entry is None else entry[2])
        result = super().apply(index, command)
        self.life.witness.applied(self.life, index, result, self.life.machine.state)
        return result

    def receive(self, peer: str, message: Message) -> bool:
        before = self._core.applied_index()
        due = super().receive(peer, message)
        if self._core.applied_index() > before:
            self.life.witness.count("snapshot installed")
        return due


class SimLog(ReplicatedLog[Command, CAState, Result]):
    """Reports proposals and their outcomes to the witness."""

    life: Life

    async def propose(self, command: Command, *, deadline: float = 5.0) -> Outcome[Result]:
        life = self.life
        encoded = self._machine.encode(command)
        if isinstance(command, IssueLeaves):
            life.witness.proposed(command)
        life.witness.offered(encoded)
        outcome = await super().propose(command, deadline=deadline)
        if not life.alive:
            return outcome
        if isinstance(outcome, Committed):
            life.witness.acknowledged(life, encoded, outcome.result)
        elif isinstance(outcome, NotCommitted):
            life.witness.rejected(life, encoded)
        return outcome


class SimRaft:
    """The Raft server on the one loop of the simulation (port ``Raft``)."""

    silent_for = 0.0
    lost_files = ()

    def __init__(self, log: SimLog) -> None:
        self._log = log

    def announce(self, index: int) -> None:
        self._log.announce()

    async def status(self) -> RaftStatus:
        return self._log.status()

    async def transfer_leadership(self, to: str | None = None, *, deadline: float = 5.0) -> bool:
        return await self._log.transfer_leadership(to, deadline=deadline)

    async def change_servers(self, change: ServerChange, *, deadline: float = 5.0) -> ChangeOutcome:
        return await self._log.change_servers(change, deadline=deadline)


class SimLeader(LeaderClient):
    """Reports received leaves to the witness."""

    life: Life

    async def execute[AnswerT: Answer](self, caller: Caller, request: Request[AnswerT]) -> AnswerT:
        REQUEST.set(request)
        answer = await super().execute(caller, request)
        if isinstance(answer, LeavesSigned) and self.life.alive:
            self.life.witness.received(self.life, answer)
        return answer


@dataclass(frozen=True)
class Parts:
    """The parts of a server; a test replaces one to plant a defect."""

    data_dir: type[DataDir] = DataDir
    machine: Callable[[], CAStateMachine] = CAStateMachine
    change_engine: Callable[[Engine], None] = lambda _: None
    log_of_authority: Callable[[SimLog], Log] = lambda log: log
    change_life: Callable[[Life], None] = lambda _: None
    acl: ACLSettings = OFF  # clients use its management token
    without_acl: frozenset[str] = frozenset()  # servers whose files do not mention ACLs


@dataclass
class Setting:
    """Everything that the servers of a simulation share."""

    loop: VirtualLoop
    wires: Wires
    witness: Witness
    chance: random.Random
    names: tuple[str, ...]  # of the first servers
    seed: int
    snapshot_every: int
    parts: Parts
    note: Callable[[str], None]
    server: SimServer  # of the external provider; it outlives every process
    hsm: Hsm | None = None


class Node:
    """One server: its disk and clock stay, its processes come and go."""

    def __init__(self, name: str, setting: Setting) -> None:
        self.name, self.setting = name, setting
        self.secrets: tuple[bytes, ...] = (SECRET,)  # the cluster secrets in its configuration
        self.blocks = {each: address_of(each) for each in setting.names}  # its ``peer`` blocks
        self.is_scrapped = False  # it never runs again with this disk
        self.platter = Platter(lambda: self.keyring)
        self.clock = SimClock(setting.loop)
        self.life: Life | None = None
        self.lives = 0
        self.former_lives = 0  # so many of its first processes announce the former release
        self.stop_reason: str | None = None  # of its last process, if that stopped by itself

    @property
    def address(self) -> ServerAddress:
        return self.blocks[self.name]

    @property
    def keyring(self) -> Keyring:
        return _keyring(self.secrets)

    def start(self, *, rejoin: bool = False, crash_in: int | None = None) -> Life | None:
        """Start a process on this disk. Return None if it died or refused to start (``stop_reason``)."""
        self.lives += 1
        self.stop_reason = None
        life = self.life = Life(self)
        self.setting.note(f"start {self.name} life {self.lives} rejoin {rejoin}")
        if crash_in is not None:
            life.disk.crash_in(crash_in, lambda: life.die(Death.POWER))
        try:
            life.process.context.run(life.start, rejoin=rejoin)
        except Crash:
            return None
        except Corrupt as exc:
            life.refuse(exc)
            return None
        return life


class Life:
    """One process of a server."""

    def __init__(self, node: Node) -> None:
        setting = self.setting = node.setting
        self.node, self.name, self.number = node, node.name, node.lives
        self.witness = setting.witness
        self.is_former = node.lives <= node.former_lives
        self.process = Process()
        self.disk = SimDisk(
            node.platter,
            chance=setting.chance,
            note=lambda what: setting.note(f"{node.name} {what}"),
        )
        self.network: SimNetwork | Any = None
        self.engine: SimEngine | Any = None
        self.journal: Journal | Any = None
        self.replies: dict[asyncio.Future[Any], None] = {}  # to clients; they fail if the process dies
        self.machine = setting.parts.machine()

    @property
    def alive(self) -> bool:
        return self.process.alive

    @property
    def state(self) -> CAState:
        return self.machine.state

    def start(self, *, rejoin: bool) -> None:
        """Start the parts in the order of ``RaftThread`` and the agent."""
        setting, clock = self.setting, self.node.clock
        entropy = SeededEntropy(hash_of(setting.seed, self.name, self.number))
        addresses = AddressBook(self.name, self.node.blocks)
        keyring = self.keyring = self.node.keyring
        data = setting.parts.data_dir.open(
            self.disk, keys=StorageKeys(keyring), node=self.name, names=self.node.blocks, rejoin=rejoin
        )
        self.workers = SimWorkers(random.Random(hash_of(setting.seed, self.name, self.number, "workers")))
        log = self.log = SimLog(self.machine, clock=clock, workers=self.workers)
        log.life = self
        log.failed.add_done_callback(self._failed)
        membership = data.membership(on_fault=log.fail)
        if self.is_former:
            membership.release = Release("former", FIRST_LEVEL)
        self.network = SimNetwork(
            self.name,
            self.process,
            setting.wires,
            addresses=addresses,
            membership=membership,
            receive=self._receive,
            on_link=log.link,
        )
        self.journal, snapshot = data.load(on_fault=log.fail)
        seals = Seals(keys_in_command, keys_in_state, erases)
        self.engine = SimEngine(
            self,
            node=self.name,
            addresses=addresses,
            machine=self.machine,
            journal=self.journal,
            snapshot=snapshot,
            snapshots=data.snapshots,
            marker=data,
            network=self.network,
            clock=clock,
            entropy=entropy,
            timing=TIMING,
            rejoin=data.marker.rejoining,
            origin=data.marker.origin,
            snapshot_every=setting.snapshot_every,
            seals=seals,
            releases=lambda: membership.releases(self.name),
            can_wait=can_wait,
        )
        membership.removals = self.engine.members
        setting.parts.change_engine(self.engine)
        stored = StoredKeys(
            self.engine,
            self.journal,
            self.machine,
            keys=KeyIDs(keyring),
            seals=seals,
        )
        stored.require_held()
        stored.update()
        streams: Any = self.network
        self.witness.born(self)

        def bind() -> None:
            bind_cluster(self.state.first_cluster_id, data, membership, streams)
            if self.state.level > membership.cluster_level:
                self.witness.level_raised()
            bind_level(self.state.level, membership, streams)

        log.start(self.engine, self.network, before_change=bind)
        setting.wires.endpoints[self.name] = self
        self.network.start()
        self._supervise("keys", self._watch_keys(stored))
        self._start_authority(entropy, keyring)
        setting.parts.change_life(self)
        if self.witness.lists.may_change:
            setting.loop.create_task(self._end_when_removed())

    async def _end_when_removed(self) -> None:
        """Stop like the agent, which first answers the requests in progress."""
        await self.log.changed(is_removed, seen=False)
        await self.node.clock.sleep(self.setting.chance.choice((0.0, 0.05, 1.0)))
        self.witness.count("removed server ended")
        self.die(Death.KILLED)

    async def _watch_keys(self, stored: StoredKeys[CAState]) -> None:
        while True:
            if stored.update():
                self.log.compact()
            await self.node.clock.sleep(UPDATE_SECONDS)

    def _start_authority(self, entropy: SeededEntropy, keyring: Keyring) -> None:
        setting, clock, workers = self.setting, self.node.clock, self.workers
        acl = OFF if self.name in setting.parts.without_acl else setting.parts.acl
        limits = replace(agent_settings().limits, leaf_cache_max=100)
        providers: dict[str, ProviderFactory] = {
            "consul": BuiltinFactory(clock, entropy, workers),
            "vault": setting.server.factory(),
        }
        if setting.hsm is not None:
            module = SimModule(setting.hsm, self)
            providers[PROVIDER] = Pkcs11Factory(module, clock=clock, entropy=entropy, workers=workers)
        server = assembled(
            setting.parts.log_of_authority(self.log),
            raft=SimRaft(self.log),
            hop=SimHop(self.name, self.process, setting.wires),
            config=agent_settings(node_name=self.name, acl=acl, limits=limits),
            keyring=keyring,
            clock=clock,
            entropy=entropy,
            workers=workers,
            providers=providers,
            initial=parse_initial(PROVIDER if setting.hsm and setting.hsm.is_first_provider else None, CA_CONFIG),
            leader_type=SimLeader,
            snapshot_piece=PIECE,
            checker=FakeChecker(partial(_check_job, clock, entropy)),
        )
        self.dispatcher, self.authority = server.dispatcher, server.authority
        self.leader, self.leaf_cache, self.backups = server.node.leader, server.node.leaf_cache, server.node.backups
        assert isinstance(self.leader, SimLeader)
        self.leader.life = self
        for name, work in server.background.items():
            self._supervise(name, work())

    def _supervise(self, name: str, work: Awaitable[None]) -> None:
        """Run background work; the run fails if it ends while the process lives."""

        def ended(task: asyncio.Task[None]) -> None:
            if self.alive:
                exc = None if task.cancelled() else task.exception()
                reason = "without an error" if exc is None else named(exc)
                self.witness.fail(f"the {name} of {self.name} ended: {reason}", "" if exc is None else traced(exc))

        asyncio.ensure_future(work, loop=self.setting.loop).add_done_callback(ended)

    def _receive(self, peer: str, message: Message) -> None:
        before = self.witness.hears(self, peer)
        self.log.take(peer, message)
        self.setting.loop.call_soon(self.log.turn_now)  # after the messages that arrive together
        if self.alive:
            self.witness.heard(self, peer, message, before)

    def caller(self, request_id: str = "") -> Caller:
        """The identity of a client of this server."""
        return Caller(token=self.setting.parts.acl.initial_management, source="sim", request_id=request_id)

    async def perform(self, peer: str, frame: bytes) -> bytes:
        """Answer a forwarded request of ``peer``, like the channel between servers."""
        try:
            caller, wanted = decode_request(frame)
            REQUEST.set(wanted)
            answer: Answer | CaserverError = await self.dispatcher.execute(
                msgspec.structs.replace(caller, source=f"{peer} sim"), wanted
            )
        except CaserverError as exc:
            answer = exc
        return encode_answer(answer, self.log.state.level)

    # -- the end

    def _failed(self, failed: asyncio.Future[None]) -> None:
        if failed.cancelled() or not self.alive:
            return
        self.refuse(failed.exception() or RuntimeError("failed"))

    def refuse(self, exc: BaseException) -> None:
        """Record why the process stopped by itself, and end it."""
        self.node.stop_reason = f"{type(exc).__name__}: {exc}"
        self.setting.note(f"{self.name} stopped: {self.node.stop_reason}")
        self.die(Death.KILLED)
        self.witness.stopped(self, exc)

    def die(self, death: Death) -> None:
        """End the process between two instructions. Its disk keeps what survives this kind of death."""
        if not self.alive:
            return
        setting = self.setting
        setting.note(f"{self.name} dies: {death.value}")
        if setting.wires.endpoints.get(self.name) is self:
            del setting.wires.endpoints[self.name]
        self.disk.close()
        self.process.alive = False
        setting.loop.go_on(self.process)
        if self.network is not None:
            self.network.die(silently=death is Death.POWER)
        self.node.platter.after(death, setting.chance)
        self.witness.died(self)
        setting.loop.call_soon(self._clean_up, context=self.process.context)
        if self.node.life is self:
            self.node.life = None

    def _clean_up(self) -> None:
        if self.engine is not None:
            self.log.stop()
        self.process.cancel_tasks()
        for reply in tuple(self.replies):
            if not reply.done():
                reply.set_exception(ConnectionResetError("the node died"))


def address_of(host: str) -> ServerAddress:
    """Return the address of a server with the default ports."""
    return ServerAddress(host, 8300, 8303)


@cache
def _keyring(secrets: tuple[bytes, ...]) -> Keyring:
    """Cached, because deriving keys is slow."""
    return Keyring(secrets)


def hash_of(*parts: object) -> int:
    """Return a hash that is equal in every run."""
    return random.Random(repr(parts)).getrandbits(63)


async def _check_job(clock: Clock, entropy: Entropy) -> bool:
    """Let the check process take its time, and sometimes lose a job."""
    is_lost = entropy.uniform(0.0, 1.0) < 0.05
    await clock.sleep(2 * PAUSE if is_lost else entropy.uniform(0.0, 0.02))
    return not is_lost
