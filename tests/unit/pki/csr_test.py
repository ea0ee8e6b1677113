"""CSRs for one service of this CA are accepted, all others are refused."""

from __future__ import annotations

import base64

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID
from hypothesis import given, settings
from hypothesis import strategies as st

from caserver.errors import InvalidCSR
from caserver.pki import keys
from caserver.pki.csr import MAX_CSR_CHARS, NamedCSR, make_csr, read_csr
from caserver.pki.csr_names import require_within
from caserver.pki.spiffe import ServiceID
from tests.testkit.builders.mesh import DATACENTER, LEAF_KEY, TRUST_DOMAIN
from tests.testkit.keys import ed25519_key, private_key

WEB = ServiceID(TRUST_DOMAIN, DATACENTER, "web")
EXTENSION_REQUEST = x509.ObjectIdentifier("1.2.840.113549.1.9.14")


def check(*pems: str) -> list[NamedCSR | InvalidCSR]:
    return [checked(pem) for pem in pems]


def checked(pem: str) -> NamedCSR | InvalidCSR:
    try:
        named = read_csr(pem, trust_domain=TRUST_DOMAIN, datacenter=DATACENTER)
        require_within(named, ())
        named.proven_key()
    except InvalidCSR as refused:
        return refused
    return named


def refusal(pem: str) -> str:
    (result,) = check(pem)
    assert isinstance(result, InvalidCSR), result
    return result.detail


def built(
    *names: x509.GeneralName, key: object = None, algorithm: object = None, more: tuple[x509.ExtensionType, ...] = ()
) -> str:
    builder = x509.CertificateSigningRequestBuilder().subject_name(
        x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "x")])
    )
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    for extension in more:
        builder = builder.add_extension(extension, critical=False)
    key = key or private_key(LEAF_KEY)
    algorithm = None if key is ed25519_key() else algorithm or hashes.SHA256()
    return builder.sign(key, algorithm).public_bytes(Encoding.PEM).decode()  # type: ignore[arg-type]


def uri(value: str) -> x509.UniformResourceIdentifier:
    return x509.UniformResourceIdentifier(value)


@pytest.mark.parametrize("key_name", ["ec-256", "ec-384", "ec-521", "rsa-2048"])
def test_make_csr_creates_an_accepted_csr(key_name: str):
    key = private_key(key_name)

    (checked,) = check(make_csr(key, WEB.uri))

    assert isinstance(checked, NamedCSR)
    assert (checked.service_id, checked.proven_key()) == (WEB, keys.public_key_der(key.public_key()))


@pytest.mark.parametrize("service", ["Web", "a b", "é", "a%2fb", "x" * 300])
def test_service_names_are_decoded(service: str):
    (checked,) = check(make_csr(private_key(LEAF_KEY), ServiceID(TRUST_DOMAIN, DATACENTER, service).uri))

    assert isinstance(checked, NamedCSR)
    assert checked.service_id.service == service


def test_text_around_a_csr_is_removed():
    pem = make_csr(private_key(LEAF_KEY), WEB.uri)

    (checked,) = check("Certificate Request:\n  Data: ...\n" + pem.replace("\n", "\r\n") + "\n\n")

    assert isinstance(checked, NamedCSR)
    assert checked.pem == pem


def test_csrs_are_checked_independently():
    good = make_csr(private_key(LEAF_KEY), WEB.uri)

    results = check(good, "garbage", good)

    assert [type(result) for result in results] == [NamedCSR, InvalidCSR, NamedCSR]
    assert check() == []


OTHER = "22222222-2222-3333-4444-555555555555.consul"


@pytest.mark.parametrize(
    ("pem", "text"),
    [
        ("", "no PEM-encoded data found"),
        ("é" * 10, "no PEM-encoded data found"),
        ("x" * (MAX_CSR_CHARS + 1), "the limit is 16384"),
        (
            "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
            "first PEM-block should be CERTIFICATE REQUEST type",
        ),
        ("-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n", "cannot be parsed"),
        ("-----BEGIN CERTIFICATE REQUEST-----\né\n-----END CERTIFICATE REQUEST-----\n", "cannot be parsed"),
        ("-----BEGIN CERTIFICATE REQUEST-----\n", "is cut off"),
        (built(uri(WEB.uri)) + built(), "there are 2 CERTIFICATE REQUESTs instead of one"),
        (built(), "CSR SAN contains an invalid number of URIs: 0"),
        (built(x509.DNSName("web")), "CSR SAN contains an invalid number of URIs: 0"),
        (built(uri(WEB.uri), uri(WEB.uri.replace("web", "db"))), "CSR SAN contains an invalid number of URIs: 2"),
        (built(uri(WEB.uri), uri(WEB.uri)), "CSR SAN contains an invalid number of URIs: 2"),
        (built(uri(WEB.uri), x509.RFC822Name("a@b.c")), "CSR SAN does not allow specifying email addresses"),
        (built(uri(WEB.uri), x509.DNSName("web")), "only one URI is allowed"),
        (built(uri(WEB.uri), *[x509.DNSName("a")] * 3000), "more than 128 extensions or names"),
        (built(uri(f"spiffe://{TRUST_DOMAIN}")), "SPIFFE ID is not in the expected format"),
        (built(uri("https://example.com/")), "SPIFFE ID must have 'spiffe' scheme"),
        (built(uri(ServiceID(OTHER, "dc1", "web").uri)), f"different trust domain: {OTHER}, we are {TRUST_DOMAIN}"),
        (built(uri(ServiceID(TRUST_DOMAIN, "dc2", "web").uri)), "different datacenter: dc2, we are dc1"),
        (built(uri(ServiceID(TRUST_DOMAIN, "dc1", "web", "team").uri)), "different namespace: team"),
        (built(uri(WEB.uri), more=(x509.BasicConstraints(ca=True, path_length=None),)), "asks for a CA certificate"),
        (
            built(uri(WEB.uri), more=(x509.UnrecognizedExtension(x509.BasicConstraints.oid, b"\x05\x00"),)),
            "cannot be read",
        ),
        (built(uri(WEB.uri), algorithm=hashes.SHA3_256()), "not signed with SHA-256, SHA-384 or SHA-512"),
        (built(uri(WEB.uri), key=private_key("ec-224")), "its curve is secp224r1"),
        (built(uri(WEB.uri), key=ec.derive_private_key(7, ec.SECP256K1())), "its curve is secp256k1"),
        (built(uri(WEB.uri), key=ed25519_key()), "unsupported key type"),
        (built(uri(WEB.uri), key=rsa.generate_private_key(65537, 1024)), "1024 bits"),  # noqa: S505 - the weak key under test
    ],
)
def test_other_csrs_are_refused(pem: str, text: str):
    assert text in refusal(pem)


