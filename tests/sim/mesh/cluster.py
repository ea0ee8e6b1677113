"""Three real servers on one log in memory. The simulator of clusters covers Raft; here it only elects and compares clocks."""

from __future__ import annotations

import asyncio
import io
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from caserver.common.environment import InlineWorkers, release
from caserver.common.net.listening import Limits
from caserver.errors import CaserverError, CommitUnknown, NotLeader
from caserver.pki.post_quantum.library import TLSLibrary
from caserver.server.api.http.front import Connection, Entrance, Front
from caserver.server.api.http.origin import Hosts, Restrictions
from caserver.server.api.serving.responder import Responder
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.servers import Peer
from caserver.server.holders.receipt import SHARED_FROM
from caserver.server.internode.addresses import ServerAddress
from caserver.server.internode.releases import Release
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node.archive import encoded_state, unpack
from caserver.server.node.frames import decode_request, encode_answer
from caserver.server.node.snapshot_checks import verified
from caserver.server.node.survey import Survey
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.raft.ports import CLOCK_SKEW_MAX, Committed, KeyReport, Leadership, NotCommitted
from caserver.server.raft.status import PeerStatus, RaftStatus
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.machine.state_machine import CAStateMachine
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL, PRESENCE_LEVEL
from caserver.server.state.stored.model import CAState
from tests.sim.loop import Process
from tests.sim.mesh.clocks import MachineClock
from tests.sim.mesh.unknown_holders import Losses
from tests.testkit.builders.formats import parse_initial
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.doubles.token import MemoryModule, MemoryToken
from tests.testkit.rigs.assembled import assembled
from tests.testkit.rigs.record_disk import record_keeper

if TYPE_CHECKING:
    from tests.sim.mesh.network import Transport
    from tests.sim.mesh.world import World

NAMES = ("ca1.test", "ca2.test", "ca3.test")
URLS = tuple(f"https://{name}:8501" for name in NAMES)
MANAGEMENT = "11111111-2222-3333-4444-555555555555"
SECRET = bytes(range(32))
KEYRING = Keyring([SECRET])
_LIBRARY = TLSLibrary("OpenSSL 3.5.0", has_mldsa=True)
_ELECTION = (0.3, 3.0)  # seconds
_SETTINGS = f"""
ports {{ https = 8501 }}
tls {{ auto = true }}
acl {{
  enabled = true
  default_policy = "deny"
  tokens {{ initial_management = "{MANAGEMENT}" }}
}}
"""


@cache
def _settings(name: str) -> AgentConfig:
    loaded = AgentConfig.load([], flags={"dev": True, "hcl": [_SETTINGS]}, environ={}, hostname=name)
    return replace(loaded, dev=False, peers={each: Peer(each, each) for each in NAMES})


