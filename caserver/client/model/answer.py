"""A server's answer with the roots, as a value."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from email.utils import parsedate_to_datetime

import msgspec
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Struct, field
from msgspec.structs import replace

from caserver.client.client import Answer, ClientError
from caserver.errors import InvalidConfig
from caserver.pki import bundle_list, diagnosis, effect_report
from caserver.pki.certificates import load_certificate, uses_mldsa
from caserver.pki.post_quantum import trial
from caserver.pki.spiffe import is_chosen

DEV = "dev"  # the origin of every server that runs with -dev


def fingerprint(der: bytes) -> str:
    """Return the name under which a client remembers a root."""
    return hashlib.sha256(der).hexdigest()


def are_namesakes(trust_domain: str, origin: str, other: str) -> bool:
    """Return whether two origins only chose the same trust domain. A common root proves nothing: it may be a company's."""
    return origin != other and {origin, other}.isdisjoint(("", DEV)) and is_chosen(trust_domain)


class Root(diagnosis.Root, frozen=True):
    """A root with the index of its last change."""

    modify_index: int = field(name="ModifyIndex", default=0)

    @property
    def der(self) -> bytes:
        """The certificate."""
        return load_certificate(self.pem).public_bytes(Encoding.DER)

    @property
    def name(self) -> str:
        """The fingerprint."""
        return fingerprint(self.der)

    @property
    def not_before(self) -> float:
        """Epoch seconds; for a generated root, five minutes before its creation."""
        return load_certificate(self.pem).not_valid_before_utc.timestamp()


class Signing(Struct, frozen=True):
    """Issuer and names of new leaves."""

    key_id: str
    naming: str  # changes with the names that all services get; empty if they get none


class RootsAnswer(Struct, frozen=True, rename="pascal"):
    """The roots that one server shows, with the facts in its headers. One root is active."""

    trust_domain: str
    roots: tuple[Root, ...]
    index: int = 0
    origin: str = ""  # differs between two CAs with one trust domain; servers of 41916ca do not name it
    withdrawn: tuple[str, ...] | None = None  # beginnings of fingerprints; None: the cluster does not remember them
    restored: int | None = None  # index of the latest restore, or 0; None where ``withdrawn`` is
    time: float = 0.0  # of the server, in epoch seconds
    datacenter: str = ""
    window: float = 0.0  # seconds over which new leaves are spread after a rotation
    naming: str = ""  # as in ``Signing``
    returns: Mapping[str, int] = {}  # name as in ``withdrawn`` -> how often the root has returned from a withdrawal
    grants: str = ""  # changes with the grant of any service or host; empty if the CA has never had one
    bundles: str = ""  # changes with the partners and the keys of JWT-SVIDs; empty if the CA has never had any
    reports: str = ""  # changes if the server may have lost reports; empty if it takes none
    trial: str = ""  # ID of the open trial of ML-DSA chains

    @property
    def active(self) -> Root:
        """The root of new leaves."""
        return next(each for each in self.roots if each.active)

    @property
    def signing(self) -> Signing:
        """Issuer and names of new leaves."""
        return Signing(self.active.signing_key_id, self.naming)

    @property
    def has_mldsa(self) -> bool:
        """Whether new leaves have an ML-DSA signature. Only then can their keys be ML-DSA keys."""
        return uses_mldsa(self.active.pem)

    @property
    def intermediates(self) -> tuple[str, ...]:
        """The certificates that follow leaves of any root, in PEM."""
        return tuple(pem for each in self.roots for pem in each.intermediates or ())

    def is_of(self, domain: str, origin: str, trusted: frozenset[str], is_dropped: Callable[[Root], bool]) -> bool:
        """Return whether the answer is of a known CA, at any time of its life. ``trusted`` are fingerprints."""
        if self.trust_domain != domain or are_namesakes(domain, origin, self.origin):
            return False
        if not trusted or not trusted.isdisjoint(each.name for each in self.roots):
            return True
        if origin and self.origin:
            return origin == self.origin
        if any(map(is_dropped, self.roots)):
            return True
        # A CA that removes our roots, or is restored, changes the index of every other root. A new CA has changed none.
        return not all(0 < each.create_index == each.modify_index for each in self.roots)

    def is_restored_since(self, index: int, restored: int | None) -> bool:
        """Return whether the CA was restored after an answer with these values."""
        return self.index < index or (None not in (restored, self.restored) and self.restored != restored)

    def latest_lacking(self, withdrawals: Mapping[str, float]) -> float:
        """Return the time of the latest of these withdrawals that the answer lacks; 0 if there is none."""
        return max((at for name, at in withdrawals.items() if name not in (self.withdrawn or ())), default=0.0)


def read_roots(answer: Answer) -> RootsAnswer:
    """Read the answer of ``/v1/connect/ca/roots``; ClientError if it is malformed or has no active root."""
    headers = answer.headers
    withdrawn, restored = headers["X-Caserver-Withdrawn"], headers["X-Caserver-Restored"]
    returned = _items(headers.get("X-Caserver-Returned", ""))
    try:
        decoded = msgspec.json.decode(answer.body, type=RootsAnswer)
        if not any(each.active for each in decoded.roots):
            raise ClientError("the server has no active root")
        for pem in (*(each.pem for each in decoded.roots), *decoded.intermediates):
            load_certificate(pem)
        return replace(
            decoded,
            index=int(headers["X-Consul-Index"]),
            origin=headers.get("X-Caserver-Origin", ""),
            withdrawn=None if withdrawn is None else _items(withdrawn),
            restored=None if restored is None else int(restored),
            time=parsedate_to_datetime(headers["Date"]).timestamp(),
            datacenter=headers["X-Caserver-Datacenter"],
            window=float(headers["X-Caserver-Reissue-Window"]),
            naming=(headers["X-Caserver-Leaf-Domains"] + " " + headers.get("X-Caserver-Leaf-Subject", "")).strip(),
            grants=headers.get("X-Caserver-Grants", ""),
            bundles=headers.get(bundle_list.HEADER, ""),
            reports=headers.get(effect_report.HEADER, ""),
            trial=headers.get(trial.HEADER, ""),
            returns={name: int(count) for name, count in (each.split("=") for each in returned)},
        )
    except (ValueError, TypeError, AttributeError, InvalidConfig) as exc:  # a missing header is None
        raise ClientError("the server answered something else than roots; is it a caserver?") from exc


def _items(header: str) -> tuple[str, ...]:
    return tuple(filter(None, header.split(",")))


Shown, read_shown = RootsAnswer, read_roots  # their names in release 0.3.0
