"""Each client has its own order of servers, so a fleet stays spread."""

from collections import Counter
from itertools import permutations

import pytest

from caserver.client.server_order import own_order, random_start
from tests.testkit.doubles.fakes import SeededEntropy


@pytest.mark.parametrize(("start", "order"), [(0, "abcd"), (1, "bcda"), (3, "dabc")])
def test_a_small_start_only_rotates_the_list(start, order):
    assert own_order("abcd", start) == list(order)


def test_every_order_has_a_number():
    assert {tuple(own_order("abcd", start)) for start in range(24)} == set(permutations("abcd"))


@pytest.mark.parametrize("servers", ["abc", "abcde"])
def test_one_failure_divides_the_hosts_evenly_among_the_survivors(servers):
    entropy = SeededEntropy()
    orders = [own_order(servers, random_start(entropy)) for _ in range(3000)]

    displaced = Counter(order[1] for order in orders if order[0] == "a")

    share = len(orders) / len(servers) / (len(servers) - 1)
    assert displaced == pytest.approx(dict.fromkeys(servers[1:], share), rel=0.2)
