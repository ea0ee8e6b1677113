"""The SPIFFE bundle is read by the libraries of clients."""

from __future__ import annotations

import base64
import json

from cryptography import x509
from jwt import PyJWKSet
from spiffe import TrustDomain, X509Bundle

from caserver.pki.certificates import load_certificate
from tests.testkit.api.world import CLUSTER_ID, World, running

BUNDLE = "/.well-known/spiffe-bundle"
KEYS = (("rsa", 2048), ("ec", 384), ("ec", 521), ("ec", 224))  # after P-256


async def roots(world: World) -> set[x509.Certificate]:
    listed = json.loads((await world.fetch("GET", "/v1/connect/ca/roots")).text)["Roots"]
    return {load_certificate(root["RootCert"]) for root in listed}


async def test_clients_get_all_roots_with_their_keys() -> None:
    async with running(dev=False) as world:
        first = json.loads((await world.fetch("GET", BUNDLE)).text)
        for kind, bits in KEYS:
            body = {"Provider": "consul", "Config": {"PrivateKeyType": kind, "PrivateKeyBits": bits}}
            rotated = await world.fetch("PUT", "/v1/connect/ca/configuration", body=json.dumps(body).encode())
            assert rotated.status == 200
        answered = await world.fetch("GET", BUNDLE)
        expected = {root for root in await roots(world) if root.public_key().key_size != 224}  # type: ignore[union-attr]

    assert answered.headers["Content-Type"] == "application/json"
    document = json.loads(answered.text)
    assert document["spiffe_sequence"] > first["spiffe_sequence"]
    assert document["spiffe_refresh_hint"] == 60
    assert {each["use"] for each in document["keys"]} == {"x509-svid"}
    assert not any("kid" in each for each in document["keys"])  # X509-SVID 6.1
    certificates = [base64.b64decode(certificate) for each in document["keys"] for certificate in each["x5c"]]
    bundle = X509Bundle.parse_raw(TrustDomain(f"{CLUSTER_ID}.consul"), b"".join(certificates))
    assert bundle.x509_authorities == expected
    assert [each.key for each in PyJWKSet.from_dict(document).keys] == [
        x509.load_der_x509_certificate(each).public_key() for each in certificates
    ]
