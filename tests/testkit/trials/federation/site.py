"""The place of the trial: two clusters whose servers each have a network namespace, and a joined host in each.

Hosts and shells stay in the namespace of this program, and reach all servers. So a cut loses only the packets between the
servers of the two clusters, whichever addresses these have learned.
"""

from __future__ import annotations

import json
import socket
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from itertools import product
from pathlib import Path

from spiffe import WorkloadApiClient

from caserver.client.foreign_files import NO_ROOT
from tests.testkit.processes.cluster import LOOPBACK
from tests.testkit.processes.netns import Networks
from tests.testkit.processes.region import Region
from tests.testkit.programs.examples import ENVOY_PEER, Machine, application, run_envoy
from tests.testkit.traffic.callers import ANSWERS_WITHIN, HTTP
from tests.testkit.traffic.service_mesh import FULL
from tests.testkit.trials.federation import spiffe_service
from tests.testkit.trials.fortnight.moved_clock import MovedClock
from tests.testkit.trials.fortnight.peers import Client, Server

US, EU, SPARE = (1, 2, 3), (4, 5, 6), (7, 8, 9)  # numbers of namespaces; the last ones are for new servers of eu
UNNAMED = "other"  # a service on each host that no partner names
ENVOY, PYTHON = "Envoy", "py-spiffe"
_AGENT = """
join_file = "{home}/host.join"
state_dir = "{directory}/state"
socket    = "/run/caserver/workload.sock"
workload "{service}" {{
  user      = "root"
  directory = "/run/caserver/{service}"
}}
workload "{unnamed}" {{
  socket    = "/run/caserver/{unnamed}.sock"
  directory = "/run/caserver/{unnamed}"
}}
"""


class Host:
    """A joined host whose service runs as Envoy and with py-spiffe, each as server and as client."""

    def __init__(self, stack: ExitStack, region: Region, service: str, peers: Sequence[str], clock: MovedClock) -> None:
        """The programs accept the SPIFFE IDs in ``peers``."""
        relays = {name: stack.enter_context(socket.create_server((LOOPBACK, 0))) for name in (ENVOY, PYTHON, "JWT")}
        relay = {name: each.getsockname()[1] for name, each in relays.items()}
        matchers = [f"{{san_type: URI, matcher: {{exact: '{each}'}}}}" for each in peers]
        texts = {
            "ROOTCA": "ALL",
            ENVOY_PEER % "shop": f"\n{' ' * 16}- ".join(matchers),
            ENVOY_PEER % "web": f"\n{' ' * 14}- ".join(matchers),
            "web.internal, port_value: 8443": f"{LOOPBACK}, port_value: {relay[ENVOY]}",
            "8080": str(stack.enter_context(application())),
        }
        self.machine = machine = stack.enter_context(Machine([""], {**FULL, **texts}))
        self.files, machine.environ, port = machine.files(service), clock.wall, machine.port
        region.type(f"caserver acl join-token create -service={service} -service={UNNAMED} -out=host.join")
        file, home = machine.directory / "agent.hcl", region.shell.home
        file.write_text(
            machine.adapt(_AGENT).format(home=home, directory=machine.directory, service=service, unnamed=UNNAMED)
        )
        stack.enter_context(machine.agent(file, **clock.steady))

        self.servers = {ENVOY: Server(self.files, port(8446)), PYTHON: Server(self.files, port(8445))}
        self.clients = {
            name: Client(self.files, port(each), relays[name]) for name, each in ((ENVOY, 9000), (PYTHON, 9001))
        }
        self.jwt_port, self.jwt_client = port(8443), Client(self.files, port(8444), relays["JWT"])
        ports = {
            "serve_tls": [self.servers[PYTHON].port],
            "call_tls": [self.clients[PYTHON].port, relay[PYTHON]],
            "serve_jwt": [self.jwt_port],
            "call_jwt": [self.jwt_client.port, relay["JWT"]],
        }
        settings = {"socket": self._socket("workload"), "peers": peers, "ports": ports}
        machine.run("py-spiffe", sys.executable, "-P", spiffe_service.__file__, json.dumps(settings))
        run_envoy(machine)

    def programs(self) -> dict[str, Server | Client]:
        roles: Mapping[str, Mapping[str, Server | Client]] = {"server": self.servers, "client": self.clients}
        return {f"{name} as {role}": each for role, found in roles.items() for name, each in found.items()}

    def verdict(self, token: str) -> int:
        """Return the status for a JWT-SVID: 204 if py-spiffe and the agent accept it, 401 if both refuse it."""
        with socket.create_connection((LOOPBACK, self.jwt_port), ANSWERS_WITHIN) as connection:
            connection.sendall(spiffe_service.with_token(HTTP.ask, token))
            return int(connection.recv(64).split()[1])

    def foreign_domains(self, *, unnamed: bool = False) -> list[set[str]]:
        """Return the other trust domains that a service has: as files, and from three calls of the Workload API."""
        files = self.machine.files(UNNAMED) if unnamed else self.files
        with WorkloadApiClient(self._socket(UNNAMED if unnamed else "workload")) as agent:
            context = agent.fetch_x509_context()
            sets = context.x509_bundle_set, agent.fetch_x509_bundles(), agent.fetch_jwt_bundles()
        own = {str(context.default_svid.spiffe_id.trust_domain)}
        found = [{str(each.trust_domain) for each in bundles.bundles} - own for bundles in sets]
        return [{each.stem for each in files.glob("federated/*.pem") if each.read_text() != NO_ROOT}, *found]

    def _socket(self, name: str) -> str:
        return f"unix://{self.machine.directory}/run/{name}.sock"


class Site:
    """Starts the servers of both clusters; ``stack`` ends everything."""

    def __init__(self, stack: ExitStack, tell: Callable[[str], None]) -> None:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="caserver-federation-")))
        self.stack, self.clock = stack, MovedClock(directory)
        self.networks = networks = stack.enter_context(Networks(SPARE[-1]))

        def prefix(address: str) -> list[str]:
            return networks.prefix(int(address.rpartition(".")[2]))

        self.regions = dict[str, Region]()
        for name, numbers, options in (("us", US, ""), ("eu", EU, "-trust-domain=eu.example.org")):
            region = stack.enter_context(Region(directory / name, prefix=prefix, environ=self.clock.steady, tell=tell))
            self.regions[name] = region.init({f"ca{each}": networks.address(each) for each in numbers}, options)
        for region in self.regions.values():
            region.wait_ready()

    def cut(self) -> None:
        self.networks.lose([*product(US, EU + SPARE), *product(EU + SPARE, US)])

    def heal(self) -> None:
        self.networks.lose([])
