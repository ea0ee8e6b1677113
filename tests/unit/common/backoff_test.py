"""Pauses between the attempts of a step that fails."""

from __future__ import annotations

from caserver.common.backoff import Backoff, RetryTimer
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy


def test_pause_doubles_up_to_the_limit_and_starts_again_after_a_reset() -> None:
    backoff = Backoff(1, 5)
    assert [backoff.next() for _ in range(5)] == [1, 2, 4, 5, 5]
    backoff.reset()
    assert backoff.next() == 1


def test_pause_does_not_overflow() -> None:
    backoff = Backoff(0.1, 60.0)
    assert [backoff.next() for _ in range(5000)][-1] == 60.0


def test_doubling_continues_from_a_shortened_pause() -> None:
    backoff = Backoff(8, 30)
    assert [backoff.next(), backoff.next(at_most=4), backoff.next()] == [8, 4, 8]


def test_jitter_fills_its_range_and_does_not_accumulate() -> None:
    backoff = Backoff(4, 4, SeededEntropy(), jitter=(0.75, 1.25))
    pauses = [backoff.next() for _ in range(200)]
    assert 3 <= min(pauses) < 3.1
    assert 4.9 < max(pauses) <= 5


def test_timer_counts_down_and_keeps_the_error_until_a_reset() -> None:
    clock = ManualClock()
    timer = RetryTimer(clock, 10, 60)
    timer.failed("first")
    timer.failed("second")
    clock.elapsed += 5
    assert (timer.remaining, timer.error) == (15, "second")
    timer.reset()
    assert (timer.remaining, timer.error) == (0, "")
    timer.failed("third")
    assert timer.remaining == 10


def test_timer_counts_the_age_from_the_first_failure_until_a_reset() -> None:
    clock = ManualClock()
    timer = RetryTimer(clock, 10, 60)
    for error in ("first", "second"):
        timer.failed(error)
        clock.elapsed += 5
    assert timer.lasted == 10
    timer.reset()
    assert timer.lasted == 0
