"""The examples for services in Python run, accept only the named service, and survive rotations."""

from __future__ import annotations

import os
import socket
import ssl
import subprocess
import sys
import urllib.request
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import pytest
from cryptography import x509

from caserver.client import Identity
from tests.testkit.doubles.fake_ca import FakeCA, serving
from tests.testkit.manual import all_compared, compare, steps
from tests.testkit.processes.cluster import LOOPBACK, dies_with_us, free_ports, give_back, wait_for

EXAMPLES = Path(__file__).resolve().parents[2] / "deploy" / "examples"
PORT = "8443"  # in the examples
SERVERS = ("python-aiohttp", "python-requests", "python-uvicorn")


@dataclass(frozen=True, slots=True)
class Mesh:
    """The CA, the running servers, and the way to run a client."""

    ca: FakeCA
    address: str
    ports: Mapping[str, int]
    directory: Path

    def command(self, example: str, port: int) -> list[str]:
        """Return the command of an example with another port."""
        return [sys.executable, "-c", (EXAMPLES / example).read_text().replace(PORT, str(port))]

    @property
    def environ(self) -> dict[str, str]:
        return {**os.environ, "CONSUL_HTTP_ADDR": self.address, "PYTHONUNBUFFERED": "1"}

    def log(self, example: str) -> str:
        return (self.directory / f"{example}.log").read_text()


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mesh]:
    directory, ports, ca = tmp_path_factory.mktemp("python"), free_ports(len(SERVERS)), FakeCA()
    ca.window = 1
    (directory / "index.html").write_text("hello\n")
    processes = []
    with serving(ca) as address:
        made = Mesh(ca, address, dict(zip(SERVERS, ports, strict=True)), directory)
        for example, port in made.ports.items():
            command = dies_with_us(made.command(f"{example}/server.py", port))
            with (directory / f"{example}.log").open("wb") as log:
                processes.append(
                    subprocess.Popen(command, cwd=directory, env=made.environ, stdout=log, stderr=subprocess.STDOUT)
                )
        try:
            yield made
        finally:
            for each in processes:
                each.terminate()
            for each in processes:
                each.wait()
            give_back(ports)


def ask(port: int, tls: ssl.SSLContext) -> str:
    with urllib.request.urlopen(f"https://{LOOPBACK}:{port}/", context=tls, timeout=20) as answer:
        return str(answer.read(), "utf-8")


def until_served(port: int, tls: ssl.SSLContext) -> None:
    def probe() -> str | None:
        try:
            return ask(port, tls)
        except ConnectionRefusedError:
            return None
        except OSError as exc:
            if isinstance(getattr(exc, "reason", None), ConnectionRefusedError):
                return None
            raise

    assert wait_for(f"the server on port {port}", probe) == "hello\n"


@pytest.fixture(scope="module")
def shop(mesh: Mesh) -> Iterator[ssl.SSLContext]:
    with Identity("shop", servers=[mesh.address]) as identity:
        tls = identity.context(peers=["web"])
        for port in mesh.ports.values():
            until_served(port, tls)
        yield tls


@pytest.mark.usefixtures("shop")
@pytest.mark.parametrize(
    ("client", "server"),
    [
        ("python-aiohttp", "python-aiohttp"),
        ("python-requests", "python-requests"),
        ("python-requests", "python-uvicorn"),
    ],
)
def test_a_client_reaches_a_server(mesh: Mesh, client: str, server: str) -> None:
    command = mesh.command(f"{client}/client.py", mesh.ports[server])
    done = subprocess.run(command, env=mesh.environ, capture_output=True, text=True, check=False, timeout=60)

    assert (done.stdout.strip(), done.stderr) == ("hello", "")
    compare(*steps("guides/python.md#check"), done.stdout)
    all_compared("guides/python.md")


@pytest.mark.usefixtures("shop")
def test_another_service_is_refused_and_logged(mesh: Mesh) -> None:
    with Identity("other", servers=[mesh.address]) as identity:
        for port in mesh.ports.values():
            with pytest.raises(OSError):
                ask(port, identity.context(peers=["web"]))

    for example in SERVERS:
        assert "refused a client: web expects shop, but the peer is spiffe://" in mesh.log(example)


def test_no_handshake_fails_during_rotations(mesh: Mesh, shop: ssl.SSLContext) -> None:
    issuers: dict[int, str] = {}
    for key_name in ("ec-384", "ec-521"):
        mesh.ca.rotate(key_name)
        name = f"CN=root of {key_name}"

        def all_renewed(name: str = name) -> bool | None:
            for port in mesh.ports.values():
                assert ask(port, shop) == "hello\n"
                issuers[port] = issuer(port, shop)
            return True if set(issuers.values()) == {name} else None

        wait_for("new leaves", all_renewed)


def issuer(port: int, tls: ssl.SSLContext) -> str:
    """Return who signed the leaf of a server."""
    with tls.wrap_socket(socket.create_connection((LOOPBACK, port))) as connection:
        certificate = connection.getpeercert(binary_form=True)
        assert certificate is not None
        return x509.load_der_x509_certificate(certificate).issuer.rfc4514_string()
