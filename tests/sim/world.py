"""Runs a simulated cluster on virtual time and returns a verdict.

Clients and faults act in random steps. Then all faults end, and the cluster must recover: every server is a member, has the
same state and serves leaves. Equal arguments give an equal run, message by message, if PYTHONHASHSEED is equal, too
(``scripts/sim`` sets it).

Read on in this order: ``node`` (a server), ``workload`` (clients), ``faults``, ``witness`` (the invariants). ``members``,
``fleet`` and ``lists`` add changes of the servers, ``hsm`` and ``hsm_operators`` a CA key in an HSM.
``loop``, ``network``, ``disk`` and ``server`` are the simulated world below them.
"""

from __future__ import annotations

import asyncio
import gc
import hashlib
import logging
import random
import statistics
from collections.abc import Callable, Iterator, MutableMapping
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any

import pysyncobj.syncobj
import structlog
from msgspec import structs

from caserver.common.environment import SystemClock
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError
from caserver.server.authority.upkeep.cleanups import RETRY_MAX
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.raft.seam import bind_monotonic, install
from caserver.server.state.machine.inheritance import is_inherited
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.lifecycle import due
from tests.sim.defects import named, traced
from tests.sim.faults import Faults
from tests.sim.fleet import Fleet
from tests.sim.hsm import Hsm
from tests.sim.hsm_operators import HsmOperators
from tests.sim.loop import OWNER, VirtualLoop
from tests.sim.members import ListOperators
from tests.sim.network import Wires
from tests.sim.node import EPOCH, Life, Node, Parts, Setting, hash_of
from tests.sim.server import SimServer
from tests.sim.service_machines import MachineClients
from tests.sim.witness import Violation, Witness
from tests.sim.workload import Clients, GaveUp
from tests.testkit.doubles.fakes import SeededEntropy

STEP_MEAN = 0.04  # seconds between two steps
CHANGES = 0.12  # share of steps that are followed by a change of the servers, if enabled
KEY_CHANGES = 0.5  # share of steps that are followed by a request or fault about the HSM, if enabled
UPGRADED = 0.8  # share of both kinds of runs without a server of the former release
BURST_MEAN = 0.02  # seconds between two requests of a burst
CLIENTS = 0.8  # share of steps in which a client acts; the others cause or end a fault
RECOVERY_SECONDS = 150.0  # for a cluster without faults; clocks that jumped are not trusted for 60
GUARDED = 0.25  # share of runs with ACLs
MASTER = Secret("6c1fa2f8-7f7c-4b3b-9b0c-1d8f8d4e2a57")
STEPS = 200
FIRST_SERVERS = (1, 4, 3, 5)  # by seed, if the servers change
SERVER_LATENCY = 0.003  # seconds of a request to the external server
COUNTED = frozenset(
    {
        "wrote a snapshot",
        "cut an unfinished write off the journal",
        "starting over as a learner",
        "promoted to voter",
        "the clock is wrong",
    }
)
TRUNCATING = "truncating already-applied log entries"


@dataclass
class Report:
    """The result of a run."""

    seed: int
    steps: int
    nodes: int
    trace: str  # hash over every line of it
    lines: int
    seconds: float  # virtual
    counts: dict[str, int]
    violation: str | None = None
    traceback: str = ""  # of the exception that was the violation, if one was
    step: int = 0  # of the violation
    kept: list[str] = field(default_factory=list)
    restores: bool = False
    members: bool = False
    hsm: bool = False
    machines: bool = False

    @property
    def verdict(self) -> str:
        """The result in one line."""
        if self.violation is None:
            return "no violation"
        return f"VIOLATION in step {self.step} at {self.seconds:.3f} s: {self.violation}"

    @property
    def command(self) -> str:
        flags = " --restores" * self.restores + " --members" * self.members + " --hsm" * self.hsm
        flags += " --machines" * self.machines
        return f"scripts/sim --seed {self.seed} --steps {self.steps} --nodes {self.nodes}{flags}"


class _Trace:
    def __init__(self, loop: VirtualLoop, *, keep: bool) -> None:
        self._loop, self._keep = loop, keep
        self._hash = hashlib.sha256()
        self.lines = 0
        self.kept: list[str] = []

    def note(self, event: str) -> None:
        line = f"{self._loop.time():.6f} {event}\n"
        self._hash.update(line.encode())
        self.lines += 1
        if self._keep:
            self.kept.append(line)

    def digest(self) -> str:
        return self._hash.hexdigest()


