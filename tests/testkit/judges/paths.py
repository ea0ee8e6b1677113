"""A verifier of its own for tests: it searches a path from a leaf to a root."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime
from functools import lru_cache

from caserver.pki.certificates import is_issued_by, load_certificate


def verify_chain(leaf: str, intermediates: Iterable[str], roots: Iterable[str], at: datetime) -> str | None:
    """Return None if certificates that are valid at time ``at`` lead from the leaf to a root, otherwise the reason."""
    pool, anchors = [pem for pem in intermediates if _is_valid(pem, at)], [pem for pem in roots if _is_valid(pem, at)]
    found = [leaf] if _is_valid(leaf, at) else []
    for pem in found:  # grows
        if any(_is_signed_by(pem, anchor) for anchor in anchors):
            return None
        found += [each for each in pool if each not in found and _is_signed_by(pem, each)]
    return f"no valid path leads from the leaf to a root; reached {len(found)} certificates at {at}"


def _is_valid(pem: str, at: datetime) -> bool:
    certificate = load_certificate(pem)
    return certificate.not_valid_before_utc <= at <= certificate.not_valid_after_utc


@lru_cache(maxsize=4096)
def _is_signed_by(pem: str, issuer: str) -> bool:
    return is_issued_by(load_certificate(pem), load_certificate(issuer))


def verify_whole_chain(chain: Sequence[str], roots: Sequence[str], at: datetime) -> str | None:
    """Return why a verifier that takes the chain (leaf first) as one path rejects it, as java-spiffe does."""
    for number, each in enumerate(chain, 1):
        if not _is_valid(each, at):
            return f"certificate {number} of {len(chain)} is not valid at {at}"
        if not any(_is_signed_by(each, issuer) for issuer in chain[number : number + 1] or roots):
            return f"certificate {number} of {len(chain)} is not signed by the next one, or as the last one by a root"
    return None
