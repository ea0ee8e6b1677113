import resource

import pytest

from caserver.common.net.descriptors import PUBLIC_MAX, Shares, files_for, raise_limit


def test_the_limit_is_raised_to_the_maximum() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft, 700), hard))
    try:
        limit = raise_limit()
        raised = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))

    assert raised == hard
    assert limit == (1 << 20 if hard == resource.RLIM_INFINITY else hard)


@pytest.mark.parametrize("limit", [256, 1024, 20_000, 1 << 20])
@pytest.mark.parametrize("listeners", [0, 1, 2])
def test_enough_remains_for_the_log_and_its_files(limit: int, listeners: int) -> None:
    shares = Shares.of(limit, listeners=listeners)

    assert listeners * shares.per_listener + 2 * shares.for_peers <= max(limit * 3 // 4, limit - 2000)
    assert shares.per_listener >= 64
    assert shares.for_peers >= 32


def test_a_second_listener_takes_no_connections_from_the_first_if_there_are_enough_files() -> None:
    assert Shares.of(65_536, listeners=2).per_listener == Shares.of(65_536, listeners=1).per_listener > 12_000


@pytest.mark.parametrize("waiting", [5001, 12_000, 50_000])
@pytest.mark.parametrize("listeners", [1, 2, 3])
def test_with_the_files_that_are_asked_for_all_waiting_clients_and_some_new_ones_fit(waiting, listeners) -> None:
    limit = files_for(waiting, listeners=listeners)

    assert Shares.of(limit, listeners=listeners, waiting=waiting).per_listener == waiting + 4096


def test_many_files_alone_do_not_let_clients_take_more_memory() -> None:
    assert Shares.of(1 << 20, listeners=1, waiting=5000).per_listener == PUBLIC_MAX
