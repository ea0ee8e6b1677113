"""The servers that ``scripts/bench compare`` measures: caserver and the peers that are installed here."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from ipaddress import ip_address
from itertools import count, repeat
from pathlib import Path
from typing import Protocol

import jwt
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from caserver.common.key_types import PrivateKey
from caserver.pki.csr import make_csr
from caserver.pki.keys import public_key_der
from caserver.pki.spiffe import ServiceID
from scripts.benchmarks.results import CFSSL, OPENBAO_DURABLE, OPENBAO_NO_STORE
from scripts.benchmarks.wrk import Failed, Load, Varied, write_requests
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.judges.invariants import verifies
from tests.testkit.keys import key_pem
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    CONFIGURATION,
    LOOPBACK,
    MANAGEMENT,
    Cluster,
    Node,
    dies_with_us,
    free_ports,
    is_free,
    wait_for,
)
from tests.testkit.processes.other_releases import FORMER, installed
from tests.testkit.programs import openbao, softhsm
from tests.testkit.programs.consul import ConsulCluster, find_program
from tests.testkit.programs.vault_cluster import three_servers

WORKS = {
    "new-leaf": "new leaf through the leader",
    "new-leaf-follower": "new leaf through a follower",
    "sign": "sign a CSR",
    "sign-follower": "sign a CSR through a follower",
    "jwt": "JWT-SVID through the leader",
    "jwt-follower": "JWT-SVID through a follower",
    "roots": "roots from the leader",
    "roots-follower": "roots from a follower",
    "cached-leaf": "cached leaf",
    "roots-same": "roots, one identical request",
}
LEAF = "/v1/agent/connect/ca/leaf"
ROOTS = "/v1/connect/ca/roots"
JWT = "/v1/connect/ca/jwt"
NEW_SERVICES = 'service_prefix "new-" { policy = "write" }'
SERVICES = [f"service-{number}" for number in range(500)]  # one for each client, which has its own token and CSR
TRUST_DOMAIN = "11111111-2222-3333-4444-555555555555.consul"  # for peers that have none
TEMPLATE = "{service}.mesh.internal"
GRANTS = {
    service: {"DNSNames": [f"{service}.example.org"], "IPAddresses": [str(ip_address("10.0.0.1") + number)]}
    for number, service in enumerate(SERVICES)
}

_JSON = {"Content-Type": "application/json"}
_numbers = count(1)


class Target(Protocol):
    """A running product that can do some of the work."""

    @property
    def name(self) -> str:
        """Return the name for the table."""

    def pids(self) -> list[int]:
        """Return the process IDs of all its servers."""

    def load(self, work: str) -> Load | None:
        """Return the requests for this work, or None if the product cannot do it."""


class CSRs:
    """A CSR for each service."""

    def __init__(
        self, services: Sequence[str], trust_domain: str = TRUST_DOMAIN, new_key: Callable[[], PrivateKey] | None = None
    ) -> None:
        keys = [new_key() if new_key else ec.generate_private_key(ec.SECP256R1()) for _ in services]
        self._public_keys = {public_key_der(key.public_key()) for key in keys}
        uris = [ServiceID(trust_domain, "dc1", service).uri for service in services]
        self._texts = list(map(make_csr, keys, uris, strict=True))

    def arguments(self, file: Path, method: str, headers: Iterable[str], body: Callable[[str], object]) -> list[str]:
        """Write a request for each CSR, with its header, to a file; return the arguments of load.lua."""
        requests = (
            Varied(method, "", header, json.dumps(body(csr))) for header, csr in zip(headers, self._texts, strict=False)
        )
        return ["issuing", write_requests(file, requests)]

    def check(self, certificates: Sequence[str], roots: set[str]) -> None:
        """Check a sample of the signed certificates."""
        check_certificates([(pem, self._public_keys) for pem in certificates], roots)


def check_certificates(found: Sequence[tuple[str, set[bytes]]], roots: set[str]) -> None:
    """Check that each chain leads to a root, has one of the expected keys, and that serial numbers differ."""
    serials = set()
    for pem, keys in found:
        leaf = x509.load_pem_x509_certificate(pem.encode())
        serials.add(leaf.serial_number)
        if public_key_der(leaf.public_key()) not in keys:
            raise Failed(f"a certificate has another key: {pem}")
        if not verifies(pem, roots):
            raise Failed(f"a certificate does not lead to a root: {pem}")
    if len(serials) != len(found):
        raise Failed("two certificates have the same serial number")


def check_names(service: str, pem: str) -> None:
    """Check that a leaf has the name of the template, also as its subject, and the names of its grant."""
    leaf, name = x509.load_pem_x509_certificate(pem.encode()), TEMPLATE.format(service=service)
    found = {str(each.value) for each in leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value}
    if leaf.subject.rfc4514_string() != f"CN={name}" or not found > {name}.union(*GRANTS.get(service, {}).values()):
        raise Failed(f"a certificate lacks a name: {pem}")


class Mesh:
    """Three servers with Consul's API and ACLs: caserver or Consul."""

    def __init__(
        self, name: str, cluster: Cluster, services: Sequence[str], *, signs: bool = False, names: bool = False
    ) -> None:
        self.name = name
        self.cluster = cluster
        self._services = services
        self._has_names = names
        leader = cluster.leader()
        if names:
            self._grant_names(leader)
        leader.put("/v1/acl/policy", {"Name": "bench", "Rules": NEW_SERVICES}, token=MANAGEMENT).json()
        self._tokens = {service: self._token(leader, service) for service in services}
        self.headers = {"X-Consul-Token": self._tokens[services[-1]]}
        for node in cluster:
            wait_for(f"{node.name} to accept the last token", partial(self._has_leaf, node, services[-1]))
        roots = leader.get(ROOTS).json()
        self._roots = {root["RootCert"] for root in roots["Roots"]}
        self._trust_domain = roots["TrustDomain"]
        self._csrs = CSRs(services, self._trust_domain) if signs else None

    def rotate(self) -> None:
        """Add a second root to the trust bundle of caserver, and wait until the leader has cached leaves of that root."""
        leader = self.cluster.leader()
        leader.put("/v1/connect/ca/rotate", token=MANAGEMENT).json()
        self._roots = {root["RootCert"] for root in leader.get(ROOTS).json()["Roots"]}
        for service, token in self._tokens.items():
            leader.get(f"{LEAF}/{service}", token=token, headers={"Cache-Control": "max-age=0"}).json()

    def make_csrs(self, new_key: Callable[[], PrivateKey] | None) -> None:
        """Give each client a new key, by default on P-256."""
        self._csrs = CSRs(self._services, self._trust_domain, new_key)

    def _grant_names(self, leader: Node) -> None:
        config = {"LeafDNSNames": [TEMPLATE], "LeafCommonName": TEMPLATE}
        leader.request("PATCH", CONFIGURATION, {"Config": config}, token=MANAGEMENT).json()
        for service in self._services:
            leader.put(f"/v1/connect/ca/service/{service}", GRANTS[service], token=MANAGEMENT).json()

    @staticmethod
    def _token(leader: Node, service: str) -> str:
        token = {"Policies": [{"Name": "bench"}], "ServiceIdentities": [{"ServiceName": service}]}
        return str(leader.put("/v1/acl/token", token, token=MANAGEMENT).json()["SecretID"])

    def _has_leaf(self, node: Node, service: str) -> bool | None:
        return node.get(f"{LEAF}/{service}", token=self._tokens[service]).status == HTTPStatus.OK or None

    def pids(self) -> list[int]:
        """Return the process IDs of the three servers."""
        return [node.process.pid for node in self.cluster if node.process is not None]

    def load(self, work: str) -> Load | None:
        """Return the requests for this work."""
        leader = self.cluster.leader()
        node = next(each for each in self.cluster if each is not leader) if work.endswith("-follower") else leader
        file, headers = (
            self.cluster.directory / "requests",
            [f"X-Consul-Token: {each}" for each in self._tokens.values()],
        )
        match work.removesuffix("-follower"):
            case "new-leaf":
                new = write_requests(file, (Varied("GET", "{number}", each) for each in headers))
                return Load(
                    f"{node.url}{LEAF}/new-{next(_numbers)}-", self._check_leaves, self.headers, ["issuing", new]
                )
            case "cached-leaf":
                for service in self._services:  # new leaves may have displaced them
                    wait_for(f"the leaf of {service}", partial(self._has_leaf, node, service))
                cached = write_requests(file, map(partial(Varied, "GET"), self._services, headers, strict=True))
                return Load(
                    f"{node.url}{LEAF}/", self._check_leaves, self.headers, ["varied", cached], self._services[-1]
                )
            case "roots":
                reads = write_requests(file, (Varied("GET", "", each) for each in headers))
                return Load(node.url + ROOTS, self._check_roots, self.headers, ["varied", reads])
            case "roots-same":
                return Load(node.url + ROOTS, self._check_roots, self.headers)
            case "sign" if self._csrs is not None:
                signing = self._csrs.arguments(file, "PUT", headers, lambda csr: {"CSRs": [csr]})  # like an agent
                return Load(f"{node.url}/v1/connect/ca/sign", self._check_signed, _JSON, signing)
            case "jwt" if self._csrs is not None:
                leader.put(f"{JWT}-issuer", {}, token=MANAGEMENT).json()
                bodies = (json.dumps({"Service": each, "Audiences": ["db"]}) for each in self._services)
                tokens = write_requests(file, map(partial(Varied, "PUT", ""), headers, bodies, strict=True))
                return Load(node.url + JWT, partial(self._check_tokens, leader), _JSON, ["issuing", tokens])
        return None

    @staticmethod
    def _check_tokens(leader: Node, answers: Sequence[str]) -> None:
        keys, found = jwt.PyJWKSet.from_dict(leader.get("/.well-known/jwks.json").json()), [*map(json.loads, answers)]
        try:
            claims = [jwt.decode(each["Token"], keys[each["KeyID"]], audience="db") for each in found]
        except jwt.PyJWTError as exc:
            raise Failed(f"a token is not valid: {exc}") from exc
        if len({each["jti"] for each in claims}) != len(claims):
            raise Failed("two tokens have the same ID")

    def _check_signed(self, answers: Sequence[str]) -> None:
        assert self._csrs is not None  # noqa: S101  for mypy
        leaves = [json.loads(answer)[0] for answer in answers]
        self._csrs.check([leaf["CertPEM"] for leaf in leaves], self._roots)
        self._check_names(leaves)

    def _check_leaves(self, answers: Sequence[str]) -> None:
        leaves = [json.loads(answer) for answer in answers]
        keys = [load_pem_private_key(leaf["PrivateKeyPEM"].encode(), None).public_key() for leaf in leaves]
        found = [(leaf["CertPEM"], {public_key_der(key)}) for leaf, key in zip(leaves, keys, strict=True)]
        check_certificates(found, self._roots)
        self._check_names(leaves)

    def _check_names(self, leaves: Sequence[dict[str, str]]) -> None:
        if self._has_names:
            for leaf in leaves:
                check_names(leaf["Service"], leaf["CertPEM"])

    def _check_roots(self, answers: Sequence[str]) -> None:
        for answer in answers:
            if {root["RootCert"] for root in json.loads(answer)["Roots"]} != self._roots:
                raise Failed(f"other roots than before: {answer}")


