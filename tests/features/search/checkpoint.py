"""Rewinds objects in place, so that the search can try each event from the same state.

A copy would not do: the parts of a server reach each other through closures. A checkpoint knows no attribute by name, so it
also covers memory that a server gains later. It cannot rewind a running task.
"""

import gc
from collections import deque
from enum import Enum
from functools import cache, partial
from random import Random
from types import CellType, FunctionType, MethodType

from msgspec import Struct

from caserver.server.config.agent_config import AgentConfig
from caserver.server.state.stored.value import Value

_CONSTANT = (Value, AgentConfig, Enum, type)
_CONTAINERS = (dict, set, list, deque, tuple, partial, MethodType, CellType, FunctionType, Random)


class Checkpoint:
    """The contents of all mutable objects that ``root`` reaches."""

    def __init__(self, root):
        self._saved = []
        seen = {id(root)}
        reached = [root]
        for thing in reached:  # grows
            for part in self._save(thing):
                if _may_change(type(part)) and id(part) not in seen:
                    seen.add(id(part))
                    reached.append(part)

    def rewind(self):
        for put_back, thing, contents in self._saved:
            put_back(thing, contents)

    def _save(self, thing):
        """Save the contents of one object, and return its parts."""
        if isinstance(thing, FunctionType):
            return thing.__closure__ or ()
        if isinstance(thing, dict | set):
            self._saved.append((_refill_table, thing, thing.copy()))
        elif isinstance(thing, list | deque):
            self._saved.append((_refill_sequence, thing, tuple(thing)))
        elif isinstance(thing, Random):
            self._saved.append((Random.setstate, thing, thing.getstate()))
        elif not isinstance(thing, _CONTAINERS):
            if slots := _writable_slots(type(thing)):
                self._saved.append((_refill_slots, thing, {name: getattr(thing, name) for name in slots}))
            if hasattr(thing, "__dict__"):
                return [vars(thing), *gc.get_referents(thing)]
        return gc.get_referents(thing)


@cache
def _may_change(kind):
    is_ours = kind.__module__.startswith(("caserver.", "tests."))
    return issubclass(kind, _CONTAINERS) or (is_ours and not issubclass(kind, _CONSTANT))


@cache
def _writable_slots(kind):
    if issubclass(kind, Struct):
        return () if kind.__struct_config__.frozen else kind.__struct_fields__
    if kind.__setattr__ is not object.__setattr__:  # a frozen dataclass
        return ()
    return tuple(name for base in kind.__mro__ for name in vars(base).get("__slots__", ()))


def _refill_table(table, contents):
    table.clear()
    table.update(contents)


def _refill_sequence(sequence, contents):
    sequence.clear()
    sequence.extend(contents)


def _refill_slots(thing, contents):
    for name, value in contents.items():
        setattr(thing, name, value)
