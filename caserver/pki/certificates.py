"""X.509 profiles of roots, cross-signed roots and leaves, and the facts that the state needs of a certificate.

The profiles follow Consul's, with two repairs: serial numbers are random, and a cross-signed certificate never outlives its
issuer or its subject. Certificates are PEM text; times, serial numbers and keys are arguments.
"""

from __future__ import annotations

import hashlib
import re
import warnings
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from functools import lru_cache
from ipaddress import ip_address
from operator import attrgetter

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, load_der_public_key
from cryptography.x509.name import _ASN1Type
from cryptography.x509.oid import ExtendedKeyUsageOID, ExtensionOID, NameOID
from msgspec import Struct

from caserver.common.key_types import PrivateKey
from caserver.common.text.forms import WrongForm, certificates
from caserver.common.text.pem import NO_PEM, path_hint
from caserver.common.text.quoting import printable
from caserver.common.text.times import format_time
from caserver.errors import InvalidConfig, ProviderRefused
from caserver.pki import keys
from caserver.pki.csr import sign_csr
from caserver.pki.extension_lists import extensions
from caserver.pki.post_quantum.parameters import OIDS, name_of_key
from caserver.pki.spiffe import signing_uri

ROOT_NAME_LETTERS = 8  # base 36, after "pri-"

_PRINTABLE = re.compile(r"[A-Za-z0-9 '()+,./:=?-]+")  # what an ASN.1 PrintableString may hold
_BASE36 = "0123456789abcdefghijklmnopqrstuvwxyz"
_PEM_LABEL = re.compile(r"-----BEGIN ([^-\n]+)-----")
_NOT_PARSED = "error parsing root cert: asn1: structure error"  # Consul's text
_OLD_NAME = (
    "it is not UTF-8, as with an accented letter in a T61String; that CA needs a certificate with its name as "
    "UTF8String (in openssl, string_mask=utf8only), and must then sign again"
)
_LATE_PARTS: dict[str, tuple[Callable[[x509.Certificate], object], str]] = {
    "subject": (attrgetter("subject"), _OLD_NAME),
    "issuer name": (attrgetter("issuer"), _OLD_NAME),
    "list of extensions": (extensions, "{}; have it signed again without that fault"),
    "start": (attrgetter("not_valid_before_utc"), "{}; have it signed again"),
    "end": (attrgetter("not_valid_after_utc"), "{}; have it signed again"),
}
# These extensions describe the issuer, so a cross-signed copy must not repeat them.
_ISSUER_EXTENSIONS = frozenset(
    {
        ExtensionOID.AUTHORITY_KEY_IDENTIFIER,
        ExtensionOID.AUTHORITY_INFORMATION_ACCESS,
        ExtensionOID.CRL_DISTRIBUTION_POINTS,
        ExtensionOID.FRESHEST_CRL,
    }
)

ROOT_KEY_USAGE = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=True,
    encipher_only=False,
    decipher_only=False,
)
LEAF_KEY_USAGE = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=True,
    data_encipherment=True,
    key_agreement=True,
    key_cert_sign=False,
    crl_sign=False,
    encipher_only=False,
    decipher_only=False,
)
# RFC 9881 5: an ML-DSA key only signs, so it must not have the bits for encipherment and key agreement.
_MLDSA_LEAF_KEY_USAGE = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=False,
    crl_sign=False,
    encipher_only=False,
    decipher_only=False,
)
LEAF_EXTENDED_KEY_USAGE = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH])


def root_common_name(cluster_id: str, raw: bytes, *, provider: str = "consul") -> str:
    """Return ``pri-<8 base-36 digits>.<provider>.ca.<8 digits of the cluster id>.consul``; ``raw`` has 8 bytes or more."""
    number = int.from_bytes(raw, "big")
    letters = ""
    for _ in range(ROOT_NAME_LETTERS):
        number, digit = divmod(number, len(_BASE36))
        letters += _BASE36[digit]
    return f"pri-{letters}.{provider}.ca.{cluster_id[:8]}.consul"


