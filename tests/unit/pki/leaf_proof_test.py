"""The proof that a host has the key of a valid leaf."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from caserver.common.environment import SystemEntropy
from caserver.pki.keys import is_mldsa
from caserver.pki.leaf_proof import LEAVES_MAX, proven_leaves, sign_for_host
from tests.testkit.keys import private_key

NOW, DOMAIN, PROOF = datetime(2026, 1, 1, tzinfo=UTC), "example.org", "a.b.c"
KEY, ROOT_KEY, OTHER_KEY = private_key("ec-256"), private_key("ec-256-b"), private_key("ec-384")


def certificate(name, key, issuer, issuer_key, *, is_ca=False, domain=DOMAIN, days=1):
    subject, issuer = (x509.Name.from_rfc4514_string(f"CN={each}") for each in (name, issuer))
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), 1, NOW - timedelta(2), NOW + timedelta(days))
    if is_ca is not None:
        builder = builder.add_extension(x509.BasicConstraints(is_ca, None), critical=True)
    uri = x509.UniformResourceIdentifier(f"spiffe://{domain}" + ("" if is_ca else f"/ns/default/dc/dc1/svc/{name}"))
    builder = builder.add_extension(x509.SubjectAlternativeName([uri]), critical=False)
    return builder.sign(issuer_key, None if is_mldsa(issuer_key) else hashes.SHA256()).public_bytes(Encoding.DER)


def services(leaf, *chain, key=KEY, root_key=ROOT_KEY, copies=1):
    root = x509.load_der_x509_certificate(certificate("root", root_key, "root", root_key, is_ca=True))
    signed = [(leaf, sign_for_host(key, PROOF))] * copies
    return [each.service for each in proven_leaves(PROOF, signed, chain, roots=[root], trust_domain=DOMAIN, at=NOW)]


@pytest.mark.parametrize("kind", [("ec", 256), ("ec", 521), ("rsa", 2048), ("mldsa", 44), ("mldsa", 87)], ids=str)
def test_only_the_key_of_the_leaf_proves_it(kind):
    key, other, root_key = (SystemEntropy().private_key(*kind) for _ in range(3))
    leaf = certificate("web", key, "root", root_key)

    assert services(leaf, key=key, root_key=root_key) == ["web"]
    assert services(leaf, key=other, root_key=root_key) == []


@pytest.mark.parametrize("fault", [{"days": -1}, {"domain": "other.org"}, {"is_ca": True}], ids=str)
def test_an_invalid_leaf_proves_nothing(fault):
    assert services(certificate("web", KEY, "root", ROOT_KEY, **fault)) == []


@pytest.mark.parametrize(
    ("link", "found"),
    [({}, ["web"]), ({"is_ca": False}, []), ({"is_ca": None}, []), ({"days": -1}, []), ({"issuer_key": OTHER_KEY}, [])],
    ids=["valid", "no CA", "no constraints", "expired", "forged"],
)
def test_the_chain_must_lead_to_a_root(link, found):
    issuer = certificate("issuer", OTHER_KEY, "root", **{"issuer_key": ROOT_KEY, "is_ca": True} | link)

    assert services(certificate("web", KEY, "issuer", OTHER_KEY), b"junk", issuer) == found


def test_junk_and_too_many_leaves_prove_nothing():
    assert services(b"junk") == []
    assert services(certificate("web", KEY, "root", ROOT_KEY), copies=LEAVES_MAX + 1) == []
