"""Hides the state from Python's garbage collector, which stops all threads while it visits the state.

With 100,000 hosts that takes 0.3 s, and during their restore a second or more, which causes elections.

Immutable values form no cycles, so reference counts free them. ``gc=False`` hides the items, but a ``Map`` has no such
option. ``gc.freeze`` would also keep the cycles of every open connection for ever.
"""

from __future__ import annotations

import ctypes
import gc

from caserver.server.state.stored.value import Value

_MAP_TYPES = {"Map", "map_bitmap_node", "map_array_node", "map_collision_node"}  # ``immutables`` exports only the first
_AT_ONCE = 500  # parts; other threads run in between
_untrack = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))


def hide(state: Value) -> None:
    """Hide the maps in ``state``. The work is proportional to the parts that are new since the last call."""
    found: list[object] = [state] if gc.is_tracked(state) else []
    while found:
        parts = [each for each in found[-_AT_ONCE:] if type(each).__name__ in _MAP_TYPES or isinstance(each, Value)]
        found[-_AT_ONCE:] = filter(gc.is_tracked, gc.get_referents(*parts))
        list(map(_untrack, parts))
