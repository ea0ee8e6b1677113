"""The way from a root that a restore has lost to the restored one, which no cross-signed certificate connects.

Every client first trusts both roots and keeps its leaves. It replaces them when all clients have both roots, and drops the
lost root when all have new leaves. A withdrawal gets no such delay.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from caserver.client.leaf import Identities, TrustBundle
from caserver.client.trust import Handover, Shown, Trust, fingerprint
from caserver.pki.certificates import load_certificate

STEP = 45.0  # seconds in which every client learns of a change, also one whose server hangs
LATE_STEP = 8.0  # the same with healthy servers; a late client may be rejected while it waits
_SETTLED = 600.0  # seconds after the NotBefore of a root, which is five minutes before its creation


def with_lost_roots(
    held: Identities, shown: Shown, trust: Trust, *, window: float, is_late: bool
) -> tuple[TrustBundle, Trust]:
    """Return the trust bundle for services, and ``trust`` with the lost roots in it.

    ``is_late`` means that the client did not run during the restore, so the others may have finished long ago, or just begun.
    """
    usable = TrustBundle(shown.trust_domain, _among((each.der for each in shown.roots), trust.roots))
    before, now = held.trust, shown.time
    if held.bundle is None or before is None or not before.is_same_ca(shown):
        return usable, trust
    has_withdrawal = _has_new_withdrawal(before, shown)
    if has_withdrawal and ((is_late and _is_settled(shown)) or not _may_be_of_backup(before, shown)):
        return usable, trust
    lost, handover = _among(held.bundle.roots, before.roots - trust.roots), before.handover
    if before.is_restored(shown):
        wait = 0.0 if trust.roots <= before.roots else LATE_STEP if is_late else STEP
        handover = Handover(now + wait, now + 2 * STEP + window, 0.0 if is_late else window, is_final=has_withdrawal)
    if not lost or handover is None:
        return usable, trust
    if not handover.is_final and any(
        each.not_after > now and not usable.accepts(each) for each in held.leaves.values()
    ):
        handover = replace(handover, drop_at=max(handover.drop_at, now + STEP))  # the servers may be unable to sign
    if now >= handover.drop_at:
        return usable, trust
    roots = (*usable.roots, *lost)
    bundle = held.bundle if {*roots} == {*held.bundle.roots} else replace(usable, roots=roots)
    return bundle, replace(trust, roots=frozenset(map(fingerprint, roots)), handover=handover)


def _has_new_withdrawal(trust: Trust, shown: Shown) -> bool:
    """Whether the answer may hold a withdrawal that is new to the client. A cluster cannot name a root that it has lost."""
    dropped = (*trust.withdrawn, *trust.removed)
    return shown.withdrawn is None or not all(
        any(each.startswith(name) for each in dropped) for name in shown.withdrawn
    )


def _may_be_of_backup(trust: Trust, shown: Shown) -> bool:
    """Whether the withdrawal may only repeat one that the backup lacks, before the client has seen the restored roots."""
    if shown.withdrawn is None or not trust.forgotten_at(shown):
        return False
    return not any(each.startswith(shown.withdrawn) for each in trust.roots)


def _is_settled(shown: Shown) -> bool:
    """Whether the active root is so old that the other clients have moved to it."""
    starts = (load_certificate(each.pem).not_valid_before_utc for each in shown.roots if each.active)
    return all(each.timestamp() + _SETTLED < shown.time for each in starts)


def _among(roots: Iterable[bytes], names: frozenset[str]) -> tuple[bytes, ...]:
    return tuple(each for each in roots if fingerprint(each) in names)
