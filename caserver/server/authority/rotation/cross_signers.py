"""Which roots have cross-signed a root, and must therefore leave the trust bundle with it. Pure functions.

Unfinished revocations pile up roots, and each request of a revocation asks about all of them. So the search for paths runs
once for each set of certificates, and again only when one of them begins or expires.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from functools import lru_cache

from caserver.pki.certificates import load_certificate
from caserver.pki.chain import accepting_roots
from caserver.server.state.machine.removals import known_intermediates
from caserver.server.state.machine.revocation import revoked_roots
from caserver.server.state.stored.model import CARoot, CAState

_SECOND = timedelta(seconds=1)


def vouching(state: CAState, root: CARoot, now: int) -> tuple[CARoot, ...]:
    """Return the other roots whose cross-signed certificates make proxies accept leaves of ``root``."""
    signers = _cross_signers(state, now)[root.pem]
    return tuple(each for each in state.roots if each.pem in signers)


def leaving(state: CAState, roots: list[CARoot], now: int) -> list[CARoot]:
    """Return these listed roots, and all others under which proxies accept their leaves."""
    if not roots:  # the usual case, for each batch of leaves for pods
        return []
    found, signers = list(roots), _cross_signers(state, now)
    for root in found:  # grows
        new = signers[root.pem].difference(each.pem for each in found)
        found += [each for each in state.roots if each.pem in new]
    return found


def compromised_roots(state: CAState, now: int) -> list[CARoot]:
    """Return the roots whose withdrawal must follow: distrusted and revoked ones, with their cross-signers."""
    revoked = revoked_roots(state)
    return leaving(state, [each for each in state.roots if each.distrusted_at is not None or each in revoked], now)


def _cross_signers(state: CAState, now: int) -> Mapping[str, frozenset[str]]:
    """Return the certificate of each listed root, with those of its cross-signers."""
    roots, links = frozenset(each.pem for each in state.roots), frozenset(known_intermediates(state))
    at, certificates = datetime.fromtimestamp(now, UTC), [*map(load_certificate, roots | links)]
    changes = [each.not_valid_before_utc for each in certificates if each.not_valid_before_utc <= at]
    changes += [each.not_valid_after_utc + _SECOND for each in certificates if each.not_valid_after_utc < at]
    return _searched(roots, links, max(changes, default=at))  # the result is the same ever since the latest change


@lru_cache(maxsize=8)
def _searched(roots: frozenset[str], links: frozenset[str], since: datetime) -> Mapping[str, frozenset[str]]:
    return {pem: accepting_roots(roots, pem, links, since) for pem in roots}
