"""Call every route with every kind of token. The table below lists the permission of each route and must be complete.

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
from caserver.server.state.stored.acl import ANONYMOUS_ID
from tests.contract.acl_world import MASTER, UNKNOWN, at, guarded, made_token, put, secret_of
from tests.contract.world import CLUSTER_ID, World
from tests.testkit.rigs.nodes import csr_for

TRUST_DOMAIN = f"{CLUSTER_ID}.consul"
UNUSED_ID = "00000000-9999-9999-9999-999999999999"  # no token or policy has this ID


@dataclass(frozen=True)
class Line:
    """Permission of a route, and a valid call of it."""

    needs: str  # "" = nothing
    path: str = ""  # if not the route's own
    body: object = None


LINES: dict[tuple[str, str], Line] = {
    ("GET", "/v1/connect/ca/roots"): Line(""),
    ("GET", "/v1/connect/ca/configuration"): Line("operator:read"),
    ("PUT", "/v1/connect/ca/configuration"): Line(
        "operator:write", body={"Provider": "consul", "Config": {"LeafCertTTL": "40h"}}
    ),
    ("PATCH", "/v1/connect/ca/configuration"): Line("operator:write", body={"Config": {"LeafCertTTL": "41h"}}),
    ("PUT", "/v1/connect/ca/plan"): Line("operator:write", body={"Provider": "consul"}),
    ("PUT", "/v1/connect/ca/rotate"): Line("operator:write"),
    ("PUT", "/v1/connect/ca/sign"): Line(
        "service:write on web", body={"CSR": csr_for("web", trust_domain=TRUST_DOMAIN)}
    ),
    ("PUT", "/v1/connect/ca/report"): Line("service:write", body={"Reporter": "0" * 16, "Services": []}),
    ("GET", "/v1/connect/ca/holders"): Line("operator:read"),
    ("PUT", "/v1/connect/ca/release"): Line("service:write", "/v1/connect/ca/release?holder=a"),
    ("GET", "/v1/connect/ca/pods"): Line("service:write", "/v1/connect/ca/pods?cluster=a"),
    ("PUT", "/v1/connect/ca/pods/sign"): Line("service:write", body={"Cluster": "a"}),
    ("PUT", "/v1/connect/ca/pods/report"): Line("service:write", body={"Cluster": "a"}),
    ("GET", "/v1/connect/ca/status"): Line("operator:read"),
    ("GET", "/v1/connect/ca/leaves"): Line("operator:read"),
    ("GET", "/v1/connect/ca/chains"): Line("operator:read"),
    ("GET", "/v1/connect/ca/algorithms"): Line("operator:read"),
    ("GET", "/v1/connect/ca/forecast"): Line("operator:read"),
    ("GET", "/v1/connect/ca/trial"): Line("service:write"),
    ("PUT", "/v1/connect/ca/trial"): Line("operator:write", "/v1/connect/ca/trial?root=mldsa-44"),
    ("GET", "/v1/connect/ca/cleanup"): Line("operator:read"),
    ("PUT", "/v1/connect/ca/cleanup/forget"): Line("operator:write", "/v1/connect/ca/cleanup/forget?id=1"),
    ("PUT", "/v1/connect/ca/renew-intermediate"): Line("operator:write"),
    ("PUT", "/v1/connect/ca/csr"): Line("operator:write"),
    ("PUT", "/v1/connect/ca/install-chain"): Line("operator:write"),
    ("PUT", "/v1/connect/ca/undo"): Line("operator:write"),
    ("PUT", "/v1/connect/ca/distrust"): Line("operator:write", "/v1/connect/ca/distrust?root=aa"),
    ("PUT", "/v1/connect/ca/withdraw"): Line("operator:write", "/v1/connect/ca/withdraw?root=aa"),
    ("GET", "/v1/connect/ca/revocation"): Line("operator:read"),
    ("PUT", "/v1/connect/ca/dismiss"): Line("operator:write"),
    ("PUT", "/v1/connect/ca/revoke"): Line("operator:write"),
    ("PUT", "/v1/connect/ca/deny"): Line("operator:write", "/v1/connect/ca/deny?service=old"),
    ("PUT", "/v1/connect/ca/allow"): Line("operator:write", "/v1/connect/ca/allow?service=old"),
    ("GET", "/v1/connect/ca/services"): Line("operator:read"),
    ("PUT", "/v1/connect/ca/service/"): Line("operator:write", "/v1/connect/ca/service/web", {"TTL": "15m"}),
    ("DELETE", "/v1/connect/ca/service/"): Line("operator:write", "/v1/connect/ca/service/web"),
    ("PUT", "/v1/connect/ca/renew"): Line("operator:write", "/v1/connect/ca/renew?service=web"),
    ("POST", "/v1/connect/ca/grants"): Line("service:write", body={"Services": ["web"]}),
    ("GET", "/v1/connect/ca/partners"): Line("operator:read"),
    ("PUT", "/v1/connect/ca/partners"): Line("operator:write", body={"TrustDomain": "eu.example", "Profile": "file"}),
    ("PUT", "/v1/connect/ca/partner/"): Line("operator:write", "/v1/connect/ca/partner/eu.example", {"Services": []}),
    ("DELETE", "/v1/connect/ca/partner/"): Line("operator:write", "/v1/connect/ca/partner/eu.example"),
    ("POST", "/v1/connect/ca/bundles"): Line("", body={"Services": ["web"]}),
    ("GET", "/v1/connect/ca/offer"): Line(""),
    ("PUT", "/v1/connect/ca/jwt"): Line("service:write on web", body={"Service": "web", "Audiences": ["db"]}),
    ("GET", "/v1/connect/ca/jwt-issuer"): Line("operator:read"),
    ("PUT", "/v1/connect/ca/jwt-issuer"): Line("operator:write"),
    ("DELETE", "/v1/connect/ca/jwt-issuer"): Line("operator:write"),
    ("PUT", "/v1/connect/ca/jwt-issuer/rotate"): Line("operator:write"),
    ("GET", "/.well-known/openid-configuration"): Line(""),
    ("GET", "/.well-known/jwks.json"): Line(""),
    ("GET", "/v1/agent/connect/ca/roots"): Line(""),
    ("GET", "/v1/agent/connect/ca/leaf/"): Line("service:write on web", "/v1/agent/connect/ca/leaf/web"),
    ("POST", "/v1/agent/connect/authorize"): Line(
        "service:write on web",
        body={"Target": "web", "ClientCertURI": f"spiffe://{TRUST_DOMAIN}/ns/default/dc/dc1/svc/db"},
    ),
    ("GET", "/v1/agent/self"): Line("agent:read"),
    ("GET", "/v1/agent/members"): Line("node:read"),
    ("GET", "/v1/catalog/nodes"): Line("node:read"),
    ("GET", "/v1/health/node/"): Line("node:read", "/v1/health/node/n1"),
    ("GET", "/v1/snapshot"): Line("acl:write"),
    ("PUT", "/v1/snapshot/plan"): Line("acl:write"),
    ("PUT", "/v1/snapshot"): Line("acl:write"),
    ("GET", "/v1/agent/metrics"): Line("agent:read"),
    ("PUT", "/v1/agent/reload"): Line("agent:write"),
    ("GET", "/ui/"): Line(""),
    ("GET", "/openapi.json"): Line(""),
    ("GET", "/.well-known/spiffe-bundle"): Line(""),
    ("GET", "/v1/status/leader"): Line(""),
    ("GET", "/v1/status/peers"): Line(""),
    ("GET", "/v1/status/live"): Line(""),
    ("GET", "/v1/status/https-ca"): Line(""),
    ("GET", "/v1/status/ready"): Line(""),
    ("GET", "/v1/operator/raft/configuration"): Line("operator:read"),
    ("GET", "/v1/operator/upgrade"): Line("operator:read"),
    ("PUT", "/v1/operator/upgrade/finish"): Line("operator:write"),
    ("GET", "/v1/operator/checks"): Line("operator:read"),
    ("GET", "/v1/operator/keyring"): Line("operator:read"),
    ("PUT", "/v1/operator/raft/peer"): Line("operator:write"),
    ("DELETE", "/v1/operator/raft/peer"): Line("operator:write"),
    ("PUT", "/v1/operator/raft/transfer-leader"): Line("operator:write"),
    ("POST", "/v1/operator/raft/transfer-leader"): Line("operator:write"),
    ("GET", "/v1/operator/edits"): Line("acl:write"),
    ("GET", "/v1/operator/audit"): Line("operator:read"),
    ("GET", "/v1/operator/autopilot/health"): Line("operator:read"),
    ("GET", "/v1/operator/autopilot/configuration"): Line("operator:read"),
    # Needs no token, because it creates the first one. Later calls get a 403 that names no permission.
    ("PUT", "/v1/acl/bootstrap"): Line(""),
    ("PUT", "/v1/acl/mode"): Line("acl:write", body={"Enabled": True}),
    ("GET", "/v1/acl/tokens"): Line("acl:write"),
    ("PUT", "/v1/acl/token"): Line("acl:write", body={"Description": "x"}),
    ("GET", "/v1/acl/token/self"): Line("own token"),
    ("GET", "/v1/acl/token/"): Line("acl:write", f"/v1/acl/token/{ANONYMOUS_ID}"),
    ("PUT", "/v1/acl/token/"): Line("acl:write", f"/v1/acl/token/{ANONYMOUS_ID}", {"Description": "x"}),
    ("DELETE", "/v1/acl/token/"): Line("acl:write", f"/v1/acl/token/{UNUSED_ID}"),
    ("GET", "/v1/acl/policies"): Line("acl:write"),
    ("PUT", "/v1/acl/policy"): Line("acl:write", body={"Name": "in-table"}),
    ("GET", "/v1/acl/policy/name/"): Line("acl:write", "/v1/acl/policy/name/global-management"),
    ("GET", "/v1/acl/policy/"): Line("acl:write", "/v1/acl/policy/00000000-0000-0000-0000-000000000001"),
    ("PUT", "/v1/acl/policy/"): Line("acl:write", f"/v1/acl/policy/{UNUSED_ID}", {"Name": "x"}),
    ("DELETE", "/v1/acl/policy/"): Line("acl:write", f"/v1/acl/policy/{UNUSED_ID}"),
    ("POST", "/v1/acl/login"): Line("", body={"Unknown": 1}),  # a valid body could be refused like a missing permission
    ("POST", "/v1/acl/logout"): Line("a login"),
    ("GET", "/v1/acl/auth-methods"): Line("acl:read"),
    ("GET", "/v1/acl/auth-method/"): Line("acl:read", "/v1/acl/auth-method/m1"),
    ("PUT", "/v1/acl/auth-method"): Line("acl:write", body={"Name": "m1"}),
    ("PUT", "/v1/acl/auth-method/"): Line("acl:write", "/v1/acl/auth-method/m1", {"Name": "m1"}),
    ("DELETE", "/v1/acl/auth-method/"): Line("acl:write", "/v1/acl/auth-method/m1"),
    ("GET", "/v1/acl/binding-rules"): Line("acl:read"),
    ("PUT", "/v1/acl/binding-rule"): Line("acl:write", body={"AuthMethod": "m1"}),
    ("GET", "/v1/acl/binding-rule/"): Line("acl:read", f"/v1/acl/binding-rule/{UNUSED_ID}"),
    ("PUT", "/v1/acl/binding-rule/"): Line("acl:write", f"/v1/acl/binding-rule/{UNUSED_ID}", {"AuthMethod": "m1"}),
    ("DELETE", "/v1/acl/binding-rule/"): Line("acl:write", f"/v1/acl/binding-rule/{UNUSED_ID}"),
    ("POST", "/v1/acl/join"): Line("", body={"Unknown": 1}),
    ("PUT", "/v1/acl/join-token"): Line("acl:write", body={"Services": ["web"]}),
    ("GET", "/v1/acl/hosts"): Line("acl:read"),
    ("GET", "/v1/acl/hosts/status"): Line("acl:read"),
    ("PUT", "/v1/acl/host/"): Line("acl:write", f"/v1/acl/host/{UNUSED_ID}", {"Name": "x"}),
    ("DELETE", "/v1/acl/host/"): Line("acl:write", f"/v1/acl/host/{UNUSED_ID}"),
    ("GET", "/v1/acl/machine-string/"): Line("acl:read", "/v1/acl/machine-string/m1"),
    ("POST", "/v1/acl/leave"): Line("a login"),
    ("GET", "/v1/acl/bars"): Line("acl:read"),
    ("PUT", "/v1/acl/bar"): Line("acl:write", body={"AuthMethod": "none"}),
    ("DELETE", "/v1/acl/bar/"): Line("acl:write", f"/v1/acl/bar/{UNUSED_ID}"),
}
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
