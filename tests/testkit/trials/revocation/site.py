"""The place of the trial: three servers, five joined hosts with real programs, and a partner cluster with one host.

Each host has one service, and the same name. ``Site.faults`` has the ways to break them.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from ssl import CERT_NONE

from caserver.common.text.fields import Secret
from caserver.pki.tls import TLS12, client_context
from tests.testkit.processes.bad_disk import fill_for_good
from tests.testkit.processes.cluster import LOOPBACK, wait_for
from tests.testkit.processes.region import Region
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs import examples
from tests.testkit.programs.examples import ENVOY_PEER, Machine, application, run_envoy, run_nginx, run_postgresql
from tests.testkit.traffic.callers import HTTP, POSTGRESQL, Dialogue, converse, shake, wait_until_accepted
from tests.testkit.traffic.service_mesh import ENDPOINT, ENVOY, FULL, NGINX, UPSTREAM
from tests.testkit.trials.fortnight.peers import Files

DATABASE, ENVOY_CLIENT, NGINX_CLIENT = 5432, 9000, 9001  # ports in the examples
_ID = "spiffe://{}/ns/default/dc/dc1/svc/{}"
AGENT_FILE = 'join_file = "{0}/join"\nstate_dir = "{0}/state"\nworkload "{1}" {{\n{2}\n}}\n'
RELOADS_NGINX = 'directory = "/run/caserver/{}"\nexec = ["reload-nginx"]'
_SOCKET = 'socket = "/run/caserver/workload.sock"'
_POSTGRESQL = """user = "postgres"
directory = "/run/caserver/db"
exec = ["systemctl", "reload", "postgresql"]
check = "127.0.0.1:5432"
"""
# Like the unit of Debian, it does nothing before the first start.
_RELOAD = "#!/bin/sh\ncd {0}\n[ -e nginx.pid ] || exit 0\n{1}\nexec nginx -c {0}/nginx.conf -s reload\n"
_TYPO = "echo 'ssl_verfy_depth 10;' > conf.d/typo.conf"
_CHECKS = "default_validation_context:\n                match"  # of the listener


def unavailable() -> str | None:
    """Return why this machine cannot run the trial."""
    if os.geteuid() != 0 or not all(map(shutil.which, ("nginx", examples.POSTGRESQL / "initdb", examples.ENVOY))):
        return "needs nginx, PostgreSQL, Envoy and root"
    if subprocess.call(["unshare", "--uts", "--mount", "test", "-f", "/etc/machine-id"]):
        return "needs namespaces and /etc/machine-id"
    with tempfile.TemporaryDirectory() as directory:
        try:
            with _small_disk(Path(directory)):
                return None
        except subprocess.CalledProcessError:
            return "this machine allows no mount of a small disk"


@dataclass(frozen=True)
class Fault:
    """A way to break one host. The end of the context repairs it."""

    host: str
    reason: str  # that the commands must print
    caused: Callable[[], AbstractContextManager[None]]


class Site:
    """Starts everything; ``stack`` ends it."""

    def __init__(self, stack: ExitStack, tell: Callable[[str], None], *, has_partner: bool) -> None:
        """A partner's hosts cannot report to our servers, so `revoke` then also waits for timers."""
        self.has_partner = has_partner
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="caserver-revocation-")))
        self._stack, self._application = stack, stack.enter_context(application())
        self.hosts, self._agents = dict[str, Machine](), dict[str, WorkloadAgent]()
        self.us = stack.enter_context(Region(directory / "us", tell=tell))
        self.us.init(
            {f"ca{each}": f"127.0.0.{each}" for each in (1, 2, 3)}, "-trust-domain=us.example.org -domain=mesh.internal"
        )
        if has_partner:
            self.eu = stack.enter_context(Region(directory / "eu", tell=tell))
            self.eu.init({"ca1": LOOPBACK}, "-trust-domain=eu.example.org")
            self._federate()
        self.us.wait_ready()
        for name in ("web", "api"):
            self._nginx_server(name)
        self._nginx_client()
        self._postgresql()
        self._envoys()
        web, api, db, shop, orders = (self.hosts[each] for each in ("web", "api", "db", "shop", "orders"))
        self.servers = {
            "nginx": (web.port(NGINX), HTTP),
            "second nginx": (api.port(NGINX), HTTP),
            "Envoy": (orders.port(ENVOY), HTTP),
            "PostgreSQL": (db.port(DATABASE), POSTGRESQL),
        }
        self.exchanges: dict[str, Callable[[], str]] = {
            **{
                f"to {name}": partial(shake, port, shop.files("shop"), talk)
                for name, (port, talk) in self.servers.items()
            },
            "from nginx": partial(converse, shop.port(NGINX_CLIENT)),
            "from Envoy": partial(converse, orders.port(ENVOY_CLIENT)),
        }
        if has_partner:
            self.exchanges["from the partner"] = partial(converse, self.hosts["billing"].port(ENVOY_CLIENT))
        for each in self.exchanges.values():
            wait_until_accepted(each)
        self.faults = {
            "failing-reload": Fault("web", "CommandFailed", partial(_typo, web)),
            "full-disk": Fault("shop", "WriteFailed", partial(_full_disk, shop)),
            "rejected-secret": Fault("orders", "SecretRejected", partial(_lost_file, orders)),
            "stopped-agent": Fault("api", "Silent", partial(self._stopped, "api")),
            "empty-reload": Fault("db", "NotLoaded", partial(_wrong_cipher, db)),
            "lost-grant": Fault("api", "NoGrant", self._lost_grant),
            "failing-last-reload": Fault("web", "CommandFailed", partial(_typo, web, only_at_withdrawal=True)),
            "stopped-agent-of-envoy": Fault("orders", "Silent", partial(self._stopped, "orders")),
        }

    def accepting(self, thief: Files) -> list[str]:
        """Return the programs of the own cluster that accept a leaf."""
        return [name for name, each in self.servers.items() if _accepts(*each, thief)]

    def partner_accepts(self, thief: Files) -> bool:
        return self.has_partner and _accepts(self.hosts["billing"].port(ENVOY), HTTP, thief)

    def _federate(self) -> None:
        for region, other in ((self.us, self.eu), (self.eu, self.us)):
            region.wait_ready()
            (other.shell.home / "other.partner").write_text(region.type("caserver connect ca partner string"))
        self.us.type("caserver connect ca partner add -service=orders @other.partner")
        self.eu.type("caserver connect ca partner add -service=billing @other.partner")

    def machine(self, name: str, texts: Mapping[str, str] | None = None) -> Machine:
        changed = {"8080": str(self._application), **(texts or {})}
        self.hosts[name] = machine = self._stack.enter_context(Machine([""], changed))
        _write_reload(machine)
        return machine

    def invite(self, region: Region, name: str, *services: str) -> None:
        """Put a join string on a machine."""
        flags = " ".join(f"-service={service}" for service in services)
        region.type(f"caserver invite {name} {flags} -out={name}.join")
        shutil.move(region.shell.home / f"{name}.join", self.hosts[name].directory / "join")

    def restart_agent(self, name: str) -> None:
        assert self._agents[name].stop() == 0
        self._agents[name].start()

    def _join(self, region: Region, name: str, block: str, service: str = "") -> None:
        machine, service = self.hosts[name], service or name
        self.invite(region, name, service)
        (file := machine.directory / "agent.hcl").write_text(
            AGENT_FILE.format(machine.directory, service, machine.adapt(block))
        )
        self._agents[name] = self._stack.enter_context(machine.agent(file))

    def _nginx_server(self, name: str) -> None:
        machine = self.machine(name)
        self._join(self.us, name, RELOADS_NGINX.format("web"), "web")
        shutil.copy(machine.example("nginx/server.conf"), machine.directory / "conf.d")
        run_nginx(machine)

    def _nginx_client(self) -> None:
        machine = self.machine("shop", {"web.internal:8443": "web.internal"})
        self._stack.enter_context(_small_disk(machine.directory / "run"))
        self._join(self.us, "shop", RELOADS_NGINX.format("shop"))
        servers = " ".join(f"server {LOOPBACK}:{self.hosts[each].port(NGINX)};" for each in ("web", "api"))
        text = machine.example("nginx/client.conf").read_text() + UPSTREAM.format(servers=servers)
        (machine.directory / "conf.d/client.conf").write_text(text)
        run_nginx(machine)

    def _postgresql(self) -> None:
        machine = self.machine("db", {"web.mesh.internal": "shop.mesh.internal"})
        (unit := machine.directory / "postgresql.unit").write_text(
            f"0 {os.getpid()}\n"
        )  # the first reload does nothing
        self._join(self.us, "db", _POSTGRESQL)
        run_postgresql(machine)
        for name in ("pg_hba.conf", "pg_ident.conf"):
            (unit.with_suffix("") / name).write_text(machine.example(f"postgresql/{name}").read_text())
        subprocess.run([machine.directory / "bin/systemctl", "reload", "postgresql"], check=True)
        wait_for(
            "the logins of PostgreSQL",
            lambda: not _accepts(machine.port(DATABASE), POSTGRESQL, Files.of(machine.files("db"))) or None,
        )

    def _envoys(self) -> None:
        """Start one Envoy in each cluster. They call each other, and accept ``shop``. A lone one calls itself."""
        peers = (
            _ID.format(*each)
            for each in (("us.example.org", "shop"), ("us.example.org", "orders"), ("eu.example.org", "billing"))
        )
        matchers = [f"{{san_type: URI, matcher: {{exact: '{each}'}}}}" for each in peers]
        texts = {
            "UpstreamTlsContext\n": FULL["UpstreamTlsContext\n"],
            "ROOTCA": "ALL",
            ENVOY_PEER % "shop": f"\n{' ' * 16}- ".join(matchers),
            ENVOY_PEER % "web": f"\n{' ' * 14}- ".join(matchers),
            _CHECKS: _CHECKS.replace("match", f"crl: {{filename: crl.pem}}\n{' ' * 16}match"),
        }
        regions = {"orders": self.us} | ({"billing": self.eu} if self.has_partner else {})
        machines = [self.machine(name, texts) for name in regions]
        for (name, region), other in zip(regions.items(), reversed(machines), strict=True):
            machine = self.hosts[name]
            self._join(region, name, _SOCKET)
            (machine.directory / "crl.pem").write_text("Envoy reads this file again for each change of the roots.\n")
            example = ENDPOINT.format(address="web.internal", port=machine.port(NGINX))
            file = machine.example("envoy/envoy.yaml")
            file.write_text(
                file.read_text().replace(example, ENDPOINT.format(address=LOOPBACK, port=other.port(ENVOY)))
            )
            run_envoy(machine)

    @contextmanager
    def _lost_grant(self) -> Iterator[None]:
        """Somebody means to add a service, and replaces the present one."""
        self.us.type("caserver hosts update api -service=metrics")
        yield
        self.us.type("caserver hosts update api -service=metrics -service=web")

    @contextmanager
    def _stopped(self, name: str) -> Iterator[None]:
        assert self._agents[name].stop() == 0
        yield
        self._agents[name].start()


