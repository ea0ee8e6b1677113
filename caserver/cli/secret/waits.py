"""Shows what ``secret change`` is waiting for."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from caserver.cli.printers import progress


@contextmanager
def counting_seconds(event: str) -> Iterator[Callable[[float], None]]:
    """Yield a function that shows the seconds that have passed. Only a terminal counts them; any other stream gets one line."""
    line = f"Waiting for {event}"
    with progress.shown_on(sys.stderr):
        yield lambda seconds: progress.update(f"{line} ({seconds:.0f} s)", line=line)
