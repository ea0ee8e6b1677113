"""Real programs with the files of ``deploy/examples``, in which only paths, ports and users differ."""

from __future__ import annotations

import contextlib
import json
import os
import pwd
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import TracebackType
from typing import Self

from cryptography import x509

from caserver.pki.certificates import load_certificate
from tests.testkit.doubles.scripted_tcp import serving
from tests.testkit.manual import page
from tests.testkit.processes.cluster import LOOPBACK, ROOT, Node, free_ports, give_back, wait_for
from tests.testkit.processes.workload_agent import WorkloadAgent

EXAMPLES = ROOT / "deploy" / "examples"
JOINS = 'join_file = "/etc/caserver/join"\nstate_dir = "/var/lib/caserver-workload"'
PORTS = (2379, 2380, 5432, 8443, 8444, 8445, 8446, 8447, 8883, 9000, 9001)  # in the examples
ENVOY = Path(sys.executable).with_name("envoy")
ENVOY_PEER = '{san_type: URI, matcher: {exact: "spiffe://TRUST_DOMAIN/ns/default/dc/dc1/svc/%s"}}'
POSTGRESQL = max(Path("/usr/lib/postgresql").glob("*/bin"), default=Path("/usr/lib/postgresql/bin"))
# Users in the examples that this machine does not have
STRANGERS = {"payments", "envoy"} | ({"postgres", "etcd", "mosquitto"} - {each.pw_name for each in pwd.getpwall()})
# Texts that admit every service, for leaves without a common name: forged ones, and those of Consul or former releases
ANY_SERVICE = {
    "default               1;": "default 0;",
    "use_identity_as_username true": "allow_anonymous true",
    "ETCD_CLIENT_CERT_ALLOWED_HOSTNAME": "#",
}
JAVA_OPTIONS = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xmx128m")
ENDS_WITHIN = 20.0  # seconds after which a program that does not stop is killed
LOG_TAIL = 30  # lines shown of each program when something fails
# No systemd runs here, so this sends the signal that Debian's unit sends. A restart is the work of ``units.py``.
SYSTEMCTL = """#!/bin/sh
[ "$1" = show ] && exec grep -s . "{directory}/system-state"
unit="{directory}/$2"
case $1 in try-*) [ -p "$unit.restart" ] || exit 0 ;; esac
[ "$1" = try-restart ] && exec grep -q started "$unit.restart"
read signal pid < "$unit.unit" && kill "-$signal" "$pid"
"""
NGINX = """user root;
worker_processes 1;
error_log stderr;
pid {directory}/nginx.pid;
events {{}}
http {{
    access_log off;
    include {directory}/conf.d/*.conf;
}}
"""
_JOINING = 'join_file = "{0}/join"\nstate_dir = "{0}/state"\nsocket = "{0}/run/workload.sock"\n'
_WINDOW = re.compile(rb"(X-Caserver-Reissue-Window: )[0-9]+")


