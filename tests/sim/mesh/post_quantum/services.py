"""Programs with and without ML-DSA. Some answer the handshakes of ``check``, as a server on OpenSSL does."""

from __future__ import annotations

import asyncio
import ssl
from enum import StrEnum

from caserver.client.probe import Handshake
from tests.sim.mesh.services import SPREAD, Service
from tests.sim.mesh.threads import block
from tests.sim.mesh.verifiers import Certificate, Certificates, by_search, from_pem

CHECKED = ("web", "db", "queue")
_ECDSA, _MLDSA = bytes.fromhex("0403"), bytes.fromhex("090409050906")  # signature schemes of TLS
_SETS = {f"2.16.840.1.101.3.4.3.{number}": f"mldsa-{bits}" for number, bits in ((17, 44), (18, 65), (19, 87))}
_HANDSHAKE, _REFUSAL_WAIT = 0.005, 1.0  # seconds


class Library(StrEnum):
    NEW = "new"
    OLD = "old"
    BOASTING = "boasting"  # it offers ML-DSA in the handshake, but its verifier lacks it


def key_type(certificate: Certificate) -> str:
    return _SETS.get(certificate.parsed.public_key_algorithm_oid.dotted_string, "")


def has_mldsa(chain: Certificates) -> bool:
    return any(key_type(each) or each.parsed.signature_algorithm_oid.dotted_string in _SETS for each in chain)


class Program(Service):
    """It loads any chain. The witness decides whether it should have met that chain."""

    def __init__(self, world, host, name: str) -> None:
        super().__init__(world, host, name)
        self.library = Library.NEW
        self.further: dict[str, object] = {}  # settings

    @property
    def settings(self) -> dict[str, object]:
        found = super().settings | self.further
        if self.name in CHECKED:
            found["check"] = f"{self.name}.test:443"
        if (
            self.way == "exec_roots"
        ):  # by default, the offset follows the hash of the files, with their random signatures
            found["exec_roots_offset"] = f"{SPREAD // 2}s"
        return found

    def is_shared(self, **_: bool) -> bool:
        return False

    def shake(self, _server_name: str, chain_pem: str = "", _key: object = None, *, waits: bool = False) -> Handshake:
        """Answer a handshake of TLS 1.3, which refuses a client only after its end (port ``Prober``)."""
        block(asyncio.sleep(_HANDSHAKE))
        if (loaded := self.loaded) is None:
            return Handshake(error=ConnectionRefusedError("connection refused"))
        schemes = _ECDSA + (b"" if self.library is Library.OLD else _MLDSA)
        names = b"".join(_sized(each.parsed.subject.public_bytes()) for each in loaded.roots)
        body = b"\0" + _sized(b"\0\x0d" + _sized(_sized(schemes)) + b"\0\x2f" + _sized(_sized(names)))
        error = None
        if waits and (alert := self._alert(from_pem(chain_pem), loaded.roots)):
            error = ssl.SSLError(alert)
            error.reason = alert
        elif waits:
            block(asyncio.sleep(_REFUSAL_WAIT))
        return Handshake("".join(map(ssl.DER_cert_to_PEM_cert, loaded.chain)), b"\x0d\0" + _sized(body), error)

    def _alert(self, chain: Certificates, roots: Certificates) -> str:
        if self.library is not Library.NEW and has_mldsa(chain):
            return "TLSV1_ALERT_UNKNOWN_CA"
        if not chain[0].is_valid(self.host.clock.wall):
            return "SSLV3_ALERT_CERTIFICATE_EXPIRED"
        return "TLSV1_ALERT_UNKNOWN_CA" if by_search(chain, roots, self.host.clock.wall) else ""


def _sized(data: bytes) -> bytes:
    return len(data).to_bytes(2) + data
