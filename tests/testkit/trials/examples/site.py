"""All programs of ``deploy/examples`` on joined hosts, set up with the commands of ``guides/applications.md``."""

from __future__ import annotations

import base64
import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from cryptography import x509

from caserver.cli import main
from caserver.host.workload.files import roots_change
from caserver.pki.certificates import load_certificate
from tests.testkit.manual import section, steps
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    LOOPBACK,
    MANAGEMENT,
    SLOW_POLL,
    Cluster,
    free_ports,
    give_back,
    wait_for,
)
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs import new_openssl, units
from tests.testkit.programs.examples import (
    ENVOY,
    EXAMPLES,
    PORTS,
    POSTGRESQL,
    Machine,
    offer_mldsa_in_envoy,
    run_envoy,
    run_go,
    run_haproxy,
    run_nginx,
)
from tests.testkit.traffic.callers import context_of
from tests.testkit.traffic.service_mesh import FULL
from tests.testkit.trials.examples.requests import answered
from tests.testkit.trials.examples.table import PARTNER_CLIENT, PYTHON, SERVERS, UNPROTECTED, Server
from tests.testkit.waiting import HANG_LIMIT

NEEDS = ("curl", "etcd", "etcdctl", "go", "haproxy", "mosquitto", "mosquitto_pub", "nginx", "psql")
RESOLVER = next(Path("/usr/lib").glob("*/libnss_wrapper.so"), None)  # gives one process its own hosts file
SERVICES = ("web", "shop", "edge", "db", "payments", "orders", "mqtt", "intruder")
MEMBERS = {f"10.0.0.{number}": f"127.0.0.{number}" for number in (11, 12, 13)}
GRANTED = "db.example.org"  # in "Other cases" of the guide
WRONG_NAME = "other.mesh.internal"
TO_WRONG_NAME = 8447  # port of a second nginx/client.conf, which expects that name
TURN = 1  # seconds between the offsets of two members of etcd
STOLEN = "stolen-1"
PARTNER = "eu.example.org"
PASSWORD_LOGIN = f"psql -At -c 'SELECT user' 'host={GRANTED} dbname=web user=person password=secret'"
_DOMAIN = "us.example.org"
_FILES = 'workload "{0}" {{\n  directory = "/run/caserver/{0}"\n  self_reload = true\n}}\n'
# The http block of an nginx that also serves a web site. Its sessions outlast a reload.
_NGINX_HTTP = "ssl_protocols TLSv1.2 TLSv1.3;\nssl_session_cache shared:all:1m;\nssl_session_ticket_key ticket.key;\n"
# The application limits a header to 8 KiB, and repeats those that name the client.
_BACKEND = (
    'server {{ listen {}:{}; return 200 "hello $http_x_client_certificate$http_x_client_subject$http_x_client_name"; }}'
)
_POSTGRESQL = "include_dir = 'conf.d'\nunix_socket_directories = '{}'\nfsync = off\n"


def missing() -> list[str]:
    """Return what this machine lacks."""
    programs = [str(program) for program in (*NEEDS, ENVOY, POSTGRESQL / "initdb") if not shutil.which(program)]
    return programs + ["libnss-wrapper"] * (RESOLVER is None) + ["root"] * (os.geteuid() != 0)


def commands(heading: str) -> list[str]:
    """Return the commands of a section of the guide."""
    return [str(step) for step in steps(f"guides/applications.md#{heading}")]


def clients() -> dict[str, str]:
    """Return the check of each program, for the directory of a service and with names that resolve."""
    *_, haproxy, mosquitto, etcd = commands("other-programs")
    nginx = next(step for step in steps("guides/services.md#check") if step.startswith("curl "))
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


