"""The decisions in a state. A new backup is due when they change.

Leaves, logins, request IDs, the times of edits and the leader's work in progress are no decisions.
A new member of the state counts as a decision, unless it is named here.
"""

from __future__ import annotations

from immutables import Map
from msgspec import UNSET
from msgspec.structs import replace

from caserver.server.state.machine.federation_apply import without_reports
from caserver.server.state.stored.acl import ACLState, Token
from caserver.server.state.stored.login import Host
from caserver.server.state.stored.model import CAState, Index, Ledger

Decisions = tuple[CAState, int]  # comparable within one process


class AccessSum:
    """A checksum of tokens and hosts in any order, without logins and proofs."""

    def __init__(self) -> None:
        self.value = 0

    def add(self, item: Token | Host) -> bool:
        """Count an item. Returns False, so that ``decode_state`` does not keep it."""
        if isinstance(item, Host):
            self.value ^= hash((item.id, item.credential, item.name, item.description, item.services))
        elif not item.auth_method:
            self.value ^= hash(item)
        return False


def access_sum(acl: ACLState) -> int:
    """Return the ``AccessSum`` of all tokens and hosts."""
    total = AccessSum()
    for items in (acl.tokens.values(), acl.hosts.values()):
        for item in items:
            total.add(item)
    return total.value


def decisions(state: CAState, access: int) -> Decisions:
    """Return the decisions in a state; ``access`` stands for its tokens and hosts."""
    acl = replace(state.acl, tokens=Map(), hosts=Map(), by_hash=Map(), next_expiry=None, index=0, derived=None)
    roots = tuple(replace(root, leaf_not_after_max=0, live_by_hour=Map()) for root in state.roots)
    idle = replace(state, index=Index(0), leaves_index=Index(0), ledger=Ledger(), requests=Map(), restoring=None)
    return replace(
        without_reports(idle), acl=acl, roots=roots, change=None, epoch_given=0, cleanups=(), edits=UNSET
    ), access
