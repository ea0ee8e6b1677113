"""Limits how often an event is logged, so that clients cannot fill the log."""

from __future__ import annotations

from collections.abc import Hashable

INTERVAL = 60.0  # seconds between two log lines of one kind
KINDS_MAX = 256


class Throttle:
    """Allows one log line of each kind in a minute."""

    def __init__(self) -> None:
        self._logged: dict[Hashable, float] = {}

    def allows(self, kind: Hashable, now: float) -> bool:
        """Return whether to log a line at the monotonic time ``now``; if so, it counts as logged."""
        if kind in self._logged and now - self._logged[kind] < INTERVAL:
            return False
        if len(self._logged) >= KINDS_MAX:
            self._logged.clear()
        self._logged[kind] = now
        return True
