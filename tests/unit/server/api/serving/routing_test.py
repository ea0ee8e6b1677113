"""A plain name below a subtree takes a short way, which must find the same route as the long way."""

from __future__ import annotations

import pytest

from caserver.server.api.call import Reply
from caserver.server.api.http.incoming import Request
from caserver.server.api.serving.routing import SUBTREES, find

NAMES = ["web", "a.b-c_9", "-a", ".a", "...", "", ".", "..", "a%41", "a%", "a b", "é", "a\n", "a/b"]


def outcome(target: str) -> object:
    """Return the route and the rest of the path, or the status and the headers."""
    found = find(Request("GET", target, "1.1", {}))
    return (found.status, found.headers) if isinstance(found, Reply) else (found[0].path, found[1])


def escaped(path: str) -> str:
    """Return the same path in a form that takes the long way."""
    return f"/%{ord(path[1]):02x}{path[2:]}"


@pytest.mark.parametrize("name", NAMES)
def test_a_name_has_the_same_route_on_both_ways(name: str) -> None:
    for subtree in SUBTREES:
        assert outcome(subtree + name) == outcome(escaped(subtree + name))


def test_a_subtree_without_its_slash_is_no_name_in_the_subtree_above() -> None:
    for subtree in SUBTREES:
        assert outcome(subtree[:-1]) == outcome(escaped(subtree[:-1]))
