"""The table of the HTTP API: every method of every path with its handler, permission, limits and documentation.

Step 1 of a leaf: receive the request.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Annotated, Any, Literal

from msgspec import Meta
from msgspec.structs import replace

from caserver.pki import effect_report
from caserver.pki.ca_list import CAList
from caserver.pki.post_quantum import trial
from caserver.server.acl.permissions import AGENT_READ, AGENT_WRITE, MANAGEMENT, NODE_READ, OPERATOR_READ, SERVICE_WRITE
from caserver.server.api import consent
from caserver.server.api.checks.handler import Checks, get_checks
from caserver.server.api.documents.agent import AgentSelf, Authorization, AuthorizeRequest, Reloaded
from caserver.server.api.documents.ca import (
    CSR,
    Cleanups,
    Configuration,
    ConfigurationChange,
    ConfigurationPatch,
    Count,
    Duration,
    Forecast,
    Index,
    Leaf,
    Plan,
    Roots,
    SignRequest,
    SignResults,
    Success,
)
from caserver.server.api.documents.grants import GrantChange, GrantedLeaf, GrantResult, GrantsRequest, ServiceGrants
from caserver.server.api.documents.holders import HolderGroup
from caserver.server.api.documents.pods import HeldPods, PodResults, PodsReport, PodsRequest
from caserver.server.api.documents.servers import (
    AuditEntries,
    Autopilot,
    Check,
    Health,
    Keyring,
    Live,
    Member,
    Node,
    PeerAdded,
    RaftConfiguration,
    Readiness,
)
from caserver.server.api.freshness import confirmed
from caserver.server.api.handlers import (
    agent,
    algorithms,
    ca_status,
    chains,
    connect_ca,
    denials,
    edits,
    grants,
    holders,
    nodes,
    operator,
    pods,
    post_quantum,
    reports,
    revocation,
    snapshot,
    spiffe_bundle,
    ui,
    upgrade,
)
from caserver.server.api.handlers.ca_status import CAStatus, LiveLeaves
from caserver.server.api.metrics import Metrics
from caserver.server.api.route import (
    FRESHNESS,
    LARGE_BODY_MAX,
    PLAN,
    READ,
    SAME_CHECKSUM,
    SIGN_BODY_MAX,
    Handler,
    Parameter,
    Present,
    Route,
    Switch,
    needs,
)
from caserver.server.api.routes import openapi
from caserver.server.api.routes.acl import ACL_ROUTES
from caserver.server.api.routes.federation import FEDERATION_ROUTES, JWT_ROUTES
from caserver.server.holders.reported import RevocationStep
from caserver.server.node.archive import ARCHIVE_MAX
from caserver.server.operations import ca, cluster
from caserver.server.operations.grants import ChangeGrant, RenewLeaves
from caserver.server.operations.pods import SignForPods
from caserver.server.operations.post_quantum import MakeTrial, ReadTrial
from caserver.server.operations.request import Request
from caserver.server.operations.revocation import DismissHolders

_Refused = Annotated[str, Meta(max_length=0)]

_IGNORED = "Of Consul; has no effect."
_PEER = (Parameter("id", "Name of the server."), Parameter("address", "Its Raft address, as HOST or HOST:PORT."))
_CACHED = Parameter("cached", _IGNORED, Present)
_FILTER = Parameter("filter", "Of Consul; refused.", _Refused)
_CHANGE = (
    Parameter("cas", "ModifyIndex that the configuration must still have.", Index),
    Parameter("force", "Rotates even if the handshake proof of the new chain failed.", Switch),
)
_ROOT = Parameter("root", "ID of the root.")
_SERVICE = Parameter("service", "Name of the service.")
_HOLDER = Parameter("holder", "Names the caller in plans, in place of its address.")
_CLEANUP = Parameter("id", "ID of the cleanup.")
_ALLOW_WITHDRAWN = Parameter(
    "allow-withdrawn-root", "Lets a withdrawn root return once its former intermediates have expired.", Switch
)
_SHORTEN = Parameter(
    "shorten", "Only shortens the chains that end at the root; withdraw it some seconds later.", Switch
)
_PATCH = Parameter("patch", "Only the named settings would change.", Switch)
_WITHOUT_CROSS_SIGNING = Parameter(
    "without-cross-signing", "Proxies reject new leaves until they know the new root.", Switch
)
_CONSENT = (
    Parameter(
        consent.REFUSAL, "Services that may refuse the trial of ML-DSA, with commas between percent-encoded names."
    ),
    Parameter(consent.UNCHECKED, "Changes to ML-DSA although nobody could check some services.", Switch),
)


def _report(path: str, handler: Handler, answer: object, *parameters: Parameter) -> Route:
    """Return the route of a read for operators."""
    return Route("GET", path, handler, OPERATOR_READ, answer=answer, parameters=parameters)


def _action(path: str, handler: Handler, request: type[Request[Any]], answer: object, *parameters: Parameter) -> Route:
    """Return the route of a write: it is protected, and needs the permission of ``request``."""
    return Route("PUT", path, handler, needs(request), answer=answer, parameters=parameters, protected=True)


def _change(name: str, handler: Handler, request: type[Request[ca.Plan]], *parameters: Parameter) -> Route:
    """Return the route of a change of the CA, which answers with its plan."""
    return _action(f"/v1/connect/ca/{name}", handler, request, Plan, *parameters)


def _configure(method: str, name: str, handler: Handler, body: object, option: Parameter) -> Route:
    return replace(
        _change(name, handler, ca.ChangeConfiguration, *_CHANGE, option, *_CONSENT), method=method, takes=body
    )


def _grant(method: str, handler: Handler, body: object = None) -> Route:
    route = _action("/v1/connect/ca/service/", handler, ChangeGrant, GrantResult, PLAN, SAME_CHECKSUM, *_CONSENT)
    return replace(route, method=method, takes=body, variable="service")


def _of_signer(name: str, handler: Handler, body: object, answer: object) -> Route:
    return replace(
        _action(f"/v1/connect/ca/pods/{name}", handler, SignForPods, answer), takes=body, body_max=LARGE_BODY_MAX
    )


ROUTES: tuple[Route, ...] = (
    # Certificate authority
    Route(
        "GET",
        "/v1/connect/ca/roots",
        connect_ca.get_roots,
        answer=Roots,
        media_answer=connect_ca.PEM_TYPE,
        parameters=(
            *READ,
            Parameter("pem", "Answers with one PEM file.", Switch),
            Parameter(
                "servers", "Names the servers in headers; waits only while X-Caserver-Servers-Index has this value."
            ),
            Parameter(
                "longest",
                "Sends a sign of life after each `wait`, for at most this long, and until the token expires.",
                Duration,
            ),
            Parameter("digest", "With `longest`: the X-Caserver-Digest of the last answer."),
            Parameter("reporter", "The Reporter of the caller's reports; shows that this process is connected."),
            _HOLDER,
        ),
        metadata=True,
        ready=connect_ca.ready_roots,
    ),
    Route(
        "GET",
        "/v1/connect/ca/configuration",
        connect_ca.get_configuration,
        OPERATOR_READ,
        answer=Configuration,
        parameters=FRESHNESS,
        protected=True,
    ),
    _configure("PUT", "configuration", connect_ca.put_configuration, ConfigurationChange, PLAN),
    _configure("PATCH", "configuration", connect_ca.patch_configuration, ConfigurationPatch, PLAN),
    _configure("PUT", "plan", connect_ca.plan_configuration, ConfigurationPatch, _PATCH),
    _change("rotate", connect_ca.rotate_root, ca.RotateRoot, *_CHANGE, PLAN, _WITHOUT_CROSS_SIGNING),
    _action(
        "/v1/connect/ca/csr",
        connect_ca.make_csr,
        ca.MakeCSR,
        CSR,
        Parameter("discard", "Erases its key instead.", Switch),
        Parameter("subject", "Its subject, as /C=DE/O=Example/CN=Mesh CA or by RFC 4514. A key that waits stays."),
    ),
    replace(
        _change(
            "install-chain",
            connect_ca.install_chain,
            ca.InstallChain,
            *_CHANGE,
            PLAN,
            _WITHOUT_CROSS_SIGNING,
            _ALLOW_WITHDRAWN,
        ),
        media_takes=connect_ca.PEM_TYPE,
    ),
    _change("renew-intermediate", connect_ca.renew_intermediate, ca.RenewIntermediate, *_CHANGE, PLAN),
    _change("undo", connect_ca.undo_rotation, ca.UndoRotation, *_CHANGE, PLAN, *_CONSENT),
    _change("distrust", connect_ca.distrust_root, ca.DistrustRoot, *_CHANGE, PLAN, _ROOT),
    _change("withdraw", connect_ca.withdraw_root, ca.WithdrawRoot, PLAN, _ROOT, _SHORTEN),
    _action(
        "/v1/connect/ca/revoke",
        revocation.revoke,
        ca.Revoke,
        revocation.RevocationStatus,
        Parameter("host", "Name or ID of a stolen host; also needs acl:write."),
        Parameter("accessor-id", "Accessor ID of a stolen token; also needs acl:write."),
        Parameter("bar", "With accessor-id: also bars the subject that has got the token by a login.", Switch),
        Parameter("service", "Service whose key was copied."),
        Parameter("all", "The keys of all present roots were stolen.", Switch),
        Parameter("leave-root", "With all: also gives up roots that caserver has not generated.", Switch),
        Parameter("step", "The last step to take; wait for MayWithdraw before each later one.", RevocationStep),
        Parameter("force", "Cuts off holders that are behind or unknown after the reissue window.", Switch),
        Parameter("delivered", "Partners that have got the present bundle as a file, with commas between them."),
        Parameter("finish", "Lets the leader take all further steps, and ends a hold.", Switch),
        Parameter("hold", "Lets the leader take no further step.", Switch),
        Parameter("settle", "With finish: the least time that programs get to load each step.", Duration),
        Parameter("skip-away", "With finish: does not wait for the holders that are away now.", Switch),
        Parameter(
            "blocked", "Alone: you stop watching, and a repetition of your request only gets the result.", Switch
        ),
        PLAN,
    ),
    _report("/v1/connect/ca/revocation", revocation.get_revocation, revocation.RevocationStatus),
    _action(
        "/v1/connect/ca/dismiss",
        holders.dismiss,
        DismissHolders,
        HolderGroup,
        Parameter("name", "A holder as lists show it, or the name or ID of a host."),
        Parameter("vanished", "All ephemeral machines that are away.", Switch),
        PLAN,
    ),
    Route(
        "PUT",
        "/v1/connect/ca/sign",
        connect_ca.put_sign,
        needs(ca.SignLeaves),
        answer=(Leaf, SignResults),
        takes=SignRequest,
        parameters=(
            _HOLDER,
            Parameter(effect_report.REPORTER, "The Reporter of the reports on these leaves, or transient.", str),
        ),
        media_takes=connect_ca.PEM_TYPE,
        body_max=SIGN_BODY_MAX,
        protected=True,
    ),
    replace(
        _action(effect_report.PATH, reports.put_report, ca.SignLeaves, None, _HOLDER),
        takes=effect_report.Report,
        body_max=LARGE_BODY_MAX,
    ),
    Route("GET", trial.PATH, post_quantum.get_trial, needs(ReadTrial), answer=trial.TrialAnswer, protected=True),
    _action(
        trial.PATH,
        post_quantum.make_trial,
        MakeTrial,
        trial.TrialAnswer,
        Parameter("root", "The key type of the root: mldsa-44, mldsa-65 or mldsa-87."),
        Parameter("leaf", "The same for the leaf; without it, the leaf has a P-256 key."),
    ),
    _action("/v1/connect/ca/release", connect_ca.release_leaves, ca.SignLeaves, None, _HOLDER),
    Route(
        "GET",
        "/v1/connect/ca/pods",
        pods.list_held,
        needs(SignForPods),
        answer=HeldPods,
        parameters=(
            Parameter("cluster", "As in the requests for their leaves."),
            Parameter("refresh-after", "The same; plans then expect pods that they do not know.", Duration),
        ),
    ),
    _of_signer("sign", pods.sign, PodsRequest, PodResults),
    _of_signer("report", pods.report, PodsReport, None),
    Route(
        "GET",
        "/v1/connect/ca/status",
        ca_status.get_status,
        OPERATOR_READ,
        answer=CAStatus,
        parameters=READ,
        metadata=True,
    ),
    _report(
        "/v1/connect/ca/leaves",
        ca_status.get_leaves,
        LiveLeaves,
        *FRESHNESS,
        Parameter("search", "Only services whose name contains this."),
        Parameter("root", "Only services whose newest leaf is under this root: an ID, its beginning, or `former`."),
        Parameter("expires-within", "Only services whose newest leaf expires within this time.", Duration),
        Parameter("offset", "Services to skip.", Count),
        Parameter("limit", "Services in the answer: 100 by default, 1000 at most.", Count),
    ),
    _report("/v1/connect/ca/holders", holders.get_holders, holders.Holders, *FRESHNESS),
    _report("/v1/connect/ca/chains", chains.get_chains, chains.ChainCheck, *FRESHNESS),
    _report("/v1/connect/ca/algorithms", algorithms.get_algorithms, algorithms.AlgorithmsInForce, *FRESHNESS),
    _report("/v1/connect/ca/forecast", connect_ca.get_forecast, Forecast, *FRESHNESS),
    _report("/v1/connect/ca/cleanup", connect_ca.get_cleanups, Cleanups),
    _action("/v1/connect/ca/cleanup/forget", connect_ca.forget_cleanup, ca.AbandonCleanup, Success, _CLEANUP),
    _action("/v1/connect/ca/deny", denials.deny, ca.ChangeDenial, denials.Denial, _SERVICE, PLAN),
    _action("/v1/connect/ca/allow", denials.allow, ca.ChangeDenial, denials.Denial, _SERVICE, PLAN),
    _report("/v1/connect/ca/services", grants.list_services, ServiceGrants, *FRESHNESS),
    _grant("PUT", grants.put_service, GrantChange),
    _grant("DELETE", grants.delete_service),
    _action("/v1/connect/ca/renew", grants.renew, RenewLeaves, GrantResult, _SERVICE, PLAN),
    Route(
        "POST",
        "/v1/connect/ca/grants",
        grants.read_grants,
        SERVICE_WRITE,
        answer=tuple[GrantedLeaf, ...],
        takes=GrantsRequest,
        parameters=FRESHNESS,
        body_max=LARGE_BODY_MAX,
    ),
    # Agent
    Route(
        "GET",
        "/v1/agent/connect/ca/roots",
        agent.get_roots,
        answer=Roots,
        parameters=(*READ, _CACHED),
        ready=agent.ready_roots,
    ),
    Route(
        "GET",
        "/v1/agent/connect/ca/leaf/",
        confirmed(agent.get_leaf),
        SERVICE_WRITE,
        answer=Leaf,
        variable="service",
        parameters=(*READ, _CACHED),
        ready=agent.ready_leaf,
        protected=True,
    ),
    Route(
        "POST",
        "/v1/agent/connect/authorize",
        agent.authorize,
        SERVICE_WRITE,
        answer=Authorization,
        takes=AuthorizeRequest,
    ),
    Route("GET", "/v1/agent/self", agent.get_self, AGENT_READ, answer=AgentSelf),
    Route(
        "GET",
        "/v1/agent/members",
        nodes.get_members,
        NODE_READ,
        answer=tuple[Member, ...],
        parameters=(Parameter("wan", "Names end with the datacenter.", Present), Parameter("segment", _IGNORED)),
        filtered=True,
    ),
    Route("PUT", "/v1/agent/reload", agent.reload, AGENT_WRITE, answer=Reloaded, protected=True),
    Route(
        "GET",
        "/v1/agent/metrics",
        agent.get_metrics,
        AGENT_READ,
        answer=Metrics,
        media_answer=openapi.TEXT_TYPE,
        parameters=(Parameter("format", "prometheus: as text.", Literal["", "json", "prometheus"]),),
    ),
    # Servers as Consul's catalog shows them
    Route(
        "GET",
        "/v1/catalog/nodes",
        nodes.get_nodes,
        NODE_READ,
        answer=tuple[Node, ...],
        parameters=(*READ, _FILTER, Parameter("node-meta", "Only nodes with this key:value.")),
        metadata=True,
        filtered=True,
    ),
    Route(
        "GET",
        "/v1/health/node/",
        nodes.get_checks,
        NODE_READ,
        answer=tuple[Check, ...],
        variable="node",
        parameters=(*READ, _FILTER),
        metadata=True,
        filtered=True,
    ),
    # Operation of the cluster
    Route("GET", "/v1/status/leader", operator.get_leader, answer=str),
    Route("GET", "/v1/status/peers", operator.get_peers, answer=tuple[str, ...]),
    Route("GET", "/v1/status/live", operator.get_live, answer=Live, aliases=("HEAD",)),
    Route(
        "GET",
        "/v1/status/ready",
        operator.get_ready,
        answer=Readiness,
        aliases=("HEAD", "OPTIONS"),  # HAProxy checks with OPTIONS by default
        other_statuses={HTTPStatus.SERVICE_UNAVAILABLE: "The server cannot serve; the body says why."},
    ),
    Route(
        "GET",
        "/v1/status/https-ca",
        operator.get_https_ca,
        answer=CAList,
        parameters=(Parameter("nonce", "Random text that the signatures cover."),),
        protected=True,
    ),
    _report(
        "/v1/operator/checks",
        get_checks,
        Checks,
        Parameter("try", "First makes trial signatures, and fetches key sets.", Switch),
        Parameter("details", "Adds the checks that have passed, and facts about the cluster.", Switch),
    ),
    _report("/v1/operator/raft/configuration", operator.get_raft_configuration, RaftConfiguration, *FRESHNESS),
    replace(
        _action("/v1/operator/raft/peer", operator.add_peer, cluster.AddPeer, PeerAdded, *_PEER),
        other_statuses={HTTPStatus.ACCEPTED: "The server is not listed yet; repeat the request."},
    ),
    replace(_action("/v1/operator/raft/peer", operator.remove_peer, cluster.RemovePeer, None, *_PEER), method="DELETE"),
    *(
        Route(
            method,
            "/v1/operator/raft/transfer-leader",
            operator.transfer_leader,
            needs(cluster.TransferLeadership),
            answer=Success,
            parameters=(Parameter("id", "Name of the new leader; by default the most up-to-date server."),),
            protected=True,
        )
        for method in ("PUT", "POST")
    ),
    _report("/v1/operator/upgrade", upgrade.get_upgrade, upgrade.UpgradeStatus, *FRESHNESS),
    _action("/v1/operator/upgrade/finish", upgrade.finish_upgrade, cluster.FinishUpgrade, upgrade.UpgradeStatus),
    Route("GET", "/v1/operator/edits", edits.get_edits, MANAGEMENT, answer=edits.LatestEdits, parameters=FRESHNESS),
    _report("/v1/operator/keyring", operator.get_keyring, Keyring, *FRESHNESS),
    _report(
        "/v1/operator/audit",
        operator.get_audit,
        AuditEntries,
        Parameter("limit", "Maximum of entries: 20 by default.", Count),
    ),
    Route(
        "GET",
        "/v1/operator/autopilot/health",
        operator.get_autopilot_health,
        OPERATOR_READ,
        answer=Health,
        parameters=FRESHNESS,
        other_statuses={HTTPStatus.TOO_MANY_REQUESTS: "A server is unhealthy; the body says which."},
    ),
    _report("/v1/operator/autopilot/configuration", operator.get_autopilot_configuration, Autopilot),
    Route(
        "GET",
        "/v1/snapshot",
        snapshot.get_snapshot,
        MANAGEMENT,
        media_answer=snapshot.SNAPSHOT_TYPE,
        parameters=FRESHNESS,
        protected=True,
    ),
    Route(
        "PUT",
        "/v1/snapshot",
        snapshot.put_snapshot,
        needs(cluster.CommitRestore),
        parameters=(
            Parameter("report", "Answers with the effects, as /v1/snapshot/plan does.", Present),
            Parameter(consent.UNCHECKED, "Lets the backup bring ML-DSA back without a trial.", Switch),
        ),
        media_takes="application/octet-stream",
        body_max=ARCHIVE_MAX,
        protected=True,
        admission=snapshot.admit_snapshot,
    ),
    Route(
        "PUT",
        "/v1/snapshot/plan",
        snapshot.plan_snapshot,
        needs(cluster.CommitRestore),
        answer=snapshot.RestoreReport,
        media_takes="application/octet-stream",
        body_max=ARCHIVE_MAX,
        protected=True,
        admission=snapshot.admit_snapshot,
    ),
    Route(
        "GET",
        "/.well-known/spiffe-bundle",
        spiffe_bundle.get_bundle,
        answer=spiffe_bundle.SpiffeBundle,
        ready=spiffe_bundle.ready_bundle,
    ),
    Route("GET", "/ui/", ui.get_file, media_answer=ui.HTML_TYPE, variable="file", aliases=("HEAD",)),
    Route("GET", "/openapi.json", openapi.serving(lambda: ROUTES), answer=dict[str, Any]),
    *FEDERATION_ROUTES,
    *JWT_ROUTES,
    *ACL_ROUTES,
)
