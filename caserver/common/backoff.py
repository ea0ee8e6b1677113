"""Pauses between the attempts of a step that fails."""

from __future__ import annotations

from math import inf

from caserver.common.environment import Clock, Entropy


class Backoff:
    """A pause that doubles with each failure, from ``first`` to ``longest`` seconds.

    With ``entropy``, each pause is multiplied by a random factor within ``jitter``.
    """

    def __init__(
        self, first: float, longest: float, entropy: Entropy | None = None, jitter: tuple[float, float] = (0.5, 1.0)
    ) -> None:
        self._first, self._longest = first, longest
        self._entropy, self._jitter = entropy, jitter
        self._pause = first

    def next(self, at_most: float = inf) -> float:
        """Return the seconds to wait after a failure. ``at_most`` shortens this pause, and the doubling continues from it."""
        pause = min(self._pause, at_most)
        self._pause = min(2 * pause, self._longest)
        return pause if self._entropy is None else pause * self._entropy.uniform(*self._jitter)

    def reset(self) -> None:
        """Forget all failures."""
        self._pause = self._first


class RetryTimer:
    """A backoff for a loop that does other work during the pause."""

    def __init__(self, clock: Clock, first: float, longest: float) -> None:
        self._clock = clock
        self._backoff = Backoff(first, longest)
        self._until = -inf
        self._failing_since = inf
        self.cause: Exception | str = ""  # why the latest attempt has failed; empty if it succeeded

    @property
    def error(self) -> str:
        """The text of ``cause``."""
        return str(self.cause)

    @property
    def remaining(self) -> float:
        """Seconds until the next attempt."""
        return max(0.0, self._until - self._clock.monotonic())

    @property
    def lasted(self) -> float:
        """Seconds since the first failure after the latest reset; 0 without a failure."""
        return max(0.0, self._clock.monotonic() - self._failing_since)

    def failed(self, cause: Exception | str) -> None:
        """Begin the next pause."""
        now = self._clock.monotonic()
        self.cause, self._until = cause, now + self._backoff.next()
        self._failing_since = min(self._failing_since, now)

    def reset(self) -> None:
        """Forget all failures."""
        self.cause, self._until, self._failing_since = "", -inf, inf
        self._backoff.reset()
