"""The memory of roots that an operator or a provider gave, with every chain below them. Pure functions for ``apply``.

It only grows, and outlasts the root's time in the trust bundle. So a restore unites both memories, and the leader knows
when a withdrawn external root may return. It is stored from cluster level 3 on. ``state.views.held_keys`` reads the certificates.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec import UNSET

from caserver.server.state.stored.model import BELOW_MAX, BarredRoot, CARoot, CAState, GivenRoot, RootID


def given_roots(*states: CAState) -> dict[RootID, GivenRoot]:
    """Return the memory of these states, with the roots that they list or bar from a lower cluster level."""
    found: dict[RootID, GivenRoot] = {}
    for each in (each for state in states for each in stored_given(state)):
        found[each.id] = united(found.get(each.id), each)
    for root in (root for state in states for root in _given(state)):
        known, below = found.get(root.id), root.below or ()
        is_cut = len(below) >= BELOW_MAX and not (known and {*below} <= {*known.below})
        found[root.id] = united(known, GivenRoot(root.id, root.pem, below, had_key=not below, is_cut=is_cut))
    return found


def stored_given(state: CAState) -> tuple[GivenRoot, ...]:
    """Return the memory as a state has stored it."""
    return () if state.removals is UNSET else state.removals.given_roots or ()


def united(known: GivenRoot | None, new: GivenRoot) -> GivenRoot:
    """Return all that two records say about one root."""
    if known is None:
        return new
    return GivenRoot(
        id=known.id,
        pem=known.pem,
        below=tuple(dict.fromkeys((*known.below, *new.below))),
        held=tuple(dict.fromkeys((*known.held, *new.held))),
        had_key=known.had_key or new.had_key,
        is_cut=known.is_cut or new.is_cut,
        spent=tuple(dict.fromkeys((*known.spent, *new.spent))),
        returns=max(known.returns, new.returns),
    )


def has_returned(root: BarredRoot, given: Mapping[RootID, GivenRoot]) -> bool:
    """Return whether a return has ended this bar. A later bar of the same root has a newer certificate below it."""
    return bool(root.below) and root.id in given and {*root.below} <= {*given[root.id].spent}


def spent_certificates(state: CAState) -> set[str]:
    """Return the certificates that were below a withdrawn root when a rotation returned to that root."""
    return {pem for each in stored_given(state) for pem in each.spent}


def _given(state: CAState) -> Iterator[CARoot | BarredRoot]:
    yield from (root for root in state.roots if root.is_given)
    yield from (root for root in (() if state.removals is UNSET else state.removals.roots) if root.below)
