"""Chooses the cross-signed certificates that a new leaf carries. The leader and the check of the chains share this rule."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from caserver.pki.certificates import load_certificate
from caserver.pki.chain import CROSS_SIGNED_BYTES_MAX, leads_to, same_authority
from caserver.pki.sizes import der_bytes


def in_one_path(start: str, links: Sequence[str], listed: Sequence[str], *, came_from: str = "") -> tuple[str, ...]:
    """Return the links that form one path from a CA through as many ``listed`` roots (oldest first) as it can.

    After a return to a former root, the links may branch. Like OpenSSL, this takes the first one that fits. They also run
    in a circle. It is followed to a further root, or to an older one: more trust bundles have that end of the chain.
    ``came_from`` is the root whose link has led to ``start``.
    """
    path, length, unused, missing = list[str](), 0, list(dict.fromkeys(links)), set(listed) - {start, came_from}
    end = listed.index(start) if start in listed else 0
    step = next((pem for pem in unused if certifies(pem, start)), None)
    while step is not None:
        unused.remove(step)
        circle = next((at for at in range(length, len(path)) if certifies(path[at], step)), len(path))
        path[circle:] = [step]
        issuers = [pem for pem in listed if signed_by(step, pem)]
        fits = sum(map(der_bytes, path)) <= CROSS_SIGNED_BYTES_MAX
        if fits and issuers and (missing.intersection(issuers) or listed.index(issuers[0]) < end):
            length, end, missing = len(path), listed.index(issuers[0]), missing.difference(issuers)
        step = next((pem for pem in unused if signed_by(path[-1], pem)), None)
    return tuple(path[:length])


@lru_cache(maxsize=4096)
def certifies(pem: str, root_pem: str) -> bool:
    """Return whether a certificate has the subject and the key of a CA."""
    return same_authority(load_certificate(pem), load_certificate(root_pem))


@lru_cache(maxsize=4096)
def signed_by(pem: str, issuer_pem: str) -> bool:
    """Return whether the second certificate is an issuer of the first one."""
    return leads_to(load_certificate(pem), load_certificate(issuer_pem))
