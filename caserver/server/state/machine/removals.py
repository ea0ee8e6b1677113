"""The memory of removed roots and hosts, which keeps them from coming back. Pure functions for ``apply``.

The memory exists from cluster level 2 on. A restore merges that of the cluster with that of the snapshot. ``KINDS``, at
the end of this file, has one row for each kind of removal: its limit, and its rule for that merge.

The cluster remembers only the latest deleted hosts and revoked tokens. If it has forgotten a deleted host, a restore brings
back no host of that age.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from heapq import nsmallest
from typing import Any

from immutables import Map
from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from caserver.server.state.machine.given_roots import given_roots, has_returned, spent_certificates, united
from caserver.server.state.machine.ledger import without
from caserver.server.state.machine.rows import require_rows
from caserver.server.state.stored.acl import INITIAL_DESCRIPTION, Token
from caserver.server.state.stored.level_numbers import HOST_KEYS_LEVEL, REMOVALS_LEVEL
from caserver.server.state.stored.login import Bar, Host, Principal
from caserver.server.state.stored.model import HOUR, BarredRoot, CARoot, CAState, GivenRoot, Removals, RootID
from caserver.server.state.stored.name_bar import NameBar

ROOTS_LEVEL = 3  # the state remembers given roots, and the IDs of roots beyond ``ROOTS_MAX``
ROOTS_MAX = 256
OLD_ROOTS_MAX = 10_000
INTERMEDIATES_MAX = 100
KEYS_MAX = 100  # of discarded CSRs
HOSTS_MAX = 10_000
INITIAL_TOKENS_MAX = 100
REVOKED_TOKENS_MAX = 10_000
LEAF_KEYS_MAX = 50_000
BARS_MAX = 10_000  # only a revocation adds more
NAME_BARS_MAX = 10_000
_JOIN_TOKEN_LIFE_MAX = 24 * HOUR


def removals_of(state: CAState) -> Removals:
    """Return the memory of a state, which may be empty."""
    return Removals() if state.removals is UNSET else state.removals


def bars_of(state: CAState) -> Map[Principal, Bar]:
    """Return the barred machines and subjects, and the readmitted ones."""
    return (state.removals and state.removals.bars) or Map()


def name_bars_of(state: CAState) -> Map[str, NameBar]:
    """Return the barred names of hosts and the readmitted ones, by the name in lower case."""
    return (state.removals and state.removals.name_bars) or Map()


def barred_in[BarKey: (Principal, str)](bars: Mapping[BarKey, Bar | NameBar]) -> set[BarKey]:
    """Return the machines and subjects, or the names, that were not readmitted."""
    return {key for key, bar in bars.items() if bar.readmitted_at is None}


def merged_bars(state: CAState, snapshot: CAState) -> Map[Principal, Bar]:
    """Return the bars after a restore. Only the cluster's own readmission ends a bar, because a thief may choose the snapshot."""
    present = bars_of(state)
    return present.update(
        {
            principal: saved
            for principal, saved in bars_of(snapshot).items()
            if (own := present.get(principal)) is None or (own.readmitted_at is not None and own.at < saved.at)
        }
    )


def with_removals(state: CAState, removals: Removals) -> CAState:
    """Return ``state`` with this memory, cut to its limits; the same object if nothing changes."""
    if state.level < REMOVALS_LEVEL or removals == removals_of(state):
        return state
    update = _Update(state, removals)
    bounded = {name: kind.limit(getattr(removals, name), update) for name, kind in KINDS.items()}
    return replace(state, removals=_stored(bounded))


def merged_removals(state: CAState, snapshot: CAState, restored: CAState, now: int) -> Removals:
    """Return the memory for ``restored``, the result of restoring ``snapshot`` into ``state``.

    It holds the removals of both states. Otherwise a second restore could bring back what the first one has kept away.
    """
    saved, present = removals_of(snapshot), removals_of(state)
    merge = _Merge(state, snapshot, restored, now)
    return _stored(
        {name: kind.merge(getattr(saved, name), getattr(present, name), merge) for name, kind in KINDS.items()}
    )


def _stored(values: Mapping[str, Any]) -> Removals:
    """Return the memory with these members. An empty member of a later level is UNSET, so that it adds no bytes."""
    return Removals(**{name: value for name, value in values.items() if value or name not in _OPTIONAL})


