"""Services that fetch their identities with Consul's API, from Consul or from caserver, and connect all the time.

Two of them, ``web`` and ``shop``, are the hosts of ``service_mesh.py``. The workload agent does not work with Consul, so
their programs read files, which a tool such as consul-template would write.
"""

from __future__ import annotations

import json
import random
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any

from caserver.pki.certificates import load_certificate
from tests.testkit.processes.cluster import MANAGEMENT, Node, Reply
from tests.testkit.processes.installed import NAMES, Installed
from tests.testkit.programs.examples import Machine
from tests.testkit.rigs.nodes import split_chain
from tests.testkit.traffic import callers, handshake
from tests.testkit.traffic.callers import Callers
from tests.testkit.traffic.handshake import Proxy
from tests.testkit.traffic.service_mesh import PYTHON, WITH_GO, Traffic, two_hosts
from tests.testkit.waiting import HANG_LIMIT

Get = Callable[[str, str], Reply]
PAUSE = 0.08  # seconds between two connections of a client
ENVOY_SDS = """&agent
                resource_api_version: V3
                api_config_source:
                  api_type: GRPC
                  transport_api_version: V3
                  grpc_services: [{envoy_grpc: {cluster_name: caserver}}]"""
ENVOY_FROM_FILES = {
    ENVOY_SDS: "&agent {path_config_source: {path: ./default.json}}",
    "ROOTCA, sds_config: *agent": "ROOTCA, sds_config: {path_config_source: {path: ./ROOTCA.json}}",
}
PYTHON_SERVER = """
import http.server, os, ssl, sys

class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def setup(self):
        files = os.path.realpath(sys.argv[1] + "/current")
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=files + "/roots.pem")
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_cert_chain(files + "/cert.pem", files + "/key.pem")
        self.request = context.wrap_socket(self.request, server_side=True)
        super().setup()

    def do_GET(self):
        self.send_response_only(204)
        self.end_headers()

http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Handler).serve_forever()
"""


@dataclass(frozen=True, slots=True)
class Address:
    """A server as its clients know it."""

    address: str  # with the port
    tls: ssl.SSLContext | None = None

    @contextmanager
    def connected(self) -> Iterator[Get]:
        """Open a connection, and return a function that reads a path with a token."""

        def get(path: str, token: str) -> Reply:
            connection.request("GET", path, headers={"X-Consul-Token": token})
            response = connection.getresponse()
            return Reply(response.status, {}, response.read())

        kind = partial(HTTPSConnection, context=self.tls) if self.tls else HTTPConnection
        with closing(kind(self.address, timeout=HANG_LIMIT)) as connection:
            yield get

    def serve(self, services: Iterable[Service], *, leaves: bool = True) -> None:
        """Let services fetch their identities here."""
        with self.connected() as get:
            for each in services:
                each.fetch(get, leaf=leaves)


@dataclass(slots=True)
class Service:
    """A service with its token from Consul, and the identity that it holds now."""

    name: str
    token: str
    held: Proxy = field(default_factory=lambda: Proxy("", "", ""))
    uri: str = ""
    machine: Machine | None = None  # where its programs run

    def fetch(self, get: Get, *, leaf: bool) -> None:
        """Take the trust bundle of a server, and a leaf."""
        chain, key = self.held.chain, self.held.key
        if leaf:
            answer = get(f"/v1/agent/connect/ca/leaf/{self.name}", self.token).json()
            assert self.uri in ("", answer["ServiceURI"]), f"{self.uri} became {answer['ServiceURI']}"
            chain, key, self.uri = answer["CertPEM"], answer["PrivateKeyPEM"], answer["ServiceURI"]
        roots = get("/v1/agent/connect/ca/roots", self.token).json()["Roots"]
        self.hold(Proxy(chain, key, "".join(root["RootCert"] for root in roots)))

    def hold(self, identity: Proxy) -> None:
        """Use an identity, also in the programs."""
        self.held = identity
        if self.machine is None:
            return
        files = self.machine.files(self.name)
        version = Path(tempfile.mkdtemp(dir=files))
        for name, text in (("cert.pem", identity.chain), ("key.pem", identity.key), ("roots.pem", identity.bundle)):
            (version / name).write_text(text)
        (files / "next").symlink_to(version.name)
        (files / "next").replace(files / "current")
        if (self.machine.directory / "nginx.unit").exists():
            subprocess.run([self.machine.directory / "bin/systemctl", "reload", "nginx"], check=True)

    def run_on(self, machine: Machine) -> None:
        """Write the files for the programs of a host."""
        self.machine, files = machine, machine.files(self.name)
        files.mkdir()
        for name in ("cert.pem", "key.pem", "roots.pem"):
            (files / name).symlink_to(f"current/{name}")
        self.hold(self.held)
        for name, kind, members in (
            ("default", "tls_certificate", {"certificate_chain": "cert.pem", "private_key": "key.pem"}),
            ("ROOTCA", "validation_context", {"trusted_ca": "roots.pem"}),
        ):
            content = {member: {"filename": f"{files}/{file}"} for member, file in members.items()}
            secret = {"name": name, kind: {**content, "watched_directory": {"path": str(files)}}}
            secret["@type"] = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret"
            (machine.directory / f"{name}.json").write_text(json.dumps({"resources": [secret]}))

    @property
    def issuer(self) -> str:
        """The common name of the issuer of its leaf."""
        return load_certificate(self.held.chain).issuer.rfc4514_string().removeprefix("CN=")

    @property
    def kind(self) -> tuple[object, ...]:
        """The parts of its identity that decide a handshake. Only the leaves of Consul have a subject."""
        leaf, *rest = split_chain(self.held.chain)
        return self.issuer, bool(load_certificate(leaf).subject), *rest, self.held.bundle


