"""Create certificate signing requests (CSRs) for local services, and check those of clients.

Only the service and the public key of a checked CSR go into the leaf. Other names and extensions are never copied.
"""

from __future__ import annotations

import re
from functools import lru_cache

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import SignatureAlgorithmOID
from msgspec import Struct

from caserver.common.key_types import MLDSAPublicKey, PrivateKey
from caserver.common.text import forms, pem
from caserver.errors import InvalidCSR
from caserver.pki import keys
from caserver.pki.der import ELEMENTS_MAX, elements, sequence
from caserver.pki.spiffe import NAMESPACE, ServiceID, parse_service_uri

MAX_CSR_CHARS = 16 * 1024  # a CSR with an RSA-8192 key and a URI of 2 KiB has 7 KiB
LEAF_CURVES = ("secp256r1", "secp384r1", "secp521r1")

_ECDSA = {
    SignatureAlgorithmOID.ECDSA_WITH_SHA256: ec.ECDSA(hashes.SHA256()),
    SignatureAlgorithmOID.ECDSA_WITH_SHA384: ec.ECDSA(hashes.SHA384()),
    SignatureAlgorithmOID.ECDSA_WITH_SHA512: ec.ECDSA(hashes.SHA512()),
}
# Attributes that contain extensions: PKCS#9 extensionRequest and Microsoft's variant.
_EXTENSION_REQUESTS = frozenset(map(x509.ObjectIdentifier, ("1.2.840.113549.1.9.14", "1.3.6.1.4.1.311.2.1.14")))
# DER (X.690, RFC 5280): tags, and OIDs of extensions.
_BOOLEAN, _EMAIL_TAG, DNS_TAG, _URI_TAG, IP_TAG = 0x01, 0x81, 0x82, 0x86, 0x87
_ALTERNATIVE_NAME, _BASIC_CONSTRAINTS = bytes.fromhex("551d11"), bytes.fromhex("551d13")
_EMPTY = bytes.fromhex("3000")
_SHORT = 512  # bytes; longer extension requests are unusual and would fill the memory
_CLEAN = re.compile(r"-----BEGIN CERTIFICATE REQUEST-----\n(?:[A-Za-z0-9+/=]+\n)+-----END CERTIFICATE REQUEST-----\n")
_UNREADABLE = (
    "the extensions of the CSR cannot be read: "
    f"they are damaged, or there are more than {ELEMENTS_MAX} extensions or names"
)
_URIS = "CSR SAN contains an invalid number of URIs: {}; exactly one SPIFFE ID is needed"
KEY_POLICY = "use an EC key on P-256, P-384 or P-521, or an RSA key of 2048 bits or more"

_Names = tuple[tuple[int, bytes], ...]  # tag and content of alternative names


def make_csr(key: PrivateKey, spiffe_uri: str) -> str:
    """Create a CSR (PEM) with an empty subject and the SPIFFE ID as its only name."""
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(spiffe_uri)])
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).add_extension(names, critical=True)
    return sign_csr(builder, key)


def sign_csr(builder: x509.CertificateSigningRequestBuilder, key: PrivateKey) -> str:
    """Sign a CSR and encode it as PEM. Only an ML-DSA key uses randomness; EC keys follow RFC 6979."""
    if keys.is_ec(key):
        request = builder.sign(key, hashes.SHA256(), ecdsa_deterministic=True)
    else:
        request = builder.sign(key, None if keys.is_mldsa(key) else hashes.SHA256())
    return request.public_bytes(Encoding.PEM).decode()


class NamedCSR(Struct, frozen=True):
    """CSR for one service of this CA. Its key is not checked yet, because that takes much longer."""

    service_id: ServiceID
    request: x509.CertificateSigningRequest
    other_names: _Names = ()

    @property
    def pem(self) -> str:
        """The CSR, encoded again: one block without text around it."""
        return self.request.public_bytes(Encoding.PEM).decode()

    def proven_key(self) -> bytes:
        """Return ``proven_key`` of the request."""
        return proven_key(self.request)


def read_csr(text: str, *, trust_domain: str, datacenter: str, service: str = "") -> NamedCSR:
    """Parse a CSR; InvalidCSR unless it is for one service of this CA. With ``service``, it needs no SPIFFE ID."""
    request = _parse(text)
    extensions = _extension_request(request)
    service_id, others = (_known_names if len(extensions) <= _SHORT else _names_in)(extensions)
    if service_id is None and not service:
        raise InvalidCSR(f"{_URIS.format(0)}, or -service (Service) beside the CSR")
    service_id = service_id or ServiceID(trust_domain.lower(), datacenter, service)
    _refuse_foreign(service_id, trust_domain=trust_domain, datacenter=datacenter)
    if service and service != service_id.service:
        raise InvalidCSR(f'the CSR is for the service "{service_id.service}", the request for "{service}"; name one')
    return NamedCSR(service_id, request, others)


def is_plain_pem(text: str) -> bool:
    """Whether a text is one PEM block of a CSR, within the limit, and with nothing that JSON escapes but its line breaks."""
    return len(text) <= MAX_CSR_CHARS and _CLEAN.fullmatch(text) is not None


