"""The planner of renewals that release 0.2.0 offered to programs. ``Feed`` uses ``model`` instead.

A leaf is renewed at about half of its life. After a rotation, or a change of the DNS names, leaves are replaced at random points
of the window that the servers name. A leaf that no root of the trust bundle accepts any more is replaced at once.
"""

from __future__ import annotations

from collections.abc import Iterable

from cryptography import x509

from caserver.client.leaf import Leaf, is_accepted
from caserver.common.backoff import Backoff
from caserver.common.environment import Entropy
from caserver.pki.certificates import extension
from caserver.pki.diagnosis import TrustBundle
from caserver.pki.dns_names import dns_names

_HALF_LIFE = (0.45, 0.55)
_PAUSE_MIN = 5.0  # seconds between two renewals of a leaf that expires soon because its root does
_RETRY = (1.0, 60.0)  # seconds until the first and the last repetition; doubled each time
_OUTAGE_RETRY = 7.0  # seconds until the last repetition while the servers cannot sign at all
_JITTER = 0.5  # share of a pause that is random


class Renewals:
    """Plans the next leaf of each service. Times are epoch seconds."""

    def __init__(self, services: Iterable[str], entropy: Entropy) -> None:
        """Every service needs a leaf now."""
        self._entropy = entropy
        self._due = dict.fromkeys(services, 0.0)
        self._backoffs = {service: Backoff(*_RETRY) for service in self._due}

    @property
    def services(self) -> frozenset[str]:
        """All services."""
        return frozenset(self._due)

    def due(self, now: float, at_most: int) -> list[str]:
        """Return the services that need a leaf now, the most urgent first."""
        found = sorted((at, service) for service, at in self._due.items() if at <= now)
        return [service for _, service in found[:at_most]]

    def next_due(self) -> float:
        """Return when the next leaf is needed; infinity without services."""
        return min(self._due.values(), default=float("inf"))

    def received(self, leaf: Leaf, now: float) -> None:
        """Plan the renewal of a leaf."""
        half = leaf.not_before + (leaf.not_after - leaf.not_before) * self._entropy.uniform(*_HALF_LIFE)
        self._due[leaf.service] = max(half, now + _PAUSE_MIN)
        self._backoffs[leaf.service].reset()

    def failed(self, service: str, now: float, retry_after: float | None = None, *, is_outage: bool = False) -> None:
        """Plan another attempt, not earlier than the server allows."""
        pause = min(self._backoffs[service].next(), _OUTAGE_RETRY if is_outage else _RETRY[1])
        jitter = self._entropy.uniform(0.0, _JITTER)
        self._due[service] = now + max(pause * (1 - jitter), (retry_after or 0.0) * (1 + jitter))

    def postpone(self, leaves: Iterable[Leaf], until: float, window: float) -> None:
        """Replace leaves in the ``window`` after ``until``, unless they expire earlier."""
        for leaf in leaves:
            if leaf.not_after > until + window:
                self._due[leaf.service] = until + self._entropy.uniform(0.0, window)

    def follow(
        self, leaves: Iterable[Leaf], bundle: TrustBundle, domains: tuple[str, ...], window: float, now: float
    ) -> None:
        """Replace leaves with another issuer or other DNS names than new ones, over ``window`` seconds or, if necessary, now."""
        issuer = next((root.signing_key_id for root in bundle.roots if root.active), "")
        for leaf in leaves:
            if not is_accepted(leaf, bundle):
                self._due[leaf.service] = now
            elif _issuer(leaf) != issuer or _dns_names(leaf) != {*dns_names(leaf.service, domains)}:
                at = now + self._entropy.uniform(0.0, window)
                self._due[leaf.service] = min(at, self._due[leaf.service])


def _dns_names(leaf: Leaf) -> set[str]:
    names = extension(x509.load_der_x509_certificate(leaf.chain[0]), x509.SubjectAlternativeName)
    return set() if names is None else set(names.get_values_for_type(x509.DNSName))


def _issuer(leaf: Leaf) -> str:
    """Return the ID of the key that signed a leaf, as the servers write it."""
    authority = extension(x509.load_der_x509_certificate(leaf.chain[0]), x509.AuthorityKeyIdentifier)
    return "" if authority is None else (authority.key_identifier or b"").hex(":")
