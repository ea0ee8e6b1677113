"""Reads the extensions of a certificate, also of one that an earlier release has stored."""

from __future__ import annotations

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from caserver.pki.der import SEQUENCE, element, elements, sequence

_EXTENSIONS = 0xA3  # their tag in a TBSCertificate
_EMPTY = element(SEQUENCE, b"")
_SUBJECT_NAMES, _ISSUER_NAMES, _POLICIES = (bytes([0x55, 0x1D, each]) for each in (17, 18, 32))  # OIDs


def extensions(certificate: x509.Certificate) -> x509.Extensions:
    """Return the extensions, without empty lists of names or policies; the errors of ``cryptography``.

    RFC 5280 forbids such lists, and ``cryptography`` refuses them. But earlier releases accepted a CA that has one.
    """
    try:
        return certificate.extensions
    except ValueError:
        (_, signed), *signature = sequence(certificate.public_bytes(Encoding.DER))
        fields = (_without_empty(*each) for each in elements(signed))
        parts = element(SEQUENCE, b"".join(fields)), *(element(*each) for each in signature)
        return x509.load_der_x509_certificate(element(SEQUENCE, b"".join(parts))).extensions


def _without_empty(tag: int, content: bytes) -> bytes:
    if tag != _EXTENSIONS:
        return element(tag, content)
    found = (element(*each) for each in sequence(content))
    return element(tag, element(SEQUENCE, b"".join(each for each in found if not _is_empty_list(each))))


def _is_empty_list(extension: bytes) -> bool:
    (_, oid), *critical, (_, value) = sequence(extension)
    was_accepted = oid == _SUBJECT_NAMES or (oid in {_ISSUER_NAMES, _POLICIES} and not critical)
    return was_accepted and value == _EMPTY
