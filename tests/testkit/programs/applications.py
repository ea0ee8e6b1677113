"""All programs of ``deploy/examples`` on joined hosts, set up with the commands of ``guides/applications.md``."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from caserver.cli import main
from caserver.host.workload.files import roots_change
from tests.testkit.manual import section, steps
from tests.testkit.processes.cluster import ANSWERS_WITHIN, LOOPBACK, MANAGEMENT, Node, wait_for
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs import units
from tests.testkit.programs.examples import (
    ENVOY,
    POSTGRESQL,
    Machine,
    application,
    run_envoy,
    run_go,
    run_haproxy,
    run_nginx,
)
from tests.testkit.traffic.service_mesh import FULL

NEEDS = ("curl", "etcd", "etcdctl", "go", "haproxy", "mosquitto", "mosquitto_pub", "nginx", "psql")
RESOLVER = next(Path("/usr/lib").glob("*/libnss_wrapper.so"), None)  # gives one process its own hosts file
SERVICES = ("web", "shop", "edge", "db", "payments", "orders", "mqtt", "intruder")
MEMBERS = {f"10.0.0.{each}": f"127.0.0.{each}" for each in (11, 12, 13)}
GRANTED = "db.example.org"  # in "Other cases" of the guide
WRONG_NAME = "other.mesh.internal"
TO_WRONG_NAME = 8447  # port of a second nginx/client.conf, which expects that name
TURN = 2  # seconds between the offsets of two members of etcd
_INTRUDER = 'workload "intruder" {\n  directory = "/run/caserver/intruder"\n}\n'
_POSTGRESQL = "include_dir = 'conf.d'\nunix_socket_directories = '{}'\nfsync = off\n"


def missing() -> list[str]:
    """Return what this machine lacks."""
    programs = [str(each) for each in (*NEEDS, ENVOY, POSTGRESQL / "initdb") if not shutil.which(each)]
    return programs + ["libnss-wrapper"] * (RESOLVER is None) + ["root"] * (os.geteuid() != 0)


def commands(heading: str) -> list[str]:
    """Return the commands of a section of the guide."""
    return [str(each) for each in steps(f"guides/applications.md#{heading}")]


def clients() -> dict[str, str]:
    """Return the check of each program, for the directory of a service and with names that resolve."""
    *_, haproxy, mosquitto, etcd = commands("other-programs")
    nginx = next(each for each in steps("guides/services.md#check") if each.startswith("curl "))
    psql = commands("check")[0].replace("db.mesh.internal", GRANTED)
    found = {"postgresql": psql, "nginx": nginx, "haproxy": haproxy, "mosquitto": mosquitto, "etcd": etcd}
    places = r"\\\n|/run/caserver/\w+/|hostaddr=\S+|--connect-to \S+"
    return {name: re.sub(places, "", command) for name, command in found.items()}


@dataclass(frozen=True, slots=True)
class Call:
    """The command of a client, and the machine of its server."""

    command: str
    name: str  # of the server in the command
    machine: Machine


class Applications:
    """One host for each member of etcd, and one for everything else. ``stack`` ends them."""

    def __init__(self, stack: ExitStack, server: Node) -> None:
        self._stack, self._agents = stack, list[WorkloadAgent]()
        self._operator = {"CONSUL_HTTP_ADDR": server.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}
        grant, set_domain = re.findall(r"`(caserver .+?)`", section("guides/applications.md#other-cases"))
        tokens = [each for each in commands("other-programs") if each.startswith("caserver invite ")]
        self.operate(set_domain, grant)
        self.host = self._join_host()
        self.members = [self._join_member(*each) for each in enumerate(tokens)]
        waiting = [self.host.files("mqtt"), *(each.files("etcd") for each in self.members)]
        wait_for("the commands for the first files", lambda: not any(map(roots_change, waiting)) or None)
        web = self.host.files("web")
        self.units = [units.mosquitto(self.host), *(units.etcd(each, self.members, web) for each in self.members)]
        for unit in self.units:
            stack.enter_context(unit)
        self._start_postgresql()
        self._configure_nginx()
        for run in (run_nginx, run_haproxy, run_envoy, run_go):
            run(self.host)
        for unit in self.units:
            unit.wait_until_started()

    def operate(self, *lines: str) -> None:
        """Run commands of caserver as the operator."""
        for line in lines:
            assert main(shlex.split(line)[1:], self._operator) == 0, line

    def change(self, *lines: str) -> None:
        """Run commands while the agents are stopped. At their start they follow at once, instead of within a minute."""
        for agent in self._agents:
            assert agent.stop() == 0  # after the commands, this could interrupt a restart of etcd
        self.operate(*lines)
        for agent in self._agents:
            agent.start()

    def call(self, call: Call, service: str, name: str = "") -> subprocess.CompletedProcess[str]:
        """Run a client with the files of a service. With ``name``, it reaches the same server by that name."""
        name = name or call.name
        hosts = call.machine.directory / f"{name}.hosts"
        hosts.write_text(f"{call.machine.address} {name}\n")
        resolver = {"LD_PRELOAD": str(RESOLVER), "NSS_WRAPPER_HOSTS": str(hosts), "GODEBUG": "netdns=cgo"}
        return subprocess.run(
            shlex.split(call.machine.adapt(call.command.replace(call.name, name))),
            cwd=self.host.files(service),
            env={"PATH": os.environ["PATH"], "PGPORT": str(self.host.port(5432)), **resolver},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=ANSWERS_WITHIN,
            check=False,
        )

    def _join_host(self) -> Machine:
        host = self._machine({"8080": str(self._stack.enter_context(application())), "web.internal": LOOPBACK, **FULL})
        with host.example("workload.hcl").open("a") as file:
            file.write(host.adapt(_INTRUDER))
        # With this address, only its name keeps the intruder from the peer ports.
        flags = " ".join([*(f"-service={each}" for each in SERVICES), f"-ip=intruder={LOOPBACK} -shared"])
        self._join(host, f"caserver acl join-token create {flags}", *SERVICES)
        return host

    def _join_member(self, number: int, token: str) -> Machine:
        turns = {'"3m"': f'"{len(MEMBERS) * TURN}s"', '"0s"': f'"{number * TURN}s"'}
        member = self._machine({**MEMBERS, **turns}, [*MEMBERS.values()][number])
        # etcd looks for the source of a connection in the peer's leaf. On loopback, all have the same source.
        self._join(member, f"{member.adapt(token.partition(' -out=')[0])} -ip={LOOPBACK} -shared", "etcd")
        return member

    def _machine(self, texts: Mapping[str, str], address: str = LOOPBACK) -> Machine:
        return self._stack.enter_context(Machine([""], texts, address))

    def _join(self, machine: Machine, token: str, *services: str) -> None:
        self.operate(f"{token} -out={machine.directory}/join")
        self._agents.append(self._stack.enter_context(machine.agent(machine.joining(*services))))

    def _start_postgresql(self) -> None:
        """Create a cluster like Debian's, and type the guide."""
        host, data = self.host, self.host.directory / "postgresql"
        host.environ = {"PGHOST": str(data), "PGPORT": str(host.port(5432))}
        data.mkdir()
        shutil.chown(data, "postgres")
        assert host.run("initdb", POSTGRESQL / "initdb", "--no-sync", "-D", data, user="postgres").wait() == 0
        (data / "conf.d").mkdir()
        (data / "pg_hba.conf").write_text("local all all peer\n")
        (data / "postgresql.conf").write_text(_POSTGRESQL.format(data))
        for command in commands("configure-the-program"):
            if command == "systemctl restart postgresql":
                host.run_unit("postgresql", "HUP", POSTGRESQL / "postgres", "-D", data, user="postgres")
                wait_for("PostgreSQL", lambda: "ready to accept connections" in host.log("postgresql") or None)
            else:
                host.enter(command)

    def _configure_nginx(self) -> None:
        server, client = (self.host.example(f"nginx/{each}.conf").read_text() for each in ("server", "client"))
        ports = (f":{self.host.port(each)};" for each in (9001, TO_WRONG_NAME))
        wrong = client.replace("web.mesh.internal", WRONG_NAME).replace(*ports)
        (self.host.directory / "conf.d/mesh.conf").write_text(server + client + wrong)
