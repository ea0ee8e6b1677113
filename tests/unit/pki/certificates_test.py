"""Serial numbers, names and profiles of certificates, and cross-signing."""

from __future__ import annotations

from datetime import timedelta
from itertools import permutations

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID

from caserver.errors import InvalidConfig, ProviderRefused
from caserver.pki import certificates, keys
from caserver.pki.certificates import describe, load_certificate
from caserver.pki.serials import serial_from
from tests.testkit.builders.mesh import NOW, TRUST_DOMAIN, crossed, root
from tests.testkit.keys import private_key

CA_KEYS = ("ec-224", "ec-256", "ec-384", "ec-521", "rsa-2048")
URI = f"spiffe://{TRUST_DOMAIN}"


def extension_facts(certificate: x509.Certificate) -> list[tuple[str, bool]]:
    return [(each.oid._name, each.critical) for each in certificate.extensions]


# --- serials and names ---


def test_serial_numbers_have_127_bits():
    assert {serial_from(bytes([byte]) * 16).bit_length() for byte in range(256)} == {127}


def test_serial_numbers_depend_on_the_random_bytes():
    assert serial_from(b"\x00" * 16) != serial_from(b"\x00" * 15 + b"\x01")


def test_root_names_follow_consul():
    assert certificates.root_common_name(TRUST_DOMAIN, b"\x00" * 8) == "pri-00000000.consul.ca.11111111.consul"


# --- profiles ---


@pytest.mark.parametrize(
    ("key_name", "signature"),
    [("ec-224", "sha256"), ("ec-384", "sha384"), ("ec-521", "sha512"), ("rsa-4096", "sha256")],
)
def test_a_generated_root_has_the_recorded_profile(key_name: str, signature: str):
    certificate = load_certificate(root(key_name))
    key_id = keys.subject_key_id(private_key(key_name).public_key())

    assert extension_facts(certificate) == [
        ("keyUsage", True),
        ("basicConstraints", True),
        ("subjectKeyIdentifier", False),
        ("authorityKeyIdentifier", False),
        ("subjectAltName", False),
    ]
    assert certificates.extension(certificate, x509.KeyUsage) == certificates.ROOT_KEY_USAGE
    assert certificates.extension(certificate, x509.BasicConstraints) == x509.BasicConstraints(
        ca=True, path_length=None
    )
    assert certificates.key_id(certificate) == key_id
    assert certificates.extension(certificate, x509.AuthorityKeyIdentifier) == x509.AuthorityKeyIdentifier(
        key_id, None, None
    )
    assert certificates.uri_sans(certificate) == (URI,)
    assert certificate.signature_hash_algorithm is not None
    assert certificate.signature_hash_algorithm.name == signature
    certificate.verify_directly_issued_by(certificate)


def test_root_signatures_are_deterministic():
    assert root("ec-384") == root("ec-384")


def test_describe_returns_the_facts_of_a_root():
    facts = describe(root("ec-521"))

    assert (facts.key_type, facts.key_bits, facts.serial, facts.is_ca) == ("ec", 521, 7, True)
    assert facts.not_before == int(NOW.timestamp()) - 300
    assert facts.not_after == int(NOW.timestamp()) + 3650 * 86400
    assert facts.signing_key_id == keys.colon_hex(keys.subject_key_id(private_key("ec-521").public_key()))
    assert facts.uri_sans == (URI,)
    assert facts.subject == facts.issuer == "CN=root of ec-521"
    assert len(facts.id) == 59


@pytest.mark.parametrize(("old", "new"), list(permutations(CA_KEYS, 2)))
def test_cross_signing_works_between_all_key_types(old: str, new: str):
    old_pem, new_pem = root(old), root(new)
    target = load_certificate(new_pem)

    certificate = load_certificate(crossed(new_pem, old=old_pem, old_key=old))

    assert certificate.subject == target.subject
    assert certificate.public_key() == target.public_key()
    assert certificate.issuer == load_certificate(old_pem).subject
    assert extension_facts(certificate) == [
        ("keyUsage", True),
        ("basicConstraints", True),
        ("subjectKeyIdentifier", False),
        ("subjectAltName", False),
        ("authorityKeyIdentifier", False),
    ]
    for kind in (x509.KeyUsage, x509.BasicConstraints, x509.SubjectKeyIdentifier, x509.SubjectAlternativeName):
        assert certificates.extension(certificate, kind) == certificates.extension(target, kind)
    authority = certificates.extension(certificate, x509.AuthorityKeyIdentifier)
    assert authority is not None
    assert authority.key_identifier == keys.subject_key_id(private_key(old).public_key())
    assert isinstance(certificate.signature_hash_algorithm, hashes.SHA256)
    certificate.verify_directly_issued_by(load_certificate(old_pem))


def test_a_cross_signed_certificate_outlives_neither_issuer_nor_subject():
    short, long = root("ec-256", days=3), root("ec-384", start=NOW - timedelta(days=1))

    under_short = describe(crossed(long, old=short, old_key="ec-256"))
    of_short = describe(crossed(short, old=long, old_key="ec-384"))

    assert under_short.not_after == describe(short).not_after
    assert under_short.not_before == int(NOW.timestamp()) - 60
    assert of_short.not_after == describe(short).not_after


def test_an_expired_root_cannot_cross_sign():
    expired = root("ec-256", start=NOW - timedelta(days=9), days=2)

    with pytest.raises(ProviderRefused, match="ForceWithoutCrossSigning"):
        crossed(root("ec-384"), old=expired, old_key="ec-256")


def test_a_subject_that_is_not_utf8_is_refused():
    good = x509.load_pem_x509_certificate(root("ec-256").encode())
    (name,) = good.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    text = str(name.value).encode()
    length, printable, utf8 = bytes([len(text)]), b"\x13", b"\x0c"
    no_text = utf8 + length + b"\xff" * len(text)
    der = good.public_bytes(Encoding.DER).replace(printable + length + text, no_text)
    pem = x509.load_der_x509_certificate(der).public_bytes(Encoding.PEM).decode()

    with pytest.raises(InvalidConfig, match="error parsing root cert"):
        load_certificate(pem)


def test_root_names_use_the_string_type_of_go():
    der = x509.load_pem_x509_certificate(root("ec-256").encode()).subject.public_bytes()

    assert b"\x06\x03\x55\x04\x03\x13" in der  # common name, PrintableString