class Machine:
    """A directory that stands for a host, and the programs that run there. As a context manager it ends them."""

    def __init__(
        self,
        servers: Sequence[str],
        texts: Mapping[str, str] | None = None,
        address: str = LOOPBACK,
        ports: Sequence[int] = PORTS,
    ) -> None:
        """``servers`` are addresses of the CA. ``texts`` replace more texts of the examples."""
        self.address = address
        self.directory = Path(tempfile.mkdtemp(prefix="caserver-machine-"))
        self.directory.chmod(0o755)  # some programs have users of their own
        self._ports = dict(zip(ports, free_ports(len(ports)), strict=True))
        self._texts = {
            "/run/caserver": f"{self.directory}/run",
            "/etc/nginx": f"{self.directory}",
            "/etc/mosquitto": f"{self.directory}/examples/mosquitto",
            "/etc/postgresql/15/main": f"{self.directory}/postgresql",
            "/var/lib/etcd": f"{self.directory}/etcd",
            "caserver help deploy/": f"cat {self.directory}/",
            "nginx -s": f"nginx -c {self.directory}/nginx.conf -s",
            "caserver workload": f"{sys.executable} -m caserver workload",
            "caserver connect": f"{sys.executable} -m caserver connect",
            **{f"ca{number}:8500": servers[number % len(servers)] for number in (1, 2, 3)},
            JOINS: f"servers = {json.dumps(list(servers))}",  # these servers have no ACLs
            **{str(old): str(new) for old, new in self._ports.items()},
            "0.0.0.0": address,  # noqa: S104 - it is replaced
            "'*'": f"'{address}'",
            "listen 8443 ssl;\n\n": f"listen {LOOPBACK}:{self.port(8443)} ssl;\n\n",
            '"tcp", ":': f'"tcp", "{LOOPBACK}:',
            **{f'= "{user}"': '= "root"' for user in STRANGERS},
            **(texts or {}),
        }
        self.environ = dict[str, str]()  # more variables for its programs
        self._programs = list[subprocess.Popen[bytes]]()
        self._newest = dict[str, subprocess.Popen[bytes]]()  # by name
        for name in ("bin", "conf.d", "run"):
            (self.directory / name).mkdir()
        for example in filter(Path.is_file, EXAMPLES.rglob("*")):
            copy = self.example(str(example.relative_to(EXAMPLES)))
            copy.parent.mkdir(exist_ok=True, parents=True)
            copy.write_text(self.adapt(example.read_text()))
        systemctl = self.directory / "bin" / "systemctl"
        systemctl.write_text(SYSTEMCTL.format(directory=self.directory))
        systemctl.chmod(0o755)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for program in self._programs:
            program.terminate()
        for program in self._programs:
            try:
                program.wait(ENDS_WITHIN)
            except subprocess.TimeoutExpired:
                program.kill()
                program.wait()
        if error is not None:
            error.add_note(self.logs())
        shutil.rmtree(self.directory)
        give_back(self._ports.values())

    def adapt(self, text: str) -> str:
        """Replace the texts, all at once: a new one may contain an old one."""
        longest_first = sorted(map(re.escape, self._texts), key=len, reverse=True)
        return re.sub("|".join(longest_first), lambda match: self._texts[match[0]], text)

    def port(self, port: int) -> int:
        """Return the port of this machine for one of the examples."""
        return self._ports[port]

    def example(self, name: str) -> Path:
        return self.directory / "examples" / name

    def files(self, service: str) -> Path:
        """Return the directory that the workload agent keeps for a service."""
        return self.directory / "run" / service

    def run(
        self, name: str, *command: str | Path, user: str = "root", environ: Mapping[str, str] | None = None
    ) -> subprocess.Popen[bytes]:
        """Start a program. The kernel ends it with this one at the latest."""
        with (self.directory / f"{name}.log").open("ab") as log:
            program = subprocess.Popen(
                ["setpriv", "--pdeathsig=TERM", f"--reuid={user}", f"--regid={user}", "--init-groups", "--", *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                cwd=self.directory,
                start_new_session=True,
                env={**(os.environ if environ is None else environ), **self.environ},
            )
        self._programs.append(program)
        self._newest[name] = program
        return program

    def stop(self, name: str) -> None:
        self._newest[name].terminate()
        self._newest[name].wait(ENDS_WITHIN)

    def run_unit(self, name: str, reload: str, *command: str | Path, user: str = "root") -> None:
        """Start a program that gets the signal ``reload`` from ``systemctl reload``, once it can take it."""
        program = self.run(name, *command, user=user)

        def has_handler() -> bool | None:
            assert program.poll() is None, f"{name} has ended"
            caught = Path(f"/proc/{program.pid}/status").read_text().partition("SigCgt:")[2].split()[0]
            return bool(int(caught, 16) >> (signal.Signals[f"SIG{reload}"] - 1) & 1) or None

        wait_for(f"the start of {name}", has_handler)  # an earlier signal would end the program
        (self.directory / f"{name}.unit").write_text(f"{reload} {program.pid}\n")

    def enter(self, command: str) -> None:
        """Run a command of the manual as a shell does. With ``&`` at its end, it goes on."""
        command, stays = self.adapt(command.removesuffix("&")), command.endswith("&")
        process = self.run("shell", "sh", "-c", f"exec {command}" if stays else command)
        if not stays:
            assert process.wait() == 0, command

    def joining(self, *services: str) -> Path:
        """Return the configuration of an agent that joins with the file ``join``, with the examples' blocks for services."""
        file = self.example("workload.hcl")
        blocks = re.findall(rf'(?ms)^workload "(?:{"|".join(services)})".*?^}}\n', file.read_text())
        file.write_text(_JOINING.format(self.directory) + "".join(blocks))
        return file

    def agent(self, configuration: Path, program: Path | None = None, **variables: str) -> WorkloadAgent:
        """Return the workload agent of this machine, which is not started yet."""
        environ = {"PATH": f"{self.directory}/bin:{os.environ['PATH']}", **variables}
        return WorkloadAgent(self.directory, f"-config-file={configuration}", environ=environ, program=program)

    def log(self, program: str) -> str:
        return (self.directory / f"{program}.log").read_text(errors="replace")

    def logs(self) -> str:
        """The last lines of every program's log."""
        return "\n".join(
            f"---- {file.stem}\n" + "\n".join(file.read_text(errors="replace").splitlines()[-LOG_TAIL:])
            for file in sorted(self.directory.glob("*.log"))
        )


def run_nginx(machine: Machine, program: str | Path = "nginx") -> None:
    """Start nginx with the files in ``conf.d``, and wait until it has read them."""
    file = machine.directory / "nginx.conf"
    file.write_text(NGINX.format(directory=machine.directory))
    machine.run_unit("nginx", "HUP", program, "-e", "stderr", "-c", file, "-g", "daemon off;")
    wait_for("nginx", lambda: (machine.directory / "nginx.pid").exists() or None)


def run_haproxy(machine: Machine) -> None:
    machine.run_unit("haproxy", "USR2", "haproxy", "-W", "-f", machine.example("haproxy/haproxy.cfg"))


def run_postgresql(machine: Machine) -> None:
    """Start PostgreSQL with TLS, but without any login."""
    (data := machine.directory / "postgresql").mkdir()
    shutil.chown(data, "postgres")
    assert machine.run("initdb", POSTGRESQL / "initdb", "--no-sync", "-D", data, user="postgres").wait() == 0
    settings = machine.example("postgresql/caserver.conf").read_text()
    (data / "postgresql.conf").write_text(f"{settings}port = {machine.port(5432)}\nunix_socket_directories = ''\n")
    machine.run_unit("postgresql", "HUP", POSTGRESQL / "postgres", "-D", data, user="postgres")
    wait_for("PostgreSQL", lambda: "ready to accept connections" in machine.log("postgresql") or None)


def run_go(machine: Machine) -> None:
    program = machine.directory / "bin" / "payments"
    subprocess.run(["go", "build", "-o", program, machine.example("go/payments.go")], check=True)
    machine.run("payments", program)


def run_java(machine: Machine, service: str, port: int, backend: int) -> None:
    """Start a proxy in Java that takes mutual TLS, with the newest files of a service."""
    source = ROOT / "tests/testkit/trials/fortnight/Peer.java"
    machine.run("java", "java", *JAVA_OPTIONS, source, "server", machine.files(service), str(port), str(backend))


def offer_mldsa_in_envoy(machine: Machine) -> None:
    """Add the lines of the guide to the configuration."""
    (parameters,) = re.findall(r"(?s)```yaml\n(.+?)```", page("guides/post-quantum.md"))
    file = machine.example("envoy/envoy.yaml")

    def with_parameters(found: re.Match[str]) -> str:
        return found[0] + "".join(f"{found[1]}  {line}\n" for line in parameters.splitlines())

    file.write_text(re.sub(r"( +)common_tls_context:\n", with_parameters, file.read_text()))


def run_envoy(machine: Machine) -> None:
    """Start Envoy. Unless the test has named the peers, they get the trust domain of a leaf in the machine's files."""
    file = machine.example("envoy/envoy.yaml")
    if "//TRUST_DOMAIN/" in (text := file.read_text()):
        leaf = load_certificate(min(machine.directory.glob("run/*/cert.pem")).read_text())
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        (uri,) = names.get_values_for_type(x509.UniformResourceIdentifier)
        file.write_text(text.replace("TRUST_DOMAIN", uri.split("/")[2]))
    options = ("--concurrency", "1", "--use-dynamic-base-id", "--log-level", "warning")
    machine.run("envoy", ENVOY, "-c", file, *options)


@contextmanager
def hurried(server: Node) -> Iterator[str]:
    """Relay HTTP to a server, but shorten the time over which agents replace certificates after a rotation."""

    def relay(client: socket.socket, _: threading.Event) -> None:
        with socket.create_connection((server.address, server.http_port)) as upstream:
            threading.Thread(target=copy_requests, args=(client, upstream), daemon=True).start()
            try:
                while data := upstream.recv(65536):
                    client.sendall(_WINDOW.sub(rb"\g<1>2", data))
            finally:
                client.shutdown(socket.SHUT_RDWR)  # closing alone tells the client nothing while the other thread reads

    def copy_requests(client: socket.socket, upstream: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := client.recv(65536):
                upstream.sendall(data)
            upstream.shutdown(socket.SHUT_RDWR)

    with serving(relay) as address:
        yield address.removeprefix("http://")


@contextmanager
def application() -> Iterator[int]:
    """Run the application behind the proxies, and return its port."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def handle(self) -> None:
            with contextlib.suppress(ConnectionResetError):  # HAProxy ends idle connections so
                super().handle()

        def do_GET(self) -> None:
            self.send_response_only(HTTPStatus.NO_CONTENT)
            self.end_headers()

    with ThreadingHTTPServer((LOOPBACK, 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
