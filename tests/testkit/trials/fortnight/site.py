"""The place of the trial: three servers with HTTPS and ACLs, and joined hosts with their programs, all on one moved clock."""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from caserver.host.workload.files import roots_change
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    LOOPBACK,
    MANAGEMENT,
    Cluster,
    free_ports,
    give_back,
    run_cli,
    wait_for,
)
from tests.testkit.programs import units
from tests.testkit.programs.examples import (
    ANY_SERVICE,
    ENVOY,
    EXAMPLES,
    JAVA_OPTIONS,
    Machine,
    application,
    run_envoy,
    run_go,
    run_nginx,
)
from tests.testkit.traffic.service_mesh import FULL
from tests.testkit.trials.fortnight.moved_clock import MovedClock
from tests.testkit.trials.fortnight.peers import Client, Server

NEEDS = ("cc", "go", "javac", "nginx", "mosquitto", "etcd", ENVOY)
SERVERS = {"nginx": 8443, "Envoy": 8446, "Go": 8445, "Java": 8447}  # ports of a ``Machine``
CLIENTS = {"nginx": 9001, "Envoy": 9000, "Go": 8445, "Java": 8447}
TURN = 10  # seconds between the offsets of two members of etcd
_HERE = Path(__file__).parent
_NAME = "{service}.mesh.internal"


def missing() -> list[str]:
    """Return what this machine lacks for the trial."""
    return [str(each) for each in NEEDS if not shutil.which(each)] + ["root"] * (os.geteuid() != 0)


class Site:
    """Starts everything; ``stack`` ends it. ``release`` has the variables that run another release of caserver."""

    def __init__(self, stack: ExitStack, *, members: int, release: Mapping[str, str], exec_roots: bool) -> None:
        self._stack, self.exec_roots = stack, exec_roots
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="caserver-fortnight-")))
        self._directory.chmod(0o755)
        self.clock = MovedClock(self._directory)
        self._variables = {**self.clock.steady, **release}
        self._has_grants = not release  # former releases give a leaf no common name and no address
        self._start_cluster()
        self.servers, self.clients = self._start_web(), self._start_shop()
        self.units = self._start_units(members)

    def caserver(self, *words: str) -> str:
        """Run a command as the operator."""
        done = run_cli(*words, environ={**self._variables, **self._operator})
        assert done.returncode == 0, f"caserver {' '.join(words)}: {done.stdout}{done.stderr}"
        return done.stdout

    def _start_cluster(self) -> None:
        settings = {"acl": ACL_SETTINGS, "tls": {"auto": True}}
        connect = {"ca_config": {"LeafDNSNames": [_NAME], **({"LeafCommonName": _NAME} if self._has_grants else {})}}
        addresses, ports = [f"127.0.0.{each}" for each in (1, 2, 3)], free_ports(1)
        self._stack.callback(give_back, ports)
        cluster = Cluster(self._directory / "servers", addresses=addresses, settings=settings, connect=connect)
        self.cluster = self._stack.enter_context(cluster)
        for node in cluster:
            node.extra, node.release = [f"-https-port={ports[0]}"], self._variables
        cluster.start()
        subprocess.run(
            ["javac", *(f"-J{each}" for each in JAVA_OPTIONS), "-d", self._directory, _HERE / "Peer.java"], check=True
        )
        cluster.wait_ready()
        first = cluster.nodes[0]
        wait_for("the first token", lambda: first.get("/v1/acl/token/self", token=MANAGEMENT).status == 200 or None)
        self._operator = {"CONSUL_HTTP_ADDR": first.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}

    def _host(self, texts: Mapping[str, str], *services: str) -> Machine:
        """Join a host, with the blocks that the examples have for its services."""
        at_socket = {"{ # nginx": '{\n  user = "root" # nginx'}
        admitted = {"HOSTNAME=web.": "HOSTNAME=shop."} if self._has_grants else ANY_SERVICE
        machine = self._stack.enter_context(Machine([""], {**FULL, **at_socket, **admitted, **texts}))
        machine.environ, file = self.clock.wall, machine.joining(*services)
        if not self.exec_roots:
            file.write_text(re.sub("exec_roots.*", "", file.read_text()))
        if not self._has_grants:  # former releases do not know this setting
            file.write_text(re.sub("check +=.*", "", file.read_text()))
        names = [f"-service={each}" for each in services]
        if self._has_grants and "etcd" in services:
            names += [f"-ip=etcd={LOOPBACK}", "-shared"]
        self.caserver("acl", "join-token", "create", *names, f"-out={machine.directory}/join")
        self._stack.enter_context(machine.agent(file, **self._variables))
        return machine

    def _start_web(self) -> dict[str, Server]:
        port = self._stack.enter_context(application())
        web = self._host({"8080": str(port), "web.internal": LOOPBACK}, "web")
        shutil.copy(web.example("nginx/server.conf"), web.directory / "conf.d")
        source = (EXAMPLES / "go/payments.go").read_text().replace("caserver/payments", "caserver/web")
        web.example("go/payments.go").write_text(web.adapt(source))
        self._run_java(web, "server", "web", port)
        for run in (run_nginx, run_envoy, run_go):
            run(web)
        return {name: Server(web.files("web"), web.port(each)) for name, each in SERVERS.items()}

    def _start_shop(self) -> dict[str, Client]:
        relays = {name: self._stack.enter_context(socket.create_server((LOOPBACK, 0))) for name in CLIENTS}
        ports = {name: each.getsockname()[1] for name, each in relays.items()}
        texts = {
            "web.internal:8443;": f"{LOOPBACK}:{ports['nginx']}; proxy_ssl_session_reuse off;",
            "web.internal, port_value: 8443": f"{LOOPBACK}, port_value: {ports['Envoy']}",
        }
        shop, go = self._host(texts, "shop"), self._directory / "go_client"
        shutil.copy(shop.example("nginx/client.conf"), shop.directory / "conf.d")
        self._run_java(shop, "client", "shop", ports["Java"])
        run_nginx(shop)
        run_envoy(shop)
        subprocess.run(["go", "build", "-o", go, _HERE.parents[1] / "traffic/go_client.go"], check=True)
        shop.run("go", go, shop.files("shop"), f"{LOOPBACK}:{shop.port(CLIENTS['Go'])}", f"{LOOPBACK}:{ports['Go']}")
        return {name: Client(shop.files("shop"), shop.port(each), relays[name]) for name, each in CLIENTS.items()}

    def _run_java(self, machine: Machine, role: str, service: str, target: int) -> None:
        words = role, machine.files(service), str(machine.port(SERVERS["Java"])), str(target)
        machine.run("java", "java", *JAVA_OPTIONS, "-cp", self._directory, "Peer", *words)

    def _start_units(self, members: int) -> dict[str, units.Unit]:
        spread, hosts = f'"{members * TURN if members > 1 else 1}s"', list[Machine]()
        for number in range(members):
            hosts.append(
                self._host({'"3m"': spread, '"0s"': f'"{number * TURN}s"'}, "etcd", *(() if hosts else ["mqtt"]))
            )
        shop = self.clients["Go"].files
        found = {
            f"etcd {number}": units.etcd(each, hosts, shop, peer_tls=self._has_grants)
            for number, each in enumerate(hosts, 1)
        }
        found["Mosquitto"] = units.mosquitto(hosts[0])
        wait_for(
            "the commands for the first files",
            lambda: not any(roots_change(each.files) for each in found.values()) or None,
        )
        return {name: self._stack.enter_context(each) for name, each in found.items()}
