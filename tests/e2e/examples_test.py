"""Real programs take new certificates through a rotation of the root, with the files of ``deploy/examples``."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from pathlib import Path

import pytest

from tests.testkit.manual import blocks, section
from tests.testkit.processes.cluster import Cluster, Node, wait_for
from tests.testkit.programs.examples import (
    ENVOY,
    POSTGRESQL,
    Machine,
    application,
    hurried,
    run_envoy,
    run_go,
    run_haproxy,
    run_nginx,
    run_postgresql,
)
from tests.testkit.traffic import callers
from tests.testkit.traffic.callers import HTTP, Callers, Dialogue, shake, wait_until_accepted

PAUSE = 0.1  # seconds between two connections of a client
pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can start programs as their own users")


@dataclass(frozen=True, slots=True)
class Program:
    """A program with an example."""

    needs: str | Path  # a command
    start: Callable[[Machine], None]
    port: int  # in the example
    dialogue: Dialogue = HTTP

    @property
    def is_installed(self) -> bool:
        return shutil.which(self.needs) is not None

    def shake(self, machine: Machine, service: str | None) -> str:
        """Connect as a service, or without a certificate; OSError if the program refuses that."""
        return shake(machine.port(self.port), machine.files(service) if service else None, self.dialogue)


PROGRAMS = {
    "nginx": Program("nginx", run_nginx, 8443),
    "haproxy": Program("haproxy", run_haproxy, 8444),
    "go": Program("go", run_go, 8445),
    "envoy": Program(ENVOY, run_envoy, 8446),
    "postgresql": Program(POSTGRESQL / "initdb", run_postgresql, 5432, callers.POSTGRESQL),
}
INSTALLED = {name: program for name, program in PROGRAMS.items() if program.is_installed}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Cluster(tmp_path_factory.mktemp("examples"), ["n1"], dev=True).start_ready() as cluster:
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def machine(server: Node) -> Iterator[Machine]:
    with hurried(server) as address, application() as port, Machine([address], {"8080": str(port)}) as machine:
        yield machine


@pytest.fixture(scope="module")
def seen(server: Node, machine: Machine) -> Iterator[Callers]:
    """Rotate the root while clients connect to all programs, and return what they saw."""
    shutil.copy(machine.example("nginx/server.conf"), machine.directory / "conf.d")
    with machine.agent(machine.example("workload.hcl")):
        for program in INSTALLED.values():
            program.start(machine)
        for program in INSTALLED.values():
            wait_until_accepted(partial(program.shake, machine, "shop"))
        exchanges = {name: partial(program.shake, machine, "shop") for name, program in INSTALLED.items()}
        with Callers(exchanges, pause=PAUSE) as callers:
            wait_for("first handshakes", lambda: all(callers.seen.values()) or None)
            assert server.put("/v1/connect/ca/rotate").status == HTTPStatus.OK
            wait_for("new certificates", lambda: all(len(each) > 1 for each in callers.seen.values()) or None)
        yield callers


@pytest.fixture(params=PROGRAMS)
def program(request: pytest.FixtureRequest) -> str:
    """Return the name of an installed program."""
    name: str = request.param
    if name not in INSTALLED:
        pytest.skip(f"{name} is not installed")
    return name


def test_no_client_notices_a_rotation(seen: Callers, program: str) -> None:
    assert seen.errors[program] == []
    assert len(seen.seen[program]) == 2, "certificates of the old root and of the new one"


def test_clients_need_a_certificate(seen: Callers, machine: Machine, program: str) -> None:
    with pytest.raises(OSError):
        PROGRAMS[program].shake(machine, None)


@pytest.mark.parametrize("program", ["envoy", "go"], indirect=True)
def test_only_the_named_service_may_connect(seen: Callers, machine: Machine, program: str) -> None:
    with pytest.raises(OSError):
        PROGRAMS[program].shake(machine, "edge")


@pytest.mark.skipif("nginx" not in INSTALLED, reason="nginx is not installed")
def test_the_commands_of_the_manual_make_nginx_serve_mutual_tls(server: Node) -> None:
    (configure,) = re.findall(
        r"^web# (cat .+?^END)$", section("guides/services.md#join-the-host"), re.MULTILINE | re.DOTALL
    )
    (by_hand,) = blocks("reference/workload.md#run-it-by-hand")
    commands = [configure, *by_hand]

    address = f"{server.address}:{server.http_port}"
    with Machine([address], {"localhost:8500": address}) as machine:
        run_nginx(machine)
        for command in commands:
            machine.enter(command)
        wait_until_accepted(partial(PROGRAMS["nginx"].shake, machine, "web"))
