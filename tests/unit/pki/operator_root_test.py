"""Checks of an operator's root certificate."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID, ObjectIdentifier

from caserver.common.text.fields import fault_text
from caserver.errors import InvalidConfig
from caserver.pki import certificates
from caserver.pki.certificates import describe
from caserver.pki.operator_root import cluster_id_of_root, operator_root_faults
from tests.testkit.builders import mesh
from tests.testkit.builders.mesh import NOW, TRUST_DOMAIN, root
from tests.testkit.keys import ed25519_key, key_pem, private_key

CA_KEYS = ("ec-224", "ec-256", "ec-384", "ec-521", "rsa-2048", "rsa-4096")
URI = f"spiffe://{TRUST_DOMAIN}"
LEAF_TTL = 72 * 3600


class Builder:
    """A valid root that a test changes."""

    def __init__(self) -> None:
        self.key = private_key("ec-256")
        self.public: object = self.key.public_key()
        self.subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "ours")])
        self.issuer = self.subject
        self.start, self.end = NOW - timedelta(hours=1), NOW + timedelta(days=3650)
        self.extensions: dict[str, tuple[x509.ExtensionType, bool]] = {
            "constraints": (x509.BasicConstraints(ca=True, path_length=None), True),
            "usage": (certificates.ROOT_KEY_USAGE, True),
            "key id": (x509.SubjectKeyIdentifier(b"\x01" * 20), False),
            "names": (x509.SubjectAlternativeName([x509.UniformResourceIdentifier(URI)]), False),
        }
        self.signing_key: object = self.key
        self.algorithm: object = hashes.SHA256()

    def pem(self) -> str:
        builder = (
            x509.CertificateBuilder()
            .subject_name(self.subject)
            .issuer_name(self.issuer)
            .public_key(self.public)  # type: ignore[arg-type]
            .serial_number(2**150 + 5)
            .not_valid_before(self.start)
            .not_valid_after(self.end)
        )
        for value, critical in self.extensions.values():
            builder = builder.add_extension(value, critical)
        algorithm = None if self.signing_key is ed25519_key() else self.algorithm
        return certificates.to_pem(builder.sign(self.signing_key, algorithm))  # type: ignore[arg-type]


def faults_of(pem: str, *, key_name: str = "ec-256", leaf_ttl: int = LEAF_TTL) -> str:
    faults = operator_root_faults(pem, private_key(key_name), trust_domain=TRUST_DOMAIN, now=NOW, leaf_ttl=leaf_ttl)
    return fault_text(faults)


def changed(change: Callable[[Builder], object]) -> str:
    builder = Builder()
    change(builder)
    return builder.pem()


def with_names(*names: x509.GeneralName) -> Callable[[Builder], object]:
    return lambda builder: builder.extensions.update(names=(x509.SubjectAlternativeName(names), False))


def with_extension(name: str, value: x509.ExtensionType, *, critical: bool) -> Callable[[Builder], object]:
    return lambda builder: builder.extensions.update({name: (value, critical)})


def not_self_signed(builder: Builder) -> None:
    builder.issuer = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "another")])


def without_name(builder: Builder) -> None:
    builder.subject = builder.issuer = x509.Name([])


def ed25519_root(builder: Builder) -> None:
    builder.public, builder.signing_key = ed25519_key().public_key(), ed25519_key()


def foreign_curve(builder: Builder) -> None:
    builder.signing_key = ec.derive_private_key(7, ec.SECP256K1())
    builder.public = builder.signing_key.public_key()


def broken_extension(builder: Builder) -> None:
    builder.extensions["constraints"] = (x509.UnrecognizedExtension(x509.BasicConstraints.oid, b"\x05\x00"), True)


def usage_without_signing() -> x509.KeyUsage:
    return certificates.LEAF_KEY_USAGE


def uri(value: str) -> x509.UniformResourceIdentifier:
    return x509.UniformResourceIdentifier(value)


@pytest.mark.parametrize("key_name", CA_KEYS)
def test_generated_roots_are_accepted(key_name: str):
    assert faults_of(root(key_name), key_name=key_name) == ""


def test_white_space_around_the_pem_block_is_accepted():
    pem = Builder().pem()

    assert faults_of(pem) == faults_of(pem.rstrip("\n")) == faults_of("\n" + pem.replace("\n", "\r\n")) == ""


def test_the_key_is_optional():
    assert operator_root_faults(Builder().pem(), None, trust_domain=TRUST_DOMAIN, now=NOW, leaf_ttl=LEAF_TTL) == []


FAULTY: dict[str, tuple[Callable[[Builder], object], str]] = {
    "no basic constraints": (lambda b: b.extensions.pop("constraints"), "RootCert: has no Basic Constraints"),
    "no CA": (
        with_extension("constraints", x509.BasicConstraints(ca=False, path_length=None), critical=True),
        "is not a CA (CA:FALSE)",
    ),
    "path length": (
        with_extension("constraints", x509.BasicConstraints(ca=True, path_length=0), critical=True),
        "limits the path length to 0",
    ),
    "not critical": (
        with_extension("constraints", x509.BasicConstraints(ca=True, path_length=None), critical=False),
        "not critical",
    ),
    "no key usage": (lambda b: b.extensions.pop("usage"), "has no Key Usage"),
    "no certSign": (with_extension("usage", usage_without_signing(), critical=True), "lacks keyCertSign"),
    "no SKI": (lambda b: b.extensions.pop("key id"), "has no Subject Key Identifier"),
    "no SAN": (lambda b: b.extensions.pop("names"), f"does not carry the URI of this cluster, {URI}"),
    "no URI": (with_names(x509.DNSName("ca.example")), "does not carry the URI"),
    "other domain": (with_names(uri("spiffe://22222222-2222-3333-4444-555555555555.consul")), "22222222"),
    "http": (with_names(uri(f"http://{TRUST_DOMAIN}")), "does not carry the URI"),
    "path": (with_names(uri(f"{URI}/ns/default")), "does not carry the URI"),
    "upper case": (with_names(uri(f"spiffe://{TRUST_DOMAIN.upper()}X")), "names another trust domain"),
    "two URIs": (with_names(uri(URI), uri("spiffe://x.consul")), "names another trust domain"),
    "empty subject": (
        without_name,
        "subject is empty",
    ),
    "expired": (lambda b: setattr(b, "end", NOW - timedelta(seconds=1)), "expired at 2030-06-01T11:59:59Z"),
    "not yet valid": (
        lambda b: setattr(b, "start", NOW + timedelta(minutes=1)),
        "is not valid before 2030-06-01T12:01:00Z",
    ),
    "short": (lambda b: setattr(b, "end", NOW + timedelta(hours=1)), "before a leaf of 72h0m0s that is issued now"),
    "ed25519": (ed25519_root, "error extracting root key info: unsupported key type\nRootCert: "),
    "foreign curve": (foreign_curve, "curve secp256k1"),
    "odd hash": (
        lambda b: setattr(b, "algorithm", hashes.SHA3_256()),
        "is not signed with SHA-256, SHA-384 or SHA-512",
    ),
    "broken extension": (broken_extension, "error parsing root cert: asn1: structure error"),
    "server only": (
        with_extension("eku", x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False),
        "lacks clientAuth or serverAuth",
    ),
    "excluded": (
        with_extension("limits", x509.NameConstraints([uri(".example.com")], None), critical=True),
        f"Name Constraints that exclude {URI} (permitted URI:.example.com",
    ),
    "directory name constraint": (
        with_extension("limits", x509.NameConstraints(None, [x509.DirectoryName(x509.Name([]))]), critical=False),
        "has the Name Constraint dirName:(empty)",
    ),
    "other AKI": (
        with_extension("aki", x509.AuthorityKeyIdentifier(b"x" * 20, None, None), critical=False),
        "names another key",
    ),
    "unknown critical": (
        with_extension("odd", x509.UnrecognizedExtension(ObjectIdentifier("1.2.3.4"), b"\x05\x00"), critical=True),
        "1.2.3.4",
    ),
}


@pytest.mark.parametrize(("change", "text"), FAULTY.values(), ids=list(FAULTY))
def test_a_root_that_proxies_would_reject_is_refused(change: Callable[[Builder], object], text: str):
    refusal = faults_of(changed(change))

    assert text in refusal
    assert refusal.count("openssl req -x509") == 1


def test_further_names_and_a_path_length_are_accepted():
    assert faults_of(changed(with_names(x509.DNSName("ca.example"), uri(URI), uri("https://ca.example")))) == ""
    assert (
        faults_of(changed(with_extension("constraints", x509.BasicConstraints(ca=True, path_length=2), critical=True)))
        == ""
    )


def test_an_intermediate_needs_its_chain():
    assert "is not self-signed: its issuer CN=another is missing" in faults_of(changed(not_self_signed))


def test_name_constraints_may_permit_the_trust_domain():
    dns = x509.NameConstraints([x509.DNSName("consul"), uri(TRUST_DOMAIN)], None)

    assert faults_of(changed(with_extension("limits", dns, critical=True))) == ""


def test_the_key_of_another_certificate_is_refused():
    assert "PrivateKey: does not belong to RootCert" in faults_of(Builder().pem(), key_name="ec-256-b")
    assert "PrivateKey: does not belong to RootCert" in faults_of(Builder().pem(), key_name="rsa-2048")


def test_all_faults_are_reported_with_the_commands_once():
    def everything(builder: Builder) -> None:
        builder.extensions.clear()
        builder.end = NOW

    lines = faults_of(changed(everything)).splitlines()

    assert [line.split(";")[0] for line in lines[:5]] == [
        "RootCert: has no Basic Constraints",
        "RootCert: has no Key Usage",
        "RootCert: has no Subject Key Identifier",
        f"RootCert: does not carry the URI of this cluster, {URI}",
        "RootCert: expired at 2030-06-01T12:00:00Z",
    ]
    assert [line.split(" -")[0] for line in lines[5:]] == ["openssl genpkey", "openssl req"]


@pytest.mark.parametrize(
    ("pem", "first_line"),
    [
        ("garbage", "error parsing root fingerprint: no PEM-encoded data found"),
        ("", "error parsing root fingerprint: no PEM-encoded data found"),
        (key_pem("ec-256"), "error parsing root fingerprint: first PEM-block should be CERTIFICATE type"),
        (
            "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
            "error parsing root cert: asn1: structure error: the block is not a certificate",
        ),
        (
            Builder().pem().replace("\n", "\\n"),
            "error parsing root cert: asn1: structure error: the block is not a certificate",
        ),
    ],
)
def test_an_unreadable_certificate_is_refused_with_consuls_text(pem: str, first_line: str):
    assert faults_of(pem).splitlines()[0] == first_line
    with pytest.raises(InvalidConfig) as refused:
        describe(pem)
    assert refused.value.detail == first_line


def test_the_key_chooses_among_several_certificates():
    pem = mesh.root("ec-384") + Builder().pem()

    assert faults_of(pem) == ""
    assert "no certificate belongs to PrivateKey" in faults_of(pem, key_name="rsa-2048")
    assert "RootCert: a certificate is ignored" in faults_of("# " + Builder().pem())


def test_the_cluster_id_is_read_from_the_uri_of_a_root():
    assert cluster_id_of_root(mesh.root("ec-256")) == mesh.TRUST_DOMAIN.removesuffix(".consul")


@pytest.mark.parametrize("pem", ["", "garbage", mesh.leaf(mesh.root("ec-256"), "ec-256"), key_pem("ec-256")])
def test_a_root_without_a_cluster_uri_has_no_cluster_id(pem: str):
    assert cluster_id_of_root(pem) is None


def with_empty_list(oid, *, critical=False):
    empty = x509.UnrecognizedExtension(ObjectIdentifier(oid), b"\x30\x00")
    return changed(
        lambda builder: builder.extensions.update({"names" if oid == "2.5.29.17" else oid: (empty, critical)})
    )


@pytest.mark.parametrize("oid", ["2.5.29.17", "2.5.29.18", "2.5.29.32"])
def test_a_root_with_an_empty_list_opens_as_in_earlier_releases(oid):
    pem = with_empty_list(oid)

    assert describe(pem).serial == 2**150 + 5
    assert certificates.extension(certificates.load_certificate(pem), x509.KeyUsage) == certificates.ROOT_KEY_USAGE
    assert certificates.uri_sans(certificates.load_certificate(pem)) == (() if oid == "2.5.29.17" else (URI,))
    assert oid == "2.5.29.17" or faults_of(pem) == ""


@pytest.mark.parametrize(("oid", "critical"), [("2.5.29.37", False), ("2.5.29.18", True), ("2.5.29.32", True)])
def test_other_empty_lists_are_still_refused(oid, critical):
    with pytest.raises(InvalidConfig, match="the list of extensions of a certificate cannot be read"):
        describe(with_empty_list(oid, critical=critical))
