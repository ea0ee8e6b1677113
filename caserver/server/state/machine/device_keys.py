"""The life of CA keys in a device. The state has only their names. Pure functions for ``apply``; level 3.

One rule covers removed and distrusted roots, renewals, discarded CSRs and aborted changes: when a command takes the last
use of a key that the cluster has made, a cleanup destroys the key. A restore is no such command, because a later backup
may need the keys that it drops.

Three kinds of unused keys stay in the device, and the operator must destroy them: a key that came with the backup of
another cluster, a key that is newer than a restored backup, and the key of a CSR whose leader was lost before it answered.
``cleanups`` and ``doctor`` name the first kind, and a restore into the running cluster names the second kind. Nothing names
the third kind.

The audit trail lists the keys that are still in use as ``device_keys``.
"""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from caserver.server.state.machine.removals import removals_of, with_removals
from caserver.server.state.stored.model import (
    CARoot,
    CAState,
    Effective,
    KeyName,
    PendingCleanup,
    RootID,
    StoredConfiguration,
)

DESTROY_AFTER = 10  # seconds, in which signatures that have begun can end


def new_key_name(provider: str, cluster_id: str, raw: bytes) -> KeyName:
    """Return the name for a key that the cluster will make; ``raw`` has 8 random bytes. Some devices allow 40 characters."""
    return KeyName(provider, f"caserver-{cluster_id[:8]}-{raw.hex()}", made=True)


def keys_in_use(state: CAState) -> dict[str, KeyName]:
    """Return the keys of the roots, the CSR and the change in progress, by label."""
    names = [root.key_name for root in state.roots]
    names += [state.pending_key.key_name] if state.pending_key else []
    names += [state.change.configuration.key_name] if state.change else []
    # If an operator has adopted a key that the cluster made, the key is the operator's.
    return {each.label: each for each in sorted((each for each in names if each), key=lambda each: not each.made)}


def with_released_keys(before: CAState, after: CAState, now: int) -> CAState:
    """Return ``after`` with a cleanup for each made key that it no longer uses."""
    made = [each for each in keys_in_use(before).values() if each.made]
    kept = keys_in_use(after) if made else {}
    for name in (each for each in made if each.label not in kept):
        number = max(after.ca_epoch, after.epoch_given) + 1  # gives the cleanup an ID of its own
        settings = StoredConfiguration(name.provider, "{}", (), Effective())
        cleanup = PendingCleanup(settings, RootID(""), now + DESTROY_AFTER, number, destroys=name)
        removals = removals_of(after)
        after = with_removals(
            replace(after, epoch_given=number, cleanups=(*after.cleanups, cleanup)),
            replace(removals, destroyed_keys=(*(removals.destroyed_keys or ()), name.label)),
        )
    return after


def is_destroyed(name: KeyName | None, state: CAState) -> bool:
    """Return whether the cluster of ``state`` has destroyed a key, or is about to. A backup may name it as an operator's."""
    released = removals_of(state).destroyed_keys or ()
    return name is not None and name.label in released and name.label not in keys_in_use(state)


def predates_destruction(snapshot: CAState, state: CAState) -> bool:
    """Return whether the cluster has destroyed the key that signs in a snapshot of the same CA."""
    active = snapshot.active_root
    is_same_ca = snapshot.cluster_id == state.cluster_id and state.active_root is not None
    return is_same_ca and active is not None and is_destroyed(active.key_name or None, state)


def without_destroyed_keys(snapshot: CAState, state: CAState) -> CAState:
    """Return the snapshot without the keys of former roots and of a CSR that the cluster has destroyed since."""

    def kept(root: CARoot) -> CARoot:
        return replace(root, key_name=UNSET) if not root.active and is_destroyed(root.key_name or None, state) else root

    pending = snapshot.pending_key
    return replace(
        snapshot,
        roots=tuple(map(kept, snapshot.roots)),
        pending_key=UNSET if pending and is_destroyed(pending.key_name or None, state) else pending,
    )