@dataclass(frozen=True, slots=True)
class Signer:
    """Servers that only sign CSRs."""

    name: str
    processes: Sequence[subprocess.Popen[bytes] | None]
    signing: Load

    def pids(self) -> list[int]:
        """Return the process IDs."""
        return [process.pid for process in self.processes if process is not None]

    def load(self, work: str) -> Load | None:
        """Return the requests that sign a CSR."""
        return self.signing if work == "sign" else None


@contextmanager
def start_caserver(
    directory: Path,
    program: Path | None = None,
    services: Sequence[str] = SERVICES,
    *,
    names: bool = False,
    hsm: bool = False,
    former: bool = False,
    config: Mapping[str, object] | None = None,
) -> Iterator[Mesh]:
    """Start three durable servers with ACLs and audit trails, without a limit of CSRs. ``program``: of a package."""
    settings = {"performance": {"raft_multiplier": 3}, "log_level": "WARN", "acl": ACL_SETTINGS}
    settings["limits"] = {"http_max_conns_per_client": 0}
    connect = {"ca_provider": "pkcs11" if hsm else "consul", "ca_config": {"csr_max_per_second": 0, **(config or {})}}
    name = "package" if program else "names" if names else "SoftHSM" if hsm else "caserver"
    name = FORMER.version if former else name
    with Cluster(directory, settings=settings, connect=connect) as cluster:
        if hsm:
            softhsm.SoftHSM(directory / "softhsm").attach(cluster)
        for node in cluster:
            node.extra = ["-hcl", f'audit {{ file = "{directory}/{node.name}-audit.log" }}']
            node.program = program
            node.release = installed(FORMER.commit) if former else {}
        cluster.start_ready()
        yield Mesh(name, cluster, services, signs=True, names=names)