class ServerClock:
    """The correct clock of the external provider's backend."""

    def __init__(self, loop: VirtualLoop, nodes: dict[str, Node]) -> None:
        self._loop, self._nodes = loop, nodes

    def now(self) -> datetime:
        ahead = statistics.median(node.clock.ahead for node in self._nodes.values())
        return EPOCH + timedelta(seconds=self._loop.time() + ahead)

    def monotonic(self) -> float:
        return self._loop.time()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def timeout(self, seconds: float) -> AbstractAsyncContextManager[object]:
        return asyncio.timeout(seconds)


class World:
    """One simulation; call ``run`` once."""

    def __init__(
        self,
        seed: int,
        *,
        steps: int,
        nodes: int,
        parts: Parts,
        keep_trace: bool = False,
        restores: bool = False,
        members: bool = False,
        hsm: bool = False,
        has_machines: bool = False,
    ) -> None:
        self.seed, self.steps = seed, steps
        self.loop = VirtualLoop()
        self.trace = _Trace(self.loop, keep=keep_trace)
        self.chance = random.Random(hash_of(seed, "world"))
        wires = Wires(self.loop, random.Random(hash_of(seed, "wires")), note=self.trace.note)
        self.nodes: dict[str, Node] = {}  # in service
        machines: dict[str, Node] = {}  # also the scrapped ones
        self.witness = Witness(self.loop, machines, note=self.trace.note)
        wires.observers.append(self.witness.sent)
        if (self.chance.random() < GUARDED or has_machines) and not parts.acl.enabled:
            parts = replace(parts, acl=ACLSettings(enabled=True, default_allow=False, initial_management=MASTER))
        names = tuple(f"n{number}" for number in range(1, nodes + 1))
        self.hsm = Hsm(self.witness, random.Random(hash_of(seed, "hsm")), note=self.trace.note) if hsm else None
        self.setting = Setting(
            loop=self.loop,
            wires=wires,
            witness=self.witness,
            chance=random.Random(hash_of(seed, "disks")),
            names=names,
            seed=seed,
            snapshot_every=self.chance.choice((8, 20, 40, 200)),
            parts=parts,
            note=self.trace.note,
            server=SimServer(
                ServerClock(self.loop, self.nodes),
                latency=SERVER_LATENCY,
                chance=random.Random(hash_of(seed, "server")),
                note=self.trace.note,
            ),
            hsm=self.hsm,
        )
        self.nodes.update({name: Node(name, self.setting) for name in names})
        machines.update(self.nodes)
        self.witness.lists.begin(names)
        self.witness.lists.may_change = members
        releases = random.Random(hash_of(seed, "releases"))
        starts_in_hsm = self.hsm is not None and self.hsm.is_first_provider
        if not starts_in_hsm and (not (members or hsm or has_machines) or releases.random() > UPGRADED):
            for node in self.nodes.values():
                node.former_lives = releases.choice((0, 0, 1))
        fleet = Fleet(self.setting, self.nodes, machines, random.Random(hash_of(seed, "fleet"))) if members else None
        skewed, rolling = self.chance.random() < 0.3, self.chance.random() < 0.3
        self.faults = Faults(self.setting, self.nodes, self.chance, skewed=skewed, rolling=rolling, fleet=fleet)
        entropy = SeededEntropy(hash_of(seed, "clients"))
        self.clients = Clients(self.setting, self.chance, entropy, lambda: self.faults.clocks_set)
        self.clients.guarded = parts.acl.enabled
        self.clients.machines = MachineClients(self.clients.tokens) if has_machines else None
        if restores:
            self.clients.restores = random.Random(hash_of(seed, "restores"))
        self.operators = None if fleet is None else ListOperators(fleet, self.faults, self.clients)
        self.hsm_operators = None if self.hsm is None else HsmOperators(self.hsm, self.faults, self.clients)
        self.step = 0

    def run(self) -> Report:
        """Run to the end or the first violation."""
        self.loop.observer = self.witness
        self.loop.set_exception_handler(self.witness.defects.unhandled)
        violation: Violation | None = None
        try:
            self.loop.run_until_complete(self._live())
            gc.collect()  # reports exceptions of unreferenced tasks
            violation = self.witness.violation
        except Violation as exc:
            violation = exc
        except Exception as exc:  # noqa: BLE001 - a defect of the simulator is reported like one of the product
            violation = Violation(named(exc), traced(exc))
        finally:
            self._close()
        return Report(
            seed=self.seed,
            steps=self.steps,
            nodes=len(self.setting.names),
            trace=self.trace.digest(),
            lines=self.trace.lines,
            seconds=self.loop.time(),
            counts=self.witness.counts,
            restores=self.clients.restores is not None,
            members=self.operators is not None,
            hsm=self.hsm is not None,
            machines=self.clients.machines is not None,
            violation=None if violation is None else str(violation),
            traceback="" if violation is None else violation.traceback,
            step=self.step,
            kept=self.trace.kept,
        )

    def _close(self) -> None:
        """Release all tasks and files of the run."""
        self.loop.observer = None
        self.loop.set_exception_handler(lambda _loop, _context: None)
        for life in self.faults.lives:
            life.process.alive = False
            life.disk.close()
            life.process.paused = False
            self.loop.go_on(life.process)
        tasks = asyncio.all_tasks(self.loop)
        for task in sorted(tasks, key=hash):
            task.cancel()
        for _ in range(2):  # a violation in the last step stops the first round
            with suppress(RuntimeError):
                self.loop.run_until_complete(_gathered(tasks))
        self.loop.close()

    async def _live(self) -> None:
        for node in self.nodes.values():
            node.start()
        if self.chance.random() < 0.7:
            await self._until(self._is_ready, seconds=30.0, event="a first root")
        while self.step < self.steps:
            self.step += 1
            if self.faults.lives and self.chance.random() < CLIENTS:
                self.clients.act(self._choose_server())
                await asyncio.sleep(self.chance.expovariate(1 / STEP_MEAN))
            else:
                self.faults.act()
                await self.faults.pass_lull()
                await self._burst()
            if self.operators is not None and self.chance.random() < CHANGES:
                await self.operators.act()
            if self.hsm_operators is not None and self.chance.random() < KEY_CHANGES:
                await self.hsm_operators.act()
        await self._recover()

    async def _burst(self) -> None:
        """Sometimes send many requests, so that some fall into an election."""
        for _ in range(self.chance.choice((0, 0, 30))):
            if self.faults.lives:
                self.clients.act(self._choose_server())
            await asyncio.sleep(self.chance.expovariate(1 / BURST_MEAN))

    def _choose_server(self) -> Life:
        """Choose the server of a client: any, or one that believes to lead."""
        lives = self.faults.lives
        leading = [life for life in lives if life.log.leadership.is_leader]
        return self.chance.choice(leading if leading and self.chance.random() < 0.4 else lives)

    async def _until(self, holds: Callable[[], bool], *, seconds: float, event: str) -> None:
        end = self.loop.time() + seconds
        while not holds():
            if self.loop.time() > end:
                self.witness.fail(f"waited {seconds:g} s for {event}")
            await asyncio.sleep(0.2)

    def _is_ready(self) -> bool:
        return any(life.log.leadership.is_leader and life.state.active_root for life in self.faults.lives)

    # -- the end

    async def _recover(self) -> None:
        self.trace.note("heal")
        self.faults.heal()
        self.setting.server.heal()
        if self.hsm is not None:
            self.hsm.heal()
        if self.operators is not None:
            await self.operators.finish(partial(self._until, seconds=RECOVERY_SECONDS))
        await self._until(self.faults.start_all, seconds=RECOVERY_SECONDS, event="all servers as members")
        await self._until(self._is_ready, seconds=RECOVERY_SECONDS, event="a leader with a root")
        await self._until(lambda: not self.clients.running, seconds=60.0, event="answers to all clients")
        for name in sorted(self.nodes):
            await self._serves(name)
        await self._until(self.faults.start_all, seconds=RECOVERY_SECONDS, event="all servers as members")
        if self.hsm is not None and self.hsm_operators is not None:
            await self._end_with_hsm(self.hsm, self.hsm_operators)
        if self.faults.slept:
            await self._until(self._is_maintained, seconds=RECOVERY_SECONDS, event="the end of due maintenance")
        await self._until(self._has_converged, seconds=RECOVERY_SECONDS, event="the same state on all servers")
        self.clients.judge()
        self.clients.partners.judge(self.faults.lives[0].state)
        self._judge_server()
        if not self.witness.reached(self.witness.acknowledged_index):
            self.witness.fail(f"index {self.witness.acknowledged_index} was acknowledged, but never reached")

    async def _end_with_hsm(self, hsm: Hsm, operators: HsmOperators) -> None:
        """Check that the cluster signs although its leader loses the device, and that it cleans up the token."""
        await operators.take_the_leaders_device()
        await self._until(operators.has_able_leader, seconds=RECOVERY_SECONDS, event="a leader that can sign")
        for name in sorted(self.nodes):
            await self._serves(name)
        hsm.heal()
        await self._until(operators.has_cleaned_up, seconds=RETRY_MAX + RECOVERY_SECONDS, event="the cleanups of keys")
        hsm.judge(self.nodes.values())

    def _judge_server(self) -> None:
        """Check that everything at the external backend is in use, due for cleanup, or part of a current change.

        After a restore, resources made since the snapshot are unknown.
        """
        if self.witness.restored:
            return
        state = next(life.state for life in self.faults.lives)
        known = {cleanup.epoch for cleanup in state.cleanups}
        known |= {root.epoch for root in state.roots if root.active}
        known |= set() if state.change is None else {state.change.epoch}
        orphans = {(path, epoch) for path, epoch in self.setting.server.issuers if epoch not in known}
        if orphans:
            self.witness.fail(f"{sorted(orphans)} are forgotten at the external server")

    async def _serves(self, name: str) -> None:
        """Request a leaf and a consistent read through this server."""
        end = self.loop.time() + RECOVERY_SECONDS
        while True:
            life = self.nodes[name].life
            if life is None:  # it was told to stop before the faults ended
                await self._until(self.faults.start_all, seconds=RECOVERY_SECONDS, event="all servers as members")
                continue
            try:
                await self.clients.sign(life)
                await self.clients.read(life)
            except (CaserverError, GaveUp) as exc:
                if self.loop.time() > end:
                    self.witness.fail(f"{name} does not serve after the faults: {exc}")
                await asyncio.sleep(1.0)
            else:
                return

    def _is_maintained(self) -> bool:
        """Whether all due maintenance is done: roots pruned, leaves expired, providers retired."""
        leading = [life for life in self.faults.lives if life.log.leadership.is_leader]

        def is_idle(state: CAState, now: int) -> bool:
            own = tuple(each for each in state.cleanups if not is_inherited(state, each))  # the others need an operator
            return due(structs.replace(state, cleanups=own), now) is None

        return bool(leading) and all(
            is_idle(life.state, int(life.node.clock.now().timestamp()) - 5) for life in leading
        )

    def _has_converged(self) -> bool:
        lives = self.faults.lives
        return len({(life.engine._core.applied_index(), life.state.index) for life in lives}) == 1 and all(
            life.state.change is None and life.state.restoring is None for life in lives
        )


