"""Chooses the receipts that a full table gives up. Pure functions.

Outdated receipts go first. The holders with the most receipts lose some, so a caller in a loop displaces only its own.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from operator import attrgetter

from caserver.state.holders import Receipt


def evicted(receipts: Iterable[Receipt], kept: int) -> tuple[list[Receipt], int]:
    """Return the receipts to evict so that ``kept`` are left, and the highest index of one that a census needs, or 0.

    A census needs the latest receipt of each holder and service, earlier ones that outlive it, and those of the leaves in caches.
    """
    needed, outdated = defaultdict[str, list[Receipt]](list), defaultdict[str, list[Receipt]](list)
    ends = defaultdict[tuple[str, str], int](int)
    for each in sorted(receipts, key=attrgetter("at"), reverse=True):
        key = each.holder, each.service
        if each.not_after <= ends[key] if each.holder else not each.cache:
            outdated[each.holder].append(each)
        else:
            needed[each.holder or f"cache {each.service}"].append(each)
        ends[key] = max(ends[key], each.not_after)
    lost = _above_share(needed.values(), kept)
    places = max(0, kept - sum(map(len, needed.values())))
    return lost + _above_share(outdated.values(), places), max((each.index for each in lost), default=0)


def _above_share(groups: Collection[list[Receipt]], places: int) -> list[Receipt]:
    """Return the receipts that get no place if the groups share them equally. Each group has its newest first."""
    found = list[Receipt]()
    for done, group in enumerate(sorted(groups, key=len)):
        share = min(len(group), places // (len(groups) - done))
        found += group[share:]
        places -= share
    return found
