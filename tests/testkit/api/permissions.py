"""The permission that each route needs, with a request for it."""

from __future__ import annotations

from dataclasses import dataclass

from caserver.server.state.stored.acl import ANONYMOUS_ID
from tests.testkit.api.world import CLUSTER_ID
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
    ("PUT", "/v1/acl/invitation/"): Line("acl:write", "/v1/acl/invitation/invited", {"Services": ["web"]}),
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
