"""Rules for the roots that a client takes from a server, once it has had a leaf.

It stays with its CA, and does not go back to a root that this CA has removed. That guards against mistakes, such as an empty
cluster at the usual address. Only HTTPS guards against a server that lies.
"""

from __future__ import annotations

import hashlib

from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Struct, field

from caserver.client.client import ClientError
from caserver.pki import diagnosis
from caserver.pki.certificates import load_certificate

DEV = "dev"  # the origin of every server that runs with -dev
REMOVED_MAX = 256  # roots that a client remembers, as many as a cluster does; the latest ones


class Root(diagnosis.Root, frozen=True):
    """A root with the index of its last change."""

    modify_index: int = field(name="ModifyIndex", default=0)

    @property
    def der(self) -> bytes:
        """The certificate."""
        return load_certificate(self.pem).public_bytes(Encoding.DER)


class Shown(Struct, frozen=True, rename="pascal"):
    """The roots that one server shows."""

    trust_domain: str
    roots: tuple[Root, ...]
    index: int = 0
    origin: str = ""  # differs between two CAs with one trust domain; servers of 41916ca do not name it
    withdrawn: tuple[str, ...] | None = None  # beginnings of fingerprints; None: the cluster does not remember them
    restored: int | None = None  # index of the latest restore, or 0; None where ``withdrawn`` is
    time: float = 0.0  # of the server, in epoch seconds


class Handover(Struct, frozen=True):
    """The deadlines of ``handover.py``, in epoch seconds."""

    move_at: float  # replace no leaf before
    drop_at: float  # trust the lost roots until
    window: float = 0.0  # seconds after ``move_at`` over which new leaves are spread
    is_final: bool = False  # otherwise the lost roots stay as long as a leaf needs them


class Trust(Struct, frozen=True):
    """A client's memory of its CA. It can only refuse roots, never add one."""

    trust_domain: str
    roots: frozenset[str] = frozenset()  # fingerprints; empty if they are unknown
    index: int = 0  # at which these roots were first seen
    origin: str = ""
    removed: dict[str, int] = {}  # fingerprint -> index at which the root was gone for an unknown reason
    withdrawn: tuple[str, ...] = ()  # as in ``Shown``; they never return
    named: dict[str, float] = {}  # withdrawn root -> time at which a server first named it
    restored: int | None = None  # as in ``Shown``
    handover: Handover | None = None

    def is_restored(self, shown: Shown) -> bool:
        """Whether the CA was restored since the last answer."""
        return shown.index < self.index or (
            None not in (self.restored, shown.restored) and shown.restored != self.restored
        )

    def forgotten_at(self, shown: Shown) -> float:
        """Return the time of the latest withdrawal that a new restore lacks; 0 if there is none."""
        missing = self.named.keys() - (shown.withdrawn or ()) if self.is_restored(shown) else ()
        return max((self.named[name] for name in missing), default=0.0)

    def has_dropped(self, der: bytes) -> bool:
        """Whether the CA has withdrawn a root, or may have."""
        return fingerprint(der) in self.removed or fingerprint(der).startswith(self.withdrawn)

    def is_same_ca(self, shown: Shown) -> bool:
        """Whether the roots are of this CA, at any time of its life."""
        if shown.trust_domain != self.trust_domain:
            return False
        if not self.roots or any(fingerprint(each.der) in self.roots for each in shown.roots):
            return True
        if self.origin and shown.origin:
            return self.origin == shown.origin
        if any(self.has_dropped(each.der) for each in shown.roots):
            return True
        # A CA that removes our roots, or is restored, changes the index of every other root. A new CA has changed none.
        return not all(0 < each.create_index == each.modify_index for each in shown.roots)


def fingerprint(der: bytes) -> str:
    """Return the name of a root in ``Trust``."""
    return hashlib.sha256(der).hexdigest()


def followed(trust: Trust | None, shown: Shown, wanted: str = "") -> Trust:
    """Return the trust after an answer; ClientError if the answer must not be used. ``wanted`` is the user's trust domain."""
    if wanted and shown.trust_domain != wanted:
        raise ClientError(f'the server has the trust domain {shown.trust_domain}, but trust_domain is "{wanted}"')
    if trust is not None and trust.is_same_ca(shown):
        return _continued(trust, shown)
    if trust is None or trust.origin == shown.origin == DEV or (wanted and wanted != trust.trust_domain):
        return _continued(Trust(shown.trust_domain, origin=shown.origin), shown)
    if shown.trust_domain == trust.trust_domain:
        raise ClientError(
            f"the server has another CA for the trust domain {trust.trust_domain}; restore a backup there"
        )
    raise ClientError(
        f"the server has the trust domain {shown.trust_domain} instead of {trust.trust_domain}; "
        f'restore a backup there, or accept it with trust_domain = "{shown.trust_domain}"'
    )


def _continued(trust: Trust, shown: Shown) -> Trust:
    """Return the trust in other roots of the same CA. A removed root returns only if the CA has activated it since."""
    removed, named = dict(trust.removed), dict(trust.named)
    named |= {name: shown.time for name in shown.withdrawn or () if name not in named}
    withdrawn = tuple(dict.fromkeys((*trust.withdrawn, *named, *_suspects(trust, shown))))
    listed = {fingerprint(each.der): each for each in shown.roots}
    for name, each in listed.items():
        if each.active and (name.startswith(withdrawn) or each.modify_index <= removed.pop(name, -1)):
            raise ClientError(
                f"the server signs with {each}, which the CA has removed since; "
                "after a restore, distrust and withdraw that root again"
            )
    roots = frozenset(name for name in listed if name not in removed and not name.startswith(withdrawn))
    if shown.withdrawn is None and shown.index > trust.index:  # an older state lacks roots that nobody has removed
        removed |= dict.fromkeys(trust.roots - roots, shown.index)
    index = min(trust.index, shown.index) if roots == trust.roots else shown.index
    origin = trust.origin if shown.origin in ("", DEV) else shown.origin  # a backup may be tried out with -dev
    removed, named = dict([*removed.items()][-REMOVED_MAX:]), dict([*named.items()][-REMOVED_MAX:])
    return Trust(trust.trust_domain, roots, index, origin, removed, withdrawn[-REMOVED_MAX:], named, shown.restored)


def _suspects(trust: Trust, shown: Shown) -> list[str]:
    """Return the roots that a backup from before a withdrawal brings back; each may accept leaves of the stolen key."""
    at, saved = trust.forgotten_at(shown), (each for each in shown.roots if each.create_index < (shown.restored or 0))
    names = (
        fingerprint(each.der) for each in saved if load_certificate(each.pem).not_valid_before_utc.timestamp() < at
    )
    return [name for name in names if name not in trust.roots]