@contextmanager
def start_consul(directory: Path, program: str, services: Sequence[str]) -> Iterator[Target]:
    """Start three servers on disk with ACLs."""
    with ConsulCluster(directory, program).start_ready() as cluster:
        yield Mesh("Consul", cluster, services)


@contextmanager
def start_openbao(directory: Path, _program: str, services: Sequence[str]) -> Iterator[Target]:
    """Start a server with Raft storage, and a role that does not store certificates."""
    with openbao.on_disk(directory) as (server, _):
        yield Signer(OPENBAO_NO_STORE, [server.process], openbao_signing(server, services, stores=False))


@contextmanager
def start_durable_openbao(directory: Path, _program: str, services: Sequence[str]) -> Iterator[Target]:
    """Start three voters with Raft storage, and a role that stores each certificate before the answer, as caserver does."""
    with three_servers(directory, short_timers=False) as cluster:
        signing = openbao_signing(cluster.active(), services, stores=True)
        yield Signer(OPENBAO_DURABLE, [server.process for server in cluster.servers], signing)


def openbao_signing(server: openbao.Server, services: Sequence[str], *, stores: bool) -> Load:
    """Create a CA, a role and a token for each service at the active server; return the requests that sign a CSR."""
    server.mount("pki")
    ca = server.ask("POST", "pki/root/generate/internal", {"common_name": "bench", "key_type": "ec", "ttl": "999h"})
    role = {"allow_any_name": True, "allowed_uri_sans": ["spiffe://*"], "require_cn": False, "no_store": not stores}
    server.ask("POST", "pki/roles/bench", {**role, "key_type": "ec", "ttl": "72h"})
    policy = 'path "pki/sign/bench" { capabilities = ["update"] }'
    csrs = CSRs(services)
    headers = [f"X-Vault-Token: {server.restricted_token(policy)}" for _ in services]

    def check(answers: Sequence[str]) -> None:
        signed = [json.loads(answer)["data"] for answer in answers]
        csrs.check([leaf["certificate"] for leaf in signed], {ca["certificate"]})
        if server.health() != openbao.HTTP_ACTIVE:  # forwarding would count against the peer
            raise Failed("the server is no longer the active one; run the benchmark again")
        if stores:
            check_stored(server, signed)

    signing = csrs.arguments(server.directory / "requests", "POST", headers, lambda csr: {"csr": csr})
    return Load(f"{server.address}/v1/pki/sign/bench", check, _JSON, signing)


