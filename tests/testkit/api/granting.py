"""Grants names and lifetimes over HTTP, and reads them from leaves."""

from __future__ import annotations

import json

import pytest_asyncio
from cryptography import x509

from caserver.pki.csr import sign_csr
from caserver.server.state.machine.codec import decode_state, encode_state
from tests.testkit.api.acl_world import MASTER, get, guarded, put
from tests.testkit.api.backups import unchunked
from tests.testkit.api.hosts import join, made, proof
from tests.testkit.api.revoking import new_key, read

CA, AUTH = "/v1/connect/ca", {"X-Consul-Token": MASTER}
MESH = {"LeafDNSNames": "{service}.mesh.internal", "LeafCommonName": "{service}.mesh.internal"}
DB, HOUR = "db.example.org", 3600


def kubernetes_names() -> list[str]:
    """Return 32 names: three Services and five pods of a StatefulSet, each in the four usual spellings."""
    hosts = ["db", "db-read", "db-pods", *(f"db-{number}.db-pods" for number in range(5))]
    return [f"{name}{domain}" for name in hosts for domain in ("", ".shop", ".shop.svc", ".shop.svc.cluster.local")]


def nameless(*names):
    """Return a CSR without a SPIFFE ID, as ``openssl req -subj /CN=root`` makes it."""
    builder = x509.CertificateSigningRequestBuilder(x509.Name.from_rfc4514_string("CN=root"))
    return sign_csr(builder.add_extension(x509.SubjectAlternativeName(names), False) if names else builder, new_key())


def content(document):
    """Return the names of a leaf beside its SPIFFE ID, its subject and its lifetime."""
    leaf = x509.load_pem_x509_certificate(document["CertPEM"].encode())
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    assert names.critical == (not leaf.subject)
    others = {str(each.value) for each in names.value} ^ {document["ServiceURI"]}
    return others, leaf.subject.rfc4514_string(), (leaf.not_valid_after_utc - leaf.not_valid_before_utc).total_seconds()


async def signed(world, service="db", token=MASTER, **terms):
    return read(await put(world, f"{CA}/sign", {"CSR": nameless(), "Service": service, **terms}, token))


async def names(world, service="db", token=MASTER):
    return content(await signed(world, service, token))[0]


async def cached(world, service="db", token=MASTER):
    return read(await get(world, f"/v1/agent/connect/ca/leaf/{service}", token))


async def grant(world, service="db", **members):
    return await put(world, f"{CA}/service/{service}", members)


async def update(world, **settings):
    return await world.fetch("PATCH", f"{CA}/configuration", AUTH, json.dumps({"Config": settings}).encode())


async def host(world, *services, **members):
    """Return the path and the token of a host that has joined."""
    found = await made(world, *services, **members)
    token = read(await join(world, proof(world, new_key()), found["JoinToken"]))
    return f"/v1/acl/host/{found['ID']}", token["SecretID"]


async def invite(world, *services, **members):
    return await put(world, "/v1/acl/join-token", {"Services": services, **members})


async def refusal(world, request):
    """Return status and text of a request that must change nothing."""
    before, answer = world.log.state, await request
    assert (world.log.state, answer.status // 100) == (before, 4), answer.text
    return f"{answer.status} {answer.text}"


async def backup(world):
    return unchunked((await get(world, "/v1/snapshot")).body)


async def restore(world, snapshot):
    assert (await world.fetch("PUT", "/v1/snapshot", AUTH, snapshot)).status == 200
    assert decode_state(b"".join(encode_state(world.log.state))) == world.log.state


async def announced(world):
    return (await get(world, f"{CA}/roots")).headers.get("X-Caserver-Grants")


@pytest_asyncio.fixture
async def world():
    async with guarded(dev=False) as found:
        yield found