def generated_names(der: bytes, cluster_id: str = "") -> list[str]:
    """Find the results of ``root_common_name``, of this cluster or of any."""
    cluster = re.escape(cluster_id[:8]) or "[0-9a-f]{8}"
    return [each.decode() for each in re.findall(rf"pri-\w+\.\w+\.ca\.{cluster}\.consul".encode(), der)]


def intermediate_common_name(cluster_id: str, raw: bytes) -> str:
    """Return the name of an intermediate. It is no host name: Java would apply the DNS constraints of higher CAs to it."""
    return f"{root_common_name(cluster_id, raw).partition('.')[0]} mesh CA {cluster_id[:8]}"


@lru_cache(maxsize=256)
def load_certificate(pem: str) -> x509.Certificate:
    """Parse one PEM certificate; InvalidConfig with Consul's text if it is not one."""
    label = _PEM_LABEL.search(pem)
    if label is None:
        raise InvalidConfig(f"error parsing root fingerprint: {NO_PEM}{path_hint(pem)}")
    if label[1] != "CERTIFICATE":
        raise InvalidConfig("error parsing root fingerprint: first PEM-block should be CERTIFICATE type")
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # about invalid serial numbers: ``operator_root`` refuses them
            certificate = x509.load_pem_x509_certificate(pem.encode())
    except (ValueError, x509.InvalidVersion) as exc:
        raise InvalidConfig(f"{_NOT_PARSED}: the block is not a certificate") from exc
    if problem := unreadable_part(certificate):
        raise InvalidConfig(f"{_NOT_PARSED}: {problem}")
    return certificate


