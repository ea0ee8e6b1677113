"""Tells a cluster's own keys at a provider from those that it has inherited. Pure functions for ``apply``; level 4.

A cluster that starts from a backup has the same names for its keys as the cluster that saved the backup. That cluster may
still run, as during a drill, and no server can tell. So a cluster destroys only the keys that it has made since it took a
backup of another cluster. After a restore of one of its own backups, the keys that it knows stay its own.

If a release before level 4 made a restore, everything from before the finish of the upgrade counts as inherited.
"""

from __future__ import annotations

from hashlib import sha256

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.server.state.machine.device_keys import keys_in_use
from caserver.server.state.machine.removals import removals_of
from caserver.server.state.machine.restore_inputs import RestoreInputs
from caserver.server.state.stored.level_numbers import INHERITANCE_LEVEL
from caserver.server.state.stored.model import CAState, Index, Inheritance, KeyName, PendingCleanup

_EPOCH_GAP = 1_000_000  # more changes than the cluster that saved the backup will ever make
_EPOCHS_NEAR = 1000  # changes since a backup up to which a copy takes it for its own


def inheritance_of(state: CAState) -> Inheritance | UnsetType:
    """Return what the cluster has inherited. Below level 4 no restore records that, so all of a restored cluster counts."""
    if state.level >= INHERITANCE_LEVEL or not state.restored_index:
        return state.inheritance
    return _everything(state, state.restored_index)


def _everything(state: CAState, index: Index) -> Inheritance:
    labels = {*keys_in_use(state), *(each.destroys.label for each in state.cleanups if each.destroys)}
    return Inheritance(index, _last_epoch(state), tuple(sorted(labels)))


def author(state: CAState) -> tuple[str | None, int]:
    """Return a value that is equal for a cluster and its own backups, and differs for a cluster that began from one."""
    inheritance = inheritance_of(state)
    return state.first_cluster_id, inheritance.index if inheritance else 0


def restored_inheritance(restore: RestoreInputs) -> Inheritance | UnsetType:
    """Mark everything in the result as inherited, unless the snapshot is from the past of this very cluster."""
    cluster, snapshot = restore.cluster, restore.snapshot
    found = _everything(restore.result, restore.index)
    is_past = restore.is_same_ca and author(snapshot) == author(cluster) and snapshot.index <= cluster.index
    if not is_past or _has_jumped_elsewhere(snapshot, cluster):
        return found
    # Two copies of one backup have the same author. So a key that the cluster does not know may be that of the other one.
    own = cluster.inheritance or Inheritance(Index(0), 0, ())
    unknown = {*found.keys} - {*keys_in_use(cluster), *(removals_of(cluster).destroyed_keys or ())}
    return replace(own, keys=tuple(sorted({*own.keys, *unknown}))) if unknown else cluster.inheritance


def _has_jumped_elsewhere(snapshot: CAState, cluster: CAState) -> bool:
    """Return whether the snapshot has the epochs of another copy of the same backup; see ``next_epoch``."""
    if not cluster.inheritance or _last_epoch(snapshot) < cluster.inheritance.epoch + _EPOCH_GAP:
        return False
    return not 0 <= _last_epoch(cluster) - _last_epoch(snapshot) <= _EPOCHS_NEAR


def _last_epoch(state: CAState) -> int:
    return max(state.ca_epoch, state.epoch_given)


def is_inherited_key(state: CAState, name: KeyName) -> bool:
    """Return whether a key in a device came with the backup of another cluster."""
    inheritance = inheritance_of(state)
    return inheritance is not UNSET and name.label in inheritance.keys


def is_inherited(state: CAState, cleanup: PendingCleanup) -> bool:
    """Return whether another cluster may still need the objects of a cleanup. Otherwise a drill could end the original."""
    if cleanup.destroys:
        return is_inherited_key(state, cleanup.destroys)
    inheritance = inheritance_of(state)
    return inheritance is not UNSET and cleanup.epoch <= inheritance.epoch


def next_epoch(state: CAState, request_id: str) -> int:
    """Return the epoch of a new change.

    Names at a backend consist of cluster ID and epoch. So a cluster with an inheritance first jumps to epochs that neither the
    original nor another copy uses; otherwise it would take their next keys for its own.
    """
    following = _last_epoch(state) + 1
    if not state.inheritance or following >= (first_own := state.inheritance.epoch + _EPOCH_GAP):
        return following
    return first_own + int.from_bytes(sha256(request_id.encode(errors="replace")).digest()) % _EPOCH_GAP
