"""A server whose connections keep breaking seems healthy at most moments, but the cluster cannot count on it."""

import pytest

from caserver.health.cluster import check_links, check_servers
from caserver.health.facts import Condition
from caserver.remedies import outside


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


def test_without_a_leader_the_advice_for_that_comes_first():
    reported = check_links(conditions(n1=("n3",)))

    (found,) = check_servers(health("n3"), for_leader=outside("recover"), reported=reported)

    assert found.remedy == "recover"


def test_a_connected_server_keeps_the_remedy_of_its_fault():
    slow = health()
    slow["Servers"][2] |= {"Healthy": False, "LastContact": "1s"}

    (found,) = check_servers(slow, reported=check_links(conditions(n1=("n3",))))

    assert found.remedy.startswith("check the disk")
