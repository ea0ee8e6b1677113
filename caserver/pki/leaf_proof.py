"""The proof that a host has the keys of valid leaves. It grants nothing: it only lets the servers name a host that they lack.

Each key signs one proof of the host (``host_proof``). That binds the leaf to the key of the host, and limits a replay to a minute.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding

from caserver.common.key_types import MLDSAPublicKey, PrivateKey
from caserver.errors import CaserverError
from caserver.pki.certificates import extension, is_issued_by, unreadable_part
from caserver.pki.chain import time_fault
from caserver.pki.paths import leaf_refusal
from caserver.pki.spiffe import parse_service_uri
from caserver.pki.x509_svid import svid_id

LEAVES_MAX = 16  # in one request
CHAIN_MAX = 12  # further certificates in it
SHOW, LEAVES = "show", "leaves"  # name and value by which a refused login asks for this proof
# A TLS 1.2 server signs 32 bytes that its client chooses. This text is longer, so no handshake yields a proof.
_PURPOSE = b"caserver: this leaf belongs to the host with the following proof\0"
_PSS = padding.PSS(padding.MGF1(hashes.SHA256()), padding.PSS.DIGEST_LENGTH)


class ProvenLeaf(NamedTuple):
    """A valid leaf whose key has signed the proof of a host."""

    service: str
    certificate: x509.Certificate


def sign_for_host(key: PrivateKey, host_proof: str) -> bytes:
    """Return the signature by which the key of a leaf confirms the proof of a host."""
    message = _message(host_proof)
    if isinstance(key, ec.EllipticCurvePrivateKey):
        return key.sign(message, ec.ECDSA(hashes.SHA256()))
    if isinstance(key, rsa.RSAPrivateKey):
        return key.sign(message, _PSS, hashes.SHA256())
    return key.sign(message)


def proven_leaves(
    host_proof: str,
    signed: Sequence[tuple[bytes, bytes]],
    chain: Sequence[bytes],
    *,
    roots: Sequence[x509.Certificate],
    trust_domain: str,
    at: datetime,
) -> list[ProvenLeaf]:
    """Return the leaves that are valid under these roots, and whose keys have signed. Certificates are in DER.

    ``signed`` has each leaf with its signature. Certificates are public, so without that signature any peer could pose as a host.
    The search begins at the roots: it never computes with a key that the caller has made up.
    """
    if len(signed) > LEAVES_MAX or len(chain) > CHAIN_MAX:
        return []
    roots = [root for root in roots if time_fault(root, at) is None]
    issuers = _below(roots, [each for der in chain if (each := _valid(der, at)) and _is_ca(each)])
    found = []
    for der, signature in signed:
        leaf = _valid(der, at)
        if leaf is None or not any(is_issued_by(leaf, issuer) for issuer in (*roots, *issuers)):
            continue
        service = _service(leaf, trust_domain)
        if service and _has_signed(leaf, signature, host_proof) and leaf_refusal(leaf, issuers, roots) is None:
            found.append(ProvenLeaf(service, leaf))
    return found


def _message(host_proof: str) -> bytes:
    return _PURPOSE + hashlib.sha256(host_proof.encode()).digest()


def _valid(der: bytes, at: datetime) -> x509.Certificate | None:
    try:
        certificate = x509.load_der_x509_certificate(der)
        is_valid = certificate.not_valid_before_utc <= at <= certificate.not_valid_after_utc
        return certificate if is_valid and unreadable_part(certificate) is None else None
    except ValueError, x509.InvalidVersion:
        return None


def _is_ca(certificate: x509.Certificate) -> bool:
    constraints = extension(certificate, x509.BasicConstraints)
    return constraints is not None and constraints.ca


def _below(roots: Iterable[x509.Certificate], given: Iterable[x509.Certificate]) -> list[x509.Certificate]:
    """Return the given certificates that lead to a root."""
    found, unasked, left = list[x509.Certificate](), [*roots], [*dict.fromkeys(given)]
    while unasked:
        issuer = unasked.pop()
        issued = [each for each in left if is_issued_by(each, issuer)]
        left = [each for each in left if each not in issued]
        found += issued
        unasked += issued
    return found


def _service(leaf: x509.Certificate, trust_domain: str) -> str:
    """Return the service of a leaf of this trust domain, or nothing. Two clusters can have the same root."""
    try:
        identity = parse_service_uri(svid_id(leaf.public_bytes(Encoding.DER)))
    except ValueError, CaserverError:
        return ""
    return identity.service if identity.trust_domain == trust_domain else ""


def _has_signed(leaf: x509.Certificate, signature: bytes, host_proof: str) -> bool:
    message = _message(host_proof)
    try:
        key = leaf.public_key()
        if isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(signature, message, ec.ECDSA(hashes.SHA256()))
        elif isinstance(key, rsa.RSAPublicKey):
            key.verify(signature, message, _PSS, hashes.SHA256())
        elif isinstance(key, MLDSAPublicKey):
            key.verify(signature, message)
        else:
            return False
    except ValueError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True
