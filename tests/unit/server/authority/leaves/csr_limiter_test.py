"""Fair shares of the rate limit, on virtual time."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from itertools import accumulate

import pytest

from caserver.errors import RateLimited
from caserver.server.authority.leaves.csr_limiter import CSRLimiter
from caserver.server.authority.leaves.runaways import Runaways
from caserver.server.state.stored.model import Effective
from tests.testkit.doubles.fakes import ManualClock

RATE = 50.0
SECONDS = 20
MODEST = {f"modest-{number}": 2.0 for number in range(10)}  # callers and their requests per second


class Run:
    """Callers that send requests at regular intervals for ``SECONDS``."""

    def __init__(self, asked: Mapping[str, float], rate: float = RATE) -> None:
        self.signed: Counter[str] = Counter()
        self.refused: Counter[str] = Counter()
        self.moments: list[float] = []  # of the leaves
        clock = ManualClock()
        limiter = CSRLimiter(clock)
        due = [(number / len(asked) / each, caller) for number, (caller, each) in enumerate(asked.items())]
        heapq.heapify(due)
        while due[0][0] < SECONDS:
            at, caller = due[0]
            clock.jump(at - clock.monotonic())
            try:
                limiter.admit(caller, Effective(csr_max_per_second=rate))
            except RateLimited:
                self.refused[caller] += 1
            else:
                limiter.release(caller)
                self.signed[caller] += 1
                self.moments.append(at)
            heapq.heapreplace(due, (at + 1 / asked[caller], caller))

    def over(self, rate: float = RATE) -> float:
        """Return the largest number of leaves above the rate in any period."""
        ahead = [number - rate * at for number, at in enumerate(self.moments)]
        return max(each - least for each, least in zip(ahead, accumulate(ahead, min), strict=True)) + 1


def test_a_greedy_caller_does_not_affect_modest_ones() -> None:
    run = Run({"greedy": 10 * RATE, **MODEST})

    assert set(run.refused) == {"greedy"}
    assert run.signed["greedy"] == pytest.approx((RATE - 20) * SECONDS, abs=RATE)
    assert run.over() < 1.2 * RATE


def test_a_single_caller_gets_the_whole_rate_and_a_burst_of_one_second() -> None:
    run = Run({"greedy": 10 * RATE})

    assert run.signed["greedy"] == pytest.approx(RATE * (SECONDS + 1), abs=1)
    assert run.over() == pytest.approx(RATE, abs=1)


@pytest.mark.slow
def test_the_unused_part_of_a_share_goes_to_the_others() -> None:
    run = Run({"greedy": 500, "greedier": 2000, "busy": 10, **MODEST})

    assert set(run.refused) == {"greedy", "greedier"}
    for caller in ("greedy", "greedier"):
        assert run.signed[caller] == pytest.approx((RATE - 20 - 10) / 2 * SECONDS, abs=RATE)


def test_a_thousand_modest_callers_are_served_beside_a_greedy_one() -> None:
    run = Run({"greedy": 10 * RATE, **{f"modest-{number}": 0.04 for number in range(1000)}})

    assert set(run.refused) == {"greedy"}
    assert run.over() < 2 * RATE


@pytest.mark.slow
def test_a_thousand_greedy_callers_share_the_rate() -> None:
    run = Run({f"greedy-{number}": 1.0 for number in range(1000)})

    assert len(run.moments) == pytest.approx(RATE * SECONDS, abs=2 * RATE)
    assert run.over() < 2 * RATE + 1


def test_many_different_services_need_little_memory() -> None:
    clock, effective = ManualClock(), Effective(csr_max_per_second=RATE)
    limiter, signed = CSRLimiter(clock), 0
    for number in range(1000 * SECONDS):
        clock.jump(0.001)
        try:
            limiter.admit(f"service {number}", effective)
        except RateLimited:
            continue
        limiter.release(f"service {number}")
        signed += 1
        assert len(limiter.backlogs) <= 6 * RATE

    assert signed <= RATE * SECONDS + 2 * RATE


def test_a_refusal_contains_the_time_to_retry() -> None:
    clock = ManualClock()
    limiter = CSRLimiter(clock)
    effective = Effective(csr_max_per_second=0.5)
    limiter.admit("a", effective)
    with pytest.raises(RateLimited) as caught:
        limiter.admit("a", effective)

    assert caught.value.retry_after == pytest.approx(2.0)
    clock.jump(2.0)
    limiter.admit("a", effective)


def test_a_new_rate_applies_at_once() -> None:
    limiter = CSRLimiter(ManualClock())
    for _ in range(50):
        limiter.admit("a", Effective(csr_max_per_second=50))

    limiter.admit("a", Effective(csr_max_per_second=1))
    with pytest.raises(RateLimited):
        limiter.admit("a", Effective(csr_max_per_second=1))


def test_the_limit_on_csrs_in_progress_is_shared() -> None:
    limiter, effective = CSRLimiter(ManualClock()), Effective(csr_max_per_second=0, csr_max_concurrent=4)

    def admitted(caller: str) -> int:
        for count in range(100):
            try:
                limiter.admit(caller, effective)
            except RateLimited:
                return count
        raise AssertionError("nothing is refused")

    assert [admitted(caller) for caller in "abcde"] == [4, 2, 1, 1, 0]
    for caller in "aaaabb":
        limiter.release(caller)
    assert admitted("a") == 2  # up to the limit again, beside c and d
    assert admitted("b") == 1


@pytest.mark.parametrize(("callers", "named"), [(1, ["0"]), (1000, [])], ids=["a loop", "a fleet that starts"])
def test_only_a_caller_that_gets_many_leaves_at_the_limit_is_reported(callers: int, named: list[str]) -> None:
    clock = ManualClock()
    limiter, effective = CSRLimiter(clock), Effective(csr_max_per_second=RATE)
    for number in range(200 * 70):
        clock.jump(1 / 200)
        with suppress(RateLimited):
            limiter.admit(str(number % callers), effective)

    assert [each.caller for each in limiter.runaways.found(clock.monotonic())] == named


def test_a_loop_that_pauses_after_its_refusals_is_named():
    runaways = Runaways()
    for now in range(0, 81, 20):
        runaways.refused("loop", now)
        for _ in range(50):
            runaways.admitted("loop")

    assert [[each.caller for each in runaways.found(now)] for now in (85, 115)] == [["loop"], []]
