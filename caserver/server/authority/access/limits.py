"""Limits that keep the state small enough for a restore, which accepts 256 MiB. The ledger needs the rest.

Only the leader checks them, before the log entry. So a state above a limit still opens, and deletions still work.
"""

from __future__ import annotations

from msgspec.json import encode
from msgspec.structs import replace

from caserver.errors import Conflict, InvalidRequest, RateLimited
from caserver.health.faults import Fault
from caserver.server.state.machine.removals import BARS_MAX, barred_in, bars_of
from caserver.server.state.stored.acl import TOKENS_RESERVED, ACLState, Token, host_token_size, stored_size
from caserver.server.state.stored.commands import (
    ACLCommand,
    SetAuthMethod,
    SetBindingRule,
    SetHost,
    SetPolicy,
    SetToken,
)
from caserver.server.state.stored.login import HOST_METHOD, Host
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.value import Value

SIZE_MAX = 128 << 20  # bytes of hosts and tokens, as ``Lookup.size`` counts them
SIZE_NEAR = SIZE_MAX * 4 // 5  # from here on, health warns and hosts keep only their reserved tokens
RENEWALS_MAX = 160 << 20  # for the login of a subject that has a token already
RULES_MAX = 16 << 20  # bytes of policies, auth methods and binding rules
TOKEN_MAX = 64 << 10  # bytes of one token; a line of a snapshot has 1,000 of them
HOST_TOKENS_MAX = 60
SERVICES_MAX = 100  # of one host
SUBJECT_TOKENS_MAX, SUBJECT_SIZE_MAX = 2000, 8 << 20  # of one subject of an auth method; replicas may share it


def admitted(acl: ACLState, command: ACLCommand, pending: int) -> int:
    """Return the bytes that a command adds; Conflict or RateLimited beyond a limit. ``pending`` bytes are not applied yet."""
    match command:
        case SetHost(host=host, token=token) if token is None or acl.host(host.id) is None:
            return _within(acl, _with_reserved(host) - _with_reserved(acl.host(host.id)), pending)
        case SetHost(token=Token() as token):  # never refused: see ``surplus``
            return stored_size(token)
        case SetToken(token=token):
            return _token(acl, token, pending)
        case SetPolicy(policy=policy):
            return _rule(acl, _growth(policy, acl.policies.get(policy.id)), pending)
        case SetAuthMethod(method=method):
            return _rule(acl, _growth(method, acl.auth_method(method.name)), pending)
        case SetBindingRule(rule=rule):
            return _rule(acl, _growth(rule, acl.binding_rules.get(rule.id)), pending)
    return 0


def surplus(acl: ACLState, host_id: str) -> Token | None:
    """Return the oldest token of a host that has too many. To refuse its proof instead would stop its services."""
    tokens = acl.tokens_in(acl.group(HOST_METHOD, host_id))
    most = HOST_TOKENS_MAX if acl.lookup.size < SIZE_NEAR else TOKENS_RESERVED
    return min(tokens, key=lambda each: each.create_index) if len(tokens) > most else None


def require_room_for_bar(state: CAState, remedy: str) -> None:
    """Raise Conflict if no further bar fits. A revocation does not ask, because it must always work."""
    if len(barred_in(bars_of(state))) >= BARS_MAX:
        raise Conflict(f"{BARS_MAX} machines and subjects are barred, which is the limit; {remedy}")


def size_faults(acl: ACLState) -> list[Fault]:
    """Return a fault if hosts and tokens are near their limit."""
    return [Fault("TokensNearLimit", _usage(acl))] if acl.lookup.size >= SIZE_NEAR else []


def _with_reserved(host: Host | None) -> int:
    return 0 if host is None else stored_size(host) + TOKENS_RESERVED * host_token_size(host)


def _usage(acl: ACLState) -> str:
    return f"{len(acl.hosts)} hosts and {len(acl.tokens)} tokens take {acl.lookup.size >> 20} of {SIZE_MAX >> 20} MiB"


def _growth(new: Value, known: Value | None) -> int:
    indexes = {"create_index": 0, "modify_index": 0}  # ``apply`` sets them
    return stored_size(replace(new, **indexes)) - (0 if known is None else stored_size(replace(known, **indexes)))


def _within(acl: ACLState, added: int, pending: int, most: int = SIZE_MAX) -> int:
    if added > 0 and acl.lookup.size + pending + added > most:
        raise Conflict(f"the cluster is full: {_usage(acl)}; delete unused hosts and tokens")
    return max(0, added)


def _token(acl: ACLState, token: Token, pending: int) -> int:
    size, added = stored_size(token), _growth(token, acl.tokens.get(token.accessor_id))
    if added > 0 and size > TOKEN_MAX:
        raise InvalidRequest(
            f"the token has {size} bytes, the limit is {TOKEN_MAX}; give it fewer services and policies"
        )
    held = 0 if token.accessor_id in acl.tokens else len(acl.group(token.auth_method, token.subject))
    if held and held >= min(SUBJECT_TOKENS_MAX, SUBJECT_SIZE_MAX // size):
        raise RateLimited(f"{token.subject} has {held} valid tokens; use them until they expire", 60.0)
    return _within(acl, added, pending, RENEWALS_MAX if held else SIZE_MAX)


def _rule(acl: ACLState, added: int, pending: int) -> int:
    stored = (*acl.policies.values(), *acl.auth_methods.values(), *acl.binding_rules.values())
    if added > 0 and len(encode(stored)) + pending + added > RULES_MAX:
        raise Conflict(
            f"policies, auth methods and binding rules would exceed {RULES_MAX >> 20} MiB; delete unused ones"
        )
    return max(0, added)
