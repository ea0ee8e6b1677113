"""Two hosts whose services connect by mutual TLS all the time while the root rotates and the workload agents are killed.

On one host, the service ``shop`` connects to the service ``web`` on the other one. Both run as Envoy, as nginx and in Python,
with the files of ``deploy/examples``, and each client uses all servers. ``tests/fault/mesh_test.py`` runs one rotation,
``scripts/mesh`` five. ``scripts/drill`` takes the same hosts through incidents. ``WITH_GO`` adds Go on both hosts.
"""

from __future__ import annotations

import itertools
import os
import random
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from pathlib import Path

from cryptography.x509.oid import NameOID

from caserver.client import Identity
from caserver.pki.certificates import load_certificate
from tests.testkit.processes.cluster import CONFIGURATION, LOOPBACK, SLOW_POLL, Node, wait_for
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs.examples import ANY_SERVICE, EXAMPLES, Machine, application, run_envoy, run_go, run_nginx
from tests.testkit.traffic.callers import Callers, converse, shake, wait_until_accepted
from tests.testkit.waiting import HANG_LIMIT

PAUSE = 0.04  # seconds between two connections of a client
KILL_WITHIN = 2.0  # seconds until the next kill of an agent
NGINX, PYTHON, ENVOY = 8443, 8445, 8446  # ports in the examples
GO = 8444  # that of HAProxy, which does not run here
SERVERS = (NGINX, PYTHON, ENVOY)
WITH_GO = (*SERVERS, GO)  # Go runs as server and as client
AGENT = """
servers = ["ca1:8500", "ca2:8500", "ca3:8500"]
socket  = "/run/caserver/workload.sock"
workload "{service}" {{
  user      = "root"
  directory = "/run/caserver/{service}"
  exec      = ["systemctl", "reload", "nginx"]
{check}}}
"""
_CHECK = f'  check     = "{LOOPBACK}:{NGINX}"\n'
# Each request makes a full handshake, and no failure is repeated at another server.
UPSTREAM = "proxy_ssl_session_reuse off; proxy_next_upstream off; upstream web.internal {{ {servers} }}"
ENDPOINT = "{{endpoint: {{address: {{socket_address: {{address: {address}, port_value: {port}}}}}}}}}"
FULL = {
    "UpstreamTlsContext\n": "UpstreamTlsContext\n        max_session_keys: 0\n",
    # By default, Envoy looks for a restarted agent after up to 30 s.
    "{cluster_name: caserver}": "{cluster_name: caserver, retry_policy: {retry_back_off: {base_interval: 0.2s, max_interval: 1s}}}",
}


@dataclass(frozen=True, slots=True)
class Hosts:
    """The two hosts."""

    shop: Machine
    web: Machine
    servers: Sequence[int]  # the ports in the examples at which ``web`` runs

    def run(self, python: Callable[[int], str]) -> dict[str, Callable[[], str]]:
        """Start the programs other than Python, and return the exchange of each client as soon as it works.

        ``python`` connects to a port.
        """
        web, shop, ports = self.web, self.shop, [self.web.port(each) for each in self.servers]
        upstream = UPSTREAM.format(servers=" ".join(f"server {LOOPBACK}:{port};" for port in ports))
        for machine, site, more in ((web, "server.conf", ""), (shop, "client.conf", upstream)):
            text = machine.example(f"nginx/{site}").read_text()
            (machine.directory / "conf.d" / site).write_text(text + more)
            run_nginx(machine)
            run_envoy(machine)
        turns = itertools.cycle(ports)
        exchanges: dict[str, Callable[[], str]] = {
            "nginx": partial(converse, shop.port(9001)),
            "envoy": partial(converse, shop.port(9000)),
            "python": lambda: python(next(turns)),
        }
        if GO in self.servers:
            _run_go(web, shop, ports)
            exchanges["go"] = partial(converse, shop.port(GO))
        for exchange in (*(partial(shake, port, shop.files("shop")) for port in ports), *exchanges.values()):
            wait_until_accepted(exchange)
        return exchanges


@dataclass(frozen=True, slots=True)
class Traffic(Hosts):
    """The two hosts, and the clients that connect all the time."""

    clients: Callers

    def issuers(self) -> set[str]:
        """Return the common names of the issuers of all certificates in use."""
        shop = load_certificate((self.shop.files("shop") / "cert.pem").read_text())
        (name,) = shop.issuer.get_attributes_for_oid(NameOID.COMMON_NAME)
        return {str(name.value), *(shake(self.web.port(port), self.shop.files("shop")) for port in self.servers)}

    def handshakes(self, since: Mapping[str, int]) -> dict[str, int]:
        """Return what each client has made since it had made those in ``since``."""
        return {name: count - since[name] for name, count in self.clients.counts().items()}

    def wait_until_left(self, issuers: set[str], *, within: float = HANG_LIMIT) -> None:
        """Wait until no certificate of these issuers is in use."""
        wait_for("new certificates", lambda: self.issuers().isdisjoint(issuers) or None, within=within, poll=SLOW_POLL)

    def wait_for_handshakes(self, count: int, since: Mapping[str, int]) -> None:
        """Wait until each client has made ``count`` more than in ``since``; fail if a handshake has failed."""

        def has_made() -> bool | None:
            self.check()
            return min(self.handshakes(since).values()) >= count or None

        wait_for("handshakes", has_made)

    def check(self) -> None:
        """Fail unless every handshake succeeded."""
        failures = [f"{name}: {error}" for name, errors in self.clients.errors.items() for error in errors]
        assert not failures, f"{len(failures)} failures: " + "\n".join(failures[:20])


