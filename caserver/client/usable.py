"""Keep a working leaf while the ssl module of this process cannot use the newest one.

An operator may let a mesh go to ML-DSA although a program has refused the trial. The former leaf of that program still
works with peers that have not moved, and the operator may take the change back before it expires.
"""

from __future__ import annotations

import logging

from cryptography import x509
from msgspec.structs import replace

from caserver.client.leaf import Identities, Leaf
from caserver.client.runtime import SYSTEM
from caserver.common.text.times import format_time
from caserver.pki.certificates import has_mldsa_signature

_log = logging.getLogger("caserver.client")


def library_problem(leaf: Leaf) -> str:
    """Return why the ssl module of this process cannot present a leaf; empty if it can.

    The signatures decide, because only an ML-DSA key signs a leaf with an ML-DSA key.
    """
    if not any(has_mldsa_signature(x509.load_der_x509_certificate(each)) for each in leaf.chain):
        return ""
    from caserver.pki.post_quantum.library import has_mldsa, own_library  # noqa: PLC0415 - most meshes have no ML-DSA

    if has_mldsa():
        return ""
    return (
        f"the chain of {leaf.service} uses ML-DSA, which {own_library().version} in this Python lacks; "
        "run the program on a Python with OpenSSL 3.5 or later, whose openssl.cnf allows ML-DSA"
    )


class Usable:
    """Follows the identities of one service. Threads can share it."""

    def __init__(self, service: str) -> None:
        self._service, self._lock = service, SYSTEM.lock()
        self._identities = Identities(version=-1)
        self.problem = ""  # why the newest leaf is not in use

    def of(self, newest: Identities) -> Identities:
        """Return the newest roots with the last leaf that works. Former roots are never kept: one may be withdrawn."""
        if newest.version > self._identities.version:
            with self._lock:
                if newest.version > self._identities.version:
                    self._identities = self._chosen(newest)
        return self._identities

    def _chosen(self, newest: Identities) -> Identities:
        leaf, before = newest.leaves.get(self._service), self.problem
        problem = library_problem(leaf) if leaf else ""
        if not problem:
            self.problem = ""
            return newest
        kept = self._identities.leaves.get(self._service)
        self.problem = f"{problem}. The former leaf is valid until {format_time(kept.not_after)}" if kept else problem
        if self.problem != before:
            _log.warning("cannot use the new leaf: %s", self.problem)
        others = {name: each for name, each in newest.leaves.items() if name != self._service}
        return replace(newest, leaves=others | ({self._service: kept} if kept else {}))
