"""The rules of a restore for roots, keys and access. Each rule returns one member of the result; ``members`` lists them.

The rules for grants, partners and JWT-SVIDs stand beside the commands of those features.
"""

from __future__ import annotations

from collections.abc import Iterator

from immutables import Map
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.server.state.machine.acl_apply import with_host_services, with_only_hosts
from caserver.server.state.machine.bars import without_logins
from caserver.server.state.machine.given_roots import spent_certificates
from caserver.server.state.machine.grants_apply import without_taken_names
from caserver.server.state.machine.pending_key import pending_after
from caserver.server.state.machine.removals import bars_of, merged_removals, removals_of, restored_hosts, with_removals
from caserver.server.state.machine.restore_inputs import RestoreInputs
from caserver.server.state.machine.revocation import without_revoked_tokens
from caserver.server.state.machine.theft import distrusted
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.level_numbers import NAMES_LEVEL, REMOVALS_LEVEL
from caserver.server.state.stored.model import (
    BarredRoot,
    CARoot,
    CAState,
    Configuration,
    Index,
    PendingCleanup,
    PendingKey,
    Removals,
    RootID,
)

CLEANUP_AFTER = 60  # seconds from a restore to the first cleanup; earlier requests may still reach a backend


def new_index(restore: RestoreInputs) -> Index:
    """Return an index above those of both states. Clients wait for an index, or write on the condition of one."""
    return restore.index


def new_epoch(restore: RestoreInputs) -> int:
    """Return an epoch above those of both states. It stops signatures that were decided on before the restore."""
    return restore.epoch


def restored_first_cluster_id(restore: RestoreInputs) -> str | None:
    """Keep the ID by which the servers know each other. A new cluster takes the ID of the restored CA."""
    return restore.cluster.first_cluster_id or restore.snapshot.cluster_id


def restored_denials(restore: RestoreInputs) -> Map[str, int]:
    """Return the denials of both states. A backup from before a denial must not give the service leaves again."""
    return restore.snapshot.denied.update(restore.cluster.denied)


def restored_roots(restore: RestoreInputs) -> tuple[CARoot, ...]:
    """Return the roots of the result, each with all that the cluster has learned about it since the snapshot."""
    return tuple(_updated(root, restore.cluster.root(root.id), restore.index) for root in restore.root_source.roots)


def _updated(root: CARoot, present: CARoot | None, index: Index) -> CARoot:
    """Return a restored root. It must outlive the leaves that were issued under it since the snapshot.

    A former root stays distrusted. The active one needs its key.
    """
    if present is None:
        return replace(root, modify_index=index)
    if present.distrusted_at is not None and not root.active:
        root = distrusted(root, present.distrusted_at)
    return replace(
        root.with_below(*present.below or ()),
        modify_index=index,
        leaf_not_after_max=max(root.leaf_not_after_max, present.leaf_not_after_max),
        leaf_ttl_max=max(root.leaf_ttl_max, present.leaf_ttl_max),
    )


def restored_configuration(restore: RestoreInputs) -> Configuration | None:
    """Return the configuration of the snapshot, unless the result has another issuing certificate than the snapshot.

    A configuration fits only its own issuing certificate.
    """
    cluster, snapshot = restore.cluster, restore.snapshot
    issuers = {(root.id, root.epoch) for root in (*cluster.roots, *snapshot.roots) if root.active}
    held = snapshot.configuration if len(issuers) == 1 else restore.root_source.configuration
    return None if held is None else Configuration(held.stored, held.create_index, restore.index)


def restored_cleanups(restore: RestoreInputs) -> tuple[PendingCleanup, ...]:
    """Return the pending cleanups of both states, and those for objects that the cluster has created at a backend."""
    candidates: list[PendingCleanup] = []
    # Names at a backend contain the cluster ID, so the objects of a replaced CA cannot be found any more.
    if restore.is_same_ca:
        candidates += restore.cluster.cleanups
        candidates += _objects_in_use(restore.cluster, restore.now + CLEANUP_AFTER)
    if not restore.keeps_roots:
        candidates += restore.snapshot.cleanups
    pending = {(each.root_id, each.epoch): each for each in candidates}
    # No cleanup may remove the objects of the certificate that now issues leaves.
    in_use = {root.epoch for root in restore.result.roots if root.active}
    return tuple(each for each in pending.values() if each.epoch not in in_use)


def _objects_in_use(state: CAState, not_before: int) -> Iterator[PendingCleanup]:
    """Yield cleanups for the issuing certificate in force and for a change in progress."""
    active, held, change = state.active_root, state.configuration, state.change
    if active is not None and held is not None and active.backend:
        yield PendingCleanup(held.stored, active.id, not_before, active.epoch, active.backend)
    if change is not None:
        yield PendingCleanup(change.configuration, RootID(""), not_before, change.epoch)


def restored_pending_key(restore: RestoreInputs) -> PendingKey | UnsetType:
    """Return the key of the cluster's CSR, or otherwise that of the snapshot.

    The key of the snapshot stays away if it was discarded, or used for a root that stays or is barred. Otherwise a
    compromised key could get a new certificate.
    """
    cluster, snapshot = restore.cluster, restore.snapshot
    if restore.is_same_ca and cluster.pending_key is not UNSET:
        return cluster.pending_key
    removals = removals_of(cluster)
    if snapshot.pending_key and snapshot.pending_key.public_key in removals.discarded_keys:
        return UNSET
    roots: tuple[CARoot | BarredRoot, ...] = (*restore.root_source.roots, *removals.roots)
    used = (pem for root in roots for pem in (root.pem, *(root.below or ())))
    return pending_after(snapshot, [*used, *spent_certificates(cluster)])


def restored_acl(restore: RestoreInputs) -> ACLState:
    """Return the tokens, policies and hosts of the snapshot. No revoked token and no deleted host regains access."""
    cluster, snapshot = restore.cluster, restore.snapshot
    acl = snapshot.acl
    if cluster.level >= REMOVALS_LEVEL:
        acl = with_only_hosts(without_revoked_tokens(acl, cluster), restored_hosts(cluster, snapshot))
        if cluster.level >= NAMES_LEVEL:  # the tokens of the snapshot may have services that their host has lost since
            acl = with_host_services(acl, acl.hosts.values(), snapshot.acl.index)
        acl = without_taken_names(acl, restore)
        known = bars_of(snapshot)  # its tokens are from after these bars
        acl = without_logins(acl, (each for each, bar in bars_of(cluster).items() if known.get(each) != bar))
    # If either state had a bootstrap, the next one needs the reset file. The new index invalidates the bootstrap
    # secrets of both.
    had_bootstrap = acl.bootstrap_index or cluster.acl.bootstrap_index
    return replace(
        acl,
        index=restore.index,
        bootstrap_index=restore.index if had_bootstrap else 0,
        mode=cluster.acl.mode or acl.mode,  # an old backup must not turn access control off
    )


def restored_removals(restore: RestoreInputs) -> Removals | UnsetType:
    """Return the memory of both states, so that a second restore cannot bring back what the first one kept away."""
    merged = merged_removals(restore.cluster, restore.snapshot, restore.result, restore.now)
    return with_removals(restore.result, merged).removals
