"""The rules for the certificate of a peer that TLS libraries do not check (X509-SVID 5.2)."""

from __future__ import annotations

from cryptography import x509

from caserver.pki.certificates import extension, uri_sans
from caserver.pki.spiffe import domain_of


class NotALeaf(ValueError):
    """A peer presents the certificate of a CA as its own."""


def svid_id(der: bytes | None) -> str:
    """Return the SPIFFE ID in the certificate of a peer; ValueError says why it is no leaf of a workload."""
    try:
        leaf = x509.load_der_x509_certificate(der or b"")
        uris = uri_sans(leaf)
        constraints, usage = extension(leaf, x509.BasicConstraints), extension(leaf, x509.KeyUsage)
    except ValueError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        raise ValueError("the certificate of the peer has no SPIFFE ID") from None
    if len(uris) != 1 or domain_of(uris[0]) is None:
        raise ValueError("the certificate of the peer has no SPIFFE ID")
    if (constraints and constraints.ca) or (usage and (usage.key_cert_sign or usage.crl_sign)):
        raise NotALeaf(f"the certificate of the peer {uris[0]} is that of a CA, not a leaf")
    return uris[0]
