"""Let a command wait, without an event loop."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import NamedTuple

from caserver.cli.frame.garbage import collect_as_usual

# Codes of /v1/status/ready that a new cluster has until its first election is over.
STARTING = frozenset({"NoLeader", "NotFounded", "NotAVoter", "CANotInitialized", "ServerUnreachable"})


class CommandClock(NamedTuple):
    """The clock of the machine on which a command runs."""

    now: Callable[[], datetime]
    monotonic: Callable[[], float]
    sleep: Callable[[float], None]


_SYSTEM = CommandClock(lambda: datetime.now(UTC), time.monotonic, time.sleep)
_CLOCK = ContextVar("clock", default=_SYSTEM)


@contextmanager
def timed_by(clock: CommandClock) -> Iterator[None]:
    """Let the commands in this block use another clock, such as that of a simulated cluster."""
    before = _CLOCK.set(clock)
    try:
        yield
    finally:
        _CLOCK.reset(before)


def local_time() -> datetime:
    """Return the time by the clock of this machine."""
    return _CLOCK.get().now()


def monotonic() -> float:
    """Return seconds by a clock that never jumps, to measure a wait."""
    return _CLOCK.get().monotonic()


def pause(seconds: float) -> None:
    """Block the command for so long."""
    collect_as_usual()  # a command that waits may run for days
    _CLOCK.get().sleep(seconds)