def named_roots(state: CAState) -> tuple[BarredRoot, ...]:
    """Return the barred roots that clients learn of: the latest ones, with half of the room reserved for compromised ones."""
    roots = removals_of(state).roots
    if len(roots) <= ROOTS_MAX:
        return roots
    stolen = [each.id for each in roots if each.distrusted]
    others = [each.id for each in roots if not each.distrusted]
    stolen = stolen[-max(ROOTS_MAX // 2, ROOTS_MAX - len(others)) :]
    named = {*stolen, *others[len(stolen) - ROOTS_MAX :]}
    return tuple(each for each in roots if each.id in named)


def withdrawn_ids(state: CAState) -> set[RootID]:
    """Return the IDs of all barred roots that have left the trust bundle."""
    removals = removals_of(state)
    return {*(removals.old_roots or ()), *(each.id for each in removals.roots)}


def barred_roots(*states: CAState) -> dict[RootID, BarredRoot]:
    """Return the roots that any of these states has withdrawn or distrusted, including those that it still lists."""
    found = [each for state in states for each in removals_of(state).roots]
    found += [_barred(root) for state in states for root in state.roots if root.distrusted_at is not None]
    if any(map(spent_certificates, states)):
        given = given_roots(*states)
        found = [each for each in found if not has_returned(each, given)]
    return {each.id: each for each in sorted(found, key=lambda each: each.distrusted)}


def known_intermediates(*states: CAState) -> list[str]:
    """Return every certificate that may lead from one root to another."""
    lost = (pem for state in states for pem in removals_of(state).intermediates)
    return list(dict.fromkeys((*lost, *(pem for state in states for root in state.roots for pem in _links(root)))))


def _links(root: CARoot) -> tuple[str, ...]:
    return (*root.intermediates, *(root.dropped or ()))


def bar_roots(state: CAState, roots: Iterable[CARoot]) -> CAState:
    """Remember roots that leave the trust bundle and must not return."""
    removals = _with_given(state, given_roots(state).values())
    return with_removals(state, replace(removals, roots=(*removals.roots, *map(_barred, roots))))


def remember_chain(state: CAState, root: CARoot, chain: tuple[str, ...]) -> CAState:
    """Remember that the cluster or its provider gets the first key of ``chain``; without a chain, that of ``root``."""
    given = given_roots(state)
    if chain or not root.custody.is_generated:
        new = GivenRoot(root.id, root.pem, chain, held=chain[:1], had_key=not chain)
        given[root.id] = united(given.get(root.id), new)
    return with_removals(state, _with_given(state, given.values()))


def readmit_roots(state: CAState, root_ids: Collection[RootID]) -> CAState:
    """End the bar of external roots. The keys that the cluster has held below them stay barred."""
    if not root_ids:
        return state
    given = [
        replace(each, spent=each.below, returns=each.returns + 1) if each.id in root_ids else each
        for each in given_roots(state).values()
    ]
    removals = _with_given(state, given)
    kept = tuple(each for each in removals.roots if not (each.below and each.id in root_ids))
    return with_removals(state, replace(removals, roots=kept))


def _with_given(state: CAState, given: Iterable[GivenRoot]) -> Removals:
    removals = removals_of(state)
    return replace(removals, given_roots=tuple(given) or UNSET) if state.level >= ROOTS_LEVEL else removals


def bar_host(state: CAState, host: Host) -> CAState:
    """Remember a deleted host. Also remember its key, unless the same key has joined as another host."""
    removals = removals_of(state)
    if state.level >= HOST_KEYS_LEVEL and host.expires_at is None and host.credential not in state.acl.hosts:
        removals = replace(removals, host_keys=(*(removals.host_keys or ()), host.credential))
    return with_removals(state, replace(removals, hosts=removals.hosts.set(host.id, host.created_at)))


def note_deleted_token(state: CAState, token: Token) -> CAState:
    """Remember that an operator's token was deleted. A token from a login needs no record: its holder can log in again."""
    if state.level >= HOST_KEYS_LEVEL and not token.auth_method:
        removals = removals_of(state)
        state = with_removals(state, replace(removals, tokens=(*(removals.tokens or ()), token.accessor_id)))
    return with_initial(state, token.secret_hash) if token.description == INITIAL_DESCRIPTION else state


def is_deleted_key(state: CAState, credential: bytes) -> bool:
    """Return whether a key is among the remembered keys of deleted hosts."""
    return credential in (removals_of(state).host_keys or ())


def key_conflict(state: CAState, credential: bytes, host: Host) -> str:
    """Return why a key must not join as this host; empty if it may."""
    if (known := state.acl.hosts.get(credential)) is None:
        return "the key belongs to a deleted host" if is_deleted_key(state, credential) else ""
    is_same = _identities(known) == _identities(host)
    return "" if is_same else f"the key belongs to host {known.id}, which has other services or names"


def _identities(host: Host) -> set[str | tuple[str, str]]:
    return {*host.services, *((each.service, each.name) for each in host.claims or ())}


def _barred(root: CARoot) -> BarredRoot:
    distrusted, generated = root.distrusted_at is not None, root.custody.is_generated
    return BarredRoot(root.id, root.pem, _links(root), distrusted, generated, root.below or ())


def predates_removal(snapshot: CAState, state: CAState) -> bool:
    """Return whether the cluster has distrusted or withdrawn a root of the same CA that the snapshot has not."""
    if snapshot.cluster_id != state.cluster_id or state.active_root is None:
        return False
    if not spent_certificates(state) <= spent_certificates(snapshot):  # the root has returned since
        return True
    known = withdrawn_ids(snapshot) | (barred_roots(snapshot).keys() - withdrawn_ids(state))
    given = given_roots(snapshot)  # a newer snapshot may know of a return
    return any(each.id not in known and not has_returned(each, given) for each in barred_roots(state).values())


def restored_hosts(state: CAState, snapshot: CAState) -> Map[bytes, Host]:
    """Return the hosts of the snapshot, without deleted ones and used join tokens.

    A host that the cluster has too stays as it is. So it stays joined, and its earlier proofs stay used. Only the cluster
    knows the uses that a join token for several hosts has left, so that of a snapshot never returns.
    """
    removals, is_same_ca = removals_of(state), state.cluster_id == snapshot.cluster_id
    present_hosts = state.acl.hosts if is_same_ca else Map()
    joined = {each.id: each for each in present_hosts.values() if each.expires_at is None}
    deleted_in_snapshot, found = removals_of(snapshot).hosts, {}
    for host in snapshot.acl.hosts.values():
        present = joined.get(host.id) or present_hosts.get(host.credential)
        is_used = host.expires_at is not None and (host.id in removals.used_join_tokens or host.uses is not UNSET)
        may_be_deleted = is_same_ca and host.created_at < removals.hosts_since  # the memory does not reach that far
        if present is not None and present.id not in deleted_in_snapshot:
            found[present.credential] = present
        elif not (host.id in removals.hosts or is_used or may_be_deleted):
            found[host.credential] = host
    deleted_keys = {*(removals.host_keys or ()), *(removals_of(snapshot).host_keys or ())}
    found = _with_machines(found, present_hosts.values(), state, snapshot)
    return without(Map(found), found.keys() & deleted_keys)


def _with_machines(
    restored: dict[bytes, Host], present: Iterable[Host], state: CAState, snapshot: CAState
) -> dict[bytes, Host]:
    """Keep the hosts that have joined with a JWT since the snapshot, if it accepts such JWTs. Leave out barred machines.

    Without its host, a running machine would lose its place to a copy of its JWT.
    """
    issuers = {each.config.bound_issuer for each in snapshot.acl.auth_methods.values() if each.config.machine_claim}
    machines = {each.principal: each for each in restored.values() if each.principal}
    for host in present:
        if host.principal and host.principal.issuer in issuers and host.id not in removals_of(snapshot).hosts:
            machines[host.principal] = host
    barred = barred_in(merged_bars(state, snapshot))
    others = {key: each for key, each in restored.items() if not each.principal}
    return others | {each.credential: each for principal, each in machines.items() if principal not in barred}


def may_create_initial(state: CAState, secret_hash: bytes) -> bool:
    """Return whether this secret of ``initial_management`` is new, so that nobody has deleted its token.

    Without the memory, that is assumed while there is no token at all, or the initial token of another secret.
    """
    if (known := removals_of(state).initial_tokens) is not None:
        return secret_hash not in known
    initial = (each for each in state.acl.tokens.values() if each.description == INITIAL_DESCRIPTION)
    return not state.acl.by_hash or any(each.secret_hash != secret_hash for each in initial)


def with_initial(state: CAState, *secret_hashes: bytes) -> CAState:
    """Remember a secret of ``initial_management``, or that a cluster begins without one."""
    if state.acl.by_hash and not secret_hashes:
        return state
    removals = removals_of(state)
    known = tuple(dict.fromkeys((*(removals.initial_tokens or ()), *secret_hashes)))
    return with_removals(state, replace(removals, initial_tokens=known))


# Limits ---------------------------------------------------------------------------------------------------------------


class _Update(Struct, frozen=True):
    """A state, and the memory that it is about to get."""

    state: CAState
    removals: Removals

    @property
    def limits_history(self) -> bool:
        """Whether the limits of level 3 for roots apply. They are checked only when the roots in the memory change."""
        before = removals_of(self.state)
        is_same = self.removals.roots is before.roots and self.removals.given_roots is before.given_roots
        return self.state.level >= ROOTS_LEVEL and not is_same


def _latest(count: int) -> Callable[[Any, _Update], Any]:
    """Return the limit that keeps the last ``count`` items of a tuple."""
    return lambda items, _update: items[-count:] if items else items


def _unlimited[T](value: T, _update: _Update) -> T:
    return value


def _beyond[K: (str, int)](count: int, entries: Map[K, int]) -> list[K]:
    """Return the keys with the lowest values, so that ``count`` entries remain without them."""
    return [key for _, key in nsmallest(len(entries) - count, zip(entries.values(), entries, strict=True))]


def _latest_hosts(hosts: Map[str, int], _update: _Update) -> Map[str, int]:
    return without(hosts, _beyond(HOSTS_MAX, hosts))


def _after_forgotten_hosts(since: int, update: _Update) -> int:
    """Move the instant past every host that the limit drops. A restore then keeps all older hosts away."""
    hosts = update.removals.hosts
    return max([since, *(hosts[each] + 1 for each in _beyond(HOSTS_MAX, hosts))])


def _latest_leaf_keys(keys: Map[int, int] | UnsetType, _update: _Update) -> Map[int, int] | UnsetType:
    return without(keys, _beyond(LEAF_KEYS_MAX, keys)) if keys else UNSET


def _bounded_bars(bars: Map[Principal, Bar] | UnsetType, _update: _Update) -> Map[Principal, Bar] | UnsetType:
    """Drop the oldest readmissions. A bar itself is never forgotten."""
    if not bars or len(bars) <= BARS_MAX:
        return bars
    ended = ((bar.readmitted_at, principal) for principal, bar in bars.items() if bar.readmitted_at is not None)
    return without(bars, [principal for _, principal in nsmallest(len(bars) - BARS_MAX, ended)])


def _bounded_name_bars(bars: Map[str, NameBar] | UnsetType, _update: _Update) -> Map[str, NameBar] | UnsetType:
    """Drop ended bars first, and those of revoked hosts last, so that routine deletions never displace them."""
    if not bars or len(bars) <= NAME_BARS_MAX:
        return bars
    ranked = ((bar.readmitted_at is None, bar.is_revoked, bar.at, name) for name, bar in bars.items())
    return without(bars, [name for *_, name in nsmallest(len(bars) - NAME_BARS_MAX, ranked)])


def _bounded_roots(roots: tuple[BarredRoot, ...], update: _Update) -> tuple[BarredRoot, ...]:
    """Return the roots whose certificates stay in the memory."""
    if update.state.level < ROOTS_LEVEL:
        # Keys that were generated here go first: no configuration can name them again.
        return tuple(sorted(roots, key=lambda root: (not root.generated, root.distrusted))[-ROOTS_MAX:])
    if not update.limits_history:
        return roots
    old = _old_root_ids(update.removals)
    return tuple(each for each in roots if _is_kept_for_ever(each) or each.id not in old)


def _is_kept_for_ever(root: BarredRoot) -> bool:
    """Return whether a root is compromised or external. Its keys could return in a certificate with another ID."""
    return root.distrusted or bool(root.below)


def _old_root_ids(removals: Removals) -> dict[RootID, None]:
    """Return the withdrawn roots of which only the ID stays, the oldest first."""
    old = dict.fromkeys(removals.old_roots or ())
    limited = [each for each in removals.roots if not _is_kept_for_ever(each)]
    # Generated and given roots have a limit each. One kind never displaces the other, so the latest withdrawal stays.
    for generated in (True, False):
        ids = [each.id for each in limited if each.generated == generated and each.id not in old]
        old |= dict.fromkeys(ids[:-ROOTS_MAX])
    return old


def _bounded_old_roots(ids: tuple[RootID, ...] | UnsetType, update: _Update) -> tuple[RootID, ...] | UnsetType:
    """Add the IDs of the roots that ``_bounded_roots`` drops, so that those roots stay barred."""
    return tuple(_old_root_ids(update.removals))[-OLD_ROOTS_MAX:] if update.limits_history else ids


def _needed_histories(given: tuple[GivenRoot, ...] | UnsetType, update: _Update) -> tuple[GivenRoot, ...] | UnsetType:
    """Drop the history of a barred root that has no chain below it. The bar alone keeps its only key away."""
    if not (given and update.limits_history):
        return given
    barred = {*(update.removals.old_roots or ()), *(each.id for each in update.removals.roots)}
    return tuple(each for each in given if each.below or each.id not in barred)


# Merges ---------------------------------------------------------------------------------------------------------------
# Each rule gets the value of the snapshot, then that of the cluster.


class _Merge(Struct, frozen=True):
    """The states of a restore. The roots and hosts of ``restored`` are final."""

    cluster: CAState
    snapshot: CAState
    restored: CAState
    now: int


def _all_items[T](
    saved: tuple[T, ...] | UnsetType, present: tuple[T, ...] | UnsetType, _merge: _Merge
) -> tuple[T, ...]:
    """Return each item once. The items that only the cluster has come last, so a limit drops them last."""
    return tuple(dict.fromkeys((*(saved or ()), *(present or ()))))


def _all_entries[K: (str, int)](
    saved: Map[K, int] | UnsetType, present: Map[K, int] | UnsetType, _merge: _Merge
) -> Map[K, int]:
    entries: Map[K, int] = saved or Map()
    return entries.update(present or {})


def _later_instant(saved: int, present: int, _merge: _Merge) -> int:
    return max(saved, present)


def _merged_name_bars(_saved: object, _present: object, merge: _Merge) -> Map[str, NameBar]:
    """Unite the barred names. As for machines, only the cluster's own readmission ends a bar."""
    present = name_bars_of(merge.cluster)
    saved = name_bars_of(merge.snapshot)
    return present.update({name: _merged_name_bar(bar, present.get(name)) for name, bar in saved.items()})


def _merged_name_bar(saved: NameBar, own: NameBar | None) -> NameBar:
    """Choose between the bar in a snapshot and that of the cluster. Keep a host ID, by which a revocation finds the name.

    A cluster that has freed the name of a host without knowing of its revocation has not readmitted that host.
    """
    if own is None:
        return saved
    saved = replace(saved, host_id=saved.host_id or own.host_id)
    is_revoked = saved.is_revoked and saved.readmitted_at is None
    is_news = is_revoked and not own.is_revoked and saved.host_id == own.host_id
    is_later = own.readmitted_at is not None and own.at < saved.at
    return saved if is_news or is_later else own


def _merged_histories(_saved: object, _present: object, merge: _Merge) -> tuple[GivenRoot, ...]:
    """Unite the histories of both states, with those of the roots that they list."""
    if merge.cluster.level < ROOTS_LEVEL:
        return ()
    return tuple(given_roots(merge.snapshot, merge.cluster).values())


def _merged_roots(
    saved: tuple[BarredRoot, ...], present: tuple[BarredRoot, ...], merge: _Merge
) -> tuple[BarredRoot, ...]:
    """Return the roots that either state bars, also the distrusted roots that the restore takes out of the bundle.

    A root that the result lists as distrusted needs no record yet, unless one of the states has withdrawn it.
    """
    given = {each.id: each for each in _merged_histories(saved, present, merge)}
    withdrawn = {each.id for each in (*saved, *present) if not has_returned(each, given)}
    listed_as_distrusted = {root.id for root in merge.restored.roots if root.distrusted_at is not None}
    needs_no_record = listed_as_distrusted - withdrawn
    barred = barred_roots(merge.snapshot, merge.cluster)
    return tuple(each for each in barred.values() if each.id not in needs_no_record)


def _dropped_links(_saved: object, _present: object, merge: _Merge) -> tuple[str, ...]:
    """Return the links between roots that either state knows and no restored root carries. They are still valid."""
    carried = {pem for root in merge.restored.roots for pem in _links(root)}
    return tuple(pem for pem in known_intermediates(merge.snapshot, merge.cluster) if pem not in carried)


def _used_join_tokens(saved: Map[str, int], present: Map[str, int], merge: _Merge) -> Map[str, int]:
    """Add the joined hosts that the restore removes. Another backup may have their join tokens, still unused."""
    used = {**saved, **present}
    for credential, host in merge.cluster.acl.hosts.items():
        if host.expires_at is None and credential not in merge.restored.acl.hosts:
            used[host.id] = host.created_at
    # An expired join token admits nobody, so it needs no record.
    return Map({host_id: at for host_id, at in used.items() if at + _JOIN_TOKEN_LIFE_MAX >= merge.now})


def _merged_initial_tokens(
    saved: tuple[bytes, ...] | None, present: tuple[bytes, ...] | None, merge: _Merge
) -> tuple[bytes, ...] | None:
    """Return the secrets of ``initial_management`` for which the leader must not create a token again.

    A token that the cluster has and the snapshot lacks vanishes in the restore, although no operator has deleted it. Its
    secret is left out, so that the leader creates the token again and the operator keeps access.
    """
    if present is None:
        return saved
    in_cluster, in_snapshot = merge.cluster.acl.by_hash, merge.snapshot.acl.by_hash
    kept = tuple(each for each in present if each not in in_cluster or each in in_snapshot)
    if saved is None and not kept:
        return None  # the snapshot does not know which secrets were used, and the cluster adds none
    return _all_items(saved or (), kept, merge)


class Kind(Struct, frozen=True, kw_only=True):
    """The rules for one member of ``Removals``. Both return its new value."""

    limit: Callable[[Any, _Update], object]  # keeps the state from growing without end
    merge: Callable[[Any, Any, _Merge], object]  # in a restore


KINDS: Mapping[str, Kind] = {
    "roots": Kind(limit=_bounded_roots, merge=_merged_roots),
    "old_roots": Kind(limit=_bounded_old_roots, merge=_all_items),
    "given_roots": Kind(limit=_needed_histories, merge=_merged_histories),
    "intermediates": Kind(limit=_latest(INTERMEDIATES_MAX), merge=_dropped_links),
    "discarded_keys": Kind(limit=_latest(KEYS_MAX), merge=_all_items),
    "destroyed_keys": Kind(limit=_latest(HOSTS_MAX), merge=_all_items),
    "hosts": Kind(limit=_latest_hosts, merge=_all_entries),
    "hosts_since": Kind(limit=_after_forgotten_hosts, merge=_later_instant),
    "host_keys": Kind(limit=_latest(HOSTS_MAX), merge=_all_items),
    "used_join_tokens": Kind(limit=_unlimited, merge=_used_join_tokens),  # only the merge adds some, and drops old ones
    "initial_tokens": Kind(limit=_latest(INITIAL_TOKENS_MAX), merge=_merged_initial_tokens),
    "tokens": Kind(limit=_latest(HOSTS_MAX), merge=_all_items),
    "revoked_tokens": Kind(limit=_latest(REVOKED_TOKENS_MAX), merge=_all_items),
    "leaf_keys": Kind(limit=_latest_leaf_keys, merge=_all_entries),
    "bars": Kind(limit=_bounded_bars, merge=lambda _saved, _present, merge: merged_bars(merge.cluster, merge.snapshot)),
    "name_bars": Kind(limit=_bounded_name_bars, merge=_merged_name_bars),
}
require_rows("KINDS", declared=Removals.__struct_fields__, rows=KINDS)
_OPTIONAL = frozenset(name for name in KINDS if getattr(Removals(), name) is UNSET)
