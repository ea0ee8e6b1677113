"""Each route of the HTTP API, with its types. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Never

from caserver.cli.calls.endpoint import Endpoint

if TYPE_CHECKING:
    from caserver.common.answers import (
        acl,
        agent,
        algorithms,
        bundle_list,
        ca,
        ca_list,
        ca_status,
        chains,
        checks,
        denials,
        edits,
        effect_report,
        federation,
        grants,
        holders,
        hosts,
        jwts,
        login,
        metrics,
        offers,
        pods,
        revocation,
        servers,
        snapshot,
        spiffe_bundle,
        trial,
        upgrade,
    )

GET_CA_ROOTS: Endpoint[ca.Roots, Never] = Endpoint("GET", "/v1/connect/ca/roots")
GET_CA_CONFIGURATION: Endpoint[ca.Configuration, Never] = Endpoint("GET", "/v1/connect/ca/configuration")
PUT_CA_CONFIGURATION: Endpoint[ca.Plan, ca.ConfigurationChange] = Endpoint("PUT", "/v1/connect/ca/configuration")
PATCH_CA_CONFIGURATION: Endpoint[ca.Plan, ca.ConfigurationPatch] = Endpoint("PATCH", "/v1/connect/ca/configuration")
PUT_CA_PLAN: Endpoint[ca.Plan, ca.ConfigurationPatch] = Endpoint("PUT", "/v1/connect/ca/plan")
PUT_CA_ROTATE: Endpoint[ca.Plan, Never] = Endpoint("PUT", "/v1/connect/ca/rotate")
PUT_CA_CSR: Endpoint[ca.CSR, Never] = Endpoint("PUT", "/v1/connect/ca/csr")
PUT_CA_INSTALL_CHAIN: Endpoint[ca.Plan, Never] = Endpoint("PUT", "/v1/connect/ca/install-chain")
PUT_CA_RENEW_INTERMEDIATE: Endpoint[ca.Plan, Never] = Endpoint("PUT", "/v1/connect/ca/renew-intermediate")
PUT_CA_UNDO: Endpoint[ca.Plan, Never] = Endpoint("PUT", "/v1/connect/ca/undo")
PUT_CA_DISTRUST: Endpoint[ca.Plan, Never] = Endpoint("PUT", "/v1/connect/ca/distrust")
PUT_CA_WITHDRAW: Endpoint[ca.Plan, Never] = Endpoint("PUT", "/v1/connect/ca/withdraw")
PUT_CA_REVOKE: Endpoint[revocation.RevocationStatus, Never] = Endpoint("PUT", "/v1/connect/ca/revoke")
GET_CA_REVOCATION: Endpoint[revocation.RevocationStatus, Never] = Endpoint("GET", "/v1/connect/ca/revocation")
PUT_CA_DISMISS: Endpoint[holders.HolderGroup, Never] = Endpoint("PUT", "/v1/connect/ca/dismiss")
PUT_CA_SIGN: Endpoint[ca.Leaf | list[object], ca.SignRequest] = Endpoint("PUT", "/v1/connect/ca/sign")
PUT_CA_REPORT: Endpoint[None, effect_report.Report] = Endpoint("PUT", "/v1/connect/ca/report")
GET_CA_TRIAL: Endpoint[trial.TrialAnswer, Never] = Endpoint("GET", "/v1/connect/ca/trial")
PUT_CA_TRIAL: Endpoint[trial.TrialAnswer, Never] = Endpoint("PUT", "/v1/connect/ca/trial")
PUT_CA_RELEASE: Endpoint[None, Never] = Endpoint("PUT", "/v1/connect/ca/release")
GET_CA_PODS: Endpoint[pods.HeldPods, Never] = Endpoint("GET", "/v1/connect/ca/pods")
PUT_CA_PODS_SIGN: Endpoint[list[object], pods.PodsRequest] = Endpoint("PUT", "/v1/connect/ca/pods/sign")
PUT_CA_PODS_REPORT: Endpoint[None, pods.PodsReport] = Endpoint("PUT", "/v1/connect/ca/pods/report")
GET_CA_STATUS: Endpoint[ca_status.CAStatus, Never] = Endpoint("GET", "/v1/connect/ca/status")
GET_CA_LEAVES: Endpoint[ca_status.LiveLeaves, Never] = Endpoint("GET", "/v1/connect/ca/leaves")
GET_CA_HOLDERS: Endpoint[holders.Holders, Never] = Endpoint("GET", "/v1/connect/ca/holders")
GET_CA_CHAINS: Endpoint[chains.ChainCheck, Never] = Endpoint("GET", "/v1/connect/ca/chains")
GET_CA_ALGORITHMS: Endpoint[algorithms.AlgorithmsInForce, Never] = Endpoint("GET", "/v1/connect/ca/algorithms")
GET_CA_FORECAST: Endpoint[ca.Forecast, Never] = Endpoint("GET", "/v1/connect/ca/forecast")
GET_CA_CLEANUP: Endpoint[ca.Cleanups, Never] = Endpoint("GET", "/v1/connect/ca/cleanup")
PUT_CA_CLEANUP_FORGET: Endpoint[ca.Success, Never] = Endpoint("PUT", "/v1/connect/ca/cleanup/forget")
PUT_CA_DENY: Endpoint[denials.Denial, Never] = Endpoint("PUT", "/v1/connect/ca/deny")
PUT_CA_ALLOW: Endpoint[denials.Denial, Never] = Endpoint("PUT", "/v1/connect/ca/allow")
GET_CA_SERVICES: Endpoint[grants.ServiceGrants, Never] = Endpoint("GET", "/v1/connect/ca/services")
PUT_CA_SERVICE_BY_SERVICE: Endpoint[grants.GrantResult, grants.GrantChange] = Endpoint("PUT", "/v1/connect/ca/service/")
DELETE_CA_SERVICE_BY_SERVICE: Endpoint[grants.GrantResult, Never] = Endpoint("DELETE", "/v1/connect/ca/service/")
PUT_CA_RENEW: Endpoint[grants.GrantResult, Never] = Endpoint("PUT", "/v1/connect/ca/renew")
POST_CA_GRANTS: Endpoint[list[grants.GrantedLeaf], grants.GrantsRequest] = Endpoint("POST", "/v1/connect/ca/grants")
GET_AGENT_CA_ROOTS: Endpoint[ca.Roots, Never] = Endpoint("GET", "/v1/agent/connect/ca/roots")
GET_AGENT_CA_LEAF_BY_SERVICE: Endpoint[ca.Leaf, Never] = Endpoint("GET", "/v1/agent/connect/ca/leaf/")
POST_AGENT_CONNECT_AUTHORIZE: Endpoint[agent.Authorization, agent.AuthorizeRequest] = Endpoint(
    "POST", "/v1/agent/connect/authorize"
)
GET_AGENT_SELF: Endpoint[agent.AgentSelf, Never] = Endpoint("GET", "/v1/agent/self")
GET_AGENT_MEMBERS: Endpoint[list[servers.Member], Never] = Endpoint("GET", "/v1/agent/members")
PUT_AGENT_RELOAD: Endpoint[agent.Reloaded, Never] = Endpoint("PUT", "/v1/agent/reload")
GET_AGENT_METRICS: Endpoint[metrics.Metrics, Never] = Endpoint("GET", "/v1/agent/metrics")
GET_CATALOG_NODES: Endpoint[list[servers.Node], Never] = Endpoint("GET", "/v1/catalog/nodes")
GET_HEALTH_NODE_BY_NODE: Endpoint[list[servers.Check], Never] = Endpoint("GET", "/v1/health/node/")
GET_STATUS_LEADER: Endpoint[str, Never] = Endpoint("GET", "/v1/status/leader")
GET_STATUS_PEERS: Endpoint[list[str], Never] = Endpoint("GET", "/v1/status/peers")
GET_STATUS_LIVE: Endpoint[servers.Live, Never] = Endpoint("GET", "/v1/status/live")
GET_STATUS_READY: Endpoint[servers.Readiness, Never] = Endpoint("GET", "/v1/status/ready")
GET_STATUS_HTTPS_CA: Endpoint[ca_list.CAList, Never] = Endpoint("GET", "/v1/status/https-ca")
GET_OPERATOR_CHECKS: Endpoint[checks.Checks, Never] = Endpoint("GET", "/v1/operator/checks")
GET_OPERATOR_RAFT_CONFIGURATION: Endpoint[servers.RaftConfiguration, Never] = Endpoint(
    "GET", "/v1/operator/raft/configuration"
)
PUT_OPERATOR_RAFT_PEER: Endpoint[servers.PeerAdded, Never] = Endpoint("PUT", "/v1/operator/raft/peer")
DELETE_OPERATOR_RAFT_PEER: Endpoint[None, Never] = Endpoint("DELETE", "/v1/operator/raft/peer")
PUT_OPERATOR_RAFT_TRANSFER_LEADER: Endpoint[ca.Success, Never] = Endpoint("PUT", "/v1/operator/raft/transfer-leader")
POST_OPERATOR_RAFT_TRANSFER_LEADER: Endpoint[ca.Success, Never] = Endpoint("POST", "/v1/operator/raft/transfer-leader")
GET_OPERATOR_UPGRADE: Endpoint[upgrade.UpgradeStatus, Never] = Endpoint("GET", "/v1/operator/upgrade")
PUT_OPERATOR_UPGRADE_FINISH: Endpoint[upgrade.UpgradeStatus, Never] = Endpoint("PUT", "/v1/operator/upgrade/finish")
GET_OPERATOR_EDITS: Endpoint[edits.LatestEdits, Never] = Endpoint("GET", "/v1/operator/edits")
GET_OPERATOR_KEYRING: Endpoint[servers.Keyring, Never] = Endpoint("GET", "/v1/operator/keyring")
GET_OPERATOR_AUDIT: Endpoint[servers.AuditEntries, Never] = Endpoint("GET", "/v1/operator/audit")
GET_OPERATOR_AUTOPILOT_HEALTH: Endpoint[servers.Health, Never] = Endpoint("GET", "/v1/operator/autopilot/health")
GET_OPERATOR_AUTOPILOT_CONFIGURATION: Endpoint[servers.Autopilot, Never] = Endpoint(
    "GET", "/v1/operator/autopilot/configuration"
)
GET_SNAPSHOT: Endpoint[None, Never] = Endpoint("GET", "/v1/snapshot")
PUT_SNAPSHOT: Endpoint[None, Never] = Endpoint("PUT", "/v1/snapshot")
PUT_SNAPSHOT_PLAN: Endpoint[snapshot.RestoreReport, Never] = Endpoint("PUT", "/v1/snapshot/plan")
GET_WELL_KNOWN_SPIFFE_BUNDLE: Endpoint[spiffe_bundle.SpiffeBundle, Never] = Endpoint(
    "GET", "/.well-known/spiffe-bundle"
)
GET_UI_BY_FILE: Endpoint[None, Never] = Endpoint("GET", "/ui/")
GET_OPENAPI_JSON: Endpoint[dict[str, object], Never] = Endpoint("GET", "/openapi.json")
GET_CA_PARTNERS: Endpoint[federation.Partners, Never] = Endpoint("GET", "/v1/connect/ca/partners")
PUT_CA_PARTNERS: Endpoint[federation.PartnerResult, federation.PartnerRequest] = Endpoint(
    "PUT", "/v1/connect/ca/partners"
)
PUT_CA_PARTNER_BY_DOMAIN: Endpoint[federation.PartnerResult, federation.PartnerChange] = Endpoint(
    "PUT", "/v1/connect/ca/partner/"
)
DELETE_CA_PARTNER_BY_DOMAIN: Endpoint[federation.PartnerResult, Never] = Endpoint("DELETE", "/v1/connect/ca/partner/")
POST_CA_BUNDLES: Endpoint[bundle_list.BundleList, federation.BundlesRequest] = Endpoint(
    "POST", "/v1/connect/ca/bundles"
)
GET_CA_OFFER: Endpoint[offers.SignedOffer, Never] = Endpoint("GET", "/v1/connect/ca/offer")
PUT_CA_JWT: Endpoint[jwts.JWT, jwts.JWTRequest] = Endpoint("PUT", "/v1/connect/ca/jwt")
GET_CA_JWT_ISSUER: Endpoint[jwts.Issuer, Never] = Endpoint("GET", "/v1/connect/ca/jwt-issuer")
PUT_CA_JWT_ISSUER: Endpoint[jwts.Issuer, jwts.IssuerChange] = Endpoint("PUT", "/v1/connect/ca/jwt-issuer")
DELETE_CA_JWT_ISSUER: Endpoint[jwts.Issuer, Never] = Endpoint("DELETE", "/v1/connect/ca/jwt-issuer")
PUT_CA_JWT_ISSUER_ROTATE: Endpoint[jwts.Issuer, Never] = Endpoint("PUT", "/v1/connect/ca/jwt-issuer/rotate")
GET_WELL_KNOWN_OPENID_CONFIGURATION: Endpoint[jwts.Discovery, Never] = Endpoint(
    "GET", "/.well-known/openid-configuration"
)
GET_WELL_KNOWN_JWKS_JSON: Endpoint[jwts.KeySet, Never] = Endpoint("GET", "/.well-known/jwks.json")
PUT_ACL_BOOTSTRAP: Endpoint[acl.TokenAnswer, Never] = Endpoint("PUT", "/v1/acl/bootstrap")
PUT_ACL_MODE: Endpoint[acl.Mode, acl.ModeChange] = Endpoint("PUT", "/v1/acl/mode")
GET_ACL_TOKENS: Endpoint[list[acl.TokenAnswer], Never] = Endpoint("GET", "/v1/acl/tokens")
PUT_ACL_TOKEN: Endpoint[acl.TokenAnswer, acl.TokenChange] = Endpoint("PUT", "/v1/acl/token")
GET_ACL_TOKEN_SELF: Endpoint[acl.TokenAnswer, Never] = Endpoint("GET", "/v1/acl/token/self")
GET_ACL_TOKEN_BY_ACCESSOR_ID: Endpoint[acl.TokenAnswer, Never] = Endpoint("GET", "/v1/acl/token/")
PUT_ACL_TOKEN_BY_ACCESSOR_ID: Endpoint[acl.TokenAnswer, acl.TokenChange] = Endpoint("PUT", "/v1/acl/token/")
DELETE_ACL_TOKEN_BY_ACCESSOR_ID: Endpoint[bool, Never] = Endpoint("DELETE", "/v1/acl/token/")
GET_ACL_POLICIES: Endpoint[list[acl.PolicyAnswer], Never] = Endpoint("GET", "/v1/acl/policies")
PUT_ACL_POLICY: Endpoint[acl.PolicyAnswer, acl.PolicyChange] = Endpoint("PUT", "/v1/acl/policy")
GET_ACL_POLICY_NAME_BY_NAME: Endpoint[acl.PolicyAnswer, Never] = Endpoint("GET", "/v1/acl/policy/name/")
GET_ACL_POLICY_BY_ID: Endpoint[acl.PolicyAnswer, Never] = Endpoint("GET", "/v1/acl/policy/")
PUT_ACL_POLICY_BY_ID: Endpoint[acl.PolicyAnswer, acl.PolicyChange] = Endpoint("PUT", "/v1/acl/policy/")
DELETE_ACL_POLICY_BY_ID: Endpoint[bool, Never] = Endpoint("DELETE", "/v1/acl/policy/")
POST_ACL_LOGIN: Endpoint[acl.TokenAnswer, login.LoginRequest] = Endpoint("POST", "/v1/acl/login")
POST_ACL_LOGOUT: Endpoint[bool, Never] = Endpoint("POST", "/v1/acl/logout")
GET_ACL_AUTH_METHODS: Endpoint[list[login.AuthMethodAnswer], Never] = Endpoint("GET", "/v1/acl/auth-methods")
GET_ACL_AUTH_METHOD_BY_NAME: Endpoint[login.AuthMethodAnswer, Never] = Endpoint("GET", "/v1/acl/auth-method/")
PUT_ACL_AUTH_METHOD: Endpoint[login.AuthMethodAnswer, login.AuthMethodChange] = Endpoint("PUT", "/v1/acl/auth-method")
PUT_ACL_AUTH_METHOD_BY_NAME: Endpoint[login.AuthMethodAnswer, login.AuthMethodChange] = Endpoint(
    "PUT", "/v1/acl/auth-method/"
)
DELETE_ACL_AUTH_METHOD_BY_NAME: Endpoint[bool, Never] = Endpoint("DELETE", "/v1/acl/auth-method/")
GET_ACL_BINDING_RULES: Endpoint[list[login.BindingRuleAnswer], Never] = Endpoint("GET", "/v1/acl/binding-rules")
PUT_ACL_BINDING_RULE: Endpoint[login.BindingRuleAnswer, login.BindingRuleChange] = Endpoint(
    "PUT", "/v1/acl/binding-rule"
)
GET_ACL_BINDING_RULE_BY_ID: Endpoint[login.BindingRuleAnswer, Never] = Endpoint("GET", "/v1/acl/binding-rule/")
PUT_ACL_BINDING_RULE_BY_ID: Endpoint[login.BindingRuleAnswer, login.BindingRuleChange] = Endpoint(
    "PUT", "/v1/acl/binding-rule/"
)
DELETE_ACL_BINDING_RULE_BY_ID: Endpoint[bool, Never] = Endpoint("DELETE", "/v1/acl/binding-rule/")
POST_ACL_JOIN: Endpoint[acl.TokenAnswer, login.JoinRequest] = Endpoint("POST", "/v1/acl/join")
PUT_ACL_JOIN_TOKEN: Endpoint[hosts.HostAnswer, hosts.JoinTokenRequest] = Endpoint("PUT", "/v1/acl/join-token")
PUT_ACL_INVITATION_BY_NAME: Endpoint[hosts.InvitationAnswer, hosts.InvitationRequest] = Endpoint(
    "PUT", "/v1/acl/invitation/"
)
GET_ACL_HOSTS: Endpoint[list[hosts.HostAnswer], Never] = Endpoint("GET", "/v1/acl/hosts")
GET_ACL_HOSTS_STATUS: Endpoint[hosts.HostsStatus, Never] = Endpoint("GET", "/v1/acl/hosts/status")
PUT_ACL_HOST_BY_ID: Endpoint[hosts.HostAnswer, hosts.HostChange] = Endpoint("PUT", "/v1/acl/host/")
DELETE_ACL_HOST_BY_ID: Endpoint[bool, Never] = Endpoint("DELETE", "/v1/acl/host/")
GET_ACL_MACHINE_STRING_BY_NAME: Endpoint[hosts.MachineStringAnswer, Never] = Endpoint("GET", "/v1/acl/machine-string/")
POST_ACL_LEAVE: Endpoint[bool, Never] = Endpoint("POST", "/v1/acl/leave")
GET_ACL_BARS: Endpoint[list[hosts.BarAnswer], Never] = Endpoint("GET", "/v1/acl/bars")
PUT_ACL_BAR: Endpoint[bool, hosts.BarRequest] = Endpoint("PUT", "/v1/acl/bar")
DELETE_ACL_BAR_BY_ID: Endpoint[bool, Never] = Endpoint("DELETE", "/v1/acl/bar/")
