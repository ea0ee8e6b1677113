"""A machine with the real workload agent, seen from outside: files, identities at the sockets, and metrics."""

from __future__ import annotations

import asyncio
import os
import resource
import shutil
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from caserver.client.client import ClientError, ClientSettings
from caserver.client.feed import Feed
from caserver.client.runtime import Runtime
from caserver.client.servers import Servers
from caserver.common.telemetry.metrics import WORKLOAD_PROBLEM
from caserver.host.workload.join_attempts import first_join
from caserver.host.workload.process import Agent, Machine
from caserver.host.workload.settings import Settings, read_settings
from tests.sim.mesh.clocks import MachineClock
from tests.sim.mesh.cluster import URLS
from tests.sim.mesh.network import Uplink
from tests.sim.mesh.threads import Condition, Lock, Workers, in_thread
from tests.sim.mesh.verifiers import Certificates, certificate, from_pem

if TYPE_CHECKING:
    from caserver.host.workload.check import Prober
    from tests.sim.mesh.world import World

_RESTART = 5.0  # seconds until the service manager starts an agent that has failed


class Held(NamedTuple):
    """The identity of one service."""

    chain: Certificates
    roots: Certificates


class Host:
    """``kind`` is ``joined``, ``token`` or ``token and state_file``."""

    def __init__(self, world: World, name: str, kind: str, services: Sequence[str]) -> None:
        self._world, self.name, self.kind, self.services = world, name, kind, services
        self.given = set(services)  # by the operator
        self.id = ""  # of its latest join string
        self.accessor = ""  # of its token
        self.programs = {each: world.service_kind(world, self, each) for each in services}
        self.is_full = False  # its disk
        self.disk = world.directory / name
        self.disk.mkdir()
        self.clock = MachineClock(world.loop)
        self.uplink = Uplink(world, name, self.clock, partial(world.witness.received, self))
        self.images: list[tuple[Path, str]] = []  # copies of the disk, each with ``id``
        self._numbers = count()  # of the copies
        self.changed_at = 0.0  # the last start, reload or end of its agent; as ``MeshLoop.lived``
        self.process = None
        self.agent: Agent | None = None
        self.servers: Servers | None = None  # as its agent calls them

    def __repr__(self) -> str:
        return self.name

    def start(self) -> None:
        if self.process is None:
            self.changed_at = self._world.loop.lived
            self.clock.boot()
            self.process = self._world.process(self.name)
            self._world.witness.started(self)
            self._world.spawn(self.process, self._run())

    def kill(self) -> None:
        if self.process is not None:
            self.changed_at = self._world.loop.lived
            self._world.kill(self.process)
            self.process = self.agent = None

    def reload(self) -> None:
        if self.agent is not None:
            self._world.witness.started(self)
            self.changed_at = self._world.loop.lived
            self.agent.reload()

    def save_image(self) -> None:
        image = self.disk.with_suffix(f".{next(self._numbers)}")
        self.images.append((shutil.copytree(self.disk, image, symlinks=True), self.id))

    def take_disk(self, source: Path) -> None:
        """Replace the disk of a stopped host by a copy of another one."""
        shutil.rmtree(self.disk)
        shutil.copytree(source, self.disk, symlinks=True)
        self._world.witness.forget(self)
        self.stop_programs()

    def stop_programs(self) -> None:
        for each in self.programs.values():
            each.stop()

    def _settings(self) -> Settings:
        if self.kind == "joined":
            flags = {"join_file": f"{self.disk}/join", "state_dir": f"{self.disk}/state"}
        else:
            flags = {"token_file": f"{self.disk}/token", "servers": list(URLS)}
            flags |= {"state_file": f"{self.disk}/state"} if "state_file" in self.kind else {}
        workloads = {name: each.settings for name, each in self.programs.items()}
        return read_settings([], client=ClientSettings(), flags=flags, workloads=workloads)

    async def _run(self) -> None:
        world, process = self._world, self.process
        runtime = Runtime(
            clock=self.clock,
            entropy=world.parts.entropy(self, world.entropy()),
            start_thread=lambda work, _name: world.spawn(process, in_thread(work)),
            condition=Condition,
            lock=Lock,
            client=self.uplink.client,
        )
        machine = Machine(runtime, Workers(self._disk_space), self._execute, lambda _: None, self._feed, self._probe)
        while self.agent is None:
            try:
                settings = await first_join(self._settings(), machine.runtime, machine.workers)
            except ClientError as exc:
                world.note(f"{self} cannot run: {exc}")
                await asyncio.sleep(_RESTART)
            else:
                self.agent = Agent(self._settings, {}, machine)
        await self.agent.run(settings)

    def _feed(self, servers: Servers, *args: Any, **options: Any) -> Feed:
        self.servers = servers
        return self._world.parts.feed(servers, *args, subscribers=[lambda _: self._world.look_soon()], **options)

    def _probe(self, address: tuple[str, int]) -> Prober:
        program = next(
            each for each in self.programs.values() if each.settings.get("check") == "{}:{}".format(*address)
        )
        return self._world.parts.probe(program)

    def _disk_space(self) -> AbstractContextManager[None]:
        return _no_space() if self.is_full else nullcontext()

    async def _execute(self, command: Sequence[str]) -> str:
        _, service, verb = command
        return await self.programs[service].execute(verb)

    def healthy(self) -> list[str]:
        """Return the services for which the agent reports health: ready, and no problem."""
        readings = self.agent.readings() if self.agent else ()
        return [each.labels["service"] for each in readings if each.metric == WORKLOAD_PROBLEM and not each.value]

    @property
    def refuses_roots(self) -> bool:
        """Whether its agent says that a restore has brought a withdrawn root back."""
        return self.agent is not None and "distrust and withdraw" in self.agent.problem(self.services[0])

    def at_socket(self, service: str) -> Held | None:
        identities = self.agent and self.agent.identities
        if not identities or identities.bundle is None:
            return None
        chain = identities.leaves[service].chain if service in identities.leaves else ()
        return Held(tuple(map(certificate, chain)), tuple(map(certificate, identities.bundle.roots)))

    def in_files(self, service: str) -> Held | None:
        directory = f"{self.disk}/run/{service}"
        try:
            return Held(from_pem(read(f"{directory}/cert.pem")), from_pem(read(f"{directory}/roots.pem")))
        except FileNotFoundError:
            return None


@contextmanager
def _no_space() -> Iterator[None]:
    """Let the kernel refuse each write to a file. Directories and links still work, as on many full disks."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


def read(path: str) -> str:
    descriptor = os.open(path, os.O_RDONLY)  # several times as fast as pathlib
    try:
        return os.read(descriptor, 1 << 17).decode()
    finally:
        os.close(descriptor)
