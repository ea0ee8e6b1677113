"""Handlers of ``/v1/acl``: tokens, policies, the ACL mode and the first management token. The leader decides every write."""

from __future__ import annotations

from collections.abc import Iterator
from functools import wraps
from itertools import islice

from msgspec import UNSET, Raw
from msgspec.json import encode
from msgspec.structs import replace

from caserver.common.text.fields import Secret
from caserver.errors import ACLDisabled, InvalidRequest
from caserver.server.acl.gate import unknown_token
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.cas import cas_of
from caserver.server.api.documents.acl import (
    HIDDEN,
    Mode,
    ModeChange,
    PolicyAnswer,
    TokenAnswer,
    decode_policy,
    decode_token,
)
from caserver.server.api.documents.ca import decode
from caserver.server.api.freshness import block, fresh_state, metadata, reached
from caserver.server.api.route import Handler
from caserver.server.operations.acl import (
    BootstrapACL,
    ChangeACLMode,
    CloneToken,
    CreatePolicy,
    CreateToken,
    PolicyWritten,
    RemovePolicy,
    RemoveToken,
    TokenWritten,
    UpdatePolicy,
    UpdateToken,
)
from caserver.server.operations.ca import Removed
from caserver.server.operations.request import Request
from caserver.server.raft.ports import Leadership
from caserver.server.state.stored.acl import ACLState, Policy, new_id
from caserver.server.state.stored.login import HOST_METHOD
from caserver.server.state.stored.model import CAState

_LISTED_AT_ONCE = 500

_CLONE = "/clone"


def acl_index(state: CAState, _leadership: Leadership) -> int:
    """Select the index of tokens and policies."""
    return state.acl.index


def while_enabled(handler: Handler) -> Handler:
    """Raise ACLDisabled while ACLs are off, and check namespace and datacenter; then call ``handler``."""

    @wraps(handler)
    async def checking(node: NodeView, call: Call) -> Reply:
        if not node.gate.mode.enabled:
            await fresh_state(node, call)  # another server may have turned ACLs on a moment ago
        if not node.gate.mode.enabled:
            raise ACLDisabled
        _check_place(node, call)
        return await handler(node, call)

    return checking


def _check_place(node: NodeView, call: Call) -> None:
    call.check_namespace()
    call.check_datacenter(node)


async def read_acls(node: NodeView, call: Call) -> ACLState:
    """Return tokens and policies, as fresh as the options ask and after the wait of a blocking query."""
    state = await fresh_state(node, call)
    if await block(node, call, acl_index):
        state = node.log.state
    return state.acl


def acl_reply(node: NodeView, call: Call, document: object, acl: ACLState) -> Reply:
    """Render a document about ``acl`` with the headers of a read."""
    return json_reply(node, call, document, metadata(node, acl.index, stale=call.options.stale))


async def list_reply(node: NodeView, call: Call, documents: Iterator[object], acl: ACLState) -> Reply:
    """As ``acl_reply``, for a list that may take seconds. Other requests and heartbeats go on meanwhile."""
    parts = []
    while some := list(islice(documents, _LISTED_AT_ONCE)):
        parts.append(Raw(encode(some)[1:-1]))
        await node.clock.sleep(0)
    return acl_reply(node, call, parts, acl)


def new_secret(node: NodeView) -> Secret:
    """Draw the secret of a new token."""
    return Secret(new_id(node.entropy.bytes(16)))


async def put_mode(node: NodeView, call: Call) -> Reply:
    """Turn ACLs on or off on all servers. The request needs its permission even while ACLs are off."""
    _check_place(node, call)
    change = decode(call.text, ModeChange, "Bad request: Mode decoding failed: ")
    request = ChangeACLMode(change.enabled, change.default_policy)
    answer = await node.leader.execute(call.writer(node, request), request)
    await reached(node, answer.index)
    return json_reply(node, call, Mode.of(answer.mode))


async def bootstrap(node: NodeView, call: Call) -> Reply:
    """Create the first management token. The request needs the bootstrap secret, and works while ACLs are off.

    Only this answer shows the secret of the token.
    """
    _check_place(node, call)
    secret = new_secret(node)
    request = BootstrapACL(accessor_id=new_id(node.entropy.bytes(16)), secret=secret)
    return await written_token(node, call, request, secret)


async def list_tokens(node: NodeView, call: Call) -> Reply:
    """List all valid tokens, without their secrets."""
    acl = await read_acls(node, call)
    flags, now = call.options.flags, node.gate.now()
    wanted = flags.get("policy", "").lower()
    method = flags.get("authmethod", "").lower()
    found = (
        TokenAnswer.of(token, acl, secret="")
        for token in map(acl.tokens.__getitem__, sorted(acl.tokens))
        if not (flags.get("role") or token.is_expired(now))  # tokens never have a role
        and (not wanted or wanted in token.policies)
        and method in {"", token.auth_method.lower()}
    )
    return await list_reply(node, call, found, acl)


async def create_token(node: NodeView, call: Call) -> Reply:
    """Create a token. The secret of the token is shown only in this answer."""
    fields = decode_token(call.text)
    secret = fields.secret or new_secret(node)
    request = CreateToken(fields.accessor_id or new_id(node.entropy.bytes(16)), secret, fields)
    return await written_token(node, call, request, secret)


async def get_own_token(node: NodeView, call: Call) -> Reply:
    """Describe the token that the request was sent with."""
    state = await fresh_state(node, call)
    token = None if call.options.token is None else node.gate.token(call.caller(node))
    if token is None:
        raise unknown_token()
    return acl_reply(node, call, TokenAnswer.of(token, state.acl), state.acl)