class Operator:
    """A cluster of one server, and its admin shell."""

    def __init__(self, stack: ExitStack, directory: Path, trust_domain: str) -> None:
        ports = free_ports(1)
        stack.callback(give_back, ports)
        directory.mkdir()
        settings = {"acl": ACL_SETTINGS, "tls": {"auto": True}}
        cluster = Cluster(
            directory, ["n1"], settings=settings, connect={"ca_config": {"trust_domain": trust_domain}}, grows=True
        )
        (node,) = stack.enter_context(cluster)
        if new_openssl.NGINX.exists():  # only the stages with ML-DSA need it
            node.program = new_openssl.CASERVER
        node.extra = [f"-https-port={ports[0]}"]
        cluster.start_ready()
        wait_for("the first token", lambda: node.get("/v1/acl/token/self", token=MANAGEMENT).status == 200 or None)
        self._environ = {"CONSUL_HTTP_ADDR": node.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}

    def type(self, *lines: str) -> None:
        """Run commands in this process, which is faster."""
        for line in lines:
            assert main(shlex.split(line)[1:], self._environ) == 0, line

    def run(self, line: str) -> str:
        """Run a command as a process, and return its output."""
        command = [sys.executable, "-m", *shlex.split(line)]
        done = subprocess.run(
            command, env=self._environ, capture_output=True, text=True, timeout=HANG_LIMIT, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


class Site:
    """One host for each member of etcd, one for all other servers, and a client at a partner. ``stack`` ends them."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        self._stack = stack
        self._agents = dict[Machine, WorkloadAgent]()
        self._clients = clients()
        self._contexts = dict[tuple[str, Path], ssl.SSLContext]()
        self.operator = Operator(stack, directory / "ours", trust_domain=_DOMAIN)
        self.partner = Operator(stack, directory / "eu", trust_domain=PARTNER)
        grant, set_domain = re.findall(r"`(caserver .+?)`", section("guides/applications.md#other-cases"))
        tokens = [line for line in commands("other-programs") if line.startswith("caserver invite ")]
        self.operator.type(set_domain, grant)
        self.partner.type(set_domain.replace(".mesh.", ".eu."))
        self.operator.type(f"caserver partners add -service=web {self.partner.run('caserver partners string')}")
        self.partner.type(
            f"caserver partners add -service={PARTNER_CLIENT} {self.operator.run('caserver partners string')}"
        )
        self._abroad = self._join_client(self.partner, "billing-1", PARTNER_CLIENT)
        self.members = [self._join_member(number, token) for number, token in enumerate(tokens)]
        self.host = self._join_host()
        waiting = [self.host.files("mqtt"), *(member.files("etcd") for member in self.members)]
        wait_for("the commands for the first files", lambda: not any(map(roots_change, waiting)) or None)
        mosquitto = units.mosquitto(self.host)
        self.units = [mosquitto, *(units.etcd(member, self.members, self.files("web")) for member in self.members)]
        stack.enter_context(mosquitto)
        self._etcd = stack.enter_context(ExitStack())
        for unit in self.units[1:]:
            unit.turn = self.units[1].turn  # a leader needs many seconds to stop while another member is down
            self._etcd.enter_context(unit)
        self._start_python()
        self._create_postgresql()
        self._configure_nginx()
        self._configure_haproxy()
        for run in (run_nginx, run_haproxy, run_envoy, run_go):
            run(self.host)
        for unit in self.units:
            unit.wait_until_started()

    def machines(self, server: Server) -> list[Machine]:
        return self.members if server.service == "etcd" else [self.host]

    def address(self, server: Server) -> tuple[str, int]:
        machine = self.machines(server)[0]
        return machine.address, machine.port(server.port)

    def files(self, service: str) -> Path:
        """Return the files of an honest holder."""
        return {"etcd": self.members[0], PARTNER_CLIENT: self._abroad}.get(service, self.host).files(service)

    def send(self, server: Server) -> str:
        """Send the request of the table as an honest client; OSError if the application does not answer."""
        with answered(self.address(server), server.request, self._context(server)):
            return "answered"

    def use(self, server: Server, flags: str = "") -> str:
        """Like ``send``, but with the stock client of the application. Return its output. ``flags`` are for curl."""
        name = f"{server.service}.mesh.internal"
        if server.request.ask.startswith(b"GET "):
            url = f"https://{name}:{server.port}{server.request.ask.split()[1].decode()}"
            call = Call(
                f"curl -fsS --http1.1 --cacert {self._roots(server)} --cert combined.pem {flags} {url}",
                name,
                self.machines(server)[0],
            )
            expected = server.request.proof.decode()
        else:
            call = self.calls(server.name)[0]
            expected = ""
        done = self.call(call, server.client)
        if done.returncode or done.stderr or expected not in done.stdout:
            raise ConnectionError(done.stdout + done.stderr)
        return done.stdout

    def served_leaf(self, server: Server, machine: Machine) -> x509.Certificate | None:
        """Return the leaf on a connection with an answer of the application, or None."""
        address = (machine.address, machine.port(server.port))
        with suppress(OSError), answered(address, server.request, self._context(server)) as connection:
            return x509.load_der_x509_certificate(connection.getpeercert(binary_form=True) or b"")
        return None

    def served_mldsa_leaf(self, server: Server, machine: Machine) -> x509.Certificate | None:
        """Return the leaf of a handshake, or None. This costs a process."""
        command = f"openssl s_client -connect {machine.address}:{server.port} -cert combined.pem -cert_chain cert.pem"
        command += " -CAfile roots.pem" + (" -starttls postgres" if server.request.before else "")
        printed = self.call(Call(command, machine.address, machine), server.client).stdout
        found = re.search(r"(?s)-----BEGIN CERTIFICATE.+?END CERTIFICATE-----", printed)
        return load_certificate(found[0]) if found else None

    def calls(self, program: str) -> list[Call]:
        """Return the command of the guide for each server of a program."""
        command = self._clients[program]
        name = re.findall(r"(?:host=|https://|-h )([\w.]+)", command)[0]
        if program != "etcd":
            return [Call(command, name, self.host)]
        members = zip(MEMBERS, self.members, strict=True)
        return [Call(command.replace(name, address), address, member) for address, member in members]

    def python(self, example: str, server: Server, service: str) -> list[str]:
        """Return the command of a Python example, with the socket of a service and the port of a server."""
        source = (EXAMPLES / example).read_text().replace('("", 8443)', f'("{LOOPBACK}", 8443)')
        source = source.replace("port=8443", f'host="{LOOPBACK}", port=8443')
        socket = f"SPIFFE_ENDPOINT_SOCKET=unix://{self.host.files(service)}.sock"
        return ["env", socket, sys.executable, "-uc", source.replace("8443", str(self.host.port(server.port)))]

    def steal(self) -> dict[str, Path]:
        """Join a host to each cluster, and stop its agent. Return the files of all admitted services."""
        services = sorted({server.client for server in SERVERS.values()} - {PARTNER_CLIENT})
        ours = self._join_client(self.operator, f"{STOLEN} -ip=etcd={LOOPBACK} -shared", *services)
        theirs = self._join_client(self.partner, STOLEN, PARTNER_CLIENT)
        for machine in (ours, theirs):
            self._agents.pop(machine).kill()
        return {service: ours.files(service) for service in services} | {PARTNER_CLIENT: theirs.files(PARTNER_CLIENT)}

    def prepare_for_mldsa(self) -> None:
        """Do what the guide demands: leave the partner, stop the programs without ML-DSA, and upgrade the others."""
        host = self.host
        for machine in self._agents:  # the CA's trial waits 15 s for a stopped agent, unless its machine has shut down
            (machine.directory / "system-state").write_text("stopping\n")
        for machine in (self._abroad, *self.members):
            assert self._agents.pop(machine).stop() == 0
        del self.units[1:]
        self._etcd.close()
        self.units[0].call = partial(self.use, SERVERS["mosquitto"])  # the Python of the tests may lack ML-DSA
        (host.directory / "conf.d/partner.conf").unlink()
        for library in new_openssl.LIBRARIES:
            shutil.copy(library, host.environ["LD_LIBRARY_PATH"])
        host.environ["OPENSSL_CONF"] = str(new_openssl.SETTINGS)
        for name in ("payments", "nginx", "haproxy", "envoy", "postgresql", *(server.name for server in PYTHON)):
            host.stop(name)
        offer_mldsa_in_envoy(host)
        run_envoy(host)
        run_haproxy(host)
        host.enter("bin/systemctl try-restart mosquitto")
        run_nginx(host, new_openssl.NGINX)
        self._start_python()
        self._start_postgresql()
        self.operator.type(f"caserver partners remove {PARTNER}")

    def change(self, *lines: str) -> list[WorkloadAgent]:
        """Run commands, and return the stopped agents. At their start they follow at once, instead of within a minute."""
        agents = [agent for machine, agent in self._agents.items() if machine is not self._abroad]
        for agent in agents:
            assert agent.stop() == 0  # after the commands, this could interrupt a restart of etcd
        self.operator.type(*lines)
        return agents

    def call(self, call: Call, service: str, name: str = "") -> subprocess.CompletedProcess[str]:
        """Run a client with the files of a service. With ``name``, it reaches the same server by that name."""
        name = name or call.name
        hosts = call.machine.directory / f"{name}.hosts"
        with hosts.open("a") as file:  # another client may read it just now
            file.write("" if file.tell() else f"{call.machine.address} {name}\n")
        resolver = {"LD_PRELOAD": str(RESOLVER), "NSS_WRAPPER_HOSTS": str(hosts), "GODEBUG": "netdns=cgo"}
        return subprocess.run(
            shlex.split(call.machine.adapt(call.command.replace(call.name, name))),
            cwd=(self.files(service) / "current").resolve(),
            env={"PATH": os.environ["PATH"], **self.host.environ, **resolver},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=HANG_LIMIT,
            check=False,
        )

    def _context(self, server: Server) -> ssl.SSLContext:
        files = self.files(server.client)
        key = (server.name, (files / "current").resolve())
        if key not in self._contexts:
            self._contexts[key] = context_of(files)
            self._contexts[key].load_verify_locations(files / self._roots(server))
        return self._contexts[key]

    def _roots(self, server: Server) -> str:
        """Return the file in which the client of a server has our roots."""
        if server.client != PARTNER_CLIENT:
            return "roots.pem"
        return f"federated/{_DOMAIN}.pem"

    def _join_client(self, operator: Operator, invite: str, *services: str) -> Machine:
        machine = self._machine({})
        machine.example("workload.hcl").write_text(machine.adapt("".join(map(_FILES.format, services))))
        flags = " ".join(f"-service={service}" for service in services)
        self._join(operator, machine, f"caserver invite {invite} {flags}", *services)
        return machine

    def _join_host(self) -> Machine:
        backend = self._machine({})
        (backend.directory / "conf.d/backend.conf").write_text(_BACKEND.format(LOOPBACK, backend.port(9000)))
        run_nginx(backend)
        texts = {"8080": str(backend.port(9000)), "web.internal": LOOPBACK, **FULL}
        ports = sorted({*PORTS, UNPROTECTED.port, *(server.port for server in SERVERS.values())})
        host = self._stack.enter_context(Machine([""], texts, ports=ports))
        for name in ("nginx", "haproxy", "postgresql"):  # signal 0: the first reload needs no repetition after a pause
            (host.directory / f"{name}.unit").write_text(f"0 {os.getpid()}\n")
        (host.directory / "lib").mkdir()
        host.environ = {
            "LD_LIBRARY_PATH": f"{host.directory}/lib",
            "PGHOST": f"{host.directory}/postgresql",
            "PGPORT": str(host.port(5432)),
        }
        file = host.example("workload.hcl")
        blocks = re.sub(r'directory = "(.+/(?:web|shop))"', r'\g<0>\n  socket = "\1.sock"', file.read_text())
        file.write_text(blocks + host.adapt(_FILES.format("intruder")))
        # With this address, only its name keeps the intruder from the peer ports.
        flags = " ".join([*(f"-service={service}" for service in SERVICES), f"-ip=intruder={LOOPBACK} -shared"])
        self._join(self.operator, host, f"caserver acl join-token create {flags}", *SERVICES)
        return host

    def _join_member(self, number: int, token: str) -> Machine:
        turns = {'"3m"': f'"{len(MEMBERS) * TURN}s"', '"0s"': f'"{number * TURN}s"'}
        member = self._machine({**MEMBERS, **turns}, [*MEMBERS.values()][number])
        # etcd looks for the source of a connection in the peer's leaf. On loopback, all have the same source.
        self._join(
            self.operator, member, f"{member.adapt(token.partition(' -out=')[0])} -ip={LOOPBACK} -shared", "etcd"
        )
        return member

    def _machine(self, texts: Mapping[str, str], address: str = LOOPBACK) -> Machine:
        return self._stack.enter_context(Machine([""], texts, address))

    def _join(self, operator: Operator, machine: Machine, token: str, *services: str) -> None:
        operator.type(f"{token} -out={machine.directory}/join")
        agent = machine.agent(machine.joining(*services), None, INVOCATION_ID="1", **machine.environ)
        self._agents[machine] = self._stack.enter_context(agent)

    def _start_python(self) -> None:
        (self.host.directory / "index.html").write_text("hello\n")
        for server in PYTHON:
            self.host.run(server.name, *self.python(server.files[0], server, server.service))

    def _start_postgresql(self) -> None:
        host = self.host
        host.run_unit("postgresql", "HUP", POSTGRESQL / "postgres", "-D", host.environ["PGHOST"], user="postgres")
        wait_for("PostgreSQL", lambda: host.run("ready", POSTGRESQL / "pg_isready").wait() == 0 or None, poll=SLOW_POLL)

    def _create_postgresql(self) -> None:
        """Create a cluster like Debian's with one login by password, and type the guide."""
        host = self.host
        data = host.directory / "postgresql"
        data.mkdir()
        shutil.chown(data, "postgres")
        assert host.run("initdb", POSTGRESQL / "initdb", "--no-sync", "-D", data, user="postgres").wait() == 0
        (data / "conf.d").mkdir()
        (data / "pg_hba.conf").write_text("local all all peer\nhostssl all person all scram-sha-256\n")
        (data / "postgresql.conf").write_text(_POSTGRESQL.format(data))
        for command in commands("configure-the-program"):
            if command == "systemctl restart postgresql":
                self._start_postgresql()
            else:
                host.enter(command)
        host.enter("runuser -u postgres -- psql -c \"CREATE USER person PASSWORD 'secret'\"")

    def _configure_haproxy(self) -> None:
        """Add ticket keys, as for several HAProxys behind one address, and the negative control."""
        keys = self.host.directory / "ticket.keys"
        keys.write_bytes(b"".join(base64.b64encode(os.urandom(80)) + b"\n" for _ in range(3)))
        file = self.host.example("haproxy/haproxy.cfg")
        text = file.read_text().replace(" ssl crt ", f" ssl tls-ticket-keys {keys} crt ")
        (bind,) = re.findall(r"(?m)^ +bind .+\n", text)
        control = re.sub(r":\d+", f":{self.host.port(UNPROTECTED.port)}", bind.replace(" no-tls-tickets", ""))
        file.write_text(text.replace(bind, bind + control))

    def _configure_nginx(self) -> None:
        server, client = (self.host.example(f"nginx/{name}.conf").read_text() for name in ("server", "client"))
        ports = (f":{self.host.port(port)};" for port in (9001, TO_WRONG_NAME))
        wrong = client.replace("web.mesh.internal", WRONG_NAME).replace(*ports)
        (self.host.directory / "conf.d/mesh.conf").write_text(_NGINX_HTTP + server + client + wrong)
        (self.host.directory / "ticket.key").write_bytes(os.urandom(80))
        partner = self.host.example("nginx/partner.conf").read_text().replace("listen ", f"listen {LOOPBACK}:")
        (self.host.directory / "conf.d/partner.conf").write_text(partner)
