"""A blocking query ends when the next call is expected, and adapts to proxies."""

from math import inf

import pytest

from caserver.client import feed
from caserver.client.waits import IN_CHANGE, USUAL, Waits
from caserver.common.holder_times import PAUSE
from caserver.server.holders.contacts import LINGER

SIGNS, POLL = {"wait": "25s", "digest": "d", "longest": "1800s"}, {"wait": "25s"}


def expecting(*seconds: float) -> Waits:
    waits = Waits()
    for each in seconds:
        waits.expect(lambda each=each: each)
    return waits


@pytest.mark.parametrize(
    ("calls", "digest", "parameters"),
    [
        ((), "d", SIGNS),
        ((inf, 86400), "d", SIGNS),
        ((inf, 86400), "", POLL),
        ((900, 70.001), "d", SIGNS | {"longest": "70.01s"}),
        ((900, 7.5), "d", {"wait": "7.5s"}),
        ((1e-9,), "d", {"wait": "0.01s"}),  # 0 would mean five minutes
        ((900, 0), "d", {"wait": "1s"}),
    ],
)
def test_the_query_ends_at_the_first_expected_call(calls, digest, parameters):
    assert expecting(*calls).plan(0, digest).parameters == parameters


def test_a_change_that_stays_pending_causes_short_waits_only_after_each_change_of_the_roots():
    waits = expecting(0, 100)
    waits.answered(0, "7")
    assert [waits.plan(now, "d").seconds for now in (0, 29, 31, 500)] == [1, 1, 100, 100]

    waits.answered(501, "8")
    assert waits.plan(501, "d").seconds == 1


@pytest.mark.parametrize(
    ("after", "signs", "is_proxy_timeout", "parameters"),
    [
        pytest.param(35, 0, False, POLL, id="a proxy drops the signs"),
        pytest.param(60, 1, False, POLL, id="a proxy passes only the first sign"),
        pytest.param(60, 2, True, POLL, id="a proxy limits the whole request"),
        pytest.param(15, 0, True, {"wait": "12s"}, id="a proxy limits even a poll"),
        pytest.param(135, 4, False, SIGNS, id="the server hangs"),
        pytest.param(3, 0, False, SIGNS, id="the server ends"),
    ],
)
def test_a_client_polls_for_an_hour_if_signs_may_not_arrive(after, signs, is_proxy_timeout, parameters):
    waits = Waits()
    waits.failed(after, waits.plan(0, "d"), after=after, signs=signs, is_proxy_timeout=is_proxy_timeout)

    assert waits.plan(3500, "d").parameters == parameters
    assert waits.plan(4000, "d").seconds == 1800


def test_a_connection_is_not_replaced_while_the_fleet_follows_a_change():
    waits = Waits()
    waits.answered(0, "7")
    assert waits.limits(1).calls == 40

    waits.answered(100, "8")
    assert [waits.limits(now).calls for now in (100, 699, 701)] == [200, 200, 40]


def test_a_silent_server_is_left_within_35_seconds_and_a_slow_one_gets_30_during_a_change():
    idle, busy = expecting(), expecting(0)
    assert [idle.plan(0, "d").timeout, busy.plan(0, "d").timeout, idle.limits(0).busy + idle.probe(0).timeout] == [
        35,
        11,
        35,
    ]

    for index in "78":
        idle.answered(0, index)
        busy.answered(0, index)
    assert [idle.plan(0, "d").timeout, busy.plan(0, "d").timeout, idle.limits(0).busy + idle.probe(0).timeout] == [
        35,
        30,
        35,
    ]


@pytest.mark.parametrize(("chance", "seconds"), [(0.0, 600), (0.5, 1200), (1.0, 1800)])
def test_a_displaced_host_ends_its_query_to_return_and_tries_again_as_much_later(chance, seconds):
    waits = Waits(chance)

    for since in (100, 100 + seconds):
        assert not waits.returns(since, is_first_choice=False)
        assert waits.plan(since, "d").seconds == seconds
        assert not waits.returns(since + seconds - 1, is_first_choice=False)
        assert waits.returns(since + seconds, is_first_choice=False)


def test_a_host_at_its_first_choice_stays():
    waits = Waits()
    waits.returns(0, is_first_choice=False)

    assert not waits.returns(5000, is_first_choice=True)
    assert waits.plan(5000, "d").parameters == SIGNS


def test_a_host_does_not_return_while_the_fleet_follows_a_change():
    waits = Waits()
    waits.answered(0, "7")
    waits.returns(0, is_first_choice=False)

    waits.answered(500, "8")

    assert [waits.returns(moment, is_first_choice=False) for moment in (600, 1099, 1100)] == [False, False, True]


def test_a_host_does_not_return_just_before_a_call_but_soon_afterwards():
    calls = [1.0]
    waits = Waits()
    waits.expect(lambda: calls[0])
    waits.returns(0, is_first_choice=False)

    assert not waits.returns(600, is_first_choice=False)
    calls[0] = inf
    assert waits.plan(601, "d").parameters == POLL
    assert waits.returns(602, is_first_choice=False)


def test_a_busy_agent_sends_its_next_query_before_the_servers_take_it_for_away():
    rest = feed._PAUSES_FOR_REPORT * feed._PAUSE

    assert PAUSE < rest <= LINGER - IN_CHANGE.busy - USUAL.busy
