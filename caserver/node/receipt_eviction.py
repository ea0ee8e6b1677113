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

    A census needs the latest and the longest-lived receipt of each holder and service, and those of the leaves in caches.
    """
    needed, outdated = defaultdict[str, list[Receipt]](list), defaultdict[str, list[Receipt]](list)
    ordered = sorted(receipts, key=attrgetter("at"), reverse=True)
    seen, longest = set[tuple[str, str]](), dict[tuple[str, str], Receipt]()
    for each in ordered:
        if each.not_after > longest.setdefault((each.holder, each.service), each).not_after:
            longest[each.holder, each.service] = each
    for each in ordered:
        key = each.holder, each.service
        if key in seen and each is not longest[key] if each.holder else not each.cache:
            outdated[each.holder].append(each)
        else:
            needed[each.holder or f"cache {each.service}"].append(each)
        seen.add(key)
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
