"""Prove a rotation before it is committed: TLS handshakes in memory between leaves and the trust bundles that they will meet.

In each handshake, both sides present the same leaf and trust the same bundle. One handshake therefore tests the leaf as a
server and as a client. OpenSSL verifies the chain, but only at the present time. So the certificates that are not valid at the
given time are removed first. A chain that OpenSSL accepts must also pass the stricter rules of ``paths``.
What only Java rejects is a warning.

An OpenSSL without ML-DSA cannot load a chain with it. Then only the rules of ``paths`` apply, so that a revocation
works on every server.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

from cryptography import x509
from msgspec import Struct

from caserver.common.text import pem
from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig
from caserver.pki.certificates import extension, load_certificate, read_all, uses_mldsa
from caserver.pki.chain import time_fault, unexpired
from caserver.pki.handshakes import handshake_failure
from caserver.pki.java_paths import java_fault, order_fault
from caserver.pki.paths import leaf_refusal
from caserver.pki.post_quantum.library import has_mldsa


class Credentials(Struct, frozen=True):
    """A leaf with its chain and key, as a proxy uses it."""

    chain_pem: str  # the leaf, then its intermediates
    key_pem: Secret


class Cell(Struct, frozen=True):
    """One handshake of the proof: ``endpoint`` meets a peer that trusts the root certificates ``bundle`` (PEM)."""

    name: str  # "new leaf, old bundle"
    endpoint: Credentials
    bundle: tuple[str, ...]
    openssl_only: bool = False


def prove(cells: Iterable[Cell], at: datetime) -> list[str]:
    """Return ``name: reason`` for each cell that fails at time ``at``.

    A cell takes 2 to 40 ms of CPU time, most with a long chain and OpenSSL 3.0: call this in a worker thread.
    """
    return [f"{cell.name}: {reason}" for cell in cells if (reason := _failure(cell, at)) is not None]


def java_refusal(chain_pem: str, bundle: Iterable[str], at: datetime) -> str | None:
    """Return why Java rejects a whole chain that passes the proof."""
    chain, roots = read_all(chain_pem), [*map(load_certificate, bundle)]
    names = extension(chain[0], x509.SubjectAlternativeName) or ()
    return order_fault(chain, roots, at) or java_fault(chain[1:], roots, names, chain[0])


def _failure(cell: Cell, at: datetime) -> str | None:
    try:
        certificates = pem.certificates(cell.endpoint.chain_pem)
    except ValueError:
        return "the endpoint presents no certificate"
    try:
        leaf = load_certificate(certificates[0])
        hops, bundle = unexpired(certificates[1:], at), unexpired(cell.bundle, at)
    except InvalidConfig as exc:
        return f"a certificate of the chain is not readable: {exc.detail}"
    chain = (certificates[0], *hops)
    can_shake = not any(map(uses_mldsa, chain)) or has_mldsa()
    fault = (
        time_fault(leaf, at) or (can_shake and handshake_failure("".join(chain), cell.endpoint.key_pem, bundle)) or None
    )
    if fault or (cell.openssl_only and can_shake):
        return fault
    return leaf_refusal(leaf, [*map(load_certificate, hops)], [*map(load_certificate, bundle)])