async def get_token(node: NodeView, call: Call) -> Reply:
    """Return one token by its accessor ID, without its secret."""
    accessor_id = id_of(call.tail, "token ID")
    acl = await read_acls(node, call)
    token = acl.tokens.get(accessor_id)
    if token is None or token.is_expired(node.gate.now()):
        raise unknown_token()
    return acl_reply(node, call, TokenAnswer.of(token, acl), acl)


async def put_token(node: NodeView, call: Call) -> Reply:
    """Change a token. With ``/clone`` at the end of the path, copy the token instead."""
    if call.tail.endswith(_CLONE):
        return await _clone_token(node, call)
    fields = decode_token(call.text)
    accessor_id = call.tail.lower()
    if fields.accessor_id not in {"", accessor_id}:
        raise InvalidRequest("Bad request: Token Accessor ID in URL and payload do not match")
    return await written_token(node, call, UpdateToken(accessor_id, fields), secret=None)


async def _clone_token(node: NodeView, call: Call) -> Reply:
    description = decode_token(call.text).description if call.body.strip() else ""  # Consul accepts an empty body
    secret = new_secret(node)
    request = CloneToken(
        source_id=call.tail.removesuffix(_CLONE).lower(),
        accessor_id=new_id(node.entropy.bytes(16)),
        secret=secret,
        description=description,
    )
    return await written_token(node, call, request, secret)


async def delete_token(node: NodeView, call: Call) -> Reply:
    """Delete a token."""
    accessor_id = id_of(call.tail, "token ID")
    return await removed(node, call, RemoveToken(accessor_id))


async def list_policies(node: NodeView, call: Call) -> Reply:
    """Return all policies without their rules."""
    acl = await read_acls(node, call)
    policies = [PolicyAnswer.from_attributes(each) for _, each in sorted(acl.policies.items())]
    return acl_reply(
        node, call, [replace(each, rules=UNSET, datacenters=each.datacenters or None) for each in policies], acl
    )


async def create_policy(node: NodeView, call: Call) -> Reply:
    """Create a policy."""
    fields = decode_policy(call.text)
    if fields.id:
        raise InvalidRequest("Bad request: Cannot specify the ID when creating a new policy")
    return await _written_policy(node, call, CreatePolicy(new_id(node.entropy.bytes(16)), fields))


async def get_policy(node: NodeView, call: Call) -> Reply:
    """Return one policy by its ID."""
    policy_id = id_of(call.tail, "policy ID")
    acl = await read_acls(node, call)
    return _policy(node, call, acl, acl.policies.get(policy_id))


async def get_policy_by_name(node: NodeView, call: Call) -> Reply:
    """Return one policy by its name."""
    name = id_of(call.tail, "policy Name", fold=False)
    acl = await read_acls(node, call)
    return _policy(node, call, acl, acl.policy_named(name))


def _policy(node: NodeView, call: Call, acl: ACLState, policy: Policy | None) -> Reply:
    if policy is None:
        raise unknown_token()  # Consul uses this text for policies, too
    return acl_reply(node, call, PolicyAnswer.from_attributes(policy), acl)


async def put_policy(node: NodeView, call: Call) -> Reply:
    """Change a policy."""
    policy_id = call.tail.lower()
    fields = decode_policy(call.text)
    if fields.id.lower() not in {"", policy_id}:
        raise InvalidRequest("Bad request: Policy ID in URL and payload do not match")
    return await _written_policy(node, call, UpdatePolicy(policy_id, fields, cas_of(node, call)))


async def delete_policy(node: NodeView, call: Call) -> Reply:
    """Delete a policy. Tokens that had the policy lose its permissions."""
    policy_id = id_of(call.tail, "policy ID")
    return await removed(node, call, RemovePolicy(policy_id, cas_of(node, call)))


def id_of(tail: str, what: str, *, fold: bool = True) -> str:
    """Return the ID at the end of a path, in lower case unless it is a name; InvalidRequest if it is missing."""
    if not tail:
        raise InvalidRequest(f"Bad request: Missing {what}")
    return tail.lower() if fold else tail


async def written_token(node: NodeView, call: Call, request: Request[TokenWritten], secret: Secret | None) -> Reply:
    """Let the leader write a token; answer once this server accepts it. The answer shows ``secret``, if there is one."""
    caller = call.writer(node, request, call.tail) if secret is None else call.caller(node)
    answer = await node.leader.execute(caller, request)
    await reached(node, answer.token.modify_index)
    shown = HIDDEN if secret is None else secret.reveal()
    document = TokenAnswer.of(
        answer.token, node.log.state.acl, secret=shown, bootstrap=isinstance(request, BootstrapACL)
    )
    is_host = answer.token.auth_method == HOST_METHOD
    return json_reply(node, call, document, _host_headers(node, answer.token.subject) if is_host else None)


def _host_headers(node: NodeView, host_id: str) -> dict[str, str]:
    """Agents of 0.2.0 accept a join only if ``X-Caserver-Host`` has the ID in their join string."""
    host = node.log.state.acl.host(host_id)
    if host is not None and host.joined_with:
        return {"X-Caserver-Host": host.joined_with, "X-Caserver-Member": host_id}
    return {"X-Caserver-Host": host_id}


async def _written_policy(node: NodeView, call: Call, request: Request[PolicyWritten]) -> Reply:
    answer = await node.leader.execute(call.writer(node, request, call.tail), request)
    await reached(node, answer.policy.modify_index)
    return json_reply(node, call, PolicyAnswer.from_attributes(answer.policy))


async def removed(node: NodeView, call: Call, request: Request[Removed]) -> Reply:
    """Let the leader remove something; answer once this server no longer accepts it."""
    answer = await node.leader.execute(call.writer(node, request, call.tail), request)
    await reached(node, answer.index)
    return json_reply(node, call, document=True)
