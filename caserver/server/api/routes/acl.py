"""The part of the table of routes that is about access control."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from caserver.server.acl.permissions import ACL_READ, MANAGEMENT, Permission
from caserver.server.api.documents.acl import Mode, ModeChange, PolicyAnswer, PolicyChange, TokenAnswer, TokenChange
from caserver.server.api.documents.hosts import (
    BarAnswer,
    BarRequest,
    HostAnswer,
    HostChange,
    HostsStatus,
    InvitationAnswer,
    InvitationRequest,
    JoinTokenRequest,
    MachineStringAnswer,
)
from caserver.server.api.documents.login import (
    AuthMethodAnswer,
    AuthMethodChange,
    BindingRuleAnswer,
    BindingRuleChange,
    JoinRequest,
    LoginRequest,
)
from caserver.server.api.handlers import acl, hosts, login, machines
from caserver.server.api.route import (
    FRESHNESS,
    KIB,
    LARGE_BODY_MAX,
    READ,
    SAME_INDEX,
    Handler,
    Parameter,
    Present,
    Route,
    needs,
)
from caserver.server.operations.acl import (
    ChangeACLMode,
    CreatePolicy,
    CreateToken,
    RemovePolicy,
    RemoveToken,
    UpdatePolicy,
    UpdateToken,
)
from caserver.server.operations.ca import Removed
from caserver.server.operations.login import (
    BeginBar,
    CreateBindingRule,
    CreateJoinToken,
    EndBar,
    EnsureInvited,
    PutAuthMethod,
    RemoveAuthMethod,
    RemoveBindingRule,
    RemoveHost,
    UpdateBindingRule,
    UpdateHost,
)
from caserver.server.operations.request import Request


def _route(method: str, template: str, handler: Handler, permission: Permission | None, answer: object) -> Route:
    """Return a route; ``template`` may end with the name of its variable in braces, as in the OpenAPI document."""
    path, _, variable = template.removesuffix("}").partition("{")
    return Route(method, path, handler, permission, answer=answer, variable=variable)


def _get(template: str, handler: Handler, permission: Permission, answer: object, *filters: Parameter) -> Route:
    """Return the route of a read, which may be a blocking query."""
    return replace(_route("GET", template, handler, permission, answer), parameters=(*READ, *filters))


def _put(template: str, handler: Handler, request: type[Request[Any]], takes: object, answer: object) -> Route:
    """Return the route that sends ``request`` to the leader, and answers with what was written."""
    return replace(_route("PUT", template, handler, needs(request), answer), takes=takes)


def _put_method(template: str) -> Route:
    check = Parameter("check", "After the write, fetches JWKSURL, and adds Warnings to the answer.", Present)
    route = _put(template, login.put_auth_method, PutAuthMethod, AuthMethodChange, AuthMethodAnswer)
    return replace(route, parameters=(check, SAME_INDEX))


def _put_rule(template: str, handler: Handler, request: type[CreateBindingRule | UpdateBindingRule]) -> Route:
    check = Parameter("check", "Adds Warnings to the answer if the rule admits strangers, or has a twin.", Present)
    return replace(_put(template, handler, request, BindingRuleChange, BindingRuleAnswer), parameters=(check,))


def _delete(template: str, handler: Handler, request: type[Request[Removed]]) -> Route:
    """Return the route that sends ``request`` to the leader, and answers true."""
    return _route("DELETE", template, handler, needs(request), bool)


def _conditional(route: Route, cas: Parameter = SAME_INDEX) -> Route:
    """Add the parameter cas."""
    return replace(route, parameters=(*route.parameters, cas))


def _with_rules(route: Route) -> Route:
    """Allow a body with the longest rules of a policy."""
    return replace(route, body_max=LARGE_BODY_MAX)


_ALWAYS = (
    Route("PUT", "/v1/acl/bootstrap", acl.bootstrap, answer=TokenAnswer, body_max=KIB),  # the body is ignored
    _put("/v1/acl/mode", acl.put_mode, ChangeACLMode, ModeChange, Mode),
)
_WHILE_ENABLED = (
    _get(
        "/v1/acl/tokens",
        acl.list_tokens,
        MANAGEMENT,
        tuple[TokenAnswer, ...],
        Parameter("policy", "Only tokens with this policy, by ID."),
        Parameter("role", "Of Consul; no token has a role."),
        Parameter("authmethod", "Only tokens from a login with this auth method."),
    ),
    _put("/v1/acl/token", acl.create_token, CreateToken, TokenChange, TokenAnswer),
    Route("GET", "/v1/acl/token/self", acl.get_own_token, answer=TokenAnswer, parameters=FRESHNESS),
    _get("/v1/acl/token/{accessor_id}", acl.get_token, MANAGEMENT, TokenAnswer),
    _put("/v1/acl/token/{accessor_id}", acl.put_token, UpdateToken, TokenChange, TokenAnswer),
    _delete("/v1/acl/token/{accessor_id}", acl.delete_token, RemoveToken),
    _get("/v1/acl/policies", acl.list_policies, MANAGEMENT, tuple[PolicyAnswer, ...]),
    _with_rules(_put("/v1/acl/policy", acl.create_policy, CreatePolicy, PolicyChange, PolicyAnswer)),
    _get("/v1/acl/policy/name/{name}", acl.get_policy_by_name, MANAGEMENT, PolicyAnswer),
    _get("/v1/acl/policy/{id}", acl.get_policy, MANAGEMENT, PolicyAnswer),
    _conditional(_with_rules(_put("/v1/acl/policy/{id}", acl.put_policy, UpdatePolicy, PolicyChange, PolicyAnswer))),
    _conditional(_delete("/v1/acl/policy/{id}", acl.delete_policy, RemovePolicy)),
    # Logins
    Route("POST", "/v1/acl/login", login.log_in, answer=TokenAnswer, takes=LoginRequest),
    Route("POST", "/v1/acl/logout", login.log_out, answer=bool, body_max=KIB),
    _get("/v1/acl/auth-methods", login.list_auth_methods, ACL_READ, tuple[AuthMethodAnswer, ...]),
    _get("/v1/acl/auth-method/{name}", login.get_auth_method, ACL_READ, AuthMethodAnswer),
    _put_method("/v1/acl/auth-method"),
    _put_method("/v1/acl/auth-method/{name}"),
    _conditional(_delete("/v1/acl/auth-method/{name}", login.delete_auth_method, RemoveAuthMethod)),
    _get(
        "/v1/acl/binding-rules",
        login.list_binding_rules,
        ACL_READ,
        tuple[BindingRuleAnswer, ...],
        Parameter("authmethod", "Only rules of this auth method."),
    ),
    _conditional(
        _put_rule("/v1/acl/binding-rule", login.create_binding_rule, CreateBindingRule),
        replace(SAME_INDEX, description="ModifyIndex that the auth method must still have."),
    ),
    _get("/v1/acl/binding-rule/{id}", login.get_binding_rule, ACL_READ, BindingRuleAnswer),
    _conditional(_put_rule("/v1/acl/binding-rule/{id}", login.put_binding_rule, UpdateBindingRule)),
    _conditional(_delete("/v1/acl/binding-rule/{id}", login.delete_binding_rule, RemoveBindingRule)),
    Route("POST", "/v1/acl/join", login.join, answer=TokenAnswer, takes=JoinRequest),
    _put("/v1/acl/join-token", hosts.create_join_token, CreateJoinToken, JoinTokenRequest, HostAnswer),
    _put("/v1/acl/invitation/{name}", hosts.put_invitation, EnsureInvited, InvitationRequest, InvitationAnswer),
    _get("/v1/acl/hosts", hosts.list_hosts, ACL_READ, tuple[HostAnswer, ...]),
    _get(
        "/v1/acl/hosts/status",
        hosts.get_hosts_status,
        ACL_READ,
        HostsStatus,
        Parameter("search", "Only hosts with this text in name, ID, description, services, address or label."),
    ),
    _put("/v1/acl/host/{id}", hosts.put_host, UpdateHost, HostChange, HostAnswer),
    replace(
        _delete("/v1/acl/host/{id}", hosts.delete_host, RemoveHost),
        parameters=(Parameter("rejoin", "Bar neither the name nor the machine of the host.", Present),),
    ),
    # Machines that join with a JWT
    _get("/v1/acl/machine-string/{name}", machines.get_machine_string, ACL_READ, MachineStringAnswer),
    Route("POST", "/v1/acl/leave", machines.leave, answer=bool, body_max=KIB),
    _get(
        "/v1/acl/bars",
        machines.list_bars,
        ACL_READ,
        tuple[BarAnswer, ...],
        Parameter("names", "Also lists the barred names of hosts.", Present),
    ),
    _put("/v1/acl/bar", machines.create_bar, BeginBar, BarRequest, bool),
    _delete("/v1/acl/bar/{id}", machines.delete_bar, EndBar),
)
ACL_ROUTES = (
    *(replace(each, protected=True) for each in _ALWAYS),
    *(replace(each, protected=True, handler=acl.while_enabled(each.handler)) for each in _WHILE_ENABLED),
)
