"""When ``apply`` accepts that a root, a leaf or a restore has expired. Instants are seconds since the epoch."""

from __future__ import annotations

from collections.abc import Iterator

from caserver.server.state.stored.model import RESTORE_IDLE, CARoot, LeafBatch, Ledger, Restoring


def is_idle(restoring: Restoring, now: int) -> bool:
    """Return whether no piece came for ``RESTORE_IDLE`` seconds. A time in the future counts, too: that clock was wrong."""
    return abs(now - restoring.at) >= RESTORE_IDLE


def kept_until(root: CARoot) -> int | None:
    """Return the last instant at which a rotated-out root is needed; None for the active root.

    It stays for twice the longest leaf lifetime, and until every leaf under it has expired. Consul uses the lifetime that
    is configured now, which may be shorter than that of leaves in use.
    """
    if root.active or root.rotated_out_at is None:
        return None
    return max(root.rotated_out_at + 2 * root.leaf_ttl_max, root.leaf_not_after_max)


def may_prune(root: CARoot, now: int) -> bool:
    """Return whether the root can be removed."""
    last = kept_until(root)
    return last is not None and now > last


def unexpired(ledger: Ledger, now: int) -> Iterator[LeafBatch]:
    """Yield the batches whose leaves have not expired, in any order."""
    for within in ledger.hours.values():
        yield from (batch for batch in within.batches.values() if batch.not_after > now)


def services_with_leaves(ledger: Ledger, now: int) -> set[str]:
    """Return the services that have an unexpired leaf. It reads the whole ledger."""
    return {name for batch in unexpired(ledger, now) for name in batch.services}
