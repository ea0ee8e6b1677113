"""Indexes of immutable tables, so that a change need not read a whole table.

An index is no part of the state: it is found by the identity of its table, and goes with it. A table without one, as after a
start or a restore, is read once. So an index cannot be stale, and results never depend on whether one exists.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Collection, Iterable
from typing import Any, NamedTuple

from immutables import Map

_STEPS_KEPT = 64  # changes that ``changed_keys`` follows back
_NO_KEYS: Map[Any, None] = Map()


class _Entry(NamedTuple):
    table: weakref.ref[Map[Any, Any]]  # its callback removes the entry
    keys: Map[str, Map[Any, None]]  # by name
    steps: tuple[
        tuple[weakref.ref[Map[Any, Any]], tuple[Any, ...]], ...
    ]  # former tables and their changed keys, newest first


class NameIndex[K, V]:
    """Finds the rows of a table by their names. Any thread may use it."""

    def __init__(self, names_of: Callable[[K, V], Iterable[str]]) -> None:
        self._names_of = names_of
        self._entries: dict[int, _Entry] = {}

    def find(self, table: Map[K, V], name: str) -> Collection[K]:
        """Return the keys of the rows with this name, in any order."""
        return self._entry(table).keys.get(name, _NO_KEYS)

    def follow(self, before: Map[K, V], after: Map[K, V], changed: Iterable[K]) -> Map[K, V]:
        """Index and return ``after``. It must differ from ``before`` only in the keys ``changed``."""
        if after is not before:
            former, keys = self._entry(before), tuple(changed)
            steps = ((weakref.ref(before), keys), *former.steps[: _STEPS_KEPT - 1])
            self._keep(after, self._updated(former.keys, before, after, keys), steps)
        return after

    def changed_keys(self, before: Map[K, V], after: Map[K, V]) -> set[K] | None:
        """Return the keys that were changed on the way from one table to the other; None if that way is unknown."""
        found = set[K]()
        if after is before:
            return found
        for table, keys in self._entry(after).steps:
            found.update(keys)
            if table() is before:
                return found
        return None

    def _entry(self, table: Map[K, V]) -> _Entry:
        entry = self._entries.get(id(table))
        if entry is None or entry.table() is not table:
            entry = self._keep(table, self._updated(Map(), Map(), table, table), ())
        return entry

    def _keep(self, table: Map[K, V], keys: Map[str, Map[K, None]], steps: tuple[Any, ...]) -> _Entry:
        entries, identity = self._entries, id(table)
        entry = entries[identity] = _Entry(weakref.ref(table, lambda _: entries.pop(identity, None)), keys, steps)
        return entry

    def _updated(
        self, index: Map[str, Map[K, None]], before: Map[K, V], after: Map[K, V], changed: Iterable[K]
    ) -> Map[str, Map[K, None]]:
        groups = index.mutate()
        for key in changed:
            old, new = ({*self._names_of(key, table[key])} if key in table else set() for table in (before, after))
            for name in new - old:
                groups[name] = groups.get(name, _NO_KEYS).set(key, None)
            for name in old - new:
                if rest := groups[name].delete(key):
                    groups[name] = rest
                else:
                    del groups[name]
        return groups.finish()
