"""A client's memory of one service: which leaf it uses, and when it needs the next one.

The clock of the servers decides when to order a leaf. The clock of the host decides when to use it, because local programs
verify by that clock. Neither result is stored, so a wrong clock has no effect after its correction.
"""

from __future__ import annotations

import hashlib
from math import inf

from cryptography import x509
from msgspec import Struct
from msgspec.structs import replace

from caserver.client.leaf import Leaf
from caserver.client.model.answer import Signing
from caserver.client.model.chains import Anchors, shortened, unexpired
from caserver.client.model.clocks import SKEW, Now
from caserver.client.model.roots import Lost
from caserver.pki.certificates import extension
from caserver.pki.dns_names import dns_names

_RENEW_FROM, _RENEW_SPREAD = 0.45, 0.1  # shares of a leaf's life
_PAUSE_MIN = 5.0  # seconds between two renewals of a leaf that expires soon because its root does
_RETRY = (1.0, 30.0)  # seconds until the first and the last repetition; doubled each time
_OUTAGE_RETRY = 7.0  # seconds until the last repetition while the servers cannot sign at all
_JITTER = 0.5  # share of a pause that is random


class Held(Struct, frozen=True):
    """A leaf as it was issued, and as the roots judge it."""

    issued: Leaf
    share: float  # 0 to 1, from its hash: its point in every window
    presented: Leaf  # with the chain for the service
    is_unwanted: bool = False  # the user has asked for a new leaf, and may not wait until the host's clock accepts it
    is_trusted: bool = False  # it leads to a root of the trust bundle
    is_listed: bool = False  # and to one that the servers list
    basis: tuple[Leaf, Anchors] | None = None  # of that judgement; each step would otherwise verify signatures

    @classmethod
    def of(cls, leaf: Leaf, *, is_unwanted: bool = False) -> Held:
        """Return a leaf that is not judged yet."""
        digest = hashlib.sha256(x509.load_der_x509_certificate(leaf.chain[0]).tbs_certificate_bytes).digest()
        return cls(leaf, int.from_bytes(digest[:4]) / (1 << 32), leaf, is_unwanted)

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


def received(service: Service, leaf: Leaf, now: Now) -> Service:
    """Return the service after a new leaf."""
    held = Held.of(leaf)
    return Service(service.used, held, now.monotonic + _PAUSE_MIN, now.monotonic + held.half_life)


def failed(service: Service, now: Now, chance: float, retry_after: float | None, *, is_outage: bool) -> Service:
    """Return the service after a failed order, which stays due. ``chance`` is a random number from 0 to 1."""
    pause, jitter = min(service.pause, _OUTAGE_RETRY if is_outage else inf), _JITTER * chance
    wait = max(pause * (1 - jitter), (retry_after or 0.0) * (1 + jitter))
    return replace(service, order_from=now.monotonic + wait, order_by=-inf, pause=min(2 * service.pause, _RETRY[1]))


def following(service: Service, signing: Signing, window: float, now: Now) -> Service:
    """Return the service after a change of the CA. A leaf with another issuer or other names is due within the window."""
    held = service.newest
    if held is None or _is_like_new(held.issued, signing):
        return service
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
    if lost is not None and lost.move_at + lost.window < held.issued.not_after - behind:
        at = max(at, lost.move_at + held.share * lost.window)
    return max(at, service.order_from)


def _is_like_new(leaf: Leaf, signing: Signing) -> bool:
    certificate = x509.load_der_x509_certificate(leaf.chain[0])
    authority = extension(certificate, x509.AuthorityKeyIdentifier)
    names = extension(certificate, x509.SubjectAlternativeName)
    if authority is None or names is None or (authority.key_identifier or b"").hex(":") != signing.key_id:
        return False
    return {*names.get_values_for_type(x509.DNSName)} == {*dns_names(leaf.service, signing.domains)}
