"""Call every route with every kind of token. ``testkit/api/permissions.py`` lists the permission of each route and must be complete.

A refusal is a 403 with Consul's text, or an empty list from a route that filters its answer. Every other answer counts as
permitted, also an error of the request itself.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import pytest
import pytest_asyncio

from caserver.server.acl.permissions import Permission
from caserver.server.api.route import Route
from caserver.server.api.routes.table import ROUTES
from tests.testkit.api.acl_world import MASTER, UNKNOWN, at, guarded, made_token, put, secret_of
from tests.testkit.api.permissions import LINES
from tests.testkit.api.world import World

CALLS = [(route.method, route) for route in ROUTES]

# Kind of token -> permissions of the table that it has.
GRANTED: dict[str, set[str]] = {
    "none": set(),
    "unknown": set(),
    "management": {
        "operator:read",
        "operator:write",
        "agent:read",
        "agent:write",
        "node:read",
        "acl:read",
        "acl:write",
        "own token",
    }
    | {"service:write", "service:write on web", "service:write on db"},
    "operator read": {"operator:read", "own token"},
    "operator write": {"operator:read", "operator:write", "own token"},
    "operator deny": {"own token"},
    "service write exact": {"service:write", "service:write on web", "own token"},
    "service write prefix": {"service:write", "service:write on web", "own token"},
    "service write other": {"service:write", "own token"},
    "service read": {"own token"},
    "service deny over prefix": {"service:write", "own token"},
    "agent read": {"agent:read", "own token"},
    "agent write": {"agent:read", "agent:write", "own token"},
    "node read": {"node:read", "own token"},
    "acl read": {"acl:read", "own token"},
    "expired": set(),
    "deleted": set(),
}
RULES = {
    "operator read": 'operator = "read"',
    "operator write": 'operator = "write"',
    "operator deny": 'operator = "deny"',
    "service write exact": 'service "web" { policy = "write" }',
    "service write prefix": 'service_prefix "we" { policy = "write" }',
    "service write other": 'service "web2" { policy = "write" } service_prefix "webb" { policy = "write" }',
    "service read": 'service_prefix "" { policy = "read" }',
    "service deny over prefix": 'service "web" { policy = "deny" } service_prefix "" { policy = "write" }',
    "agent read": 'agent "n1" { policy = "read" }',
    "agent write": 'agent_prefix "n" { policy = "write" }',
    "node read": 'node_prefix "" { policy = "read" }',
    "acl read": 'acl = "read"',
}


@dataclass
class Guarded:
    """A server and a token of every kind."""

    world: World
    tokens: dict[str, str]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node() -> AsyncIterator[Guarded]:
    async with guarded() as world:
        tokens = {kind: await secret_of(world, rules) for kind, rules in RULES.items()}
        operator = [{"Name": "for-all"}]
        rules = 'operator = "write" service_prefix "" { policy = "write" } acl = "write" agent_prefix "" { policy = "write" }'
        await put(world, "/v1/acl/policy", {"Name": "for-all", "Rules": rules})
        expired = await made_token(world, Policies=operator, ExpirationTTL="5m")
        deleted = await made_token(world, Policies=operator)
        await world.fetch("DELETE", f"/v1/acl/token/{deleted['AccessorID']}", {"X-Consul-Token": MASTER})
        await world.clock.advance(at(expired["ExpirationTime"]) - world.clock.now().timestamp())
        tokens |= {"none": "", "unknown": UNKNOWN, "management": MASTER}
        tokens |= {"expired": expired["SecretID"], "deleted": deleted["SecretID"]}
        assert set(tokens) == set(GRANTED)
        yield Guarded(world, tokens)


def permission_text(permission: Permission | None) -> str:
    return "" if permission is None else f"{permission.resource}:{permission.access}"


@pytest.mark.parametrize(("method", "route"), CALLS, ids=lambda each: getattr(each, "path", each))
def test_the_table_agrees_with_the_permissions_of_the_routes(method: str, route: Route):
    line = LINES[method, route.path]

    if line.needs not in {"own token", "a login"}:
        assert line.needs.partition(" on ")[0] == permission_text(route.permission)


def test_the_table_has_no_other_lines():
    assert set(LINES) == {(method, route.path) for method, route in CALLS}


@pytest.mark.quick(cases=340)
@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize("kind", GRANTED)
@pytest.mark.parametrize(("method", "route"), CALLS, ids=lambda each: getattr(each, "path", each))
async def test_a_call_is_refused_exactly_if_its_token_lacks_the_permission(
    node: Guarded, method: str, route: Route, kind: str
):
    line = LINES[method, route.path]
    unknown = kind in {"unknown", "expired", "deleted"}
    token = node.tokens[kind]
    headers = {"X-Consul-Token": token} if token else {}
    body = b"" if line.body is None else json.dumps(_own(line.body, kind)).encode()

    answer = await node.world.fetch(method, line.path or route.path, headers, body)

    if line.needs == "a login":
        assert answer.text == ("ACL not found" if unknown or kind == "none" else "Permission denied")
    elif not line.needs or line.needs in GRANTED[kind]:
        assert answer.body not in {b"Permission denied", b"ACL not found", b"[]"}, answer.status
        assert b"lacks permission" not in answer.body
    elif route.filtered and not unknown:
        assert (answer.status, answer.text.strip()) == (200, "[]")
    else:
        assert answer.status == 403
        not_found = unknown or (kind == "none" and line.needs == "own token")
        if not_found:
            assert answer.text == "ACL not found"
        else:
            assert answer.text.startswith("Permission denied: ")
            assert f" lacks permission '{line.needs.partition(' on ')[0]}'" in answer.text


def _own(body: Any, kind: str) -> Any:
    """Names that must differ from call to call."""
    return body | {"Name": f"in-table-{kind.replace(' ', '-')}"} if body == {"Name": "in-table"} else body
