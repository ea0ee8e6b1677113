"""Two verifiers of chains that share no code with caserver. Each returns why it rejects a chain, or an empty text."""

from __future__ import annotations

import base64
import re
from functools import lru_cache
from itertools import pairwise

from cryptography import x509
from cryptography.exceptions import InvalidSignature

_PEM = re.compile(r"-----BEGIN CERTIFICATE-----(.*?)-----END", re.DOTALL)


class Certificate(bytes):
    """DER with the facts that verifiers need."""

    def __init__(self, der: bytes) -> None:
        self.parsed = parsed = x509.load_der_x509_certificate(der)
        self.begins, self.ends = parsed.not_valid_before_utc.timestamp(), parsed.not_valid_after_utc.timestamp()
        extensions = {type(each.value): each.value for each in parsed.extensions}
        constraints, usage = extensions.get(x509.BasicConstraints), extensions.get(x509.KeyUsage)
        self.may_sign = bool(constraints and constraints.ca and usage and usage.key_cert_sign)
        own, issuer = extensions.get(x509.SubjectKeyIdentifier), extensions.get(x509.AuthorityKeyIdentifier)
        self.key_id, self.issuer_id = own.digest if own else b"", issuer.key_identifier if issuer else b""
        names = extensions.get(x509.SubjectAlternativeName) or ()
        uris = (each.value for each in names if isinstance(each, x509.UniformResourceIdentifier))
        self.service = "".join(uris).partition("/svc/")[2]
        self.names = {str(each.value) for each in names if not isinstance(each, x509.UniformResourceIdentifier)}
        self.names |= {each.rfc4514_string() for each in parsed.subject}

    def is_valid(self, now: float) -> bool:
        return self.begins <= now <= self.ends

    def __repr__(self) -> str:
        own = self.key_id.hex()[:4]
        return own if self.issuer_id in (b"", self.key_id) else f"{self.service or own} by {self.issuer_id.hex()[:4]}"

    __str__ = __repr__


Certificates = tuple[Certificate, ...]
certificate = lru_cache(4096)(Certificate)


@lru_cache(1024)
def from_pem(text: str) -> Certificates:
    return tuple(certificate(base64.b64decode(each)) for each in _PEM.findall(text))


@lru_cache(16384)
def _has_signed(issuer: Certificate, subject: Certificate) -> bool:
    try:
        subject.parsed.verify_directly_issued_by(issuer.parsed)
    except ValueError, TypeError, InvalidSignature:
        return False
    return issuer.may_sign


def by_search(chain: Certificates, roots: Certificates, now: float) -> str:
    """Search for any valid path, like Go."""
    if not chain[0].is_valid(now):
        return _dates(chain[0], now)
    reached = [chain[0]]
    for last in reached:
        if any(root.is_valid(now) and _has_signed(root, last) for root in roots):
            return ""
        reached += [each for each in chain if each not in reached and each.is_valid(now) and _has_signed(each, last)]
    return f"{chain} has no valid path to {roots}"


def as_one_path(chain: Certificates, roots: Certificates, now: float) -> str:
    """Validate the whole chain as one path, like Java's CertPathValidator."""
    for each in chain:
        if not each.is_valid(now):
            return f"{chain} is not one valid path: {_dates(each, now)}"
    if not all(_has_signed(issuer, subject) for subject, issuer in pairwise(chain)):
        return f"{chain} is not one valid path: it branches"
    if not any(_has_signed(root, chain[-1]) for root in roots):
        return f"{chain} is not one valid path: it ends at none of {roots}"
    return ""


def by_both(chain: Certificates, roots: Certificates, now: float) -> str:
    return by_search(chain, roots, now) or as_one_path(chain, roots, now)


def _dates(each: Certificate, now: float) -> str:
    return (
        f"{each} expired {now - each.ends:.0f} s ago"
        if now > each.ends
        else f"{each} begins in {each.begins - now:.0f} s"
    )
