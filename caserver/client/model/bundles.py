"""A client's memory of the bundles beside its roots: the keys of JWT-SVIDs, and the bundles of partners.

It is also the form of the state file. A partner that was removed stays away, even if an old backup brings it back.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from math import inf

from msgspec import Struct
from msgspec.structs import replace

from caserver.client.model.answer import fingerprint
from caserver.pki.bundle_list import NAME_LENGTH, WITHDRAWALS_MAX, BundleList, ForeignBundle
from caserver.pki.jwt_key import JWTKey
from caserver.pki.spiffe import foreign_domain_problem

REMOVED_MAX = 256  # removed partners that a client remembers


class Partner(Struct, frozen=True):
    """The bundle of another trust domain, and the services of this client that may have it."""

    services: tuple[str, ...]
    roots: tuple[bytes, ...]  # DER, sorted
    jwt_keys: tuple[JWTKey, ...] = ()
    added_at: int = 0  # epoch seconds
    withdrawals: Mapping[str, int] = {}  # as in ``ForeignBundle``; the highest counts so far


class Bundles(Struct, frozen=True, omit_defaults=True):
    """The bundles that one CA offers beside its roots."""

    jwt_keys: tuple[JWTKey, ...] = ()  # of our trust domain
    partners: Mapping[str, Partner] = {}  # by trust domain
    removed: Mapping[str, int] = {}  # trust domain -> epoch seconds of its last removal
    untouched: frozenset[str] = frozenset()  # services whose foreign files may be newer, until a server answers

    def of(self, services: Collection[str]) -> dict[str, Partner]:
        """Return the partners that name one of these services, sorted by trust domain."""
        found = sorted(self.partners.items())
        return {domain: each for domain, each in found if any(name in services for name in each.services)}


def learned(held: Bundles, answer: BundleList, now: float = inf) -> Bundles:
    """Return the bundles after an answer of the servers, at ``now`` in epoch seconds."""
    removed = dict(held.removed)
    for domain, at in answer.removed.items():
        known = removed.get(domain, at)
        removed[domain] = at if known > now else max(at, known)  # a wrong clock must not bar the partner for years
    partners = {}
    for each in answer.partners:
        before, is_refused = held.partners.get(each.trust_domain), bool(refusal(each, answer.trust_domain, removed))
        if before is not None and before.added_at > removed.get(each.trust_domain, -1):
            partners[each.trust_domain] = _updated(before, each, is_refused=is_refused)
        elif not is_refused:
            partners[each.trust_domain] = _partner(each, {})
    latest = sorted(removed.items(), key=lambda each: (each[1], each[0]))[-REMOVED_MAX:]
    return Bundles(answer.jwt_keys, partners, dict(latest))


def refusal(offered: ForeignBundle, ours: str, removed: Mapping[str, int]) -> str:
    """Return why the bundle of a partner must not be used; empty if it may. ``ours`` is our trust domain."""
    domain = offered.trust_domain
    if domain == ours.lower():
        return "it has our own trust domain"
    if problem := foreign_domain_problem(domain):
        return f"its trust domain {problem}"
    if domain in removed and offered.added_at <= removed[domain]:
        return "it was removed, and a backup has brought it back; remove it again, and add it if you want it"
    return ""


def _updated(held: Partner, offered: ForeignBundle, *, is_refused: bool) -> Partner:
    if offered.is_from_backup and held.added_at >= offered.added_at:
        return replace(held, services=offered.services)  # the backup may have roots that are withdrawn by now
    if is_refused:  # the servers have gone back to a source that was removed: it can only take trust away
        roots = tuple(each for each in held.roots if each in offered.roots)
        keys = tuple(each for each in held.jwt_keys if each in offered.jwt_keys)
        return replace(held, services=offered.services, roots=roots, jwt_keys=keys)
    return _partner(offered, held.withdrawals)


def _partner(offered: ForeignBundle, known: Mapping[str, int]) -> Partner:
    """Leave out withdrawn roots. If both clusters have begun anew from backups, only hosts remember them."""
    counts = {} if offered.withdrawals is None else dict(known)  # another source could never count a return
    counts |= {name: max(count, known.get(name, 0)) for name, count in (offered.withdrawals or {}).items()}
    roots = {der for der in offered.roots if counts.get(fingerprint(der)[:NAME_LENGTH], 0) % 2 == 0}
    latest = dict([*counts.items()][-WITHDRAWALS_MAX:])
    return Partner(offered.services, tuple(sorted(roots)), offered.jwt_keys, offered.added_at, latest)


def narrowed(held: Bundles, service: str, found: Mapping[str, Collection[bytes]]) -> Bundles:
    """Return the bundles without the roots that newer files of a service lack. ``found`` are theirs, by trust domain."""
    changed = {
        domain: replace(each, roots=tuple(der for der in each.roots if der in found.get(domain, ())))
        for domain, each in held.of([service]).items()
    }
    return replace(held, partners={**held.partners, **changed})