@dataclass(frozen=True, slots=True)
class Mesh(Traffic):
    """Traffic between hosts with workload agents."""

    server: Node  # of the CA
    agents: tuple[WorkloadAgent, ...]
    token: str  # of the operator


@contextmanager
def service_mesh(
    server: Node,
    addresses: Sequence[str],
    *,
    token: str = "",
    pause: float = PAUSE,
    servers: Sequence[int] = SERVERS,
    checks_nginx: bool = False,
    prepared: Callable[[Machine, str], AbstractContextManager[str]] = lambda *_: nullcontext(""),
) -> Iterator[Mesh]:
    """Start the hosts. The agents use the servers of the CA at ``addresses``.

    ``prepared`` sets up the host of a service, and returns more settings for its agent.
    """
    config = {"LeafDNSNames": ["{service}.mesh.internal"]}
    reply = server.request("PATCH", CONFIGURATION, {"Config": config}, token=token)
    assert reply.status == HTTPStatus.OK, reply.text
    with ExitStack() as stack:
        hosts = stack.enter_context(two_hosts(addresses, servers))
        web, shop = hosts.web, hosts.shop
        agents = tuple(
            stack.enter_context(_agent(machine, service, check, stack.enter_context(prepared(machine, service))))
            for machine, service, check in ((web, "web", _CHECK if checks_nginx else ""), (shop, "shop", ""))
        )
        _run_python(web)
        tls = stack.enter_context(Identity("shop", socket=_socket(shop))).context(peers="web")
        exchanges = hosts.run(lambda port: converse(port, tls=tls))
        clients = stack.enter_context(Callers(exchanges, pause=pause))
        yield Mesh(shop, web, servers, clients, server, agents, token)


@contextmanager
def two_hosts(
    addresses: Sequence[str], servers: Sequence[int], texts: Mapping[str, str] | None = None
) -> Iterator[Hosts]:
    """Prepare both hosts. ``texts`` replace more texts of the examples."""
    changed = {**FULL, **ANY_SERVICE, **(texts or {})}  # so nginx refuses a forged leaf only for its chain
    with application() as port, Machine(addresses, {"8080": str(port), **changed}) as web:
        endpoints = _endpoints([web.port(each) for each in servers])
        with Machine(addresses, {**endpoints, **changed}) as shop:
            yield Hosts(shop, web, servers)


def _run_go(web: Machine, shop: Machine, ports: Sequence[int]) -> None:
    example = (EXAMPLES / "go/payments.go").read_text().replace(str(PYTHON), str(GO))
    web.example("go/payments.go").write_text(web.adapt(example.replace("caserver/payments", "caserver/web")))
    run_go(web)
    program = shop.directory / "bin" / "client"
    subprocess.run(["go", "build", "-o", program, Path(__file__).with_name("go_client.go")], check=True)
    shop.run("go", program, shop.files("shop"), *(f"{LOOPBACK}:{port}" for port in (shop.port(GO), *ports)))


def _endpoints(ports: Sequence[int]) -> dict[str, str]:
    """Return the texts that make the clients use all servers in turn."""
    every = ", ".join(ENDPOINT.format(address=LOOPBACK, port=port) for port in ports)
    return {ENDPOINT.format(address="web.internal", port=NGINX): every, "web.internal:8443": "web.internal"}


def _agent(machine: Machine, service: str, check: str, settings: str) -> WorkloadAgent:
    file = machine.directory / "mesh.hcl"
    file.write_text(machine.adapt(AGENT.format(service=service, check=check)) + settings)
    return machine.agent(file)


def _run_python(machine: Machine) -> None:
    program = (EXAMPLES / "python-aiohttp" / "server.py").read_text().replace(str(NGINX), str(PYTHON))
    environ = {**os.environ, "SPIFFE_ENDPOINT_SOCKET": _socket(machine)}
    machine.run("python", sys.executable, "-c", machine.adapt(program), environ=environ)


def _socket(machine: Machine) -> str:
    return f"unix://{machine.directory}/run/workload.sock"


def rotate(
    mesh: Mesh,
    *,
    rotations: int,
    handshakes: int,
    seed: int,
    tell: Callable[[str], None] = lambda _: None,
) -> None:
    """Rotate the root and kill both agents each time; fail if a handshake fails.

    A rotation ends when no certificate of the former root is in use, and each client has made ``handshakes`` meanwhile.
    """
    chance = random.Random(seed)
    for number in range(1, rotations + 1):
        began, before, former = time.monotonic(), mesh.clients.counts(), mesh.issuers()
        assert mesh.server.put("/v1/connect/ca/rotate", token=mesh.token).status == HTTPStatus.OK
        for agent in mesh.agents:
            time.sleep(chance.uniform(0.0, KILL_WITHIN))  # a random moment, no event
            agent.kill()
            agent.start()
        mesh.wait_until_left(former)
        mesh.wait_for_handshakes(handshakes, before)
        tell(f"rotation {number}: {time.monotonic() - began:.0f} s, handshakes {mesh.handshakes(before)}")