def test_a_csr_signed_with_another_key_is_refused():
    """A client must prove that it has the private key."""
    der = bytearray(base64.b64decode("".join(make_csr(private_key(LEAF_KEY), WEB.uri).splitlines()[1:-1])))
    own = keys.public_key_der(private_key(LEAF_KEY).public_key())
    start = bytes(der).index(own)
    der[start : start + len(own)] = keys.public_key_der(private_key("ec-256").public_key())

    pem = x509.load_der_x509_csr(bytes(der)).public_bytes(Encoding.PEM).decode()

    assert "does not match its key" in refusal(pem)


def test_a_second_extension_request_is_refused():
    names = x509.SubjectAlternativeName([uri(WEB.uri)])
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).add_extension(names, critical=False)
    pem = (
        builder.add_attribute(EXTENSION_REQUEST, b"\x30\x00")
        .sign(private_key(LEAF_KEY), hashes.SHA256())
        .public_bytes(Encoding.PEM)
    )

    assert "more than one extension request" in refusal(pem.decode())


def _tlv(tag: int, body: bytes) -> bytes:
    length = bytes([len(body)]) if len(body) < 128 else b"\x81" + bytes([len(body)])
    return bytes([tag]) + length + body


def test_an_attribute_with_two_values_is_refused():
    key = private_key(LEAF_KEY)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    challenge = _tlv(0x30, bytes.fromhex("06092a864886f70d010907") + _tlv(0x31, _tlv(0x0C, b"a") + _tlv(0x0C, b"b")))
    info = _tlv(0x30, b"\x02\x01\x00\x30\x00" + keys.public_key_der(key.public_key()) + _tlv(0xA0, challenge))
    signature = key.sign(info, ec.ECDSA(hashes.SHA256()))
    der = _tlv(0x30, info + bytes.fromhex("300a06082a8648ce3d040302") + _tlv(0x03, b"\x00" + signature))
    pem = x509.load_der_x509_csr(der).public_bytes(Encoding.PEM).decode()

    odd, good = check(pem, make_csr(key, WEB.uri))

    assert isinstance(odd, InvalidCSR)
    assert "cannot be read" in odd.detail
    assert isinstance(good, NamedCSR)


_GOOD_DER = base64.b64decode("".join(make_csr(private_key(LEAF_KEY), WEB.uri).splitlines()[1:-1]))


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(position=st.integers(0, len(_GOOD_DER) - 1), byte=st.integers(0, 255), cut=st.booleans())
def test_a_damaged_csr_never_names_another_service(position: int, byte: int, cut: bool):
    damaged = _GOOD_DER[:position] + bytes([byte]) + (b"" if cut else _GOOD_DER[position + 1 :])
    text = base64.encodebytes(damaged).decode()

    (result,) = check(f"-----BEGIN CERTIFICATE REQUEST-----\n{text}-----END CERTIFICATE REQUEST-----\n")

    # Only the signature may have another encoding: the parser ignores the number of its unused bits.
    signed = x509.load_der_x509_csr(_GOOD_DER).tbs_certrequest_bytes
    assert isinstance(result, InvalidCSR) or (
        result.service_id == WEB and result.request.tbs_certrequest_bytes == signed
    )


@settings(max_examples=100, deadline=None)
@given(st.text(max_size=200))
def test_arbitrary_text_is_refused(text: str):
    (result,) = check(text)

    assert isinstance(result, InvalidCSR)


@pytest.mark.parametrize(("old", "new"), [("\n-----END", "\n\n-----END"), ("-----\nM", "-----\n\nM"), ("\n", "\n\n")])
def test_empty_lines_in_a_csr_are_ignored(old: str, new: str) -> None:
    clean = make_csr(private_key(LEAF_KEY), WEB.uri)

    assert checked(clean.strip().replace(old, new) + "\n").pem == clean