class Cluster:
    """The servers and their log."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.machine = CAStateMachine()
        self.token = MemoryToken()
        self.keyring = Keyring([world.secret])  # of all servers
        self.servers = {name: Server(world, self, name) for name in NAMES}
        self.known_level = world.plan.level
        self.leader: Server | None = None
        self.term = 0
        self.changed_at = 0.0  # of the processes, links or clocks; as ``MeshLoop.lived``
        self.losses = Losses(world.loop)

    @property
    def linked(self) -> list[Server]:
        return [each for each in self.servers.values() if each.runs and not (each.hangs or each.is_isolated)]

    @property
    def takes_reports(self) -> bool:
        """Whether the servers are of a release with reports, and the cluster has a level at which they share them."""
        return self.known_level >= 4 and self.machine.state.level > 1

    def refresh(self) -> None:
        """Follow a change of the processes, links or clocks."""
        self.changed_at = self._world.loop.lived
        if self.leader not in self.linked or len(self.linked) == 1:
            self.leader = None
            self._world.loop.call_later(self._world.noise.uniform(*_ELECTION), self._elect, context=self._world.context)
        for each in self.servers.values():
            if each.runs:
                each.log.refresh()

    def _elect(self) -> None:
        if self.leader is None:
            self.hand_over()

    def hand_over(self, to: str | None = None) -> bool:
        """Let another server lead, if there is a majority."""
        heirs = [each for each in self.linked if each is not self.leader and to in {None, each.name}]
        if len(self.linked) <= 1 or not heirs:
            return False
        self.leader = self._world.noise.choice(heirs)
        self.term += 1
        self._world.note(f"{self.leader.name} leads")
        self.refresh()
        return True

    def commit(self, command: Any) -> Any:
        before = self.machine.state
        result = self.machine.apply(self.machine.encode(self._world.parts.command(command)))
        self.losses.committed(before, self.machine.state)
        self._world.witness.committed(command)
        self._world.revocations.committed(command)
        for each in self.linked:
            each.log.follow()
        return result

    def restart(self) -> None:
        """Kill the running servers at once, and start them again."""
        running = [each for each in self.servers.values() if each.runs and not each.hangs]
        for each in running:
            each.kill()
        for each in running:
            each.start()

    def begin_anew(self, snapshot: bytes) -> None:
        """Replace all servers by new ones that start with ``-restore``."""
        meta, own = unpack(io.BytesIO(snapshot))
        saved = verified(meta, encoded_state(own), SnapshotKeys(self.keyring)).state
        for each in self.servers.values():
            each.kill()
        self.machine, self.known_level = CAStateMachine(), HIGHEST_LEVEL
        self.machine.load(b"".join(encode_state(restored_state(CAState(raised_to=HIGHEST_LEVEL), saved, 0))))
        self._world.witness.committed(None)
        for each in self.servers.values():
            each.log = None
            each.disk = MemoryDisk()
            each.start()


class Server:
    """The machine of one server."""

    def __init__(self, world: World, cluster: Cluster, name: str) -> None:
        self._world, self._cluster, self.name = world, cluster, name
        self.clock = MachineClock(world.loop)
        self.module = MemoryModule(cluster.token)
        self.disk = MemoryDisk()  # without the log
        self._former_disk = self.disk  # at its last start
        self.process: Process | None = None
        self.log: _Log | None = None
        self.is_isolated = False  # from the other servers; hosts still reach it
        self.transports: dict[Transport, None] = {}

    @property
    def runs(self) -> bool:
        return self.process is not None

    @property
    def hangs(self) -> bool:
        return self.runs and self.process.paused

    def start(self) -> None:
        if self.runs:
            return
        world, level = self._world, self._cluster.machine.state.level
        has_peer = level >= SHARED_FROM and any(each.runs for each in self._cluster.servers.values())
        has_records = has_peer or (level >= PRESENCE_LEVEL and self.disk is self._former_disk)
        if self._cluster.machine.state.leaves_index and not has_records:
            self._cluster.losses.lose_records()
        self._former_disk = self.disk
        self.process = world.process(self.name)
        self.clock.boot()
        self.log = _Log(self._cluster, self, (self.log or self._cluster.machine).state)
        self._cluster.refresh()
        entropy = world.entropy()
        self._server = assembled(
            self.log,
            raft=self.log,
            hop=self,
            config=_settings(self.name),
            keyring=self._cluster.keyring,
            download=world.download,
            clock=self.clock,
            entropy=entropy,
            providers={
                "consul": BuiltinFactory(self.clock, entropy, InlineWorkers()),
                "pkcs11": self.module.factory(self.clock, entropy),
            },
            initial=parse_initial("pkcs11" if world.plan.hsm else None, world.plan.ca_config),
            tls_library=lambda: _LIBRARY,
        )
        responder = Responder(self._server.node, hosts=Hosts(), restrictions=Restrictions(), rate=0)
        self._front = Front(responder.begin, clock=self.clock, idle_seconds=60)
        self._entrance = Entrance(
            self._front, (self.name, 8501), limits=Limits(99, 99, 5, b""), tls=None, exposed=False
        )
        world.spawn(self.process, self._keep_records())
        for name, work in self._server.background.items():
            if name != "backups":  # the operator takes them
                world.spawn(self.process, work())
        for work in world.parts.server_tasks:
            world.spawn(self.process, work(self.log, self.clock))

    async def _keep_records(self) -> None:
        keeper = record_keeper(self._server.node, self.disk, self._cluster.keyring)
        await keeper.load()
        await keeper.run()

    def kill(self) -> None:
        if self.runs:
            for each in tuple(self.transports):
                each.abort()
            self._world.kill(self.process)
            self.process = None
            self._cluster.losses.fail_server()
            self._cluster.refresh()

    async def survey(self, *, exact: bool = False) -> Survey:
        """Return the holders as the commands and the page get them from this server."""
        return await self._server.node.surveyor.current(exact=exact)

    def accept(self) -> Connection:
        return Connection(self._front, self._entrance)

    async def send(self, node: str, frame: bytes, deadline: float) -> bytes:
        """Send a frame to another server (port ``Hop``)."""
        other, linked = self._cluster.servers[node], self._cluster.linked
        if self not in linked or other not in linked:
            raise NotLeader(f"{node} is not connected")
        task = self._world.spawn(other.process, other._answer(frame))
        await asyncio.wait([task], timeout=deadline)
        if not task.done() or task.cancelled():
            raise CommitUnknown(f"{node} did not answer")
        return task.result()

    async def _answer(self, frame: bytes) -> bytes:
        level = self._server.node.log.state.level
        try:
            return encode_answer(await self._server.execute(*decode_request(frame)), level)
        except CaserverError as exc:
            return encode_answer(exc, level)


class _Log:
    """The log as one process sees it (ports ``Log`` and ``Raft``)."""

    silent_for = 0.0
    lost_files = ()
    leadership: Leadership

    def __init__(self, cluster: Cluster, server: Server, state: CAState) -> None:
        self._cluster, self._server, self.state = cluster, server, state
        self._waiting: dict[asyncio.Future[Any], tuple[Callable[..., Any], Any]] = {}

    def refresh(self) -> None:
        cluster, own = self._cluster, self._server
        linked = cluster.linked if own in cluster.linked else [own]
        leader = cluster.leader if cluster.leader in linked else None
        ahead = sorted(own.clock.error - each.clock.error for each in linked)
        nearer, further = sorted((ahead[(len(ahead) - 1) // 2], ahead[len(ahead) // 2]), key=abs)
        majority = own.clock.now().timestamp() - nearer - own.clock.monotonic()
        self.leadership = Leadership(
            node=own.name,
            leader=leader and leader.name,
            term=cluster.term,
            is_leader=leader is own,
            clock_offset=further,
            clock_outvoted=nearer,
            majority_clock=majority if abs(nearer) > CLOCK_SKEW_MAX else None,
            peers={name: each in linked for name, each in cluster.servers.items() if each is not own},
            addresses={name: ServerAddress(name, 8300, 8303) for name in NAMES},
            releases=dict.fromkeys(NAMES, Release(release(), cluster.known_level)),
            keys={each.name: KeyReport(cluster.keyring.key_ids, ()) for each in linked},
        )
        self.follow()

    def follow(self) -> None:
        if self.leadership.leader:
            self.state = self._cluster.machine.state
        for future, (select, seen) in self._waiting.items():
            if not future.done() and (value := select(self.state, self.leadership)) != seen:
                future.set_result(value)

    async def changed(self, select: Callable[..., Any], seen: Any) -> Any:
        if (value := select(self.state, self.leadership)) != seen:
            return value
        future = asyncio.get_running_loop().create_future()
        self._waiting[future] = select, seen
        try:
            return await future
        finally:
            del self._waiting[future]

    @property
    def _leads(self) -> bool:
        return self._cluster.leader is self._server and self._server.log is self

    async def propose(self, command: Any, *, deadline: float = 5.0) -> Any:
        await asyncio.sleep(0.002)
        return Committed(self._cluster.commit(command)) if self._leads else NotCommitted("this server does not lead")

    async def barrier(self, *, deadline: float = 5.0) -> None:
        if not self._leads:
            raise NotLeader("this server does not lead")

    def announce(self, index: int) -> None:
        """Followers have each commit at once."""

    async def transfer_leadership(self, to: str | None = None, *, deadline: float = 5.0) -> bool:
        return self._leads and self._cluster.hand_over(to)

    async def status(self) -> RaftStatus:
        index = self.state.index
        last = {"last_index": index, "last_term": self.leadership.term}
        peers = {
            name: PeerStatus(connected=is_linked, voter=True, last_contact=0.02, steady_for=60.0, **last)
            for name, is_linked in self.leadership.peers.items()
        }
        return RaftStatus(
            leadership=self.leadership,
            commit_index=index,
            applied_index=index,
            running_for=60.0,
            contact_max=0.3,
            peers=peers,
            **last,
        )
