from __future__ import annotations

import pytest

from caserver.common.net.open_connections import OpenConnections, client_address


def opened(*connections: str) -> OpenConnections[str]:
    """Open connections, oldest first; the first letter of each is its client."""
    found: OpenConnections[str] = OpenConnections()
    for each in connections:
        found.add(each, each[0])
    return found


def answered(connections: OpenConnections[str], *which: str) -> None:
    """Answer a request while ACLs are off."""
    for each in which:
        connections.begin_answer(each)
        connections.end_answer(each)


def closed(connections: OpenConnections[str]) -> list[str]:
    """Return the connections in the order in which they are closed for new ones."""
    found = []
    while (each := connections.to_close()) is not None:
        connections.remove(each)
        found.append(each)
    return found


@pytest.mark.parametrize(
    ("host", "client"),
    [
        ("10.0.0.1", "10.0.0.1"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::/64"),
        ("2001:db8:1:2:ffff::1", "2001:db8:1:2::/64"),
        ("2001:db8:1:3::1", "2001:db8:1:3::/64"),
        ("fe80::1%eth0", "fe80::/64"),
        ("::ffff:10.0.0.1", "10.0.0.1"),
        ("", ""),
    ],
)
def test_a_client_is_an_ipv4_address_or_an_ipv6_network(host: str, client: str) -> None:
    assert client_address(host) == client


def test_the_oldest_unauthenticated_connection_is_closed_first() -> None:
    connections = opened("a1", "b1", "a2", "b2")
    connections.authenticate("a1")

    assert closed(connections) == ["b1", "a2", "b2"]
    assert len(connections) == 1


def test_an_authenticated_connection_stays_open() -> None:
    connections = opened("a1")
    connections.authenticate("a1")
    answered(connections, "a1")

    assert connections.to_close() is None


def test_a_connection_whose_token_was_revoked_can_be_closed_again() -> None:
    connections = opened("a1", "b1")
    connections.authenticate("a1")
    connections.reject("a1")

    assert closed(connections) == ["b1", "a1"]


def test_without_acls_connections_without_requests_are_closed_first() -> None:
    connections = opened("waiting", "idle1", "idle2", "new1", "new2", "new3")
    connections.begin_answer("waiting")
    answered(connections, "idle2", "idle1")

    assert connections.to_close() == "new1"
    assert sorted(closed(connections)) == ["idle1", "idle2", "new1", "new2", "new3", "waiting"]


def test_a_share_of_the_places_is_reserved_for_new_connections() -> None:
    connections = opened(*(f"a{number}" for number in range(8)), "b1", "b2")
    answered(connections, *(f"a{number}" for number in range(8)))

    assert connections.to_close() == "a0"
    connections.remove("a0")
    connections.add("b3", "b")
    assert connections.to_close() == "b1"


def test_a_client_at_its_limit_loses_its_own_new_connection() -> None:
    connections = opened("b1", "a1", "a2", "a3", "c1")
    connections.authenticate("a1")
    answered(connections, "c1")

    assert connections.to_close("a") == "a2"
    assert connections.to_close("c") is None
    assert connections.to_close("unknown") is None


def test_a_closed_connection_does_not_count() -> None:
    connections = opened("a1", "a2")
    connections.begin_answer("a1")
    connections.remove("a1")
    connections.remove("a1")
    connections.end_answer("a1")
    connections.authenticate("a1")

    assert (len(connections), connections.count("a"), connections.count("b")) == (1, 1, 0)
    assert closed(connections) == ["a2"]
    assert connections.count("a") == 0