def _accepts(port: int, dialogue: Dialogue, peer: Files) -> bool:
    """Return whether a server accepts a client that accepts everybody. OSError if it is down or silent: that is no refusal."""
    tls = client_context(peer.chain, Secret(peer.key), ca_pems=(), minimum=TLS12)
    tls.verify_mode = CERT_NONE
    try:
        converse(port, dialogue, tls)
    except ConnectionRefusedError, TimeoutError:
        raise
    except OSError:
        return False
    return True


@contextmanager
def _small_disk(directory: Path) -> Iterator[None]:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m,mode=0755", "caserver-test", directory], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", directory], check=True)


def _write_reload(machine: Machine, before: str = "") -> None:
    (draft := machine.directory / "bin/draft").write_text(_RELOAD.format(machine.directory, before))
    draft.chmod(0o755)
    draft.rename(draft.with_name("reload-nginx"))


@contextmanager
def _typo(machine: Machine, *, only_at_withdrawal: bool = False) -> Iterator[None]:
    """Somebody mistypes a directive of nginx: at once, or just before the reload that would drop the old root."""
    condition = '[ "$(grep -c BEGIN run/web/roots.pem)" = 1 ] && ' if only_at_withdrawal else ""
    _write_reload(machine, condition + _TYPO)
    yield
    _write_reload(machine)
    (machine.directory / "conf.d/typo.conf").unlink()


@contextmanager
def _full_disk(machine: Machine) -> Iterator[None]:
    ballast = fill_for_good(machine.directory / "run")
    yield
    ballast.unlink()


@contextmanager
def _lost_file(machine: Machine) -> Iterator[None]:
    """A file of Envoy's configuration is gone, so it rejects new roots."""
    away = (machine.directory / "crl.pem").rename(machine.directory / "crl.away")
    yield
    away.rename(away.with_suffix(".pem"))


@contextmanager
def _wrong_cipher(machine: Machine) -> Iterator[None]:
    """PostgreSQL keeps its former TLS settings and files, although its reload exits with 0."""
    before = (file := machine.directory / "postgresql/postgresql.conf").read_text()
    file.write_text(f"{before}ssl_ciphers = 'HIHG'\n")
    yield
    file.write_text(before)
