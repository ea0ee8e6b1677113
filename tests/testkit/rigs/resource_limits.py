"""Resource limits that this process reaches."""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def no_more_descriptors() -> Iterator[None]:
    """Fail every call that needs a new descriptor with EMFILE."""
    with Path(os.devnull).open("rb") as probe:
        lowest_free = probe.fileno()
    with _limited(resource.RLIMIT_NOFILE, lowest_free):
        yield


@contextmanager
def files_limited_to(size: int) -> Iterator[None]:
    """Limit every file to ``size`` bytes, like a full disk: a longer write is cut short, and the next one fails."""
    with _limited(resource.RLIMIT_FSIZE, size):
        yield


@contextmanager
def _limited(kind: int, value: int) -> Iterator[None]:
    soft, hard = resource.getrlimit(kind)
    resource.setrlimit(kind, (value, hard))
    try:
        yield
    finally:
        resource.setrlimit(kind, (soft, hard))
