"""A server whose connections keep breaking seems healthy at most moments, but the cluster cannot count on it."""

import pytest

from caserver.health.cluster import check_links, check_servers
from caserver.health.facts import Condition


def conditions(**unstable):
    return [Condition(name, name == "n1", (), "", True, True, unstable=peers) for name, peers in unstable.items()]


def health(*down):
    servers = [
        {
            "Name": name,
            "Leader": name == "n1",
            "Voter": True,
            "Healthy": name not in down,
            "SerfStatus": "failed" if name in down else "alive",
        }
        for name in ("n1", "n2", "n3")
    ]
    return {"FailureTolerance": 1 - len(down), "Servers": servers}


@pytest.mark.parametrize(
    ("unstable", "text", "suspects"),
    [
        ({"n1": ("n3",), "n2": ("n3",)}, "n3 keeps losing its connection to n1 and n2", "n3"),
        ({"n1": ("n2", "n3"), "n2": ("n1",), "n3": ("n1",)}, "n1 keeps losing its connection to n2 and n3", "n1"),
        ({"n1": ("n2",), "n2": ("n1",)}, "n2 keeps losing its connection to n1", "n2 and n1"),
    ],
    ids=["a follower", "the leader", "one link"],
)
def test_the_server_that_the_breaks_share_is_named_once(unstable, text, suspects):
    (found,) = check_links(conditions(**unstable))

    assert found.result.startswith(f"{text}, ")
    assert found.remedy.startswith(f"check {suspects} for lost packets")
    assert check_servers(health(), reported=[found])[0].result.endswith("no other server may fail")


def test_between_two_connections_a_restart_is_not_the_first_advice():
    (found,) = check_servers(health("n3"), reported=check_links(conditions(n1=("n3",))))

    assert found.remedy.index("lost packets") < found.remedy.index("start n3")
