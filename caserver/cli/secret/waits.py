"""Shows what ``secret change`` is waiting for."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

from caserver.cli.printers import progress

# Gets the awaited event. During the wait, its function gets the seconds that have passed.
WaitPrinter = Callable[[str], AbstractContextManager[Callable[[float], None]]]


@contextmanager
def counting_seconds(event: str) -> Iterator[Callable[[float], None]]:
    """Count the seconds on a terminal. Any other stream gets one line."""
    line = f"Waiting for {event}"
    with progress.shown_on(sys.stderr):
        yield lambda seconds: progress.update(f"{line} ({seconds:.0f} s)", line=line)