def _parse(text: str) -> x509.CertificateSigningRequest:
    if len(text) > MAX_CSR_CHARS:
        raise InvalidCSR(f"the CSR has {len(text)} characters; the limit is {MAX_CSR_CHARS}")
    try:
        if not _CLEAN.fullmatch(text):
            text = pem.only(forms.unwrapped(text), pem.REQUEST_LABELS, "CERTIFICATE REQUEST").pem
    except ValueError as exc:
        is_other = pem.has_certificate(text)  # Consul's text for the usual mistake
        problem = "first PEM-block should be CERTIFICATE REQUEST type" if is_other else exc
        raise InvalidCSR(f"{problem}; send one CSR in PEM") from exc
    try:
        return x509.load_pem_x509_csr(text.encode("ascii"))
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion) as exc:
        raise InvalidCSR("the CSR cannot be parsed: the PEM block contains no PKCS#10 request") from exc


def proven_key(request: x509.CertificateSigningRequest) -> bytes:
    """Return the public key (SubjectPublicKeyInfo, DER) if it is allowed and the CSR is signed with it, or InvalidCSR."""
    try:
        public_key = request.public_key()
        algorithm = request.signature_hash_algorithm
    except (ValueError, UnsupportedAlgorithm) as exc:
        raise InvalidCSR(f"the key type or signature algorithm of the CSR is not supported; {KEY_POLICY}") from exc
    if not isinstance(public_key, MLDSAPublicKey):  # it needs no hash, and the grant of the service must allow it
        public_key = allowed_key(public_key, "the CSR")
        if not isinstance(algorithm, keys.STRONG_HASHES):
            raise InvalidCSR("the CSR is not signed with SHA-256, SHA-384 or SHA-512")
    if not _is_signed(request, public_key):
        raise InvalidCSR("the signature of the CSR does not match its key; sign the CSR with the key that it contains")
    return keys.public_key_der(public_key)


def allowed_key(public_key: object, source: str) -> keys.ClassicalPublicKey:
    """Return the key if every leaf may have it; otherwise InvalidCSR, which names its ``source``."""
    if isinstance(public_key, ec.EllipticCurvePublicKey):
        fault = None if public_key.curve.name in LEAF_CURVES else f"its curve is {public_key.curve.name}"
    elif isinstance(public_key, rsa.RSAPublicKey):
        fault = keys.rsa_fault(public_key)
    else:
        raise InvalidCSR(f"unsupported key type in {source}; {KEY_POLICY}")
    if fault is not None:
        raise InvalidCSR(f"the key of {source} is refused: {fault}; {KEY_POLICY}")
    return public_key


def _is_signed(request: x509.CertificateSigningRequest, key: keys.PublicKey) -> bool:
    """Whether the CSR is signed with its key."""
    try:
        if not isinstance(key, ec.EllipticCurvePublicKey):
            return request.is_signature_valid
        algorithm = _ECDSA.get(request.signature_algorithm_oid)
        if algorithm is not None:  # the same check, without parsing the key again
            key.verify(request.signature, request.tbs_certrequest_bytes, algorithm)
            return True
    except ValueError, TypeError, UnsupportedAlgorithm, InvalidSignature:
        pass
    return False


def _extension_request(request: x509.CertificateSigningRequest) -> bytes:
    """Return the requested extensions (DER), which contain the names."""
    try:
        found = [each.value for each in request.attributes if each.oid in _EXTENSION_REQUESTS]
    except ValueError as exc:
        raise InvalidCSR(_UNREADABLE) from exc
    if len(found) > 1:
        raise InvalidCSR("the CSR contains more than one extension request")
    return found[0] if found else b""


def _names_in(extension_request: bytes) -> tuple[ServiceID | None, _Names]:
    """Return the SPIFFE ID and the other names of a CSR that asks for no CA certificate."""
    try:
        extensions = _extensions(extension_request)
        constraints = sequence(extensions.get(_BASIC_CONSTRAINTS, _EMPTY))
        names = sequence(extensions.get(_ALTERNATIVE_NAME, _EMPTY))
        uris = [content.decode("ascii") for tag, content in names if tag == _URI_TAG]
    except ValueError as exc:
        raise InvalidCSR(_UNREADABLE) from exc
    if any(tag == _BOOLEAN and any(content) for tag, content in constraints):
        raise InvalidCSR("the CSR asks for a CA certificate; only leaves are signed")
    if len(uris) > 1:
        raise InvalidCSR(_URIS.format(len(uris)))
    if any(tag == _EMAIL_TAG for tag, _ in names):
        raise InvalidCSR("CSR SAN does not allow specifying email addresses")
    return parse_service_uri(uris[0]) if uris else None, tuple(each for each in names if each[0] != _URI_TAG)


_known_names = lru_cache(maxsize=4096)(_names_in)  # a service sends the same names each time


def _extensions(der: bytes) -> dict[bytes, bytes]:
    """Return the value of each extension by its encoded OID.

    ``request.extensions`` creates an object for each name: 25 ms for the thousands that fit into one CSR.
    """
    found: dict[bytes, bytes] = {}
    for _, extension in elements(der):
        (_, identifier), *_critical, (_, value) = elements(extension)
        if identifier in found:
            raise ValueError("duplicate extension")
        found[identifier] = value
    return found


def _refuse_foreign(service_id: ServiceID, *, trust_domain: str, datacenter: str) -> None:
    if service_id.trust_domain != trust_domain.lower():
        raise InvalidCSR(
            f"SPIFFE ID in CSR from a different trust domain: {service_id.trust_domain}, we are {trust_domain}"
        )
    if service_id.datacenter != datacenter:
        raise InvalidCSR(f"SPIFFE ID in CSR from a different datacenter: {service_id.datacenter}, we are {datacenter}")
    if service_id.namespace != NAMESPACE:
        raise InvalidCSR(
            f"SPIFFE ID in CSR from a different namespace: {service_id.namespace}, only {NAMESPACE} exists"
        )
