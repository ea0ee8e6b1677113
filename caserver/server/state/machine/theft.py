"""The rules for the theft of a root key: which keys the state erases. ``members`` assigns them to the members."""

from __future__ import annotations

from msgspec import UNSET, Struct
from msgspec.structs import replace

from caserver.server.state.stored.model import CARoot, CAState, RootID


class Theft(Struct, frozen=True):
    """An operator's report that the key of a root is compromised."""

    root_id: RootID
    at: int
    rotates: bool  # the root is active, and the same command activates its successor


def with_distrusted_root(state: CAState, theft: Theft) -> CAState:
    """Erase the key of the root and mark the root, so that it never becomes active again."""
    roots = (distrusted(root, theft.at) if root.id == theft.root_id else root for root in state.roots)
    return replace(state, roots=tuple(roots))


def distrusted(root: CARoot, at: int) -> CARoot:
    """Return a root without its key, marked as compromised."""
    return replace(root, sealed_key=None, key_name=UNSET, distrusted_at=at)


def without_key_copies(state: CAState, theft: Theft) -> CAState:
    """Drop the cleanups of a rotated-out root: their configuration may hold a copy of the stolen key.

    A cleanup with objects at a backend stays, because it has work to do. A rotation drops no cleanup; it only adds none
    that would hold the key.
    """
    if theft.rotates:
        return state
    kept = (each for each in state.cleanups if each.root_id != theft.root_id or each.backend)
    return replace(state, cleanups=tuple(kept))
