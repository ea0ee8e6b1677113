"""The world of the search: a cluster, three honest holders and a thief, and the truth about their programs."""

from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import combinations

from caserver.errors import PermissionDenied
from caserver.server.state.machine.removals import known_intermediates, withdrawn_ids
from caserver.server.state.machine.revocation import is_unfinished, job_of
from tests.features.search.cluster import Cluster, meanwhile
from tests.features.search.holders import Files, HandFetcher, Host
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy
from tests.testkit.seeds import seeded

PAUSE = 100  # seconds after an event; all short timers of the servers end in it, so none hides a fault
_LOOK_LASTS = 10  # seconds for which the leader answers with its latest look
_OUTAGE = 20  # seconds; longer than a contact lasts, but shorter than the time that agents get to reconnect


@dataclass(frozen=True)
class Promises:
    """What the cluster has agreed to. A new cluster knows only the promises in its backup."""

    revoked: frozenset = frozenset()  # leaves of the thief
    bars_thief: bool = False  # it gets no further leaf
    withdrawn: frozenset = frozenset()  # IDs of roots


@dataclass(frozen=True)
class Orders:
    """What the operator expects of the unfinished revocation."""

    is_held: bool = False
    settle: int = 0  # seconds


@dataclass(frozen=True)
class Backup:
    archive: bytes
    state: object
    promises: Promises
    failed: frozenset  # names of the holders whose last report was a failure


class World:
    def __init__(self):
        self.clock = ManualClock()
        self.cluster = Cluster(self.clock, SeededEntropy(seeded(1)))
        self.front = Host(self.cluster, "front-1", "web")
        self.db = Host(self.cluster, "db-1", "db")
        self.laptop = HandFetcher(self.cluster, "laptop", "admin")
        self.stolen = Host(self.cluster, "shop-1", "shop")
        self.hosts = (self.front, self.db)
        self.holders = (*self.hosts, self.laptop)
        self.loot = frozenset()  # every leaf of the stolen host
        self._thief_refused_at = None
        self.links = frozenset()  # every CA certificate that was ever published; the thief builds chains of them
        self.root_ids = ()  # of all roots so far, oldest first
        self.promises = Promises()
        self.orders = Orders()
        self.step_began_at = 0  # when the roots, the leader or the end of the revocation have last changed
        self.has_settled_before = False  # the settle time had passed until then, so a timer that goes on is over
        self._step = None
        self.withdrawn_at_restart = frozenset()
        self.is_resumed = False  # the servers have started with the records on their disks
        self.may_lack_readers = False  # of a cached leaf
        self.backup = None
        self.is_rested = True  # otherwise the agents have had no time since the last event

    @classmethod
    async def at_level(cls, level):
        world = cls()
        await world.cluster.initialize(level)
        for holder in (*world.holders, world.stolen):
            await holder.enrol()
        await world.rest()
        return world

    @property
    def state(self):
        return self.cluster.state

    @property
    def has_settled(self):
        return 0 < self.orders.settle <= self.clock.monotonic() - self.step_began_at

    async def rest(self, seconds=0):
        """Let the connected agents follow the servers, and then wait at them for a pause and further ``seconds``."""
        connected = [host for host in self.hosts if host.is_connected]
        for host in connected:
            await host.follow()
        await self._let_thief_try()
        self.take_notes()
        async with meanwhile(*(host.watch_roots() for host in connected)):
            await self.cluster.keep_facts()
            await self._start_timers()
            self.clock.jump(PAUSE + seconds)
        self.is_rested = True

    async def _start_timers(self):
        """Let the leader see how far the agents are, as its loop soon would. Its steps are events of their own."""
        if job_of(self.state) and is_unfinished(self.state):
            self.clock.jump(_LOOK_LASTS)
            await self.cluster.revocation()

    def interrupt(self):
        """Let a moment pass in which no agent reaches a server."""
        self.clock.jump(_OUTAGE)
        self.is_rested = False

    async def _let_thief_try(self):
        """After a refusal, only another root or a change among the servers is worth a further try."""
        occasion = self.cluster.terms, self.state.active_root.id
        if occasion != self._thief_refused_at:
            with suppress(PermissionDenied):
                await self.stolen.follow()
                if not self.stolen.is_refused:
                    return
            self._thief_refused_at = occasion

    def take_notes(self):
        """Record the facts that the state may lose later."""
        self.root_ids = tuple(dict.fromkeys((*self.root_ids, *(root.id for root in self.state.roots))))
        self.links = self.links.union(known_intermediates(self.state))
        self.loot |= {self.stolen.leaf}
        withdrawn = self.promises.withdrawn | withdrawn_ids(self.state)
        self.promises = replace(self.promises, withdrawn=withdrawn)
        if (step := (self.cluster.terms, self.state.roots_index, is_unfinished(self.state))) != self._step:
            self._step = step
            self.has_settled_before = self.has_settled
            self.step_began_at = self.clock.monotonic()

    def note_restart(self):
        """Record that the servers have lost their memory."""
        self.withdrawn_at_restart = self.promises.withdrawn
        self.is_resumed = False
        self.may_lack_readers = bool(self.laptop.leaf)
        for holder in self.holders:
            holder.told = None
            holder.has_called = False

    @property
    def trust_bundle(self):
        return Files(tuple(root.pem for root in self.state.roots))

    def accepted_loot(self, files):
        """Return the revoked leaves that a program with these files accepts."""
        return [leaf for leaf in self.promises.revoked if files.accepts((leaf.pem, *self.links), self.clock.now())]

    def in_service(self):
        return [holder for holder in self.holders if holder.is_in_service]

    def refusals(self):
        """Return the pairs of honest holders of which either refuses the other."""
        pairs = combinations(self.in_service(), 2)
        return [(one, peer) for one, peer in pairs if not (one.accepts(peer) and peer.accepts(one))]