def check_stored(server: openbao.Server, signed: Iterable[Mapping[str, str]]) -> None:
    """Check that OpenBao finds each certificate by its serial number."""
    for leaf in signed:
        status, answer = server.call("GET", f"pki/cert/{leaf['serial_number']}")
        if status != HTTPStatus.OK or answer["data"]["certificate"].strip() != leaf["certificate"].strip():
            raise Failed(f"the certificate {leaf['serial_number']} is not stored: {status} {answer}")


@contextmanager
def start_cfssl(directory: Path, program: str, services: Sequence[str]) -> Iterator[Target]:
    """Start a server that stores nothing."""
    root, key = WebCA(directory, key_name="ec-256").file, directory / "ca.key"
    key.write_text(key_pem("ec-256"))
    csrs, headers = CSRs(services), repeat("Accept: */*")  # it has no tokens

    def check(answers: Sequence[str]) -> None:
        csrs.check([json.loads(answer)["result"]["certificate"] for answer in answers], {root.read_text()})

    (port,) = free_ports(1)
    signing = csrs.arguments(
        directory / "requests", "POST", headers, lambda csr: {"certificate_request": csr, "hosts": ["bench"]}
    )
    load = Load(f"http://{LOOPBACK}:{port}/api/v1/cfssl/sign", check, _JSON, signing)
    command = [
        program,
        "serve",
        f"-address={LOOPBACK}",
        f"-port={port}",
        f"-ca={root}",
        f"-ca-key={key}",
        "-loglevel=3",
    ]
    with (directory / "log").open("wb") as log:
        server = subprocess.Popen(dies_with_us(command), stdout=log, stderr=log)
    try:
        wait_for("CFSSL to listen", lambda: None if is_free(port) else True)
        yield Signer(CFSSL, [server], load)
    finally:
        server.kill()
        server.wait()


@dataclass(frozen=True, slots=True)
class Peer:
    """Another product: how to find its program, and to start each of its targets."""

    find: Callable[[], str | None]
    starts: Sequence[Callable[[Path, str, Sequence[str]], AbstractContextManager[Target]]]


PEERS = {
    "consul": Peer(find_program, [start_consul]),
    "openbao": Peer(partial(shutil.which, "bao"), [start_durable_openbao, start_openbao]),
    "cfssl": Peer(partial(shutil.which, "cfssl"), [start_cfssl]),
}


def version_of(program: str, argument: str = "version") -> str:
    """Return the version that a program prints."""
    printed = subprocess.run([program, argument], capture_output=True, text=True, check=True).stdout
    found = re.search(r"\d+\.\d+\.\d+", printed)
    return found[0] if found else printed.strip()
