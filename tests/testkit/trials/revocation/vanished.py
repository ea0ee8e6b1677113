"""Ephemeral machines that send the first requests of a workload agent, and then nothing more."""

import json
import secrets
import time
from http import HTTPStatus

import msgspec
from cryptography.hazmat.primitives.asymmetric import ec

from caserver.pki.certificates import read_all
from caserver.pki.csr import make_csr
from caserver.pki.effect_report import PATH, REPORTER, TAG_LENGTH, Report, ServiceReport, tag_of_id
from caserver.pki.host_proof import make_proof
from caserver.pki.spiffe import ServiceID
from tests.testkit.builders import jwts
from tests.testkit.processes.cluster import Node
from tests.testkit.processes.region import Region
from tests.testkit.trials.federation.trial import ROOTS

_METHOD = "spot"
_SERVICE = "worker"


def join_and_vanish(region: Region, count: int) -> None:
    """Let machines join with JWTs, at all servers in turn."""
    (region.shell.home / "spot.json").write_text(json.dumps(jwts.config(MachineClaim="sub")))
    region.type(
        f"caserver auth-methods create {_METHOD} -config=@spot.json",
        f"caserver binding-rules create -method={_METHOD} -bind-name={_SERVICE}",
    )
    for number in range(count):
        server = region.nodes[number % len(region.nodes)]
        _use_leaf(server, _join(server, f"vm-{number}"))


def _join(server: Node, machine: str) -> str:
    """Return the token of a new host."""
    now = int(time.time())
    body = {
        "Proof": make_proof(ec.generate_private_key(ec.SECP256R1()), now, {"label": machine, "ephemeral": "yes"}),
        "AuthMethod": _METHOD,
        "BearerToken": jwts.sign(jwts.claims_at(now, sub=machine)),
    }
    return server.request("POST", "/v1/acl/join", body).json()["SecretID"]


def _use_leaf(server: Node, token: str) -> None:
    reporter = secrets.token_hex(TAG_LENGTH // 2)
    roots = server.get(ROOTS, token=token).json()
    csr = make_csr(ec.generate_private_key(ec.SECP256R1()), ServiceID(roots["TrustDomain"], "dc1", _SERVICE).uri)
    (signed,) = server.put(f"/v1/connect/ca/sign?{REPORTER}={reporter}", {"CSRs": [csr]}, token=token).json()
    service = ServiceReport(
        _SERVICE,
        expires_at=int(read_all(signed["CertPEM"])[0].not_valid_after_utc.timestamp()),
        roots=tuple(tag_of_id(root["ID"]) for root in roots["Roots"]),
        path=(tag_of_id(roots["ActiveRootID"]),),
        confirmed=True,
        unchecked=True,
    )
    report = Report(reporter, (service,), run=reporter, configured=(_SERVICE,))
    reply = server.put(PATH, msgspec.json.encode(report), token=token)
    assert reply.status == HTTPStatus.OK, reply.text
