"""Shared checks of the fuzz targets: findings, limits of time and memory, and long inputs from short ones."""

from __future__ import annotations

import importlib
import re
import resource
import time
from pathlib import Path
from types import ModuleType

from scripts.trials.parsers import TARGETS

ROOT = Path(__file__).resolve().parents[3]
SECONDS_MAX = 3.0  # of CPU for one input; instrumented code is about ten times slower
GROWTH_MAX = 64 << 10  # KiB by which one input may raise the peak memory of the process
_REPEATED = re.compile(rb"\xfe(.)([^\xfe]{1,40})\xfe", re.DOTALL)


class Finding(Exception):
    """A parser broke one of its promises."""


def load(name: str) -> ModuleType:
    """Import the target with this name."""
    return importlib.import_module(f"{__package__}.{TARGETS[name]}")


def run(target: ModuleType, data: bytes) -> None:
    """Check one input, and what it cost."""
    began, peak = time.thread_time(), _peak()
    target.check(data)
    seconds, growth = time.thread_time() - began, _peak() - peak
    require(growth <= GROWTH_MAX, f"the input needed {growth >> 10} MiB")
    require(seconds <= SECONDS_MAX, f"the input needed {seconds:.1f} s")


def _peak() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def require(holds: object, problem: str) -> None:
    """Raise Finding unless ``holds`` is true."""
    if not holds:
        raise Finding(problem)


def require_equal(found: object, expected: object, problem: str) -> None:
    """Raise Finding, with both values, unless they are equal."""
    if found != expected:
        raise Finding(f"{problem}:\n  found    {found!r:.1000}\n  expected {expected!r:.1000}")


def require_message(message: str) -> None:
    """Raise Finding unless an answer of the API can carry this error message."""
    require(message and not re.search("[\ud800-\udfff]", message), f"the message is not UTF-8 text: {message!r:.200}")


def repeated(part: bytes, root: int) -> bytes:
    """Return the bytes that ``expand`` turns into ``root ** 2`` copies of ``part``."""
    return b"\xfe" + bytes([root]) + part + b"\xfe"


def expand(data: bytes, limit: int) -> bytes:
    """Write out the first two repetitions, each up to ``limit`` bytes. Mutations alone rarely reach a size limit."""
    return _REPEATED.sub(lambda found: found[2] * min(found[1][0] ** 2, limit // len(found[2])), data, count=2)
