"""Invariants of every cluster after any fault. A witness records answers, and ``check_invariants`` judges the end.

* An acknowledged change is kept, and an index never decreases.
* There is exactly one active root, and all servers list the same roots.
* Serial numbers are unique.
* Every leaf verifies under every bundle that was served.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.x509 import Certificate

from tests.testkit.processes.cluster import Cluster, Node, wait_for

SAME = ("ID", "RootCert", "IntermediateCerts", "Active", "CreateIndex", "ModifyIndex")


@dataclass(slots=True)
class Witness:
    """Answers that clients received during a test. It is safe for threads."""

    leaves: list[dict[str, Any]] = field(default_factory=list)
    bundles: dict[tuple[str, ...], set[str]] = field(default_factory=dict)  # root IDs -> PEMs of every served bundle
    newest_index: dict[str, int] = field(default_factory=dict)  # node -> highest X-Consul-Index of its roots
    configuration_index: int = 0  # of the newest acknowledged configuration
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def saw_leaf(self, leaf: dict[str, Any]) -> dict[str, Any]:
        """Record a received leaf."""
        with self._lock:
            self.leaves.append(leaf)
        return leaf

    def index_known_to(self, node: Node) -> int:
        """Return the highest index of roots that ``node`` has returned."""
        with self._lock:
            return self.newest_index.get(node.name, 0)

    def saw_roots(self, node: Node, roots: dict[str, Any], index: int, *, known: int) -> dict[str, Any]:
        """Record a received bundle.

        ``known`` is the result of ``index_known_to`` before the request. Answers to simultaneous requests may have any order.
        """
        actives = [root["ID"] for root in roots["Roots"] if root["Active"]]
        assert actives == [roots["ActiveRootID"]], f"not exactly one active root: {actives}"
        with self._lock:
            pems = {root["RootCert"] for root in roots["Roots"]}
            self.bundles[tuple(root["ID"] for root in roots["Roots"])] = pems
            assert index >= known, f"the index of {node.name} decreased from {known} to {index}"
            self.newest_index[node.name] = max(index, self.newest_index.get(node.name, 0))
        return roots

    def saw_configuration(self, modify_index: int) -> None:
        """Record the index of an acknowledged or shown configuration."""
        with self._lock:
            assert modify_index >= self.configuration_index, "an acknowledged configuration was lost"
            self.configuration_index = modify_index

    def leaf(self, node: Node, service: str) -> dict[str, Any]:
        """Fetch a leaf through ``node`` and record it."""
        leaf: dict[str, Any] = node.get(f"/v1/agent/connect/ca/leaf/{service}").json()
        return self.saw_leaf(leaf)

    def roots(self, node: Node) -> dict[str, Any]:
        """Fetch the roots through ``node`` and record them."""
        known = self.index_known_to(node)
        reply = node.get("/v1/connect/ca/roots")
        return self.saw_roots(node, reply.json(), int(reply.headers["x-consul-index"]), known=known)


def check_invariants(cluster: Cluster, witness: Witness) -> None:
    """Check a cluster whose servers are all connected."""
    shown = _common_roots(cluster)
    for node in cluster.answering:
        witness.roots(node)
        witness.saw_configuration(node.get("/v1/connect/ca/configuration").json()["ModifyIndex"])
    _check_serials(witness.leaves)
    listed = {root["ID"] for root in shown["Roots"]}
    for ids, pems in witness.bundles.items():
        assert set(ids) <= listed, f"a served root is missing: {set(ids) - listed}"
        for leaf in witness.leaves:
            if _was_trusted(leaf, pems):
                assert verifies(leaf["CertPEM"], pems), f"{leaf['ServiceURI']} does not verify under {ids}"


def _common_roots(cluster: Cluster) -> dict[str, Any]:
    """Wait until all servers list the same roots, and return them."""

    def same() -> dict[str, Any] | None:
        answers = [node.get("/v1/connect/ca/roots?stale").json() for node in cluster.answering]
        essence = [[{key: root[key] for key in SAME} for root in roots["Roots"]] for roots in answers]
        return answers[0] if all(each == essence[0] for each in essence) else None

    return wait_for("the same roots on all servers", same)


def _check_serials(leaves: list[dict[str, Any]]) -> None:
    """Check that no two certificates have the same serial number. A cached leaf may appear many times."""
    by_serial: dict[str, str] = {}
    for leaf in leaves:
        first = by_serial.setdefault(leaf["SerialNumber"], leaf["CertPEM"])
        assert first == leaf["CertPEM"], f"serial {leaf['SerialNumber']} belongs to two certificates"


def _was_trusted(leaf: dict[str, Any], bundle: set[str]) -> bool:
    """Return whether ``bundle`` must accept the leaf: it contains the issuer of a certificate in the chain."""
    chain = x509.load_pem_x509_certificates(leaf["CertPEM"].encode())
    subjects = {root.subject for root in roots_of(bundle)}
    return any(certificate.issuer in subjects for certificate in chain)


def roots_of(bundle: set[str]) -> list[Certificate]:
    return [x509.load_pem_x509_certificate(pem.encode()) for pem in bundle]


def serial_of(leaf: Mapping[str, Any]) -> int:
    """Return the serial number in the certificate."""
    return x509.load_pem_x509_certificate(leaf["CertPEM"].encode()).serial_number


def verifies(chain_pem: str, bundle: set[str]) -> bool:
    """Return whether signatures lead from the first certificate through the others to a root of ``bundle``."""
    leaf, *rest = x509.load_pem_x509_certificates(chain_pem.encode())
    return _leads_to(leaf, rest, roots_of(bundle))


def _leads_to(certificate: Certificate, rest: list[Certificate], roots: list[Certificate]) -> bool:
    if any(_issued(root, certificate) for root in roots):
        return True
    issuers = [each for each in rest if _issued(each, certificate)]
    return any(_leads_to(each, [other for other in rest if other is not each], roots) for each in issuers)


def _issued(issuer: Certificate, certificate: Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except InvalidSignature, ValueError, TypeError:
        return False
    return True
