"""How often a command collects garbage. The usual searches would cost a fifth of a short command."""

import atexit
import gc
from collections.abc import Iterator
from contextlib import contextmanager

_OBJECTS_OF_A_COMMAND = 200_000  # more than the modules of any short command create
_USUAL_THRESHOLDS = gc.get_threshold()


def collect_rarely() -> None:
    """Set the threshold of a short command, and skip the search at the end of the process."""
    gc.set_threshold(_OBJECTS_OF_A_COMMAND)
    atexit.register(gc.freeze)


def collect_as_usual() -> None:
    """Undo ``collect_rarely``. Another program that runs a command keeps its own thresholds."""
    if gc.get_threshold()[0] == _OBJECTS_OF_A_COMMAND:
        gc.set_threshold(*_USUAL_THRESHOLDS)


@contextmanager
def loading() -> Iterator[None]:
    """Load a program that keeps running. Its modules are exempt from garbage collection, which then works as usual."""
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        collect_as_usual()
        gc.enable()
