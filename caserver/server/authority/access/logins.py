"""Logins without a stored secret: auth methods say which JWTs count, binding rules which services they stand for.

The leader judges a JWT once, before the log entry. The entry holds the finished token. The log and the audit trail of the
server have the reason of a refusal. The caller learns it only if its JWT is valid, and the reason is a bar or its machine.
"""

from __future__ import annotations

import json
import re
from functools import partial

import structlog
from msgspec import UNSET
from msgspec.structs import replace

from caserver.common.text.fields import format_go_duration
from caserver.errors import InvalidRequest, NotFound, PermissionDenied
from caserver.pki.jws import NotVerified
from caserver.server.acl.auth_methods import (
    JWT,
    ONLY_JWT,
    check_config,
    public_part,
)
from caserver.server.acl.binding_rules import check_rule, has_ambiguous_name, tests_presence
from caserver.server.acl.gate import DENIED, Gate, TokenHasher
from caserver.server.acl.issuers.risks import open_rules
from caserver.server.acl.machines.checks import check_machine_claim, check_machine_rule
from caserver.server.acl.permissions import Caller
from caserver.server.authority.access.acl_writes import ACLWrites
from caserver.server.authority.access.jwt_check import JWTCheck
from caserver.server.authority.access.key_sets import LOGINS_LEVEL
from caserver.server.authority.access.tokens import EXPIRES_MAX, EXPIRES_MIN, check_description
from caserver.server.authority.writes import Write, WriteHandlers
from caserver.server.operations.ca import Removed
from caserver.server.operations.login import (
    AuthMethodWritten,
    CreateBindingRule,
    LogIn,
    LogOut,
    PutAuthMethod,
    RemoveAuthMethod,
    RemoveBindingRule,
    UpdateBindingRule,
)
from caserver.server.operations.request import Answer
from caserver.server.replication.levels import require_level
from caserver.server.replication.log import Log
from caserver.server.state.stored.acl import ServiceIdentity, Token
from caserver.server.state.stored.commands import (
    ACLCommand,
    DeleteAuthMethod,
    DeleteBindingRule,
    DeleteToken,
    SetAuthMethod,
    SetBindingRule,
    SetToken,
)
from caserver.server.state.stored.login import SUBJECT_CLAIM, AuthMethod, BindingRule, JWTConfig
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.versions import index_of, require_version

_GLOBAL = "global"
LOCALITIES = ("local", _GLOBAL)
_METHOD_NAME = re.compile(r"[A-Za-z0-9\-_]{1,128}")

_log = structlog.get_logger("caserver.authority.logins")