async def _gathered(tasks: set[asyncio.Task[Any]]) -> None:
    await asyncio.gather(*tasks, return_exceptions=True)


@contextmanager
def _quiet(world: World) -> Iterator[None]:
    """Send the log lines of the product into the trace and count pysyncobj's truncation warnings."""

    def into_trace(_logger: Any, _method: str, event: MutableMapping[str, Any]) -> Any:
        owner = OWNER.get()
        number = (
            ""
            if owner is None
            else next((n.name for n in world.nodes.values() if n.life and n.life.process is owner), "")
        )
        world.trace.note(f"log {number} {event['event']}")
        world.witness.defects.logged(event)
        if event["event"] in COUNTED:
            world.witness.count(event["event"])
        raise structlog.DropEvent

    def count(record: logging.LogRecord) -> bool:
        if str(record.msg).startswith(TRUNCATING):
            world.witness.count(TRUNCATING)
        return False

    install()
    logger = logging.getLogger(pysyncobj.syncobj.__name__)
    filters, logger.filters = logger.filters, [count]
    former = structlog.get_config()
    structlog.configure(processors=[into_trace], cache_logger_on_first_use=False)
    collecting = gc.isenabled()
    gc.disable()  # it would run destructors at moments that differ from run to run
    gc.freeze()  # speeds up the collection at the end of the run
    try:
        yield
    finally:
        gc.unfreeze()
        structlog.configure(**former)
        logger.filters = filters
        bind_monotonic(SystemClock().monotonic)
        if collecting:
            gc.enable()


def simulate(
    seed: int,
    *,
    steps: int = STEPS,
    nodes: int | None = None,
    parts: Parts | None = None,
    keep_trace: bool = False,
    restores: bool = False,
    members: bool = False,
    hsm: bool = False,
    machines: bool = False,
) -> Report:
    """Run one simulation.

    ``parts`` replaces parts of every server, ``restores`` lets clients restore snapshots, ``members`` lets operators
    add and remove servers, and ``hsm`` lets them keep the CA key in an HSM. With ``machines``, most clients are
    machines that join with JWTs.
    """
    nodes = nodes or (FIRST_SERVERS[seed % len(FIRST_SERVERS)] if members else 3)
    world = World(
        seed,
        steps=steps,
        nodes=nodes,
        parts=parts or Parts(),
        keep_trace=keep_trace,
        restores=restores,
        members=members,
        hsm=hsm,
        has_machines=machines,
    )
    with _quiet(world):
        return world.run()
