"""Handlers of logins: auth methods and binding rules, and the tokens that they give. The leader decides all of it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from http import HTTPStatus

from msgspec.structs import replace

from caserver.common.net import error_headers
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import Secret
from caserver.common.text.quoting import first_few
from caserver.errors import ErrorCode, InvalidRequest, PermissionDenied
from caserver.health.facts import LoginRisk
from caserver.pki.leaf_proof import LEAVES, SHOW
from caserver.remedies import run
from caserver.server.acl.binding_rules import twins_of
from caserver.server.acl.gate import DENIED
from caserver.server.acl.issuers.risks import open_rules, risks_of
from caserver.server.acl.machines.checks import shared_jwts
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.cas import cas_of
from caserver.server.api.documents.ca import codes_of, decode
from caserver.server.api.documents.login import (
    AuthMethodAnswer,
    BindingRuleAnswer,
    JoinRequest,
    LoginRequest,
    decode_auth_method,
    decode_binding_rule,
)
from caserver.server.api.freshness import reached
from caserver.server.api.handlers.acl import acl_reply, id_of, new_secret, read_acls, removed, written_token
from caserver.server.operations.login import (
    KEY_CHECK_LEVEL,
    AuthMethodWritten,
    CreateBindingRule,
    Join,
    LogIn,
    LogOut,
    PutAuthMethod,
    RemoveAuthMethod,
    RemoveBindingRule,
    UpdateBindingRule,
)
from caserver.server.replication.levels import require_level
from caserver.server.state.stored.acl import new_id
from caserver.server.state.stored.level_numbers import MACHINES_LEVEL

_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_DECODING = "Bad request: Failed to decode request body: "


async def log_in(node: NodeView, call: Call) -> Reply:
    """Exchange a JWT, such as the token of a Kubernetes service account, for an ACL token.

    Only this answer shows the secret of the token.
    """
    given = decode(call.text, LoginRequest, _DECODING)
    accessor_id, secret = new_id(node.entropy.bytes(16)), new_secret(node)
    request = LogIn(given.auth_method, Secret(given.bearer_token), dict(given.meta), accessor_id, secret)
    return await written_token(node, call, request, secret)


async def log_out(node: NodeView, call: Call) -> Reply:
    """Delete the token that the request was sent with. The token must come from a login."""
    return await removed(node, call, LogOut())


async def join(node: NodeView, call: Call) -> Reply:
    """Return a token to a host that proves that it has its host key. Workload agents call this endpoint.

    Only this answer shows the secret of the token. ``X-Caserver-Host`` has the ID of the host. If the join token was
    for several hosts, that header has the ID of the join token, and ``X-Caserver-Member`` has the ID of the host. If a
    proof is refused for its time, the text ends with ``next proof: iat=SECONDS``.

    After a restore, a refusal may have the value ``show=leaves``. The agent then repeats its proof with ``Leaves``, so that
    health and revocations can name a host that the backup lacks. A request with ``Leaves`` is always refused.
    """
    given = decode(call.text, JoinRequest, _DECODING)
    if given.leaves:
        signed = [(leaf.certificate, leaf.signature) for leaf in given.leaves]
        node.receipts.lost_calls.note_leaves(given.proof, signed, given.chain, call.address)
        raise PermissionDenied(f"{DENIED}: leaves do not log a host in").with_code(ErrorCode.LOGIN_REFUSED)
    accessor_id, secret = new_id(node.entropy.bytes(16)), new_secret(node)
    join_token = Secret(given.join_token) if given.join_token else None
    request = Join(Secret(given.proof), join_token, accessor_id, secret)
    if given.bearer_token and node.log.state.level >= MACHINES_LEVEL:  # below it, no auth method lets machines join
        request = replace(request, auth_method=given.auth_method, bearer=Secret(given.bearer_token))
    try:
        reply = await written_token(node, call, request, secret)
    except PermissionDenied as exc:
        if exc.code is ErrorCode.LOGIN_REFUSED and node.receipts.lost_calls.note_refusal(given.proof, call.address):
            refusal = PermissionDenied(f"{exc.detail}; after a restore, an agent may show its {LEAVES}")
            raise refusal.with_code(exc.code, **{SHOW: LEAVES}) from None
        raise
    if given.join_token or given.bearer_token:
        node.receipts.lost_calls.note_joins()
    return reply


# Auth methods ---------------------------------------------------------------------------------------------------------


async def list_auth_methods(node: NodeView, call: Call) -> Reply:
    """Return all auth methods without their configuration."""
    acl = await read_acls(node, call)
    methods = [AuthMethodAnswer.of(each, listed=True) for _, each in sorted(acl.auth_methods.items())]
    return acl_reply(node, call, methods, acl)


async def get_auth_method(node: NodeView, call: Call) -> Reply:
    """Return one auth method by its name."""
    name = id_of(call.tail, "auth method name", fold=False)
    acl = await read_acls(node, call)
    method = acl.auth_method(name)
    if method is None:
        return Reply(headers=error_headers.encode(ErrorCode.NOT_FOUND), status=HTTPStatus.NOT_FOUND)
    return acl_reply(node, call, AuthMethodAnswer.of(method), acl)


async def put_auth_method(node: NodeView, call: Call) -> Reply:
    """Create or replace an auth method."""
    method, kind = decode_auth_method(call.text)
    if call.tail and method.name not in {"", call.tail}:
        raise InvalidRequest("Bad request: AuthMethod Name in URL and payload do not match")
    if method.config.machine_claim:
        require_level(node.log.state, node.log.leadership, MACHINES_LEVEL, "MachineClaim")
    request = PutAuthMethod(replace(method, name=method.name or call.tail), kind, cas=cas_of(node, call))
    is_checked = call.options.flag("check")
    if is_checked and node.log.state.level >= KEY_CHECK_LEVEL:
        request = replace(request, fetches_keys=True)
    answer = await node.leader.execute(call.writer(node, request, call.tail), request)
    await reached(node, answer.method.modify_index)
    warnings = tuple(_warnings(node, request, answer)) if is_checked else ()
    return json_reply(
        node, call, replace(AuthMethodAnswer.of(answer.method), warnings=warnings, warning_codes=codes_of(warnings))
    )


def _risk_warning(risk: LoginRisk) -> Note:
    return Note(NoteCode.LOGIN_RISK, risk.text, finding=risk.code, subject=risk.subject)


def _warnings(node: NodeView, request: PutAuthMethod, answer: AuthMethodWritten) -> Iterator[Note]:
    if fault := answer.key_fault:
        effect = "logins work only with earlier keys" if fault.has_keys else "every login fails"
        yield Note(
            NoteCode.JWKS_NOT_FETCHED,
            f"the leader cannot fetch the keys of JWKSURL, so {effect}: {fault.reason}",
            has_keys=fault.has_keys,
            reason=fault.reason,
        )
    elif answer.method.config.jwks_url and not request.fetches_keys:
        yield Note(
            NoteCode.JWKS_NOT_CHECKED,
            f"JWKSURL was not checked, because that needs cluster level {KEY_CHECK_LEVEL}; try a login",
            level=KEY_CHECK_LEVEL,
        )
    if overlap := shared_jwts(answer.method, node.log.state.acl.auth_methods.values()):
        yield overlap
    yield from (
        _risk_warning(risk) for risk in risks_of(answer.method, node.log.state.acl.rules_of(answer.method.name))
    )


async def delete_auth_method(node: NodeView, call: Call) -> Reply:
    """Delete an auth method, its binding rules, and all tokens from logins with this method. Hosts stay."""
    name = id_of(call.tail, "auth method name", fold=False)
    return await removed(node, call, RemoveAuthMethod(name, cas_of(node, call)))


# Binding rules --------------------------------------------------------------------------------------------------------


async def list_binding_rules(node: NodeView, call: Call) -> Reply:
    """List the binding rules, which decide what permissions a login gets."""
    acl = await read_acls(node, call)
    method = call.options.flags.get("authmethod", "")
    rules = acl.rules_of(method) if method else [each for _, each in sorted(acl.binding_rules.items())]
    return acl_reply(node, call, [BindingRuleAnswer.of(each) for each in rules], acl)


async def create_binding_rule(node: NodeView, call: Call) -> Reply:
    """Create a binding rule."""
    rule = decode_binding_rule(call.text)
    if rule.id:
        raise InvalidRequest("Bad request: BindingRule ID in URL and payload do not match")
    request = CreateBindingRule(replace(rule, id=new_id(node.entropy.bytes(16))), cas_of(node, call))
    return await _written_rule(node, call, request)


async def get_binding_rule(node: NodeView, call: Call) -> Reply:
    """Return one binding rule by its ID."""
    rule_id = _rule_id(call)
    acl = await read_acls(node, call)
    rule = acl.binding_rules.get(rule_id)
    if rule is None:
        return Reply(headers=error_headers.encode(ErrorCode.NOT_FOUND), status=HTTPStatus.NOT_FOUND)
    return acl_reply(node, call, BindingRuleAnswer.of(rule), acl)


async def put_binding_rule(node: NodeView, call: Call) -> Reply:
    """Replace a binding rule."""
    rule_id, rule = _rule_id(call), decode_binding_rule(call.text)
    if rule.id not in {"", rule_id}:
        raise InvalidRequest("Bad request: BindingRule ID in URL and payload do not match")
    return await _written_rule(node, call, UpdateBindingRule(replace(rule, id=rule_id), cas_of(node, call)))


async def delete_binding_rule(node: NodeView, call: Call) -> Reply:
    """Delete a binding rule. Tokens from earlier logins stay valid."""
    return await removed(node, call, RemoveBindingRule(_rule_id(call), cas_of(node, call)))


def _rule_id(call: Call) -> str:
    rule_id = id_of(call.tail, "binding rule ID")
    if not _UUID.fullmatch(rule_id):
        raise InvalidRequest("failed acl binding rule lookup: index error: UUID must be 36 characters")
    return rule_id


def _twin_warning(twins: list[str]) -> Note:
    return Note(
        NoteCode.BINDING_RULE_HAS_TWIN,
        f"the auth method already has a rule with this service and selector: {first_few(twins)}. If you later tighten or "
        f"delete only one of them, the other stays in force",
        twins=twins,
    ).with_remedy(run("binding-rules delete", twins[0], to="remove that rule"))


async def _written_rule(node: NodeView, call: Call, request: CreateBindingRule | UpdateBindingRule) -> Reply:
    is_checked = call.options.flag("check")
    answer = await node.leader.execute(call.writer(node, request, call.tail), request)
    await reached(node, answer.rule.modify_index)
    method = node.log.state.acl.auth_method(answer.rule.auth_method)
    is_new = isinstance(request, CreateBindingRule)
    risks = open_rules(method, [answer.rule], are_new=is_new) if is_checked and method else ()
    warnings = tuple(_risk_warning(risk) for risk in risks)
    if is_checked and (twins := twins_of(answer.rule, node.log.state.acl.rules_of(answer.rule.auth_method))):
        warnings += (_twin_warning(twins),)
    return json_reply(
        node, call, replace(BindingRuleAnswer.of(answer.rule), warnings=warnings, warning_codes=codes_of(warnings))
    )