class Logins:
    """Manages auth methods and binding rules, and creates tokens at logins, on the leader."""

    def __init__(self, log: Log, *, gate: Gate, hasher: TokenHasher, writes: ACLWrites, jwts: JWTCheck) -> None:
        self._log = log
        self._gate = gate
        self._hasher = hasher
        self._writes = writes
        self._jwts = jwts
        self.write_handlers: WriteHandlers = {
            PutAuthMethod: self._write_method,
            RemoveAuthMethod: partial(writes.manage, self._remove_method),
            CreateBindingRule: partial(writes.manage, self._create_rule),
            UpdateBindingRule: partial(writes.manage, self._update_rule),
            RemoveBindingRule: partial(writes.manage, self._remove_rule),
            LogIn: self._log_in,
            LogOut: partial(writes.manage, self._log_out),
        }

    # -- auth methods

    async def _write_method(self, write: Write, request: PutAuthMethod) -> Answer:
        """The fetch follows the commit, so that a method can be changed while its issuer is down."""
        answer = await self._writes.manage(self._put_method, write, request)
        if request.fetches_keys and isinstance(answer, AuthMethodWritten):
            return replace(answer, key_fault=await self._jwts.try_keys(answer.method) or UNSET)
        return answer

    def _put_method(self, state: CAState, caller: Caller, request: PutAuthMethod) -> ACLCommand:
        method, known = request.method, state.acl.auth_method(request.method.name)
        check_method_name(method.name)
        require_version(request.cas, index_of(known), "the auth method")
        _check_type(request.kind, known)
        check_description(method.description)
        _check_token_settings(method)
        method = replace(method, config=checked_config(method.config))
        if not method.config.bound_issuer:
            require_level(state, self._log.leadership, LOGINS_LEVEL, "an auth method without BoundIssuer")
        for rule in state.acl.rules_of(method.name):
            try:
                _check_rule(rule, method)
            except InvalidRequest as exc:
                raise InvalidRequest(f"binding rule {rule.id} would not work any more; change it first: {exc}") from exc
        return SetAuthMethod(caller.request_id, self._writes.now, method, index_of(known))

    def _remove_method(self, state: CAState, caller: Caller, request: RemoveAuthMethod) -> ACLCommand | Removed:
        if (known := state.acl.auth_method(request.name)) is None:
            return Removed(state.index)
        require_version(request.cas, index_of(known), "the auth method")
        return DeleteAuthMethod(caller.request_id, self._writes.now, request.name)

    # -- binding rules

    def _create_rule(self, state: CAState, caller: Caller, request: CreateBindingRule) -> ACLCommand:
        if not request.rule.auth_method:
            raise InvalidRequest("Invalid Binding Rule: no AuthMethod is set")
        require_version(request.cas, index_of(state.acl.auth_method(request.rule.auth_method)), "the auth method")
        return self._set_rule(state, caller, request.rule, 0)

    def _update_rule(self, state: CAState, caller: Caller, request: UpdateBindingRule) -> ACLCommand:
        rule, known = request.rule, state.acl.binding_rules.get(request.rule.id)
        require_version(request.cas, index_of(known), "the binding rule")
        if known is None:
            raise NotFound(f"cannot find binding rule {rule.id}")
        if rule.auth_method.lower() not in {"", known.auth_method.lower()}:
            raise InvalidRequest("the AuthMethod field of an Binding Rule is immutable")
        return self._set_rule(state, caller, replace(rule, auth_method=known.auth_method), known.modify_index)

    def _set_rule(self, state: CAState, caller: Caller, rule: BindingRule, expect: int) -> ACLCommand:
        method = state.acl.auth_method(rule.auth_method)
        if method is None:
            raise InvalidRequest(f'cannot find auth method with name "{rule.auth_method}"')
        check_description(rule.description)
        _check_rule(rule, method)
        if tests_presence(rule):
            require_level(state, self._log.leadership, LOGINS_LEVEL, "a selector with `in value` or `in list`")
        if has_ambiguous_name(rule):
            _log.warning("JWTs with different claims can get the same service", rule=rule.id, bind_name=rule.bind_name)
        return SetBindingRule(caller.request_id, self._writes.now, rule, expect)

    def _remove_rule(self, state: CAState, caller: Caller, request: RemoveBindingRule) -> ACLCommand | Removed:
        if request.rule_id not in state.acl.binding_rules:
            return Removed(state.index)
        require_version(request.cas, index_of(state.acl.binding_rules[request.rule_id]), "the binding rule")
        return DeleteBindingRule(caller.request_id, self._writes.now, request.rule_id)

    # -- login and logout

    async def _log_in(self, write: Write, request: LogIn) -> Answer:
        await self._jwts.await_keys(request.auth_method, request.bearer)
        try:
            answer = await self._writes.manage(self._token_of_jwt, write, request)
            self._jwts.require_still_unbarred(request.bearer)  # after a refusal, nobody learns the secret of the token
        except NotVerified as exc:
            raise self._jwts.refusal(write.caller, request.auth_method, exc) from None
        return answer

    def _token_of_jwt(self, state: CAState, caller: Caller, request: LogIn) -> ACLCommand:
        now, description = self._writes.now, "token created via login"
        if request.meta:
            description += f": {json.dumps(request.meta, sort_keys=True, separators=(',', ':'), ensure_ascii=False)}"
        check_description(description)
        bearer = self._jwts.bearer(state.acl, request.auth_method, request.bearer, now)
        method, principal, services = bearer.method, bearer.principal, bearer.services(state)
        token = Token(
            accessor_id=request.accessor_id,
            secret_hash=self._hasher.hash(state, request.secret),
            description=description,
            policies=(),
            service_identities=tuple(map(ServiceIdentity, services)),
            local=method.locality != _GLOBAL,
            created_at=now,
            expires_at=now + method.token_lifetime,
            auth_method=method.name,
            subject=principal.value,
            subject_claim=UNSET if principal.claim == SUBJECT_CLAIM else principal.claim,
        )
        return SetToken(caller.request_id, now, token, 0)

    def _log_out(self, _state: CAState, caller: Caller, _request: LogOut) -> ACLCommand:
        token = self._gate.own_token(caller)
        if not token.auth_method:
            raise PermissionDenied(DENIED)
        return DeleteToken(caller.request_id, self._writes.now, token.accessor_id)


def check_method_name(name: str) -> None:
    """Raise InvalidRequest unless an auth method may have this name."""
    if not name:
        raise InvalidRequest("Invalid Auth Method: no Name is set")
    if not _METHOD_NAME.fullmatch(name):
        raise InvalidRequest("Invalid Auth Method: invalid Name. Only alphanumeric characters, '-' and '_' are allowed")


def checked_config(config: JWTConfig) -> JWTConfig:
    """Return the configuration of an auth method as it is stored; InvalidRequest."""
    public = public_part(config)
    check_config(replace(public, jwks=config.jwks))  # a set with a whole private key is the wrong file
    check_machine_claim(public)
    return public


def _check_rule(rule: BindingRule, method: AuthMethod) -> None:
    check_rule(rule, method.config)
    check_machine_rule(rule, method)
    for risk in open_rules(method, [rule]):
        _log.warning("a binding rule admits strangers", rule=rule.id, problem=risk.problem)


def _check_type(given: str, known: AuthMethod | None) -> None:
    if given == JWT or (not given and known is not None):
        return
    if known is not None:
        raise InvalidRequest("the Type field of an Auth Method is immutable")
    raise InvalidRequest(ONLY_JWT)


def _check_token_settings(method: AuthMethod) -> None:
    if method.locality not in {"", *LOCALITIES}:
        raise InvalidRequest("Invalid Auth Method: TokenLocality should be one of 'local' or 'global'")
    given, least, most = (format_go_duration(float(each)) for each in (method.token_lifetime, EXPIRES_MIN, EXPIRES_MAX))
    if method.token_lifetime < EXPIRES_MIN:
        raise InvalidRequest(f"MaxTokenTTL {given} cannot be less than {least}")
    if method.token_lifetime > EXPIRES_MAX:
        raise InvalidRequest(f"MaxTokenTTL {given} cannot be more than {most}")
