"""Pauses between the attempts of a step that fails."""

from __future__ import annotations

from caserver.environment import Clock


class Backoff:
    """The pause before the next attempt. It doubles with each failure."""

    def __init__(self, clock: Clock, shortest: float, longest: float) -> None:
        self._clock = clock
        self._shortest, self._longest = shortest, longest  # seconds
        self._pause, self._until = shortest, float("-inf")
        self.error = ""  # of the latest attempt; empty if it succeeded

    @property
    def remaining(self) -> float:
        """Seconds until the next attempt."""
        return max(0.0, self._until - self._clock.monotonic())

    def failed(self, error: str) -> None:
        """Begin a pause, longer than the one before."""
        self.error = error
        self._until = self._clock.monotonic() + self._pause
        self._pause = min(self._longest, 2 * self._pause)

    def reset(self) -> None:
        """Forget all failures."""
        self.error, self._pause, self._until = "", self._shortest, float("-inf")
