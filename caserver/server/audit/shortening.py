"""Shortens the values of an audit line until it fits its limit. Callers choose many of them, and must not fill the disk.

Short values stay whole, and the long ones share the rest of the room. A shortened text keeps its beginning, and a shortened
list or object its first items. Each ends with ``...sha256:`` and the beginning of the hash of the whole value.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from collections.abc import Sequence
from hashlib import sha256
from itertools import accumulate
from typing import Any

_DIGITS = 16  # of a hash
_ITEM_MIN = 56  # bytes that an item gets at least; a list with less room for each loses its last items
_KEY_MAX = 120  # bytes of the name of a member

in_ascii = json.JSONEncoder(separators=(",", ":")).encode


def shortened(value: Any, room: int) -> Any:
    """Return a JSON value that has at most ``room`` bytes in ASCII. ``room`` must hold a hash and some more."""
    if _size(value) <= room:
        return value
    if isinstance(value, list | tuple):
        return _list(value, room)
    if isinstance(value, dict):
        return _object(value, room)
    text = value if isinstance(value, str) else in_ascii(value)
    mark = _mark(text)
    kept = bisect_right(range(1, room), room - len(mark), key=lambda length: _size(text[:length]))
    return text[:kept] + mark


def _list(items: Sequence[Any], room: int) -> list[Any]:
    count = _fitting([min(_size(each), _ITEM_MIN) + 1 for each in items], room)
    rest = [f"{len(items) - count} more{_mark(in_ascii(items))}"] if count < len(items) else []
    return [*_shared(items[:count], room - _size(rest) - count), *rest]


def _object(members: dict[str, Any], room: int) -> dict[str, Any]:
    names, values = [shortened(each, _KEY_MAX) for each in members], [*members.values()]
    count = _fitting(
        [_size(name) + min(_size(each), _ITEM_MIN) + 2 for name, each in zip(names, values, strict=True)], room
    )
    rest = {f"{len(names) - count} more": _mark(in_ascii(members))} if count < len(names) else {}
    room -= _size(rest) + sum(_size(name) + 2 for name in names[:count])
    return dict(zip(names, _shared(values[:count], room), strict=False)) | rest


def _fitting(least: Sequence[int], room: int) -> int:
    """Return how many items of these least sizes fit. Unless all do, a last item must say how many are missing."""
    return len(least) if sum(least) + 2 <= room else bisect_right([*accumulate(least)], room - _ITEM_MIN)


def _shared(values: Sequence[Any], room: int) -> list[Any]:
    """Give each value an equal share of the room. What a short one does not need goes to the longer ones."""
    found = [*values]
    for done, at in enumerate(sorted(range(len(values)), key=lambda at: _size(values[at]))):
        found[at] = shortened(values[at], room // (len(values) - done))
        room -= _size(found[at])
    return found


def _mark(text: str) -> str:
    return f"...sha256:{sha256(text.encode('utf-8', 'surrogatepass')).hexdigest()[:_DIGITS]}"


def _size(value: object) -> int:
    return len(in_ascii(value))
