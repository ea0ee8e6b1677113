"""Chooses the receipts that a full table gives up. Pure functions.

Outdated receipts go first. The callers with the most receipts lose some, so a caller in a loop displaces only its own.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from operator import attrgetter

from caserver.server.holders.identity import read_holder
from caserver.server.holders.pods import PodReceipt
from caserver.server.holders.receipt import Receipt


def evicted(receipts: Iterable[Receipt], kept: int, pods: Iterable[Receipt] = ()) -> tuple[list[Receipt], int]:
    """Return the receipts to evict so that ``kept`` are left, and the highest index of one that a census needs, or 0.

    A census needs the latest and the longest-lived receipt of each holder and service, those in ``pods``, and those of the
    leaves in caches.
    """
    needed, outdated = defaultdict[str, list[Receipt]](list), defaultdict[str, list[Receipt]](list)
    ordered = sorted(receipts, key=attrgetter("at"), reverse=True)
    latest, longest = dict[tuple[str, str], Receipt](), dict[tuple[str, str], Receipt]()
    for each in ordered:
        if each.is_held and not isinstance(each, PodReceipt):
            latest.setdefault(key := (each.holder, each.service), each)
            if each.not_after > longest.setdefault(key, each).not_after:
                longest[key] = each
    used = {(each.serial, each.holder) for each in (*latest.values(), *longest.values(), *pods)}
    for each in ordered:
        if (each.serial, each.holder) in used if each.holder else each.cache:
            needed[_caller(each) or f"cache {each.service}"].append(each)
        else:
            outdated[_caller(each)].append(each)
    lost = above_share(needed.values(), kept)
    places = max(0, kept - sum(map(len, needed.values())))
    return lost + above_share(outdated.values(), places), max((each.index for each in lost), default=0)


def _caller(receipt: Receipt) -> str:
    """Return the holder without the names that a caller can make up."""
    return f"pods {receipt.service}" if isinstance(receipt, PodReceipt) else read_holder(receipt.holder).unnamed.text


def above_share[T](groups: Collection[list[T]], places: int) -> list[T]:
    """Return the entries that get no place if the groups share them equally. Each group has its newest first."""
    found = list[T]()
    for done, group in enumerate(sorted(groups, key=len)):
        share = min(len(group), places // (len(groups) - done))
        found += group[share:]
        places -= share
    return found
