"""Faults. Each is a generator: the fault begins, lasts during the ``yield``, and ends."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from caserver.server.keys.https_ca import HttpsCA
from tests.sim.mesh.clocks import DAY, HOUR, YEAR
from tests.sim.mesh.cluster import KEYRING, Server
from tests.sim.mesh.host import Host
from tests.sim.mesh.liars import caller_lies
from tests.sim.mesh.services import Service

if TYPE_CHECKING:
    from tests.sim.mesh.world import World

Fault = Callable[["World"], Iterator[None]]
_REVOCATION = 45  # seconds that one takes, with a slow holder
_JUMPS = (5, 25, 45, 90, 600, 2 * HOUR, 2 * DAY, 3 * DAY, 10 * DAY, 25 * DAY, YEAR, 12 * YEAR)


def _servers(world: World) -> list[Server]:
    return world.chance.sample([*world.cluster.servers.values()], world.chance.choice((1, 1, 2, 3)))


def servers_down(world: World) -> Iterator[None]:
    servers = _servers(world)
    for each in servers:
        each.kill()
    yield
    for each in servers:
        each.start()


def servers_hang(world: World) -> Iterator[None]:
    processes = [each.process for each in _servers(world) if each.runs]
    for each in processes:
        each.paused = True
    world.cluster.refresh()
    yield
    for each in processes:
        world.loop.go_on(each)
    world.cluster.refresh()


def server_isolated(world: World) -> Iterator[None]:
    server = _servers(world)[0]
    server.is_isolated = True
    world.cluster.refresh()
    yield
    server.is_isolated = False
    world.cluster.refresh()


def device_lost(world: World) -> Iterator[None]:
    """One server, often the leader, loses its way to the HSM."""
    server = world.chance.choice((world.cluster.leader, None)) or _servers(world)[0]
    server.module.problem = "the token is not present"
    yield
    server.module.problem = ""


def host_down(world: World) -> Iterator[None]:
    host = world.chance.choice(world.hosts)
    host.kill()
    if host.kind != "token" and world.chance.random() < 0.5:  # a reboot empties /run
        shutil.rmtree(host.disk / "run", ignore_errors=True)
        host.stop_programs()
    yield
    host.start()


def agent_stops_meanwhile(world: World) -> Iterator[None]:
    """The agent ends between two steps of a change, and its programs run on."""
    host = world.chance.choice(world.hosts)
    with _meanwhile(world, host.kill):
        yield
    host.start()


def servers_restart_meanwhile(world: World) -> Iterator[None]:
    with _meanwhile(world, world.cluster.restart):
        yield


def command_fails(world: World) -> Iterator[None]:
    program = with_command(world)
    with _meanwhile(world, partial(setattr, program, "fails", True), at_once=0.6):
        yield
    program.fails = False


def command_is_slow(world: World) -> Iterator[None]:
    program = with_command(world)
    program.slowness = world.chance.choice((3, 9, 25))  # the agent ends a command after 30 s
    yield
    program.slowness = 0.0


def disk_full(world: World) -> Iterator[None]:
    host = world.chance.choice(world.hosts)
    world.note(f"== the disk of {host} fills")
    with _meanwhile(world, partial(setattr, host, "is_full", True), at_once=0.6):
        yield
    host.is_full = False


def with_command(world: World) -> Service:
    program = world.chance.choice([each for host in world.hosts for each in host.programs.values() if each.way])
    world.note(f"== the fault hits {program}")
    return program


@contextmanager
def _meanwhile(world: World, begin: Callable[[], None], *, at_once: float = 0.0) -> Iterator[None]:
    """Begin a fault at some moment of a revocation; with the chance ``at_once``, before it."""
    seconds = 0.0 if world.chance.random() < at_once else world.chance.uniform(0, _REVOCATION)
    world.note(f"== the fault begins in {seconds:.1f} s")
    timer = world.loop.call_later(seconds, begin, context=world.context)
    yield
    timer.cancel()


def host_cut_off(world: World) -> Iterator[None]:
    host = world.chance.choice(world.hosts)
    world.note(f"{host} is cut off")
    host.uplink.is_cut = True
    yield
    host.uplink.is_cut = False


def answers_lost(world: World) -> Iterator[None]:
    for each in world.hosts:
        each.uplink.loss = 0.3
    yield
    for each in world.hosts:
        each.uplink.loss = 0.0


def roots_edited(world: World) -> Iterator[None]:
    """A service adds a root to its file, while its agent runs or before it starts without servers."""
    host = world.chance.choice(world.hosts)
    service = world.chance.choice(host.services)
    file = host.disk / "run" / service / "roots.pem"
    if file.exists():
        file.write_text(file.read_text() + HttpsCA(KEYRING).pems[0])
        world.witness.edited(host, service)
    if world.chance.random() < 0.7:
        host.uplink.is_cut = True
        _restart([host])
    yield
    host.uplink.is_cut = False


def older_disk(world: World) -> Iterator[None]:
    host = world.chance.choice(world.hosts)
    host.kill()
    image, host.id = world.chance.choice(host.images)
    host.take_disk(image)
    world.cluster.losses.shared_keys.add(host.id)
    host.start()
    world.chores.append(world.operator.compare_hosts)  # its key may be that of a deleted host
    yield


def host_clock(world: World) -> Iterator[None]:
    return wrong_clocks(world, [world.chance.choice(world.hosts)])


def server_clock(world: World) -> Iterator[None]:
    return wrong_clocks(world, _servers(world)[:1])


def all_server_clocks(world: World) -> Iterator[None]:
    """In some runs, a host has the same wrong source of time."""
    hosts = world.chance.sample(world.hosts, world.chance.random() < 0.3)
    return wrong_clocks(world, [*world.cluster.servers.values(), *hosts])


def wrong_clocks(world: World, machines: Sequence[Host | Server], seconds: float = 0) -> Iterator[None]:
    def set_to(error: float) -> None:
        world.note(f"the clocks of {[each.name for each in machines]} are {error:+} s ahead")
        for each in machines:
            each.clock.set(error)
        world.cluster.refresh()

    set_to(seconds or world.chance.choice(_JUMPS) * world.chance.choice((1, 1, -1)))
    if world.chance.random() < 0.5:
        _restart(machines)
    yield
    set_to(0)
    if world.chance.random() < 0.2:
        _restart(machines)


def _restart(machines: Sequence[Host | Server]) -> None:
    for each in machines:
        if each.process is not None:
            each.kill()
            each.start()


CLOCKS: tuple[Fault, ...] = (host_clock, server_clock, all_server_clocks)
# Half of the revocations meet one or two of these.
OF_HOLDERS: tuple[Fault, ...] = (
    command_fails,
    command_is_slow,
    disk_full,
    agent_stops_meanwhile,
    servers_restart_meanwhile,
    caller_lies,
)
OTHERS: tuple[Fault, ...] = (
    servers_down,
    servers_hang,
    server_isolated,
    host_down,
    host_cut_off,
    answers_lost,
    roots_edited,
    older_disk,
    *OF_HOLDERS,
)
