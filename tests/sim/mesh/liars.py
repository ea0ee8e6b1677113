"""Callers that send false reports. Each has a real agent for ``web``, and lies with the credentials of that agent."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from caserver.client.client import ClientError
from caserver.pki.effect_report import DUE_MAX, PATH, SERVICES_MAX, Obstacle, Report, ServiceReport, tag_of_id
from tests.sim.mesh.clocks import YEAR
from tests.sim.mesh.host import Host
from tests.sim.mesh.threads import block, in_thread

if TYPE_CHECKING:
    from tests.sim.mesh.world import World

WORDS = "switch-tls-off"  # of a liar; no operator may read them
MADE_UP_SERVICE = re.compile(rf"{WORDS}-\d+")
SLANDER = Obstacle.SECRET_REJECTED  # no honest host has Envoy
_REPORTER = "0" * 16
_FLOOD = 130  # reports without a pause; an answer lists 100 holders

# Gets the number of the report, and a report that would confirm the last step. Returns the name of a holder, and the report.
Lie = Callable[["World", int, ServiceReport], tuple[str, Report]]


def confirms_for_others(world: World, number: int, done: ServiceReport) -> tuple[str, Report]:
    host = world.hosts[number % len(world.hosts)]
    return host.name, Report(_REPORTER, tuple(replace(done, service=each) for each in host.services))


def accuses_others(world: World, number: int, done: ServiceReport) -> tuple[str, Report]:
    return confirms_for_others(world, number, replace(done, roots=(), obstacle=SLANDER))


def restarts_never(_world: World, _number: int, done: ServiceReport) -> tuple[str, Report]:
    due = replace(done, roots=(), obstacle=Obstacle.RESTART_DUE, due_in=DUE_MAX, serves_bundle=True)
    return "", Report(_REPORTER, (due,))


def goes_back_and_forth(_world: World, number: int, done: ServiceReport) -> tuple[str, Report]:
    return "", Report(_REPORTER, (replace(done, roots=(), obstacle=Obstacle.LOADING) if number % 3 else done,))


def makes_up_names(_world: World, number: int, done: ServiceReport) -> tuple[str, Report]:
    own = replace(done, roots=(), obstacle=Obstacle.WRITE_FAILED if number < _FLOOD else "")
    others = [replace(own, service=f"{WORDS}-{each}") for each in range(SERVICES_MAX - 1 if number % 50 == 0 else 0)]
    return f"0-{number}", Report(f"{number:016x}", (own, *others))


def sends_its_own_words(_world: World, number: int, done: ServiceReport) -> tuple[str, Report]:
    return "", Report(_REPORTER, (replace(done, roots=(), obstacle=WORDS),), is_last=number % 5 == 4)


LIES: tuple[Lie, ...] = (
    *(confirms_for_others, accuses_others, restarts_never),
    *(goes_back_and_forth, makes_up_names, sends_its_own_words),
)


def caller_lies(world: World) -> Iterator[None]:
    return lying(world, world.chance.choice(LIES), world.chance.choice(("joined", "token")))


def lying(world: World, lie: Lie, kind: str) -> Iterator[None]:
    """The operator deletes the liar after the episode."""
    liar = Host(world, f"liar{len(world.copies)}", kind, ["web"])
    world.copies.append(liar)
    with suppress(ClientError):
        world.operator.admit(liar)
        world.chores.append(lambda: world.operator.dismiss(liar))
        world.note(f"== {liar} ({kind}) {lie.__name__}")
        liar.start()
        world.spawn(liar.process, in_thread(_tell, world, liar, lie))
        world.pass_time(2)
    yield


def _tell(world: World, liar: Host, lie: Lie) -> None:
    for number in count():
        block(asyncio.sleep(0 if lie is makes_up_names and 0 < number < _FLOOD else 1))
        if liar.servers is not None:
            active = (tag_of_id(world.cluster.machine.state.active_root.id),)
            done = ServiceReport("web", int(world.loop.wall + YEAR), active, active, confirmed=True)
            name, report = lie(world, number, done)
            with suppress(ClientError):
                liar.servers.call("PUT", f"{PATH}?holder={name}" if name else PATH, body=msgspec.json.encode(report))
                world.counts["the servers take a false report"] += 1
