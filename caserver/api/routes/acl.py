"""The part of the table of routes that is about access control."""

from __future__ import annotations

from msgspec.structs import replace

from caserver.acl.permissions import ACL_READ, MANAGEMENT
from caserver.api.documents.acl import Mode, ModeChange, PolicyAnswer, PolicyChange, TokenAnswer, TokenChange
from caserver.api.documents.login import (
    AuthMethodAnswer,
    AuthMethodChange,
    BindingRuleAnswer,
    BindingRuleChange,
    HostAnswer,
    JoinRequest,
    JoinTokenRequest,
    LoginRequest,
)
from caserver.api.handlers import acl, login
from caserver.api.route import FRESHNESS, KIB, LARGE_BODY_MAX, READ, Parameter, Route, needs
from caserver.operations.acl import (
    ChangeACLMode,
    CreatePolicy,
    CreateToken,
    RemovePolicy,
    RemoveToken,
    UpdatePolicy,
    UpdateToken,
)
from caserver.operations.login import (
    CreateBindingRule,
    CreateJoinToken,
    PutAuthMethod,
    RemoveAuthMethod,
    RemoveBindingRule,
    RemoveHost,
    UpdateBindingRule,
)

_ALWAYS = (
    Route("PUT", "/v1/acl/bootstrap", acl.bootstrap, answer=TokenAnswer, body_max=KIB),  # the body is ignored
    Route("PUT", "/v1/acl/mode", acl.put_mode, needs(ChangeACLMode), answer=Mode, takes=ModeChange),
)
_WHILE_ENABLED = (
    Route(
        "GET",
        "/v1/acl/tokens",
        acl.list_tokens,
        MANAGEMENT,
        answer=tuple[TokenAnswer, ...],
        parameters=(
            *READ,
            Parameter("policy", "Only tokens with this policy, by ID."),
            Parameter("role", "Of Consul; no token has a role."),
            Parameter("authmethod", "Only tokens from a login with this auth method."),
        ),
    ),
    Route("PUT", "/v1/acl/token", acl.create_token, needs(CreateToken), answer=TokenAnswer, takes=TokenChange),
    Route("GET", "/v1/acl/token/self", acl.get_own_token, answer=TokenAnswer, parameters=FRESHNESS),
    Route(
        "GET", "/v1/acl/token/", acl.get_token, MANAGEMENT, answer=TokenAnswer, variable="accessor_id", parameters=READ
    ),
    Route(
        "PUT",
        "/v1/acl/token/",
        acl.put_token,
        needs(UpdateToken),
        answer=TokenAnswer,
        takes=TokenChange,
        variable="accessor_id",
    ),
    Route("DELETE", "/v1/acl/token/", acl.delete_token, needs(RemoveToken), answer=bool, variable="accessor_id"),
    Route("GET", "/v1/acl/policies", acl.list_policies, MANAGEMENT, answer=tuple[PolicyAnswer, ...], parameters=READ),
    Route(
        "PUT",
        "/v1/acl/policy",
        acl.create_policy,
        needs(CreatePolicy),
        answer=PolicyAnswer,
        takes=PolicyChange,
        body_max=LARGE_BODY_MAX,
    ),
    Route(
        "GET",
        "/v1/acl/policy/name/",
        acl.get_policy_by_name,
        MANAGEMENT,
        answer=PolicyAnswer,
        variable="name",
        parameters=READ,
    ),
    Route("GET", "/v1/acl/policy/", acl.get_policy, MANAGEMENT, answer=PolicyAnswer, variable="id", parameters=READ),
    Route(
        "PUT",
        "/v1/acl/policy/",
        acl.put_policy,
        needs(UpdatePolicy),
        answer=PolicyAnswer,
        takes=PolicyChange,
        variable="id",
        body_max=LARGE_BODY_MAX,
    ),
    Route("DELETE", "/v1/acl/policy/", acl.delete_policy, needs(RemovePolicy), answer=bool, variable="id"),
    # Logins
    Route("POST", "/v1/acl/login", login.log_in, answer=TokenAnswer, takes=LoginRequest),
    Route("POST", "/v1/acl/logout", login.log_out, answer=bool, body_max=KIB),
    Route(
        "GET",
        "/v1/acl/auth-methods",
        login.list_auth_methods,
        ACL_READ,
        answer=tuple[AuthMethodAnswer, ...],
        parameters=READ,
    ),
    Route(
        "GET",
        "/v1/acl/auth-method/",
        login.get_auth_method,
        ACL_READ,
        answer=AuthMethodAnswer,
        variable="name",
        parameters=READ,
    ),
    *(
        Route(
            "PUT",
            path,
            login.put_auth_method,
            needs(PutAuthMethod),
            answer=AuthMethodAnswer,
            takes=AuthMethodChange,
            variable=variable,
        )
        for path, variable in (("/v1/acl/auth-method", ""), ("/v1/acl/auth-method/", "name"))
    ),
    Route(
        "DELETE",
        "/v1/acl/auth-method/",
        login.delete_auth_method,
        needs(RemoveAuthMethod),
        answer=bool,
        variable="name",
    ),
    Route(
        "GET",
        "/v1/acl/binding-rules",
        login.list_binding_rules,
        ACL_READ,
        answer=tuple[BindingRuleAnswer, ...],
        parameters=(*READ, Parameter("authmethod", "Only rules of this auth method.")),
    ),
    Route(
        "PUT",
        "/v1/acl/binding-rule",
        login.create_binding_rule,
        needs(CreateBindingRule),
        answer=BindingRuleAnswer,
        takes=BindingRuleChange,
    ),
    Route(
        "GET",
        "/v1/acl/binding-rule/",
        login.get_binding_rule,
        ACL_READ,
        answer=BindingRuleAnswer,
        variable="id",
        parameters=READ,
    ),
    Route(
        "PUT",
        "/v1/acl/binding-rule/",
        login.put_binding_rule,
        needs(UpdateBindingRule),
        answer=BindingRuleAnswer,
        takes=BindingRuleChange,
        variable="id",
    ),
    Route(
        "DELETE",
        "/v1/acl/binding-rule/",
        login.delete_binding_rule,
        needs(RemoveBindingRule),
        answer=bool,
        variable="id",
    ),
    Route("POST", "/v1/acl/join", login.join, answer=TokenAnswer, takes=JoinRequest),
    Route(
        "PUT",
        "/v1/acl/join-token",
        login.create_join_token,
        needs(CreateJoinToken),
        answer=HostAnswer,
        takes=JoinTokenRequest,
    ),
    Route("GET", "/v1/acl/hosts", login.list_hosts, ACL_READ, answer=tuple[HostAnswer, ...], parameters=READ),
    Route("DELETE", "/v1/acl/host/", login.delete_host, needs(RemoveHost), answer=bool, variable="id"),
)
ACL_ROUTES = (
    *(replace(each, protected=True) for each in _ALWAYS),
    *(replace(each, protected=True, handler=acl.while_enabled(each.handler)) for each in _WHILE_ENABLED),
)