def registered(consul: Node, names: Iterable[str]) -> list[Service]:
    """Create the tokens in Consul. Every other one has a policy instead of a service identity."""
    services = []
    for number, name in enumerate(names):
        token: dict[str, Any] = {"ServiceIdentities": [{"ServiceName": name}]}
        if number % 2:
            policy = {
                "Name": name,
                "Rules": f'service "{name}" {{ policy = "write" }}\nkey_prefix "" {{ policy = "read" }}',
            }
            token = {"Policies": [{"ID": consul.put("/v1/acl/policy", policy, token=MANAGEMENT).json()["ID"]}]}
        services.append(Service(name, consul.put("/v1/acl/token", token, token=MANAGEMENT).json()["SecretID"]))
    return services


def shake_all_kinds(services: Sequence[Service]) -> int:
    """Connect each kind of identity with each kind, and return the number of kinds; ssl.SSLError if one refuses."""
    kinds = {each.kind: each for each in services}
    for client in kinds.values():
        for server in kinds.values():
            assert handshake.shake(client.held, server.held) == ([server.uri], [client.uri])
    return len(kinds)


@contextmanager
def connecting(services: Sequence[Service], *, datacenter: str, host_name: str, seed: int) -> Iterator[Traffic]:
    """Start the programs of the first two services, ``web`` and ``shop``, and handshakes between random pairs of all."""
    chance = random.Random(seed)

    def any_pair() -> str:
        handshake.shake(*(each.held for each in chance.sample(services, 2)))
        return ""

    texts = {**ENVOY_FROM_FILES, "/dc/dc1/": f"/dc/{datacenter}/", "web.mesh.internal": host_name}
    with two_hosts(["unused"], WITH_GO, texts) as hosts:
        web, shop = hosts.web, hosts.shop
        services[0].run_on(web)
        services[1].run_on(shop)
        web.run("python", sys.executable, "-c", PYTHON_SERVER, web.files("web"), str(web.port(PYTHON)))
        exchanges = hosts.run(lambda port: callers.shake(port, shop.files("shop")))
        with Callers({**exchanges, "any pair": any_pair}, pause=PAUSE) as clients:
            yield Traffic(shop, web, WITH_GO, clients)


class FromInit(Installed):
    """Three machines that get their settings from the folders of ``caserver init``."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, {}, lambda _: None)
        first = self.nodes[0]
        for number, node in enumerate(self, 1):
            node.address, node.http_port, node.server_port = f"127.0.0.{number}", first.http_port, first.server_port
        ports = {
            "https": self._https[first.name],
            "http": first.http_port,
            "server": first.server_port,
            "forward": first.forward_port,
        }
        self._https = dict.fromkeys(NAMES, ports["https"])
        options = (f"-{name}-port={port}" for name, port in ports.items())
        self.arguments = " ".join([*options, *(f"{node.name}={node.address}" for node in self)])  # for ``init``

    def _systemctl(self, node: Node, command: str) -> None:
        if not command.startswith("caserver install"):
            super()._systemctl(node, command)
            return
        folder = command.rsplit(maxsplit=1)[-1]
        self.on(node).run(
            f"rm /etc/caserver/conf.d/node.json && cp {folder}/agent.hcl {folder}/cluster_secret /etc/caserver/conf.d"
        )
        self.on(node).run(f"cp {folder}/cluster_secret /etc/caserver")
        self.on(node).run(f"if [ -d {folder}/data ]; then cp -a {folder}/data /etc/caserver/conf.d; fi")
        if "-no-start" not in command:
            self.start(node)
