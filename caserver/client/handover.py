"""The way from a root that a restore has lost to the restored one, which no cross-signed certificate connects.

Every client first trusts both roots and keeps its leaves. It replaces them when all clients have both roots, and drops the
lost root when all have new leaves. A withdrawal gets no such delay.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from caserver.client.leaf import Identities, TrustBundle
from caserver.client.trust import Handover, Shown, Trust, fingerprint

STEP = 45.0  # seconds in which every client learns of a change, also one whose server hangs


def with_lost_roots(
    held: Identities, shown: Shown, trust: Trust, *, window: float, is_late: bool
) -> tuple[TrustBundle, Trust]:
    """Return the trust bundle for services, and ``trust`` with the lost roots in it.

    ``is_late`` means that the client did not run during the restore, so the others may have finished long ago.
    """
    usable = TrustBundle(shown.trust_domain, _among((each.der for each in shown.roots), trust.roots))
    before, now = held.trust, shown.time
    if held.bundle is None or before is None or not before.is_same_ca(shown) or _may_withdraw(before, shown):
        return usable, trust
    lost, handover = _among(held.bundle.roots, before.roots - trust.roots), before.handover
    if before.is_restored(shown):
        handover = Handover(now if is_late or trust.roots <= before.roots else now + STEP, now + 2 * STEP + window)
    if not lost or handover is None:
        return usable, trust
    if any(leaf.not_after > now and not usable.accepts(leaf) for leaf in held.leaves.values()):
        handover = replace(handover, drop_at=max(handover.drop_at, now + STEP))  # the servers may be unable to sign
    if now >= handover.drop_at:
        return usable, trust
    roots = (*usable.roots, *lost)
    bundle = held.bundle if {*roots} == {*held.bundle.roots} else replace(usable, roots=roots)
    return bundle, replace(trust, roots=frozenset(map(fingerprint, roots)), handover=handover)


def _may_withdraw(trust: Trust, shown: Shown) -> bool:
    """Whether the answer may hold a withdrawal that is new to the client. A cluster cannot name a root that it has lost."""
    if shown.withdrawn is None:
        return True
    if trust.forgotten_at(shown):  # the operator withdraws the restored roots, maybe before the client has seen them
        return any(each.startswith(shown.withdrawn) for each in trust.roots)
    dropped = (*trust.withdrawn, *trust.removed)
    return not all(any(each.startswith(name) for each in dropped) for name in shown.withdrawn)


def _among(roots: Iterable[bytes], names: frozenset[str]) -> tuple[bytes, ...]:
    return tuple(each for each in roots if fingerprint(each) in names)