def unreadable_part(certificate: x509.Certificate) -> str | None:
    """Parse the parts that cryptography parses at first use. Return which one it cannot read, and what helps."""
    for part, (read, why) in _LATE_PARTS.items():
        try:
            read(certificate)
        except (ValueError, TypeError, KeyError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as exc:
            return f"the {part} of a certificate cannot be read: {why.format(printable(str(exc))[:200])}"
    return None


def read_first(pem: str) -> x509.Certificate:
    """Parse the first certificate of clean PEM, whatever follows; ValueError if there is none, or if it is damaged."""
    try:
        return x509.load_pem_x509_certificate(pem.encode())
    except x509.InvalidVersion as exc:
        raise ValueError(str(exc)) from exc


def read_all(pem: str) -> list[x509.Certificate]:
    """Parse the certificates of clean PEM; ValueError if there is none, or if one is damaged."""
    try:
        return x509.load_pem_x509_certificates(pem.encode())
    except x509.InvalidVersion as exc:
        raise ValueError(str(exc)) from exc


def certificates_fault(text: str) -> str | None:
    """Return why a text in any form has no certificates, or a damaged one, and what helps."""
    try:
        read_all("".join(certificates(text)))
    except WrongForm as exc:
        return str(exc)
    except ValueError:
        return "a certificate is damaged; get it again"
    return None


def to_pem(certificate: x509.Certificate) -> str:
    """Encode a certificate as PEM with a final newline."""
    return certificate.public_bytes(Encoding.PEM).decode()


def all_to_pem(certificates: Iterable[x509.Certificate]) -> str:
    """Encode certificates as one text, in their order."""
    return "".join(map(to_pem, certificates))


def extension[Extension: x509.ExtensionType](certificate: x509.Certificate, kind: type[Extension]) -> Extension | None:
    """Return the extension of this type, or None."""
    try:
        return extensions(certificate).get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None


def uri_sans(certificate: x509.Certificate) -> tuple[str, ...]:
    """Return the URIs of the subject alternative name."""
    names = extension(certificate, x509.SubjectAlternativeName)
    return () if names is None else tuple(names.get_values_for_type(x509.UniformResourceIdentifier))


def named_domains(root: x509.Certificate) -> set[str]:
    """Return the trust domains of its SPIFFE IDs, in lower case."""
    return {uri.split("/")[2] for uri in map(str.lower, uri_sans(root)) if uri.startswith("spiffe://")}


def der_fingerprint(der: bytes) -> str:
    """Return the SHA-256 of a certificate in hex."""
    return hashlib.sha256(der).hexdigest()


def key_id(certificate: x509.Certificate) -> bytes | None:
    """Return the subject key identifier, or None."""
    value = extension(certificate, x509.SubjectKeyIdentifier)
    return None if value is None else value.digest


def path_length_limit(pem: str) -> int | None:
    """Return how many CA certificates may stand below this one; None if there is no limit."""
    constraints = extension(load_certificate(pem), x509.BasicConstraints)
    return None if constraints is None else constraints.path_length


def public_key_der(holder: x509.Certificate | x509.CertificateSigningRequest) -> bytes:
    """Return the SubjectPublicKeyInfo of a certificate or CSR as DER."""
    return keys.public_key_der(holder.public_key())


def has_mldsa_signature(signed: x509.Certificate | x509.CertificateSigningRequest) -> bool:
    """Return whether an ML-DSA key has signed a certificate or CSR."""
    return signed.signature_algorithm_oid.dotted_string in OIDS


def uses_mldsa(pem: str) -> bool:
    """Return whether a certificate has an ML-DSA key or signature. A program without ML-DSA cannot load a chain with it."""
    certificate = load_certificate(pem)
    return has_mldsa_signature(certificate) or certificate.public_key_algorithm_oid.dotted_string in OIDS


def is_issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Return whether ``certificate`` names ``issuer`` and carries its signature."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


class CertificateFacts(Struct, frozen=True):
    """Fields of a certificate that the state and the API show; times are epoch seconds."""

    id: str  # SHA-1 of the DER in hex with colons; Consul's root ID
    serial: int
    not_before: int
    not_after: int
    key_type: str  # "ec" | "rsa" | "mldsa"
    key_bits: int
    signing_key_id: str  # subject key identifier in hex with colons, or empty
    subject: str  # RFC 4514
    issuer: str  # RFC 4514
    uri_sans: tuple[str, ...]
    is_ca: bool


@lru_cache(maxsize=256)
def describe(pem: str) -> CertificateFacts:
    """Return the facts of a certificate; InvalidConfig with Consul's text if it or its key type is not supported."""
    certificate = load_certificate(pem)
    try:
        public_key: object = certificate.public_key()
    except ValueError, UnsupportedAlgorithm:
        public_key = None  # key_info refuses it
    kind, bits = keys.key_info(public_key)
    constraints = extension(certificate, x509.BasicConstraints)
    return CertificateFacts(
        id=keys.colon_hex(hashlib.sha1(certificate.public_bytes(Encoding.DER), usedforsecurity=False).digest()),
        serial=certificate.serial_number,
        not_before=int(certificate.not_valid_before_utc.timestamp()),
        not_after=int(certificate.not_valid_after_utc.timestamp()),
        key_type=kind,
        key_bits=bits,
        signing_key_id=keys.colon_hex(key_id(certificate) or b""),
        subject=certificate.subject.rfc4514_string(),
        issuer=certificate.issuer.rfc4514_string(),
        uri_sans=uri_sans(certificate),
        is_ca=constraints is not None and constraints.ca,
    )


def _name_of(common_name: str) -> x509.Name:
    # Vault encodes the name of a cross-signed root as Go does. Some verifiers compare names byte by byte, so use the same
    # string type.
    kind = _ASN1Type.PrintableString if _PRINTABLE.fullmatch(common_name) else _ASN1Type.UTF8String
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name, kind)])


def make_root(
    key: PrivateKey, *, trust_domain: str, common_name: str, serial: int, not_before: datetime, not_after: datetime
) -> str:
    """Create a self-signed root for the trust domain."""
    public_key = key.public_key()
    name = _name_of(common_name)
    key_identifier = x509.SubjectKeyIdentifier(keys.subject_key_id(public_key))
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(public_key)
        .serial_number(serial)
        .not_valid_before(not_before)
        .not_valid_after(not_after)
        .add_extension(ROOT_KEY_USAGE, critical=True)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(key_identifier, critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_identifier), critical=False)
        .add_extension(
            x509.SubjectAlternativeName([x509.UniformResourceIdentifier(signing_uri(trust_domain))]), critical=False
        )
    )
    return to_pem(sign_certificate(builder, key, keys.root_hash(key)))


