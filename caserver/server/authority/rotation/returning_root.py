"""The return of a withdrawn external root. It is safe when every intermediate that the cluster held below it has expired.

The leader's clock alone does not decide that. The new intermediate must begin after the last of them ends, so the clock
of the root's owner agrees, and no verifier accepts both.

A root never returns if the cluster or its Vault has signed with the root's own key. A root that has cross-signed another
barred root must wait until that certificate expires. Records from before cluster level 3 may be incomplete: a root that had
50 certificates below it then, or that named the trust domain in a URI, never returns. The keys of former intermediates stay
barred after a return.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.quoting import first_few
from caserver.common.text.times import format_time
from caserver.errors import InvalidConfig
from caserver.pki.certificates import describe, load_certificate, uri_sans
from caserver.remedies import run
from caserver.server.state.machine.given_roots import given_roots
from caserver.server.state.machine.removals import ROOTS_LEVEL, barred_roots
from caserver.server.state.stored.model import BELOW_MAX, CAState, GivenRoot, RootID
from caserver.server.state.views.held_keys import held_below, key_of
from caserver.server.state.views.hosts import with_oldest_agent


class Terms(Struct, frozen=True):
    """The conditions for the return of one key."""

    root_ids: tuple[RootID, ...]  # of its certificates
    after: int  # expiry of the last intermediate
    never: str  # why it cannot return; empty if it can


def terms_of(state: CAState, root_pem: str, chain: Sequence[str] = ()) -> Terms:
    """Return when a root may return with ``chain``.

    A thief may have any key that the cluster has held. So the root waits until every certificate for such a key has expired.
    """
    key = key_of(root_pem)
    twins = [each for each in given_roots(state).values() if key_of(each.pem) == key]
    related = _related_roots(state, {key, *map(key_of, chain)}, twins)
    held = _held_keys(state, related)
    ends = (describe(pem).not_after for each in related for pem in each.below if key_of(pem) in held)
    never = _why_never(state, twins, related, is_key_held=key in held)
    return Terms(tuple(each.id for each in twins), max(ends, default=0), never)


def _related_roots(state: CAState, new_keys: set[bytes], twins: Sequence[GivenRoot]) -> list[GivenRoot]:
    """Return the roots whose chains share a CA with the new chain, or with a former chain below the returning key.

    An intermediate from the time below another root also verifies below this root, if both have signed its issuing CA.
    """
    keys = new_keys.union(key_of(pem) for each in twins for pem in each.below)
    given = given_roots(state).values()
    return [each for each in given if any(key_of(pem) in keys for pem in (each.pem, *each.below))]


def _held_keys(state: CAState, related: Sequence[GivenRoot]) -> set[bytes]:
    """Return the keys that the cluster or its provider has held: of intermediates, and of roots."""
    held = set[bytes]()
    for root in related:
        held.update(map(key_of, held_below(root)))
        if root.had_key:
            held.add(key_of(root.pem))
    # A barred root without a given chain has signed here itself.
    return held.union(key_of(each.pem) for each in barred_roots(state).values() if not each.below)


def _why_never(state: CAState, twins: Sequence[GivenRoot], related: Sequence[GivenRoot], *, is_key_held: bool) -> str:
    """Return why no wait makes a root safe: its own key may be stolen, or the record is incomplete. Otherwise nothing."""
    if is_key_held:
        return "this cluster or its provider has held the key of the root itself"
    if any(_may_have_been_own(state, each) for each in twins):
        return "the root names this trust domain, so the cluster may have held its key before cluster level 3"
    if any(each.is_cut for each in related):
        return f"before level 3, the cluster remembered only {BELOW_MAX} of the certificates below it"
    return ""


def _may_have_been_own(state: CAState, root: GivenRoot) -> bool:
    is_from_level_2 = not held_below(root) <= {*root.held}
    return is_from_level_2 and f"spiffe://{state.trust_domain}" in uri_sans(load_certificate(root.pem))


def way_to_return(state: CAState, root_pem: str, chain: Sequence[str] = ()) -> str:
    """Say from when and how a barred root may return, or why it cannot."""
    terms = terms_of(state, root_pem, chain)
    if terms.never:
        return f"it never returns, because {terms.never}"
    upgrade = f" at cluster level {ROOTS_LEVEL}" if state.level < ROOTS_LEVEL else ""
    return (
        f"it may return after {format_time(terms.after)}, when every intermediate that this cluster held below it has "
        f"expired. If the key of the root is safe, have a new CSR signed after that time, and give the certificates{upgrade} to "
        "`caserver roots install-chain -allow-withdrawn-root`"
    )


def is_barred(state: CAState, root_pem: str) -> bool:
    """Return whether any certificate with the key of this root is distrusted or withdrawn."""
    return any(key_of(each.pem) == key_of(root_pem) for each in barred_roots(state).values())


def returning_roots(state: CAState, root_pem: str | None, chain: Sequence[str], now: int) -> tuple[RootID, ...]:
    """Return the roots whose bar ends with this chain; none if its root is not barred. InvalidConfig if it must stay."""
    if root_pem is None or not chain or not is_barred(state, root_pem):
        return ()
    terms, name = terms_of(state, root_pem, chain), f"the root {describe(root_pem).id}"
    if terms.never or now <= terms.after:
        raise InvalidConfig(f"{name} is barred; {way_to_return(state, root_pem, chain)}")
    for root in (each for each in state.roots if each.id in terms.root_ids and each.distrusted_at is not None):
        raise InvalidConfig(f"{name} is distrusted and still listed").with_remedy(
            run("roots withdraw", root.id).first()
        )
    if (begins := describe(chain[0]).not_before) <= terms.after:
        raise InvalidConfig(
            f"the new intermediate begins at {format_time(begins)}, but a former one below {name} is valid until "
            f"{format_time(terms.after)}; check the clocks of the servers, and have the CSR signed with a later NotBefore"
        )
    return terms.root_ids


def return_warnings(state: CAState, root_pem: str, chain: Sequence[str]) -> tuple[Note, ...]:
    """Say what the cluster cannot check about a return."""
    root_id, after = describe(root_pem).id, format_time(terms_of(state, root_pem, chain).after)
    unchecked = Note(
        NoteCode.WITHDRAWN_ROOT_RETURNS,
        f"the withdrawn root {root_id} returns; the intermediates that this cluster remembers below it ended by {after}, "
        "and their keys stay barred. Its owner must confirm that the key of the root never left its care, and that every "
        "other certificate for this mesh has expired, also one that was never installed",
        root=root_id,
        after=after,
    )
    if not (root_id in barred_roots(state) and (hosts := with_oldest_agent(state.acl.hosts.values()))):
        return (unchecked,)
    older = Note(
        NoteCode.OLDER_CLIENTS_REFUSE_ROOT,
        "workload agents and Python clients of release 0.2.0 that saw the withdrawal refuse this root, and get no new "
        f"leaf; first upgrade them on {first_few(hosts)}, or give a new certificate for the key of the root",
        root=root_id,
    )
    return unchecked, older
