"""The place of the drills: three installed servers, two joined hosts with traffic, and Prometheus."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.testkit.builders.forgery import Forgery
from tests.testkit.manual import blocks
from tests.testkit.processes.cluster import LOOPBACK, SLOW_POLL, free_ports, give_back, wait_for
from tests.testkit.processes.installed import Installed, Terminal, commands_of
from tests.testkit.programs.examples import Machine
from tests.testkit.programs.prometheus import Prometheus, prometheus
from tests.testkit.traffic.callers import Callers
from tests.testkit.traffic.service_mesh import ENVOY, NGINX, PAUSE, PYTHON, Mesh, service_mesh
from tests.testkit.trials.quiet import wait_until_quiet
from tests.testkit.waiting import HANG_LIMIT

BACKUPS = "/var/lib/caserver-backups"
SNAPSHOT = {"interval": "2s", "retain": 100, "dir": BACKUPS}
PROGRAMS = {"nginx": NGINX, "envoy": ENVOY, "python": PYTHON}
FORGER_PAUSES = 5  # pauses of a client between two attempts with a forged leaf
HOST = """
ca_file      = "{ca_file}"
metrics_addr = "{metrics}"
join {{
  token_file = "{directory}/join-token"
  key_file   = "{directory}/host.key"
}}
"""


@dataclass(frozen=True, slots=True)
class Site:
    """Everything that runs during a drill."""

    servers: Installed
    mesh: Mesh
    prometheus: Prometheus
    withdrawn: list[Forgery]  # the forgers try these all the time
    forgers: Callers
    handshakes: int  # that each client makes in every stage of a drill, at least
    tell: Callable[[str], None]
    compares: bool  # the runbooks show the output of ``SHORT`` in its order; another history prints other lines

    def blocks(self, link: str) -> list[list[str]]:
        """Return the commands of a section of a runbook."""
        return blocks(link) if self.compares else commands_of(link)

    def accepting(self, forgery: Forgery) -> set[str]:
        """Return the programs that accept a forged leaf."""
        return {name for name, port in PROGRAMS.items() if forgery.is_accepted(self.mesh.web.port(port))}

    def bundles(self) -> list[str]:
        """Return ``roots.pem`` of each host."""
        return [(each / "roots.pem").read_text() for each in (self.mesh.web.files("web"), self.mesh.shop.files("shop"))]

    def check(self) -> None:
        """Let more traffic flow. Fail if a handshake has failed, or a withdrawn root was accepted."""
        self.mesh.wait_for_handshakes(self.handshakes, self.mesh.clients.counts())
        self._check_so_far()

    def _check_so_far(self) -> None:
        self.mesh.check()
        errors = {name: errors[0] for name, errors in self.forgers.errors.items() if errors}
        assert not errors, errors
        roots = "".join(self.bundles())
        assert not any(each.root_pem in roots for each in self.withdrawn), "a host trusts a withdrawn root again"

    def wait_for[Value](self, event: str, probe: Callable[[], Value], *, within: float = HANG_LIMIT) -> Value:
        """Wait until ``probe`` returns a true value, but fail as soon as the traffic does."""

        def checked() -> Value | None:
            self._check_so_far()
            return probe() or None

        return wait_for(event, checked, within=within, poll=SLOW_POLL)

    def alerted(self, name: str, **labels: str) -> str:
        """Wait for an alert, and return the link to its remedy."""
        link = self.wait_for(f"the alert {name} {labels}", lambda: self.prometheus.firing(name, **labels))
        self.tell(f"  alert {name}: {link}")
        self.check()
        return link

    def recovered(self) -> None:
        """Wait until all servers are ready, and all alerts have ended."""
        self.servers.wait_ready(*self.servers)
        self.prometheus.wait_until_quiet()
        self.tell("  no alert")
        self.check()

    def wait_until_quiet(self) -> None:
        wait_until_quiet(self.servers, self.servers.token, self._check_so_far)


@contextmanager
def drill_site(
    directory: Path,
    *,
    handshakes: int,
    pause: float = PAUSE,
    tell: Callable[[str], None] = print,
    compares: bool = False,
) -> Iterator[Site]:
    """Start everything, and wait until no alert fires."""
    with ExitStack() as stack:
        servers = stack.enter_context(Installed(directory, {"snapshot": SNAPSHOT}, tell))
        servers.start_ready().bootstrap()
        first, addresses, ports = servers.nodes[0], [servers.https(node) for node in servers], free_ports(2)
        stack.callback(give_back, ports)
        metrics = {service: f"{LOOPBACK}:{port}" for service, port in zip(("web", "shop"), ports, strict=True)}
        files = _set_up_monitoring(servers.on(first)).rename(directory / "prometheus")  # it outlives that machine
        monitor = stack.enter_context(prometheus(files, {"caserver": addresses, "caserver-workload": metrics.values()}))
        urls, joined = [f"https://{each}" for each in addresses], partial(_joined, servers, metrics)
        mesh = stack.enter_context(service_mesh(first, urls, token=servers.token, pause=pause, prepared=joined))
        withdrawn = list[Forgery]()
        attempts = {name: partial(_try_all, withdrawn, mesh.web.port(port)) for name, port in PROGRAMS.items()}
        forgers = stack.enter_context(Callers(attempts, pause=FORGER_PAUSES * pause))
        site = Site(servers, mesh, monitor, withdrawn, forgers, handshakes, tell, compares)
        site.recovered()
        site.wait_until_quiet()
        yield site


def _set_up_monitoring(terminal: Terminal) -> Path:
    files = terminal.root / "etc/prometheus"
    files.mkdir()
    terminal.run('mkdir cluster; cp "$CONSUL_CACERT" cluster/https-ca.pem')
    (commands,) = commands_of("guides/monitoring.md#set-it-up")
    terminal.type(*commands)
    return files


@contextmanager
def _joined(servers: Installed, metrics: dict[str, str], machine: Machine, service: str) -> Iterator[str]:
    """Give a host its join token, and a small ``/run`` of its own if this machine allows mounts."""
    created = servers.on(servers.nodes[0]).type(f"caserver invite -service={service} -format=json 2> /dev/null")
    (machine.directory / "join-token").write_text(json.loads(created)["JoinToken"])
    run = machine.directory / "run"
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m,mode=0755", "caserver-test", run], check=False)
    try:
        yield HOST.format(ca_file=servers.web_ca.file, metrics=metrics[service], directory=machine.directory)
    finally:
        if run.is_mount():
            subprocess.run(["umount", "--lazy", run], check=True)


def _try_all(forgeries: list[Forgery], port: int) -> str:
    for each in forgeries:
        if each.is_accepted(port):
            raise ConnectionError(f"accepted a leaf of the withdrawn root {each.root_id}")
    return "refused" if forgeries else ""