def sign_certificate(
    builder: x509.CertificateBuilder, key: PrivateKey, algorithm: hashes.SHA256 | hashes.SHA384 | hashes.SHA512
) -> x509.Certificate:
    """Sign with RSA PKCS#1 v1.5 or deterministic ECDSA (RFC 6979), which need no randomness, or with ML-DSA.

    ML-DSA takes no hash, and its signature differs each time.
    """
    if keys.is_ec(key):
        return builder.sign(key, algorithm, ecdsa_deterministic=True)
    return builder.sign(key, None if keys.is_mldsa(key) else algorithm)


def issuer_key_identifier(issuer: x509.Certificate) -> x509.AuthorityKeyIdentifier | None:
    """Return the authority key identifier for certificates of ``issuer``; None if the issuer has no key identifier."""
    digest = key_id(issuer)
    return None if digest is None else x509.AuthorityKeyIdentifier(digest, None, None)


def cross_sign(
    certificate_pem: str,
    *,
    issuer_pem: str,
    issuer_key: PrivateKey,
    serial: int,
    not_before: datetime,
    not_after: datetime,
) -> str:
    """Issue a certificate for the subject, key and extensions of ``certificate_pem`` with the key of ``issuer_pem``.

    The validity is cut to that of issuer and subject. ProviderRefused if nothing remains.
    """
    target = load_certificate(certificate_pem)
    issuer = load_certificate(issuer_pem)
    starts = max(not_before, issuer.not_valid_before_utc)
    ends = min(not_after, issuer.not_valid_after_utc, target.not_valid_after_utc)
    if ends <= starts:
        raise ProviderRefused(
            f"cannot cross-sign: the root {issuer.subject.rfc4514_string()} is valid until "
            f"{format_time(issuer.not_valid_after_utc)} and the new root until "
            f"{format_time(target.not_valid_after_utc)}; "
            "check the clock and both dates; only if the old root has expired, set ForceWithoutCrossSigning to rotate without it"
        )
    builder = (
        x509.CertificateBuilder()
        .subject_name(target.subject)
        .issuer_name(issuer.subject)
        .public_key(target.public_key())
        .serial_number(serial)
        .not_valid_before(starts)
        .not_valid_after(ends)
    )
    for each in _subject_extensions(target):
        builder = builder.add_extension(each.value, each.critical)
    authority = issuer_key_identifier(issuer)
    if authority is not None:
        builder = builder.add_extension(authority, critical=False)
    return to_pem(sign_certificate(builder, issuer_key, hashes.SHA256()))


def with_name(root_pem: str, name: x509.GeneralName) -> str:
    """Return a model for ``cross_sign``: the root with one more alternative name, and a worthless signature."""
    root = load_certificate(root_pem)
    times = root.not_valid_before_utc, root.not_valid_after_utc
    builder = x509.CertificateBuilder(root.subject, root.subject, root.public_key(), 1, *times)
    names = x509.SubjectAlternativeName([*(extension(root, x509.SubjectAlternativeName) or ()), name])
    for each in extensions(root):
        builder = builder if each.oid == names.oid else builder.add_extension(each.value, each.critical)
    builder = builder.add_extension(names, critical=False)
    return to_pem(sign_certificate(builder, ec.derive_private_key(1, ec.SECP256R1()), hashes.SHA256()))


def _subject_extensions(certificate: x509.Certificate) -> list[x509.Extension[x509.ExtensionType]]:
    """Return the extensions for a copy of a root. Unlike a root, it needs a critical Key Usage (X509-SVID 4.3)."""
    found = {each.oid: each for each in extensions(certificate) if each.oid not in _ISSUER_EXTENSIONS}
    usage = extension(certificate, x509.KeyUsage) or ROOT_KEY_USAGE
    for value in (usage, extension(certificate, x509.BasicConstraints)):
        if value is not None:
            found[value.oid] = x509.Extension(value.oid, critical=True, value=value)
    return list(found.values())


