"""Reduce the chain of a leaf to one path.

Some verifiers, such as java-spiffe, do not search for a path. They need each certificate to be signed by the next one, and the
last one by a root of their trust bundle.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable, Sequence
from itertools import pairwise

from cryptography import x509

from caserver.pki.chain import leads_to, same_authority

_Path = tuple[x509.Certificate, ...]


class Offered:
    """Certificates that servers offer. One of them stands for all with its subject, key and issuer.

    A return to a root replaces its cross-signed certificate, but its leaves still carry the earlier one.
    """

    def __init__(self, certificates: Iterable[x509.Certificate]) -> None:
        self._certificates = tuple(certificates)

    def __contains__(self, wanted: object) -> bool:
        """Whether this certificate or its like is offered."""
        return isinstance(wanted, x509.Certificate) and any(
            each.issuer == wanted.issuer and same_authority(each, wanted) for each in self._certificates
        )


def one_path(
    chain: Sequence[x509.Certificate], roots: Sequence[x509.Certificate], offered: Container[x509.Certificate]
) -> tuple[x509.Certificate, ...]:
    """Return the part of ``chain`` that is one path from its first certificate to a root; empty if there is none.

    The way to the nearest root always stays. Certificates beyond it stay only if they are ``offered``. Where the chain
    branches, the branch for the oldest trust bundle stays. Times are not checked.
    """
    nearest = next(iter(_paths(tuple(chain[:1]), chain[1:], roots)), ()) if chain else ()
    if not nearest:
        return ()
    usable = tuple(each for each in chain if each in nearest or each in offered)
    if is_one_path(usable, roots):
        return usable
    return min(_paths(nearest, usable, roots), key=lambda path: _age(path, roots))


def is_one_path(chain: Sequence[x509.Certificate], roots: Sequence[x509.Certificate]) -> bool:
    """Return whether each certificate is signed by the next one, and the last one by a root."""
    return all(leads_to(*pair) for pair in pairwise(chain)) and any(leads_to(chain[-1], root) for root in roots)


def _paths(start: _Path, pool: Sequence[x509.Certificate], roots: Sequence[x509.Certificate]) -> list[_Path]:
    """Return the shortest continuation of ``start`` to each certificate that a root has signed, short ones first."""
    paths, seen = [start], set(start)
    for path in paths:
        for each in pool:
            if each not in seen and leads_to(path[-1], each):
                seen.add(each)
                paths.append((*path, each))
    return [path for path in paths if any(leads_to(path[-1], root) for root in roots)]


def _age(path: _Path, roots: Sequence[x509.Certificate]) -> tuple[float, int, int]:
    """Sort paths by their earliest rotation, which dates its cross-signed certificate. A root may be far older than its use."""
    rotations = (each.not_valid_before_utc.timestamp() for each in path if any(same_authority(each, r) for r in roots))
    position = next(number for number, root in enumerate(roots) if leads_to(path[-1], root))
    return min(rotations, default=math.inf), -len(path), position
