"""A burst of leaves may wait; a lasting overload is refused, beginning with the callers that want most."""

from __future__ import annotations

import asyncio

import pytest

from caserver.common.text.fields import Secret
from caserver.errors import RateLimited
from caserver.server.acl.permissions import Caller
from caserver.server.node.overload import BURST, FULL, PLACES, QUEUE_TIME, Overload
from caserver.server.node.turns import LONGEST
from caserver.server.state.stored.acl import ANONYMOUS_ID
from tests.testkit.doubles.fakes import ManualClock


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


def accessor(caller: Caller) -> str:
    """Return the accessor ID of a token that is its own, or of no token."""
    return ANONYMOUS_ID if caller.token is None else caller.token.reveal()


def overloaded(clock: ManualClock) -> Overload:
    """Return an overload by one caller that has lasted long enough; it has two leaves more than places."""
    overload = Overload(clock, accessor=accessor, has_leader=lambda: True)
    for _ in range(FULL):
        overload.enter("many")
    for _ in range(2):
        assert not is_refused(overload, "many")
        clock.jump(BURST / 2)
    assert is_refused(overload, "many")
    for _ in range(FULL - PLACES - 2):
        overload.leave("many")
    return overload


def is_refused(overload: Overload, caller: str) -> bool:
    try:
        overload.enter(caller)
    except RateLimited:
        return True
    overload.leave(caller)
    return False


def test_a_burst_may_wait(clock: ManualClock) -> None:
    overload = Overload(clock, accessor=accessor, has_leader=lambda: True)
    for _ in range(10 * FULL):
        overload.enter("a")

    assert not is_refused(overload, "a")


def test_fewer_leaves_are_in_progress_during_an_overload(clock: ManualClock) -> None:
    overload = overloaded(clock)

    assert is_refused(overload, "many")
    for _ in range(3):
        overload.leave("many")
    assert not is_refused(overload, "many")


def test_as_many_leaves_as_begin_an_overload_may_be_in_progress_for_ever(clock: ManualClock) -> None:
    overload = Overload(clock, accessor=accessor, has_leader=lambda: True)
    for _ in range(FULL - 1):
        overload.enter("a")
    for _ in range(10):
        assert not is_refused(overload, "a")
        clock.jump(BURST / 2)


def test_a_caller_below_its_share_is_accepted_until_twice_the_limit(clock: ManualClock) -> None:
    overload = overloaded(clock)

    assert not is_refused(overload, "few")
    for number in range(PLACES - 2):
        overload.enter(f"other {number}")
    assert is_refused(overload, "few")


def test_places_that_become_free_together_do_not_end_the_overload(clock: ManualClock) -> None:
    overload = overloaded(clock)
    for _ in range(PLACES + 2):
        overload.leave("many")
    for _ in range(PLACES):
        overload.enter("many")

    assert is_refused(overload, "many")


async def test_requests_that_arrive_together_do_not_start_for_the_same_place(clock: ManualClock) -> None:
    overload = overloaded(clock)
    for _ in range(3):
        overload.leave("many")

    assert [overload.admits("many") for _ in range(3)] == [True, False, False]
    await asyncio.sleep(0)
    overload.enter("many")
    assert is_refused(overload, "many")


def test_the_overload_ends_with_a_pause(clock: ManualClock) -> None:
    overload = overloaded(clock)
    clock.jump(BURST)

    assert not is_refused(overload, "many")


@pytest.mark.parametrize(
    ("caller", "name"),
    [
        (Caller(Secret("id"), "n1 10.0.0.1:5000"), "id"),
        (Caller(source="n1 10.0.0.1:5000"), "address n1 10.0.0.1"),
        (Caller(source="n1 user 1000"), "address n1 user 1000"),
    ],
)
def test_callers_without_a_token_are_told_apart_by_their_address(clock: ManualClock, caller: Caller, name: str) -> None:
    assert Overload(clock, accessor=accessor, has_leader=lambda: True).name_of(caller) == name


def test_leaves_that_wait_for_an_election_are_no_overload(clock: ManualClock) -> None:
    leaders = [False]
    overload = Overload(clock, accessor=accessor, has_leader=lambda: leaders[0])
    for _ in range(50):
        for _ in range(FULL):
            overload.enter("a")
        clock.jump(BURST / 10)
    leaders[0] = True

    assert not is_refused(overload, "a")
    clock.jump(BURST / 2)
    assert not is_refused(overload, "a")
    clock.jump(BURST / 2)
    assert is_refused(overload, "a")


