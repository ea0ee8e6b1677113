"""One log line of each kind in a minute."""

from caserver.common.net.throttle import KINDS_MAX, Throttle


def test_a_kind_is_allowed_once_a_minute_however_often_it_occurs() -> None:
    throttle = Throttle()

    assert [now for now in range(150) if throttle.allows("refused", now)] == [0, 60, 120]


def test_another_kind_is_allowed_at_once() -> None:
    throttle = Throttle()

    assert [throttle.allows(kind, 0) for kind in "abab"] == [True, True, False, False]


def test_kinds_are_forgotten_when_there_are_too_many() -> None:
    throttle = Throttle()

    assert all(throttle.allows(kind, 0) for kind in range(KINDS_MAX + 1))
    assert throttle.allows(0, 0)