def make_root_csr(root_pem: str, key: PrivateKey) -> str:
    """Create the CSR (PEM) with which another CA can cross-sign this root."""
    root = load_certificate(root_pem)
    builder = x509.CertificateSigningRequestBuilder().subject_name(root.subject)
    for each in _subject_extensions(root):
        builder = builder.add_extension(each.value, each.critical)
    return sign_csr(builder, key)


def make_intermediate_csr(
    key: PrivateKey, *, trust_domain: str, cluster_id: str, subject: x509.Name | None = None
) -> str:
    """Create the CSR (PEM) for an intermediate with the extensions of a generated root. Equal arguments give equal names.

    A subject without a common name gets one that is made of the key: many CAs sign each subject only once. Of the key,
    only ``public_key`` and one call of ``sign`` are used.
    """
    identifier = keys.subject_key_id(key.public_key())
    subject = subject or x509.Name([])
    if not subject.get_attributes_for_oid(NameOID.COMMON_NAME):
        subject = x509.Name([*subject.rdns, *_name_of(intermediate_common_name(cluster_id, identifier)).rdns])
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(signing_uri(trust_domain))])
    builder = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(subject)
        .add_extension(ROOT_KEY_USAGE, critical=True)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier(identifier), critical=False)
        .add_extension(names, critical=False)
    )
    return sign_csr(builder, key)


class LeafTemplate(Struct, frozen=True):
    """Variable fields of a leaf; times are epoch seconds."""

    spiffe_uri: str  # canonical, ASCII
    public_key: bytes  # SubjectPublicKeyInfo, DER
    serial: int
    not_before: int
    not_after: int
    dns_names: tuple[str, ...] = ()  # like the next two: from the grant, never from a CSR
    ip_addresses: tuple[bytes, ...] = ()  # 4 or 16 bytes each
    common_name: str = ""  # one of the DNS names; empty: no subject


def alternative_names(template: LeafTemplate) -> list[x509.GeneralName]:
    """Return the names of a leaf."""
    addresses = (x509.IPAddress(ip_address(each)) for each in template.ip_addresses)
    return [x509.UniformResourceIdentifier(template.spiffe_uri), *map(x509.DNSName, template.dns_names), *addresses]


def leaf_subject(template: LeafTemplate) -> x509.Name:
    """Return the subject of a leaf."""
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, template.common_name)] if template.common_name else [])


def leaf_key_usage(template: LeafTemplate) -> x509.KeyUsage:
    """Return the key usage of a leaf."""
    return _MLDSA_LEAF_KEY_USAGE if name_of_key(template.public_key) else LEAF_KEY_USAGE


def leaf_builder(template: LeafTemplate, issuer: x509.Certificate) -> x509.CertificateBuilder:
    """Return the unsigned leaf; ``leaf_der`` must produce the same bytes.

    The SAN is critical exactly if there is no subject (RFC 5280 4.2.1.6).
    """
    names = x509.SubjectAlternativeName(alternative_names(template))
    digest = hashlib.sha256(template.public_key).digest()
    builder = (
        x509.CertificateBuilder()
        .subject_name(leaf_subject(template))
        .issuer_name(issuer.subject)
        .public_key(load_der_public_key(template.public_key))  # type: ignore[arg-type]  # kinds are checked with the CSR
        .serial_number(template.serial)
        .not_valid_before(datetime.fromtimestamp(template.not_before, UTC))
        .not_valid_after(datetime.fromtimestamp(template.not_after, UTC))
        .add_extension(leaf_key_usage(template), critical=True)
        .add_extension(LEAF_EXTENDED_KEY_USAGE, critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier(digest), critical=False)
    )
    authority = issuer_key_identifier(issuer)
    if authority is not None:
        builder = builder.add_extension(authority, critical=False)
    return builder.add_extension(names, critical=not template.common_name)


def serial_text(serial: int) -> str:
    """Format a serial number as hex with colons between the bytes."""
    return serial.to_bytes(max(1, (serial.bit_length() + 7) // 8), "big").hex(":")
