"""One real server with HTTPS and ACLs, and commands that work against it any number of times.

``scripts/bench commands`` measures their processor time, and ``tests/e2e/start_up_test.py`` checks what they load.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path

from tests.testkit.processes.cluster import LOOPBACK, dies_with_us, free_ports, give_back

CASERVER = str(Path(sys.executable).with_name("caserver"))
ROTATIONS = 2  # so that the commands meet several roots and cross-signed certificates
_CONFIG = "-config-file=cluster/ca1/agent.hcl"
_FRESH = count()
_USUAL_SETUP = (
    "jwt-issuer enable",
    "policies create -name=monitoring -rules=@monitoring.hcl",
    "tokens create -policy-name=monitoring",
)

_FOR_KEYS = frozenset({"msgspec", "cryptography"})
_FOR_CERTIFICATES = _FOR_KEYS | {"cryptography.x509"}
SLOW_LIBRARIES = _FOR_CERTIFICATES | {"asyncio", "structlog", "pysyncobj", "aiohttp", "hvac", "grpclib", "pkcs11"}

# Daily command -> the slow libraries that it needs. {new} is a new file name, and {service} the address of a TLS server.
DAILY: Mapping[str, frozenset[str]] = {
    **dict.fromkeys(
        (
            *("version", "help backup", "completion bash", "connect ca get-config"),
            *("init -h", "server -h", "secret -h", "recover -h", "completion words -- install -"),
            *("config", "roots", "hosts", "holders", "services", "cluster", "partners", "policies", "auth-methods"),
            *("status", "forecast", "upgrade", "reload", "rotate -dry-run"),
            *("cert web -format=json", "invite -service=web", "jwt web -audience=shop"),
        ),
        frozenset(),
    ),
    **dict.fromkeys(("help commands", "tokens", "review"), frozenset({"msgspec"})),
    **dict.fromkeys(("doctor", "backup backup.snap"), _FOR_KEYS),  # in an admin shell, they derive the folder's key ID
    **dict.fromkeys(
        ("connect ca roots", "cert web", "cert web -cert-out={new}.crt -key-out={new}.key", "sign web.csr"),
        _FOR_CERTIFICATES,
    ),
}
# These have no budget, and may load anything.
OTHERS = (
    *(f"init -out={{new}} ca1={LOOPBACK}", f"validate {_CONFIG}", "keygen", "secret", "cluster https-ca"),
    *("partners string", "backup inspect first.snap", "restore -dry-run first.snap"),
    *("doctor -cert=web.crt", "doctor -csr=web.csr", "doctor -tls={service}"),
    f"audit verify {_CONFIG} stopped/audit.log",
    "workload -once -service=web -out={new}",
    "recover export -config-file=stopped/agent.hcl -out={new}",
)


@dataclass(frozen=True, slots=True)
class Run:
    """A command that has succeeded."""

    printed: str  # standard output and errors
    milliseconds: float  # of user and system time


@dataclass(frozen=True, slots=True)
class CommandSite:
    """The directory and the shell of an operator."""

    directory: Path
    environ: Mapping[str, str]
    service: str

    def run(self, words: Sequence[str], **environ: str) -> Run:
        """Run a program, which must succeed."""
        new = self.directory / f"new-{next(_FRESH)}"
        command = [each.format(new=new, service=self.service) for each in words]
        with tempfile.TemporaryFile("w+") as output:
            process = subprocess.Popen(
                command, cwd=self.directory, env={**self.environ, **environ}, stdout=output, stderr=output
            )
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
            output.seek(0)
            printed = output.read()
        assert process.returncode == 0, f"{' '.join(command)} has failed:\n{printed}"
        return Run(printed, (usage.ru_utime + usage.ru_stime) * 1e3)


@contextmanager
def command_site(directory: Path) -> Iterator[CommandSite]:
    """Start the server and a service with a leaf, and write the files that the commands read."""
    ports = dict(zip(("https", "http", "server", "forward", "service"), free_ports(5), strict=True))
    environ = {
        "PATH": os.defpath,
        "CONSUL_HTTP_ADDR": f"https://{LOOPBACK}:{ports['https']}",
        "CONSUL_CACERT": "cluster/https-ca.pem",
        "CONSUL_HTTP_TOKEN_FILE": "cluster/management.token",
    }
    site = CommandSite(directory, environ, f"{LOOPBACK}:{ports['service']}")

    def caserver(command: str) -> None:
        site.run([CASERVER, *command.split()])

    def repeat(command: str) -> None:
        site.run(["timeout", "60", "sh", "-c", f"until {CASERVER} {command}; do sleep 0.2; done"])

    with ExitStack() as stack:
        stack.callback(give_back, list(ports.values()))
        listen = " ".join(f"-{kind}-port={port}" for kind, port in ports.items() if kind != "service")
        caserver(f"init -out=cluster {listen} ca1={LOOPBACK}")
        with _running([CASERVER, "server", _CONFIG], directory):
            repeat("cert web")
            (directory / "monitoring.hcl").write_text('operator = "read"')
            for command in (*["rotate"] * ROTATIONS, *_USUAL_SETUP, "backup first.snap"):
                caserver(command)
        shutil.copytree(directory / "cluster/ca1", directory / "stopped")
        stack.enter_context(_running([CASERVER, "server", _CONFIG], directory))
        repeat("cert web -cert-out=web.crt -key-out=web.key")
        openssl = "openssl x509 -x509toreq -copy_extensions=copy -in web.crt -key web.key -out web.csr"
        site.run(openssl.split())
        openssl = f"openssl s_server -www -accept {site.service} -cert web.crt -cert_chain chain.crt -key web.key"
        (directory / "chain.crt").write_text(
            (directory / "web.crt").read_text().split("-----END CERTIFICATE-----", 1)[1]
        )
        stack.enter_context(_running(openssl.split(), directory))
        repeat(f"doctor -tls={site.service}")
        yield site


@contextmanager
def _running(command: Sequence[str], directory: Path) -> Iterator[None]:
    quiet = subprocess.DEVNULL
    with subprocess.Popen(dies_with_us(command), cwd=directory, stdin=quiet, stdout=quiet, stderr=quiet) as process:
        try:
            yield
        finally:
            process.terminate()
