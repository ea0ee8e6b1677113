"""Runs a whole mesh on virtual time: servers, workload agents, programs without an agent, and an operator."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
import random
import re
import tempfile
import traceback
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr
from contextvars import copy_context
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import structlog

from caserver.client.client import ClientError
from caserver.client.feed import Feed
from tests.sim.loop import OWNER, Process
from tests.sim.mesh.clocks import DAY, HOUR, MeshLoop
from tests.sim.mesh.cluster import SECRET, Cluster
from tests.sim.mesh.host import Host
from tests.sim.mesh.operator import Operator
from tests.sim.mesh.plan import Episode, Plan
from tests.sim.mesh.presence import PresenceWitness
from tests.sim.mesh.programs import Programs
from tests.sim.mesh.revocations import Ask, Revocations
from tests.sim.mesh.services import Service
from tests.sim.mesh.threads import block, in_thread
from tests.sim.mesh.witness import NOTICE, Witness
from tests.testkit.doubles.fakes import SeededEntropy

RECOVERY = 120.0  # seconds
_AWAKE = 3.0  # seconds between two skips; agents look at their clocks every 2
_REPORTER = re.compile("(?<=reporter=)[0-9a-f]{16}")  # it depends on the temporary directory
_HOSTS = (
    ("a", "joined", ["web", "api"]),
    ("b", "joined", ["db"]),
    ("c", "token", ["queue", "mail"]),
    ("d", "token and state_file", ["search"]),
)


@dataclass(frozen=True)
class Parts:
    """The parts that a planted bug replaces."""

    feed: Callable[..., Feed] = Feed
    entropy: Callable[[Host, Any], Any] = lambda _host, entropy: entropy
    server_tasks: tuple[Callable[..., Coroutine[Any, Any, None]], ...] = ()  # each gets log and clock
    link: Callable[[Any], Any] = lambda link: link  # of a signer to Kubernetes
    command: Callable[[Any], Any] = lambda command: command  # on its way into the log
    revoke: Callable[[Ask], Ask] = lambda ask: ask  # between the command and the servers
    probe: Callable[[Any], Any] = lambda program: program  # of ``check``


@dataclass(frozen=True)
class Report:
    violation: str  # begins with the name of the invariant; empty if all have held
    days: float
    counts: Counter[str]
    trace: list[str]

    @property
    def digest(self) -> str:
        return hashlib.sha256("".join(self.trace).encode()).hexdigest()[:16]


class World:
    witness_kind: Callable[[Any], Witness] = Witness
    service_kind: Callable[..., Service] = Service
    secret = SECRET  # the first one of its cluster

    def __init__(self, plan: Plan, parts: Parts, loop: MeshLoop, directory: Path) -> None:
        self.plan, self.parts, self.loop, self.directory = plan, parts, loop, directory
        # Separate, so that another number of requests does not change the faults of a seed.
        self.chance, self.noise = random.Random(f"faults {plan.seed}"), random.Random(f"noise {plan.seed}")
        self.context = copy_context()
        self.counts, self.trace = Counter[str](), list[str]()
        self.verdict: asyncio.Future[str] = loop.create_future()
        self._names: dict[Process | None, str] = {}
        self.witness = self.witness_kind(self)
        self.cluster = Cluster(self)
        self.hosts = [Host(self, *each) for each in _HOSTS]
        self.copies: list[Host] = []  # they run until the end of their episode
        self.operator, self.programs = Operator(self), Programs(self)
        self.revocations = Revocations(self)
        self.presence = PresenceWitness(self)
        self.chores: list[Callable[[], None]] = []
        self.has_faults = False
        self.busy_until = 0.0  # a message is on its way, and a skip would make it hours old
        self.unsent: dict[object, float] = {}  # the same for calls that have their token, and wait until at most then
        self._next_look: asyncio.TimerHandle | None = None

    # -- processes

    def entropy(self) -> SeededEntropy:
        return SeededEntropy(self.noise.getrandbits(64))

    def process(self, name: str) -> Process:
        self.note(f"{name} starts")
        self._names[process := Process()] = name
        return process

    def spawn(self, process: Process, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = self.loop.create_task(work, context=process.context.copy())
        task.add_done_callback(self._ended, context=self.context)
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and task.exception() and task.owner.alive:
            self.fail("exception", "".join(traceback.format_exception(task.exception())))

    def kill(self, process: Process) -> None:
        self.note(f"{self._names[process]} is killed")
        process.alive = False
        process.cancel_tasks()
        self.loop.go_on(process)

    # -- records

    def note(self, text: str) -> None:
        if not self.verdict.done():
            text = _REPORTER.sub("NAME", text.replace(str(self.directory), ""))
            self.trace.append(f"day {self.loop.time() / DAY:.2f} {self.loop.lived:.3f} {text}\n")

    @property
    def current(self) -> World:
        """The mesh whose process runs now. Only ``partners.world`` has two."""
        return self

    def logged(self, text: str, *, has_exception: bool) -> None:
        owner = OWNER.get()
        if owner is None or owner.alive:
            self.note(f"{self._names.get(owner)} logs: {text}")
            if has_exception:
                self.fail("exception", f"{text}\n{traceback.format_exc()}")

    def event(self, name: str) -> None:
        self.note(f"== {name}")
        self.counts[name] += 1

    def check(self, invariant: str, fault: object) -> None:
        self.counts[f"checked: {invariant}"] += 1
        if fault:
            self.fail(invariant, str(fault))

    def fail(self, invariant: str, fault: str) -> None:
        self.note(f"== {invariant}: {fault}")
        if not self.verdict.done():
            self.verdict.set_result(f"{invariant}: {fault}")

    def has_wrong_servers(self) -> bool:
        """Whether an agent may still go by the wrong clock of a server."""
        clocks = (each.clock for each in self.cluster.servers.values())
        return any(each.error or self.loop.lived < each.set_at + NOTICE for each in clocks)

    @property
    def is_busy(self) -> bool:
        """Whether a skip would delay a request or an answer by hours."""
        return self.loop.time() < self.busy_until or any(self.loop.lived < end for end in self.unsent.values())

    def look_soon(self, seconds: float = 0.005) -> None:
        """Check the invariants when the agents have written their files."""
        if self._next_look is not None:
            self._next_look.cancel()
        self._next_look = self.loop.call_later(seconds, self._look, context=self.context)

    def _look(self) -> None:
        self.witness.look()
        self.programs.look()
        self.presence.look()
        for host in self.hosts:
            for each in host.programs.values():
                each.look()
        self.look_soon(1.0)

    # -- the story, in a thread

    def live(self) -> None:
        for server in self.cluster.servers.values():
            server.start()
        self._wait(4)
        for host in self.hosts:
            self.operator.admit(host)
            host.start()
        self._wait(3)
        self._start_others()
        self.witness.is_calm = True
        for episode in self.plan.episodes:
            self.programs.fetch()
            self.operator.back_up()
            for host in self.hosts:
                host.save_image()
            self._disturb(episode)
            self._recover()
            self.pass_time(episode.quiet)
            self.witness.check_grants()

    def _start_others(self) -> None:
        """Start pods, or add a partner."""

    async def download(self, url: str, _context: object) -> bytes:
        """Only ``partners.world`` has a partner (port ``Download``)."""
        raise ConnectionRefusedError(url)

    def _repair_pods(self) -> None:
        """Only ``pods.world`` has pods."""

    def _disturb(self, episode: Episode) -> None:
        self.witness.is_calm = False
        self.presence.expects_faults = bool(episode.faults)
        if episode.lead < 0:
            self._change(episode)
            self._wait(-episode.lead)
        with ExitStack() as faults:
            for fault in episode.faults:
                self.event(f"fault: {fault.__name__}")
                faults.enter_context(contextmanager(fault)(self))
                self.has_faults = True
            if episode.lead >= 0 and episode.change:
                self._wait(episode.lead)
                self._change(episode)
            self.pass_time(episode.seconds)
        for each in self.copies:
            each.kill()
        self.note("== the faults have ended")

    def _change(self, episode: Episode) -> None:
        if episode.change is not None:
            self.note(f"== {episode.change.__name__} begins")
            try:
                episode.change(self)
            except ClientError as exc:
                self.note(f"== {exc}")
                self.counts["change refused or unanswered"] += 1
            else:
                self.counts[f"change: {episode.change.__name__}"] += 1

    def _recover(self) -> None:
        self._repair()
        if self.revocations.pending is not None:
            self.has_faults = False
            self.operator.finish_revocation()
            self._repair()
        self.revocations.end_episode()
        self.witness.check_grants()
        self.check("verdict", self.operator.lasting_faults())
        self.witness.is_calm, self.witness.is_abrupt, self.has_faults = True, False, False
        self.programs.fetch()

    def _repair(self) -> None:
        """Do the chores and the commands that ``ready`` names. The two minutes begin anew after each."""
        end, commands, failure = self.loop.lived + RECOVERY, 0, ""
        while (left := end - self.loop.lived) > 0:
            self._wait(min(left, 5 if self.chores else 20))
            failure = ""
            try:
                if commands < 3 and self.operator.follow_ready():
                    end, commands = self.loop.lived + RECOVERY, commands + 1
            except ClientError as exc:  # it may need a chore first, as a revocation does after the loss of a key
                self.note(failure := f"== the operator cannot repair the mesh: {exc}")
            try:
                while self.chores:
                    self.chores[0]()
                    del self.chores[0]
                    end = self.loop.lived + RECOVERY
                if commands < 3 and self.operator.follow_agents():
                    end, commands = self.loop.lived + RECOVERY, commands + 1
            except ClientError as exc:
                self.note(failure := f"== the operator cannot repair the mesh: {exc}")
        self.check("recovered", failure or self.witness.damage())
        self._repair_pods()

    def pass_time(self, seconds: float) -> None:
        """Live through a time. Most of a long one is skipped, in steps that let no renewal come too late."""
        end = self.loop.time() + seconds
        if not self.witness.is_calm:
            self._wait(min(seconds, 80))
        while (left := end - self.loop.time()) > _AWAKE:
            self._skip(left)
            if self.witness.is_calm:
                self.programs.fetch()

    def _skip(self, at_most: float) -> None:
        while self.is_busy or self.revocations.is_settling:
            self._wait(0.05)
        self.loop.skip(min(at_most, self.noise.uniform(0.2, 0.35) * self.plan.shortest_hours * HOUR))
        self._wait(_AWAKE)

    def _wait(self, seconds: float) -> None:
        block(asyncio.sleep(seconds))

    def _live_to_the_end(self) -> None:
        self.live()
        if not self.verdict.done():
            self.verdict.set_result("")

    def run(self) -> str:
        """Run the plan until its end or a violation, and end all processes."""
        self.loop.set_exception_handler(lambda _, context: self.current.logged(context["message"], has_exception=True))
        self.spawn(self.process("operator"), in_thread(self._live_to_the_end))
        violation = self.loop.run_until_complete(self.verdict)
        for each in self._names:
            self.kill(each)
        self.loop.run_until_complete(asyncio.sleep(0.5))
        return violation


@contextmanager
def _logging_into(world: World) -> Iterator[None]:
    def of_structlog(_logger: object, _level: str, event: Any) -> Any:
        world.current.logged(" ".join(map(str, event.values())), has_exception="exc_info" in event)
        raise structlog.DropEvent

    def of_logging(record: logging.LogRecord) -> bool:
        if record.levelno >= logging.WARNING:
            world.current.logged(record.getMessage(), has_exception=bool(record.exc_info))
        return False

    former, logger = structlog.get_config(), logging.getLogger("caserver.client")
    wrapper = structlog.make_filtering_bound_logger("warning")
    structlog.configure(processors=[of_structlog], wrapper_class=wrapper, cache_logger_on_first_use=False)
    logger.addFilter(of_logging)
    try:
        with redirect_stderr(SimpleNamespace(write=lambda text: world.current.note(text.strip()), flush=lambda: None)):
            yield
    finally:
        logger.removeFilter(of_logging)
        structlog.configure(**former)


def simulate(plan: Plan, parts: Parts | None = None, kind: Callable[..., World] = World) -> Report:
    """Run one plan."""
    memory = "/dev/shm"  # noqa: S108 - agents flush each file, which is slow on a disk
    loop = MeshLoop()
    with tempfile.TemporaryDirectory(dir=memory if os.access(memory, os.W_OK) else None) as directory:
        world = kind(plan, parts or Parts(), loop, Path(directory))
        try:
            with _logging_into(world):
                return Report(world.run(), loop.time() / DAY, world.counts, world.trace)
        finally:
            loop.close()
