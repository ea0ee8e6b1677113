"""A client's memory of one service: which leaf it uses, and when it needs the next one.

The clock of the servers decides when to order a leaf. The clock of the host decides when to use it, because local programs
verify by that clock. Neither result is stored, so a wrong clock has no effect after its correction.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from math import inf

from cryptography import x509
from msgspec import Struct
from msgspec.structs import replace

from caserver.client.leaf import Leaf
from caserver.client.model.answer import Signing, fingerprint
from caserver.client.model.chains import Anchors, shortened, unexpired
from caserver.client.model.clocks import SKEW, Now
from caserver.client.model.roots import Lost
from caserver.client.model.trust import Stamp
from caserver.pki.certificates import extension, public_key_der
from caserver.pki.granted_names import host_names
from caserver.pki.post_quantum.parameters import name_of_key

_RENEW_FROM, _RENEW_SPREAD = 0.45, 0.1  # shares of a leaf's life
_UNKNOWN_NAMING = "?"  # no answer has it
_PAUSE_MIN = 5.0  # seconds between two renewals of a leaf that expires soon because its root does
_RETRY = (1.0, 15.0)  # seconds until the first and the last repetition; doubled each time
_SHORT_RETRY = 7.0  # seconds until the last repetition while the servers cannot sign at all, or say when to return
_JITTER = 0.5  # share of a pause that is random


class Held(Struct, frozen=True):
    """A leaf as it was issued, and as the roots judge it."""

    issued: Leaf
    share: float  # 0 to 1, from its hash: its point in every window
    presented: Leaf  # with the chain for the service
    stamp: Stamp
    issuer: str  # the ID of its key
    is_unwanted: bool = False  # the user has asked for a new leaf, and may not wait until the host's clock accepts it
    is_trusted: bool = False  # it leads to a root of the trust bundle
    is_listed: bool = False  # and to one that the servers list
    basis: tuple[Leaf, Anchors] | None = None  # of that judgement; each step would otherwise verify signatures

    @classmethod
    def of(cls, leaf: Leaf, stamp: Stamp, *, is_unwanted: bool = False) -> Held:
        """Return a leaf that is not judged yet."""
        digest = hashlib.sha256(x509.load_der_x509_certificate(leaf.chain[0]).tbs_certificate_bytes).digest()
        return cls(leaf, int.from_bytes(digest[:4]) / (1 << 32), leaf, stamp, _issuer(leaf), is_unwanted)

    @property
    def half_life(self) -> float:
        """Seconds from its NotBefore to its renewal."""
        return (self.issued.not_after - self.issued.not_before) * (_RENEW_FROM + _RENEW_SPREAD * self.share)

    def is_valid(self, time: float, skew: float = 0.0) -> bool:
        """Return whether the leaf is valid by a clock, which may be ``skew`` seconds behind."""
        return self.issued.not_before - skew <= time < self.issued.not_after

    def judged(self, anchors: Anchors, time: float) -> Held:
        """Return the leaf under these roots."""
        leaf = unexpired(self.issued, time)
        if self.basis == (leaf, anchors):
            return self
        return replace(
            self,
            presented=shortened(leaf, anchors),
            is_trusted=anchors.bundle.accepts(leaf),
            is_listed=anchors.listed.accepts(leaf),
            basis=(leaf, anchors),
        )


class Service(Struct, frozen=True):
    """The leaves of one service. Times are monotonic."""

    used: Held | None = None
    waiting: Held | None = None  # a newer leaf that would work less well now
    order_from: float = -inf
    order_by: float = inf
    pause: float = _RETRY[0]  # seconds after the next failure

    @property
    def newest(self) -> Held | None:
        """The leaf that the servers signed last."""
        return self.waiting or self.used


def stamps_of(services: Iterable[Service]) -> dict[str, Stamp]:
    """Return the stamps of all leaves, in the form of the state file."""
    found = (held for each in services for held in (each.used, each.waiting) if held and held.stamp != Stamp())
    return {fingerprint(each.issued.chain[0]): each.stamp for each in found}


def stored_stamp(leaf: Leaf, stamps: Mapping[str, Stamp]) -> Stamp:
    """Return the stamp of a leaf from an earlier time."""
    return stamps.get(fingerprint(leaf.chain[0]), Stamp(_UNKNOWN_NAMING if names_of(leaf) else ""))


def names_of(leaf: Leaf) -> set[str]:
    """Return the DNS names and IP addresses of a leaf."""
    return {*host_names(x509.load_der_x509_certificate(leaf.chain[0]))}


def received(service: Service, leaf: Leaf, stamp: Stamp, now: Now) -> Service:
    """Return the service after a new leaf."""
    held = Held.of(leaf, stamp)
    return Service(service.used, held, now.monotonic + _PAUSE_MIN, now.monotonic + held.half_life)


def failed(service: Service, now: Now, chance: float, retry_after: float | None, *, is_outage: bool) -> Service:
    """Return the service after a failed order, which stays due. ``chance`` is a random number from 0 to 1."""
    pause, jitter = min(service.pause, _SHORT_RETRY if is_outage or retry_after else inf), _JITTER * chance
    wait = max(pause * (1 - jitter), (retry_after or 0.0) * (1 + jitter))
    return replace(service, order_from=now.monotonic + wait, order_by=-inf, pause=min(2 * service.pause, _RETRY[1]))


def following(service: Service, signing: Signing, window: float, now: Now) -> Service:
    """Return the service after a change of the CA. A leaf with another issuer or other names is due within the window."""
    held = service.newest
    if held is None or not is_outdated(held, signing):
        return service
    return _due_within(service, held, window, now)


def is_outdated(held: Held, signing: Signing) -> bool:
    """Return whether new leaves have another issuer or other names."""
    return Signing(held.issuer, held.stamp.naming) != signing


def granted(service: Service, revision: str | None, key_type: str, window: float, now: Now) -> Service:
    """Return the service after news of its grant. A leaf of another revision or key type is due within the window.

    The revision does not show the key type, because the servers sign a classical key under any grant.
    """
    held = service.newest
    if held is None or revision is None or (revision, key_type) == (held.stamp.revision, _key_type(held.issued)):
        return service
    return _due_within(service, held, window, now)


def _due_within(service: Service, held: Held, window: float, now: Now) -> Service:
    return replace(service, order_from=-inf, order_by=min(service.order_by, now.monotonic + held.share * window))


def chosen(service: Service, anchors: Anchors, now: Now, time: float) -> Service:
    """Return the service with the leaf that works best, or the newer of two. ``time`` is that of the servers."""
    earliest = min(now.wall, time)
    used, new = (each and each.judged(anchors, earliest) for each in (service.used, service.waiting))
    if new is None or used is None:
        is_better = new is not None and new.issued.not_after > earliest
    else:
        at = time if used.is_unwanted and used.is_valid(time) else now.wall
        is_better = (new.is_trusted, new.is_valid(at)) >= (used.is_trusted, used.is_valid(at))
    return replace(service, used=new if is_better else used, waiting=None if is_better else new)


def due_at(service: Service, lost: Lost | None, now: Now, time: float) -> float:
    """Return the monotonic time of the next order. ``time`` is that of the servers."""
    held, behind = service.newest, time - now.monotonic
    if held is None or not held.is_valid(time, SKEW):
        return service.order_from
    at = min(service.order_by, held.issued.not_before + held.half_life - behind) if held.is_listed else -inf
    if lost is not None and (left := held.issued.not_after - behind - lost.move_at) > 0:
        at = max(at, lost.move_at + held.share * min(lost.window, left / 2))
    return max(at, service.order_from)


def _key_type(leaf: Leaf) -> str:
    return name_of_key(public_key_der(x509.load_der_x509_certificate(leaf.chain[0])))


def _issuer(leaf: Leaf) -> str:
    authority = extension(x509.load_der_x509_certificate(leaf.chain[0]), x509.AuthorityKeyIdentifier)
    return "" if authority is None else (authority.key_identifier or b"").hex(":")
