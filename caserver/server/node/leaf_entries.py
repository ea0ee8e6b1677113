"""The entries of ``leaf_cache``."""

from __future__ import annotations

import asyncio
import math
from dataclasses import dataclass, field

from caserver.server.acl.permissions import Caller, Permission
from caserver.server.node.held_chains import cut_at, split
from caserver.server.node.leaf_requests import NewLeaf
from caserver.server.operations.ca import IssuedLeaf

LAST_TENTH = 0.9  # of its lifetime, after which a reader waits for the renewal


@dataclass(slots=True, eq=False)
class Held:
    """One leaf with its key."""

    leaf: IssuedLeaf
    rest: str  # as of ``split``; with it, no rendered answer is kept
    key_pem: str = field(repr=False)
    received: float  # monotonic
    last_tenth: float  # of its lifetime; wall clock, epoch seconds
    index: int  # as in ``CachedLeaf``
    cut_at: float  # wall clock; when the chain must lose a link
    asked_for: Caller = field(repr=False)
    roots_index: int = -1  # for which the chain was checked
    memo: dict[bool, object] = field(default_factory=dict, repr=False)

    @classmethod
    def of(cls, new: NewLeaf, entry: Entry, received: float) -> Held:
        """Return the successor of the present leaf of an entry."""
        leaf, before = new.leaf, entry.held
        last_tenth = leaf.not_before + LAST_TENTH * (leaf.not_after - leaf.not_before)
        index = max(leaf.index, before.index + 1 if before else 0)
        return cls(*split(leaf), new.key_pem, received, last_tenth, index, cut_at(leaf), entry.asked_for)


@dataclass(slots=True, eq=False)
class Entry:
    """One service."""

    service: str
    permission: Permission  # of its readers
    caller: Caller  # the last reader; renewals use its token
    asked_for: Caller  # the caller in the latest request to the leader
    last_read: float  # monotonic
    creator: str  # name of the first reader
    held: Held | None = None
    renew_at: float = 0.0  # wall clock, epoch seconds
    retry_at: float = -math.inf  # monotonic; after a failure, no reader waits for another attempt before this
    waiting: list[asyncio.Future[Held]] | None = None  # for the request in progress; None if there is none
    readers: dict[object, Caller] = field(default_factory=dict)  # by call in progress
    renewed: asyncio.Event | None = None  # only while readers wait for a newer leaf
