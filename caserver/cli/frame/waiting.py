"""Let a command wait, without an event loop."""

from __future__ import annotations

import time
from datetime import UTC, datetime

from caserver.cli.frame.garbage import collect_as_usual

# Codes of /v1/status/ready that a new cluster has until its first election is over.
STARTING = frozenset({"NoLeader", "NotFounded", "NotAVoter", "CANotInitialized", "ServerUnreachable"})


def local_time() -> datetime:
    """Return the time by the clock of this machine."""
    return datetime.now(UTC)


def monotonic() -> float:
    """Return seconds by a clock that never jumps, to measure a wait."""
    return time.monotonic()


def pause(seconds: float) -> None:
    """Block the command for so long."""
    collect_as_usual()  # a command that waits may run for days
    time.sleep(seconds)