def busy(clock: ManualClock, per_second: int) -> Overload:
    """Return a server without a free place that has issued so many leaves in each of the last two seconds."""
    overload = Overload(clock, accessor=accessor, has_leader=lambda: True)
    for _ in range(FULL + 2 * per_second + 1):
        overload.enter("many")
    for _ in range(4):
        clock.jump(BURST / 2)
        overload.refuses("many")
        for _ in range(per_second // 2):
            overload.leave("many")
    return overload


def told(overload: Overload, caller: str) -> float:
    with pytest.raises(RateLimited) as refusal:
        overload.enter(caller)
    return refusal.value.retry_after


@pytest.mark.parametrize(("per_second", "last"), [(100, 8), (400, 2)])
def test_a_refused_fleet_returns_a_little_faster_than_the_server_issues(clock, per_second, last) -> None:
    overload = busy(clock, per_second)

    waits = [told(overload, f"host {number}") for number in range(1200)]

    assert waits == sorted(waits)
    assert {*waits} == {*range(1, last + 1)}


def test_the_pace_is_that_of_the_present_overload(clock: ManualClock) -> None:
    overload = busy(clock, 4000)
    clock.jump(100.0)
    for _ in range(3):
        overload.refuses("many")
        clock.jump(BURST / 2)

    assert [told(overload, f"host {number}") for number in range(40)][-1] == 4


def test_a_caller_in_a_loop_does_not_delay_the_others(clock: ManualClock) -> None:
    overload = busy(clock, 100)

    assert {told(overload, "many") for _ in range(10_000)} == {1}
    assert told(overload, "few") == 1


def test_a_caller_that_returns_early_keeps_its_turn_and_a_late_one_gets_the_last(clock: ManualClock) -> None:
    overload = busy(clock, 100)
    for number in range(1500):
        told(overload, f"host {number}")
    clock.jump(0.9)

    assert (told(overload, "host 750"), told(overload, "host 0")) == (4, 9)


@pytest.mark.slow
def test_nobody_waits_long_however_many_were_refused(clock: ManualClock) -> None:
    overload = busy(clock, 100)

    assert max(told(overload, f"host {number}") for number in range(10_000)) == LONGEST
    for _ in range(int(2 * LONGEST / BURST)):
        clock.jump(BURST / 2)
        overload.refuses("many")
    assert told(overload, "host 9999") == 1


def test_a_provider_that_hangs_gives_a_few_callers_no_long_wait(clock: ManualClock) -> None:
    overload = busy(clock, 0)

    assert {told(overload, f"host {number}") for number in range(10)} == {1}


def test_callers_without_a_token_delay_only_each_other(clock: ManualClock) -> None:
    overload = busy(clock, 100)
    strangers = (overload.name_of(Caller(source=f"n1 2001:db8::{number:x}:5000")) for number in range(5000))

    assert max(told(overload, each) for each in strangers) == LONGEST
    assert told(overload, overload.name_of(Caller(Secret("host"), "n1 10.0.0.1:5000"))) == 1


@pytest.mark.parametrize("has_token", [True, False])
def test_the_turns_of_an_overload_do_not_delay_the_next_one(clock: ManualClock, has_token: bool) -> None:
    overload = busy(clock, 100)
    few, *others = (
        overload.name_of(Caller(Secret(f"host {number}") if has_token else None, f"n1 2001:db8::{number:x}:5000"))
        for number in range(3000)
    )
    for each in others:
        told(overload, each)
    clock.jump(2 * BURST)
    for _ in range(2):
        overload.refuses("many")
        clock.jump(BURST / 2)

    assert told(overload, few) == 1


@pytest.mark.parametrize(("is_reissuing", "waiting"), [(False, FULL), (True, 200)])
def test_after_a_rotation_as_many_leaves_may_wait_as_were_lately_issued(clock, is_reissuing, waiting):
    overload = Overload(clock, accessor=accessor, has_leader=lambda: True, is_reissuing=lambda: is_reissuing)
    for _ in range(200):
        assert not is_refused(overload, "issued")
    admitted = 0
    for number in range(1000):
        clock.jump(0.5 * BURST if admitted >= waiting else 0.0)
        if overload.refuses(f"host {number}"):
            break
        overload.enter(f"host {number}")
        admitted += 1

    assert admitted == waiting + 2  # two more arrive during the burst
    for number in range(12):
        overload.leave(f"host {number}")
    assert overload.refuses("next") != is_reissuing
    for _ in range(int(2 * QUEUE_TIME / BURST)):
        clock.jump(0.5 * BURST)
        overload.refuses("next")
    assert overload.refuses("next")
