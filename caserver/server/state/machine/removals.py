"""The memory of removed roots and hosts, which keeps them from coming back. Pure functions for ``apply``.

The memory exists from cluster level 2 on. A restore merges that of the cluster with that of the snapshot.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from heapq import nsmallest

from immutables import Map
from msgspec import UNSET
from msgspec.structs import replace

from caserver.server.state.machine.given_roots import given_roots, has_returned, spent_certificates, united
from caserver.server.state.machine.ledger import without
from caserver.server.state.stored.acl import INITIAL_DESCRIPTION, Token
from caserver.server.state.stored.level_numbers import HOST_KEYS_LEVEL, REMOVALS_LEVEL
from caserver.server.state.stored.login import Host
from caserver.server.state.stored.model import HOUR, BarredRoot, CARoot, CAState, GivenRoot, Removals, RootID

ROOTS_MAX, HOSTS_MAX, INITIAL_TOKENS_MAX, INTERMEDIATES_MAX, KEYS_MAX = 256, 10_000, 100, 100, 100
REVOKED_TOKENS_MAX, LEAF_KEYS_MAX = 10_000, 50_000
ROOTS_LEVEL, OLD_ROOTS_MAX = 3, 10_000
_JOIN_TOKEN_LIFE_MAX = 24 * HOUR


def removals_of(state: CAState) -> Removals:
    """Return the memory of a state, which may be empty."""
    return Removals() if state.removals is UNSET else state.removals


def with_removals(state: CAState, removals: Removals) -> CAState:
    """Return ``state`` with this memory, cut to its limits; the same object if nothing changes."""
    if state.level < REMOVALS_LEVEL or removals == removals_of(state):
        return state
    hosts = removals.hosts
    oldest = [each for _, each in nsmallest(len(hosts) - HOSTS_MAX, zip(hosts.values(), hosts, strict=True))]
    bounded = replace(
        _with_bounded_roots(state, removals),
        hosts=without(hosts, oldest),
        hosts_since=max([removals.hosts_since, *(hosts[each] + 1 for each in oldest)]),
        initial_tokens=removals.initial_tokens and removals.initial_tokens[-INITIAL_TOKENS_MAX:],
        intermediates=removals.intermediates[-INTERMEDIATES_MAX:],
        discarded_keys=removals.discarded_keys[-KEYS_MAX:],
        destroyed_keys=(removals.destroyed_keys or ())[-HOSTS_MAX:] or UNSET,
        host_keys=(removals.host_keys or ())[-HOSTS_MAX:] or UNSET,
        tokens=(removals.tokens or ())[-HOSTS_MAX:] or UNSET,
        revoked_tokens=(removals.revoked_tokens or ())[-REVOKED_TOKENS_MAX:] or UNSET,
        leaf_keys=_latest_keys(removals.leaf_keys or Map()) or UNSET,
    )
    return replace(state, removals=bounded)


def _latest_keys(keys: Map[int, int]) -> Map[int, int]:
    oldest = nsmallest(len(keys) - LEAF_KEYS_MAX, zip(keys.values(), keys, strict=True))
    return without(keys, [mark for _, mark in oldest])


def _with_bounded_roots(state: CAState, removals: Removals) -> Removals:
    """Apply the limits for roots. From level 3 on, compromised and external roots have none."""
    if state.level < ROOTS_LEVEL:
        # Keys that were generated here go first: no configuration can name them again.
        roots = sorted(removals.roots, key=lambda root: (not root.generated, root.distrusted))
        return replace(removals, roots=tuple(roots[-ROOTS_MAX:]))
    before = removals_of(state)
    if removals.roots is before.roots and removals.given_roots is before.given_roots:
        return removals
    old = dict.fromkeys(removals.old_roots or ())
    plain = [each for each in removals.roots if not (each.distrusted or each.below)]
    for generated in (True, False):  # one kind never displaces the other, so the latest withdrawal always stays
        kind = [each.id for each in plain if each.generated == generated and each.id not in old]
        old |= dict.fromkeys(kind[:-ROOTS_MAX])
    gone = {*old, *(each.id for each in removals.roots)}
    return replace(
        removals,
        roots=tuple(each for each in removals.roots if each.distrusted or each.below or each.id not in old),
        old_roots=tuple(old)[-OLD_ROOTS_MAX:] or UNSET,
        # Without a chain, the history says no more than the bar.
        given_roots=tuple(each for each in removals.given_roots or () if each.below or each.id not in gone) or UNSET,
    )


def named_roots(state: CAState) -> tuple[BarredRoot, ...]:
    """Return the barred roots that clients learn of: the latest ones, with half of the room reserved for compromised ones."""
    roots = removals_of(state).roots
    if len(roots) <= ROOTS_MAX:
        return roots
    stolen, others = ([each.id for each in roots if each.distrusted == kind] for kind in (True, False))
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
    """Remember a host that ``state`` has lost, and its key unless that has joined again."""
    removals = removals_of(state)
    if state.level >= HOST_KEYS_LEVEL and host.expires_at is None and host.credential not in state.acl.hosts:
        removals = replace(removals, host_keys=(*(removals.host_keys or ()), host.credential))
    return with_removals(state, replace(removals, hosts=removals.hosts.set(host.id, host.created_at)))


def note_deleted_token(state: CAState, token: Token) -> CAState:
    """Remember that a token was deleted. Unlike the holder of an expired token or a login, its holder does not return."""
    if state.level >= HOST_KEYS_LEVEL and not token.auth_method:
        removals = removals_of(state)
        state = with_removals(state, replace(removals, tokens=(*(removals.tokens or ()), token.accessor_id)))
    return with_initial(state, token.secret_hash) if token.description == INITIAL_DESCRIPTION else state


def key_conflict(state: CAState, credential: bytes, host: Host) -> str:
    """Return why a key must not join as this host; empty if it may."""
    if (known := state.acl.hosts.get(credential)) is None:
        return "the key belongs to a deleted host" if credential in (removals_of(state).host_keys or ()) else ""
    is_same = _identities(known) == _identities(host)
    return "" if is_same else f"the key belongs to host {known.id}, which has other services or names"


def _identities(host: Host) -> set[str | tuple[str, str]]:
    return {*host.services, *((each.service, each.name) for each in host.claims or ())}


def _host_keys(state: CAState, snapshot: CAState) -> dict[bytes, None]:
    return dict.fromkeys(key for each in (snapshot, state) for key in removals_of(each).host_keys or ())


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
    joined = {each.id: each for each in state.acl.hosts.values() if is_same_ca and each.expires_at is None}
    deleted, found = removals_of(snapshot).hosts, {}
    for host in snapshot.acl.hosts.values():
        present = joined.get(host.id) or (state.acl.hosts.get(host.credential) if is_same_ca else None)
        is_used = host.expires_at is not None and (host.id in removals.used_join_tokens or host.uses is not UNSET)
        is_forgotten = is_same_ca and host.created_at < removals.hosts_since
        if present is not None and present.id not in deleted:
            found[present.credential] = present
        elif not (host.id in removals.hosts or is_used or is_forgotten):
            found[host.credential] = host
    return without(Map(found), found.keys() & _host_keys(state, snapshot).keys())


def merged_removals(state: CAState, snapshot: CAState, restored: CAState, now: int) -> Removals:
    """Return the memory for ``restored``, the result of restoring ``snapshot`` into ``state``."""
    ours, theirs = removals_of(state), removals_of(snapshot)
    marked = {root.id for root in restored.roots if root.distrusted_at is not None}
    given = given_roots(snapshot, state) if state.level >= ROOTS_LEVEL else {}
    listed = marked - {each.id for each in (*ours.roots, *theirs.roots) if not has_returned(each, given)}
    vanished = (each for key, each in state.acl.hosts.items() if key not in restored.acl.hosts)
    used = {**theirs.used_join_tokens, **ours.used_join_tokens}
    used |= {each.id: each.created_at for each in vanished if each.expires_at is None}
    carried = {pem for root in restored.roots for pem in _links(root)}
    return Removals(
        roots=tuple(each for each in barred_roots(snapshot, state).values() if each.id not in listed),
        hosts=theirs.hosts.update(ours.hosts),
        hosts_since=max(ours.hosts_since, theirs.hosts_since),
        used_join_tokens=Map({each: at for each, at in used.items() if at + _JOIN_TOKEN_LIFE_MAX >= now}),
        initial_tokens=_merged_initial(state, snapshot),
        intermediates=tuple(pem for pem in known_intermediates(snapshot, state) if pem not in carried),
        discarded_keys=tuple(dict.fromkeys((*theirs.discarded_keys, *ours.discarded_keys))),
        host_keys=tuple(_host_keys(state, snapshot)) or UNSET,
        tokens=tuple(dict.fromkeys((*(theirs.tokens or ()), *(ours.tokens or ())))) or UNSET,
        revoked_tokens=tuple(dict.fromkeys((*(theirs.revoked_tokens or ()), *(ours.revoked_tokens or ())))) or UNSET,
        leaf_keys=(theirs.leaf_keys or Map()).update(ours.leaf_keys or {}) or UNSET,
        old_roots=tuple(dict.fromkeys((*(theirs.old_roots or ()), *(ours.old_roots or ())))) or UNSET,
        given_roots=tuple(given.values()) or UNSET,
        destroyed_keys=tuple(dict.fromkeys((*(theirs.destroyed_keys or ()), *(ours.destroyed_keys or ())))) or UNSET,
    )


def _merged_initial(state: CAState, snapshot: CAState) -> tuple[bytes, ...] | None:
    """Forget a secret whose token only the restore removes: nobody deleted it, so the leader creates it again."""
    ours, theirs = removals_of(state).initial_tokens, removals_of(snapshot).initial_tokens
    if ours is None:
        return theirs
    kept = (each for each in ours if each not in state.acl.by_hash or each in snapshot.acl.by_hash)
    return tuple(dict.fromkeys((*(theirs or ()), *kept))) or theirs  # an unknown past stays unknown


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
