"""The CAs of the HTTPS certificates of a cluster, in a form that a client can check without TLS.

Each CA signs the whole list together with a nonce of the client. So a client that knows one of them can learn the others, and
nobody can bring a replaced CA back with an old answer. The signatures can also cover a document.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Sequence
from contextlib import suppress

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from msgspec import Struct

from caserver.pki.certificates import read_first

SUBJECT = "caserver HTTPS CA"  # beginning of the common name of each CA
_ECDSA = ec.ECDSA(SHA256())


class CAList(Struct, frozen=True, rename="pascal"):
    """CA certificates in PEM, the issuing one first, and the signature of each."""

    certificates: tuple[str, ...]
    signatures: tuple[bytes, ...]

    def is_signed_by(self, fingerprints: Collection[str], nonce: str, document: bytes = b"") -> bool:
        """Whether a CA with one of these fingerprints has signed the list; ValueError if the list is malformed."""
        for pem, signature in zip(self.certificates, self.signatures, strict=True):
            key = read_first(pem).public_key() if fingerprint(pem) in fingerprints else None
            if isinstance(key, ec.EllipticCurvePublicKey):
                with suppress(InvalidSignature):
                    key.verify(signature, _message(self.certificates, nonce, document), _ECDSA)
                    return True
        return False


def signed_list(
    certificates: tuple[str, ...], keys: Sequence[ec.EllipticCurvePrivateKey], nonce: str, document: bytes = b""
) -> CAList:
    """Sign the list with the key of each certificate."""
    return CAList(certificates, tuple(each.sign(_message(certificates, nonce, document), _ECDSA) for each in keys))


def fingerprint(pem: str) -> str:
    """Return the SHA-256 of a certificate in hex; ValueError if it is unreadable."""
    return read_first(pem).fingerprint(SHA256()).hex()


def is_of_a_cluster(pem: str) -> bool:
    """Whether a certificate has the name of such a CA."""
    try:
        return read_first(pem).subject.rfc4514_string().startswith(f"CN={SUBJECT} ")
    except ValueError:
        return False


def _message(certificates: Sequence[str], nonce: str, document: bytes) -> bytes:
    # It begins with "[", so it is never the DER of a certificate, whatever nonce a client chooses. The document is in the
    # first item for the same reason: anybody can have a list signed for any nonce.
    subject = f"{SUBJECT} {hashlib.sha256(document).hexdigest()}" if document else SUBJECT
    return json.dumps([subject, nonce, *certificates]).encode()
