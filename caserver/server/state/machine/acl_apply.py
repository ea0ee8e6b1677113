"""``apply`` for the commands on tokens and policies."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from operator import attrgetter
from typing import assert_never

from immutables import Map
from msgspec import UNSET
from msgspec.structs import replace

from caserver.server.state.machine.bars import apply_bar, is_barred, with_bar
from caserver.server.state.machine.grants_apply import refuse_taken, with_host_change
from caserver.server.state.machine.ledger import without
from caserver.server.state.machine.name_bars import apply_name_bar, refuse_name, with_lost_name
from caserver.server.state.machine.removals import (
    bar_host,
    key_conflict,
    may_create_initial,
    note_deleted_token,
    with_initial,
)
from caserver.server.state.machine.request_ids import refuse_duplicate, with_request
from caserver.server.state.stored.acl import (
    ANONYMOUS_DESCRIPTION,
    ANONYMOUS_ID,
    HOST_OPTIONS,
    MANAGEMENT_ID,
    ACLState,
    Policy,
    ServiceIdentity,
    Token,
    reindexed,
    stored_size,
    with_hosts,
    with_tokens,
)
from caserver.server.state.stored.commands import (
    ACLBootstrap,
    ACLCommand,
    ACLInitialize,
    BarCommand,
    DeleteAuthMethod,
    DeleteBindingRule,
    DeleteHost,
    DeletePolicy,
    DeleteToken,
    EnsureHost,
    LoginCommand,
    SetACLMode,
    SetAuthMethod,
    SetBindingRule,
    SetHost,
    SetPolicy,
    SetToken,
)
from caserver.server.state.stored.level_numbers import HOST_KEYS_LEVEL, REMOVALS_LEVEL
from caserver.server.state.stored.login import HOST_METHOD, AuthMethod, Bar, BindingRule, Host
from caserver.server.state.stored.machine_commands import DismissHost, MarkDeparture
from caserver.server.state.stored.model import CAState, Index, RequestRecord
from caserver.server.state.stored.name_bar import SetNameBar
from caserver.server.state.stored.results import Applied, Reason, Refused, Result

MODE_WRITTEN = "acl mode"  # result of a request that set the mode; other results are IDs, which have no space
_INDEXED = attrgetter("id", "description", "services", "expires_at", *HOST_OPTIONS)  # of a host

Step = tuple[CAState, Result]
_TokenWrite = ACLBootstrap | SetACLMode | SetToken | DeleteToken | SetPolicy | DeletePolicy
_Write = _TokenWrite | LoginCommand  # commands with a request ID
_Changed = tuple[ACLState, str]  # the next ACLs, and the ID of what changed in them


def apply_acl(state: CAState, command: ACLCommand) -> Step:
    """Return the state after ``command``, and the result."""
    if isinstance(command, ACLInitialize):
        return _initialize(state, command)
    if isinstance(command, BarCommand):
        return apply_bar(state, command)
    if isinstance(command, SetNameBar):
        return apply_name_bar(state, command)
    index = state.next_index
    changed = refuse_duplicate(state, command.request_id) or _changed(state, command, index)
    if isinstance(changed, Refused):
        return state, changed
    acl, subject = changed
    record = RequestRecord(command.at, index, subject)
    requests = with_request(state, command.request_id, record)
    state = _with_former_names(state, command)
    if isinstance(command, SetHost):
        state = with_host_change(state, state.acl.hosts.get(command.former), command.host)
    if isinstance(command, EnsureHost) and (replaced := _replaced_join_token(state.acl, command)):
        state = bar_host(state, replaced)  # no restore brings its secret back
    if (deleted := _deleted_host(state.acl, command)) is not None:
        state = bar_host(replace(with_host_change(state, deleted, None), acl=acl), deleted)
        if deleted.principal and not isinstance(command, DismissHost):
            state = with_bar(state, deleted.principal, Bar(deleted.name or "", command.at))
            acl = state.acl
    if isinstance(command, DeleteToken):
        state = note_deleted_token(state, state.acl.tokens[subject])
    return replace(state, index=index, acl=replace(acl, index=index), requests=requests), Applied(index)


def _with_former_names(state: CAState, command: _Write) -> CAState:
    """Bar the name of each host that a command deletes or renames. The bar of a deleted machine has its name already."""
    deleted = _deleted_host(state.acl, command)
    if deleted is not None and not deleted.principal:
        state = with_lost_name(state, deleted, command.at, may_return=isinstance(command, DismissHost))
    if isinstance(command, SetHost):
        former = state.acl.hosts.get(command.former)
        if former is not None and (former.name or "").lower() != (command.host.name or "").lower():
            state = with_lost_name(state, former, command.at)
    return state


def _replaced_join_token(acl: ACLState, command: EnsureHost) -> Host | None:
    former = acl.hosts.get(command.former)
    return former if former is not None and former.id != command.host.id else None


def _changed(state: CAState, command: _Write, index: Index) -> Refused | _Changed:
    if isinstance(command, EnsureHost) and (refusal := refuse_name(state, command)) is not None:
        return refusal
    if isinstance(command, SetHost) and state.level >= HOST_KEYS_LEVEL:
        refusal = (
            _refuse_key(state, command) or _refuse_login_change(state.acl, command) or _refuse_names(state, command)
        )
        if refusal is not None:
            return refusal
        acl, subject = _with_host(state.acl, command, index)
        return (acl if command.token else with_host_services(acl, [command.host], index)), subject
    if isinstance(command, LoginCommand):
        return _refuse_login_change(state.acl, command) or _with_login_change(state.acl, command, index)
    return _refuse_token_change(state, command) or _with_token_change(state.acl, command, index)


def _refuse_key(state: CAState, command: SetHost) -> Refused | None:
    """Check the key and the machine of a join again: the leader may have decided before a deletion, or before the same join."""
    host, owner = command.host, state.acl.hosts.get(command.host.credential)
    if owner is not None and owner.id == host.id:
        return None if command.former == host.credential else Refused(Reason.STALE_INDEX, "the host has joined")
    if host.principal and (is_barred(state, host.principal) or state.acl.host_of(host.principal)):
        return Refused(Reason.STALE_INDEX, "the machine is barred, or has joined")
    conflict = key_conflict(state, host.credential, host)
    return Refused(Reason.STALE_INDEX, conflict) if conflict else None


def _refuse_names(state: CAState, command: SetHost) -> Refused | None:
    host, former = command.host, state.acl.hosts.get(command.former)
    owner = former if former and isinstance(command, EnsureHost) else host  # a replaced join token is no rival
    return refuse_taken(state, host.claims, (former and former.claims) or (), owner.id) if host.claims else None


def with_host_services(acl: ACLState, hosts: Iterable[Host], index: int) -> ACLState:
    """Return ``acl`` in which the tokens of these hosts have the services of their host."""
    new, gone = [], []
    for host in hosts:
        identities = tuple(map(ServiceIdentity, host.services))
        for token in acl.tokens_in(acl.group(HOST_METHOD, host.id)):
            if token.service_identities != identities:
                new.append(replace(token, service_identities=identities, modify_index=index))
                gone.append(token)
    return with_tokens(acl, new, gone) if new else acl


def _deleted_host(acl: ACLState, command: _Write) -> Host | None:
    """Return the host that a command deletes, or replaces because its machine joins again."""
    if isinstance(command, SetHost):
        other = acl.hosts.get(command.host.credential)
        return None if other is None or other.id == command.host.id else other
    return acl.host(command.host_id) if isinstance(command, DeleteHost | DismissHost) else None


def with_only_hosts(acl: ACLState, hosts: Map[bytes, Host]) -> ACLState:
    """Return ``acl`` with other hosts, and without the tokens of hosts that are gone."""
    former, new = dict(acl.hosts.items()), []
    for key, host in hosts.items():
        if (known := former.get(key)) is host or (known and _INDEXED(known) == _INDEXED(host)):
            del former[key]
        else:
            new.append(host)
    left = reindexed(replace(acl, hosts=hosts), new, gone=list(former.values()))
    ids = {each.id for each in former.values() if left.host(each.id) is None}
    return with_tokens(left, gone=left.tokens_in([key for each in ids for key in left.group(HOST_METHOD, each)]))


def without_expired(acl: ACLState, now: int) -> ACLState:
    """Return ``acl`` without expired tokens and join tokens, and without the hosts of machines that are long gone."""
    if acl.next_expiry is None or acl.next_expiry > now:
        return acl
    return _without(acl, [key for at, group in acl.lookup.expiring.items() if at <= now for key in group])


def _initialize(state: CAState, command: ACLInitialize) -> Step:
    if state.sealed_hmac_key is None:
        return state, Refused(Reason.NOT_INITIALIZED)
    index = state.next_index
    acl = state.acl if state.acl.mode or not command.mode else replace(state.acl, mode=command.mode)
    acl = _with_management(acl, command.management, index)
    if ANONYMOUS_ID not in acl.tokens:
        acl = _with_token(acl, _anonymous(command.at), index)
    initial = command.initial
    noted = with_initial(state) if initial is None else with_initial(state, initial.secret_hash)
    if initial is not None and state.level >= REMOVALS_LEVEL and not may_create_initial(state, initial.secret_hash):
        initial = None
    if initial is not None and acl.token_of(initial.secret_hash) is None:
        refusal = _refuse_new_token(acl, initial)
        if refusal is not None:
            return state, refusal
        acl = _with_token(acl, initial, index)
        acl = replace(acl, bootstrap_index=acl.bootstrap_index or index)
    if acl is state.acl and noted is state:
        return state, Refused(Reason.DUPLICATE_REQUEST, "everything exists already")
    return replace(noted, index=index, acl=replace(acl, index=index)), Applied(index)


def _with_management(acl: ACLState, policy: Policy, index: Index) -> ACLState:
    known = acl.policies.get(MANAGEMENT_ID)
    if known is not None and (known.rules, known.grants) == (policy.rules, policy.grants):
        return acl
    if known is not None:  # the operator may change its name and description
        policy = replace(known, rules=policy.rules, grants=policy.grants)
    return _with_policy(acl, replace(policy, id=MANAGEMENT_ID), index)


def _anonymous(at: int) -> Token:
    return Token(ANONYMOUS_ID, b"", ANONYMOUS_DESCRIPTION, (), (), local=False, created_at=at, expires_at=None)


# Refusals -------------------------------------------------------------------------------------------------------------


def _refuse_token_change(state: CAState, command: _TokenWrite) -> Refused | None:
    acl = state.acl
    match command:
        case ACLBootstrap():
            if acl.bootstrap_index != command.reset_index:
                return Refused(Reason.STALE_INDEX, f"bootstrapped at {acl.bootstrap_index}")
            return _refuse_new_token(acl, command.token)
        case SetACLMode():
            return None if state.sealed_hmac_key is not None else Refused(Reason.NOT_INITIALIZED)
        case SetToken():
            return _refuse_token(acl, command)
        case DeleteToken(accessor_id=accessor_id):
            if accessor_id == ANONYMOUS_ID or accessor_id not in acl.tokens:
                return Refused(Reason.NO_SUCH_TOKEN, accessor_id)
        case SetPolicy():
            return _refuse_policy(acl, command)
        case DeletePolicy(policy_id=policy_id):
            if policy_id == MANAGEMENT_ID or policy_id not in acl.policies:
                return Refused(Reason.NO_SUCH_POLICY, policy_id)
        case _:
            assert_never(command)
    return None


def _refuse_token(acl: ACLState, command: SetToken) -> Refused | None:
    token, known = command.token, acl.tokens.get(command.token.accessor_id)
    if (0 if known is None else known.modify_index) != command.expect:
        return Refused(Reason.STALE_INDEX, f"token {token.accessor_id} changed")
    if known is None:
        return _refuse_new_token(acl, token)
    if _fixed(known) != _fixed(token):
        return Refused(Reason.INVALID, "the secret, origin, locality and expiry of a token cannot change")
    return _refuse_links(acl, token)


def _fixed(token: Token) -> tuple[object, ...]:
    """Return the members that cannot change."""
    return token.secret_hash, token.created_at, token.local, token.expires_at, token.auth_method, token.subject


def _refuse_new_token(acl: ACLState, token: Token) -> Refused | None:
    if not (token.accessor_id and token.secret_hash):
        return Refused(Reason.INVALID, "the token has no id or no secret")
    if token.accessor_id in acl.tokens or token.secret_hash in acl.by_hash:
        return Refused(Reason.STALE_INDEX, "a token with that id or secret exists")
    return _refuse_links(acl, token)


def _refuse_links(acl: ACLState, token: Token) -> Refused | None:
    missing = next((each for each in token.policies if each not in acl.policies), None)
    if missing is not None:
        return Refused(Reason.NO_SUCH_POLICY, missing)
    method = token.auth_method
    if method not in {"", HOST_METHOD} and acl.auth_method(method) is None:
        return Refused(Reason.NO_SUCH_LOGIN, method)
    return None


def _refuse_policy(acl: ACLState, command: SetPolicy) -> Refused | None:
    policy, known = command.policy, acl.policies.get(command.policy.id)
    if (0 if known is None else known.modify_index) != command.expect:
        return Refused(Reason.STALE_INDEX, f"policy {policy.id} changed")
    if not (policy.id and policy.name):
        return Refused(Reason.INVALID, "the policy has no id or no name")
    namesake = acl.policy_named(policy.name)
    if namesake is not None and namesake.id != policy.id:
        return Refused(Reason.STALE_INDEX, f"a policy with the name {policy.name} exists")
    if policy.id == MANAGEMENT_ID and (known is None or known.grants != policy.grants):
        return Refused(Reason.INVALID, "the rules of the builtin policy cannot change")
    return None


def _refuse_login_change(acl: ACLState, command: LoginCommand) -> Refused | None:
    match command:
        case SetAuthMethod(method=method, expect=expect):
            return _refuse_stale(acl.auth_method(method.name), expect)
        case SetBindingRule(rule=rule, expect=expect):
            missing = acl.auth_method(rule.auth_method) is None
            return _no_such(rule.auth_method) if missing else _refuse_stale(acl.binding_rules.get(rule.id), expect)
        case SetHost(host=host, former=former, expect=expect, token=token):
            if not (host.id and host.credential):
                return Refused(Reason.INVALID, "the host has no id or no credential")
            refusal = _refuse_stale(acl.hosts.get(former), expect)
            return refusal if refusal or token is None else _refuse_new_token(acl, token)
        case DeleteAuthMethod(name=name):
            return _no_such(name) if acl.auth_method(name) is None else None
        case DeleteBindingRule(rule_id=rule_id):
            return None if rule_id in acl.binding_rules else _no_such(rule_id)
        case DeleteHost(host_id=host_id) | DismissHost(host_id=host_id) | MarkDeparture(host_id=host_id):
            return _no_such(host_id) if acl.host(host_id) is None else None
        case _:
            assert_never(command)


def _refuse_stale(known: AuthMethod | BindingRule | Host | None, expect: int) -> Refused | None:
    index = 0 if known is None else known.modify_index
    return None if index == expect else Refused(Reason.STALE_INDEX, f"changed at {index}")


def _no_such(name: str) -> Refused:
    return Refused(Reason.NO_SUCH_LOGIN, name)


# Parts of the next state ----------------------------------------------------------------------------------------------


def _with_token_change(acl: ACLState, command: _TokenWrite, index: Index) -> _Changed:
    match command:
        case ACLBootstrap(token=token):
            return replace(_with_token(acl, token, index), bootstrap_index=index), token.accessor_id
        case SetACLMode(mode=mode):
            return replace(acl, mode=mode), MODE_WRITTEN
        case SetToken(token=token):
            return _with_token(acl, token, index), token.accessor_id
        case DeleteToken(accessor_id=accessor_id):
            return _without(acl, [accessor_id]), accessor_id
        case SetPolicy(policy=policy):
            return _with_policy(acl, policy, index), policy.id
        case DeletePolicy(policy_id=policy_id):
            return _without_policy(acl, policy_id, index), policy_id
        case _:
            assert_never(command)


def _with_login_change(acl: ACLState, command: LoginCommand, index: Index) -> _Changed:
    match command:
        case SetAuthMethod(method=method):
            key = method.name.lower()
            made = _stamped(method, acl.auth_methods.get(key), index)
            return replace(acl, auth_methods=acl.auth_methods.set(key, made)), key
        case SetBindingRule(rule=rule):
            bound = _stamped(rule, acl.binding_rules.get(rule.id), index)
            return replace(acl, binding_rules=acl.binding_rules.set(rule.id, bound)), rule.id
        case SetHost():
            return _with_host(acl, command, index)
        case DeleteAuthMethod(name=name):
            left = replace(
                acl,
                auth_methods=without(acl.auth_methods, [name.lower()]),
                binding_rules=without(acl.binding_rules, [each.id for each in acl.rules_of(name)]),
            )
            logins = [each for each in acl.tokens.values() if each.auth_method.lower() == name.lower()]
            return with_tokens(left, gone=logins), name
        case DeleteBindingRule(rule_id=rule_id):
            return replace(acl, binding_rules=without(acl.binding_rules, [rule_id])), rule_id
        case DeleteHost(host_id=host_id) | DismissHost(host_id=host_id):
            return _without(acl, acl.group(HOST_METHOD, host_id)), host_id
        case MarkDeparture():
            return _with_departure(acl, command, index), command.host_id
        case _:
            assert_never(command)


def _with_host(acl: ACLState, command: SetHost, index: Index) -> _Changed:
    host, known, token = command.host, acl.hosts.get(command.former), command.token
    other = acl.hosts.get(host.credential)
    if other is not None and other.id != host.id:  # the same key joins again
        acl = with_tokens(acl, gone=acl.tokens_in(acl.group(HOST_METHOD, other.id)))
    if known is None or known.uses is UNSET:
        new = [_stamped(host, known, index)]
    elif known.id == host.id:
        new = [_stamped(replace(host, uses=known.uses), known, index)]
    else:  # a use leaves the index of the join token as it is, so that simultaneous joins do not refuse each other
        new = [_stamped(host, None, index), *([replace(known, uses=known.uses - 1)] if known.uses > 1 else ())]
    acl = with_hosts(acl, new, [each for each in {known, other} if each is not None])
    return (acl, host.id) if token is None else (_with_token(acl, token, index), token.accessor_id)


def _with_departure(acl: ACLState, command: MarkDeparture, index: Index) -> ACLState:
    keys = acl.group(HOST_METHOD, command.host_id)
    known = acl.hosts_in(keys)
    departed = [replace(each, kept_until=command.kept_until, modify_index=index) for each in known]
    return with_hosts(with_tokens(acl, gone=acl.tokens_in(keys)), departed, known)


def _stamped[StampedT: (Token, Policy, AuthMethod, BindingRule, Host)](
    new: StampedT, known: StampedT | None, index: Index
) -> StampedT:
    """Return ``new`` with the indexes of its creation and of this change."""
    return replace(new, create_index=index if known is None else known.create_index, modify_index=index)


def _with_token(acl: ACLState, token: Token, index: Index) -> ACLState:
    known = acl.tokens.get(token.accessor_id)
    return with_tokens(acl, [_stamped(token, known, index)], [] if known is None else [known])


def _without(acl: ACLState, keys: Collection[str | bytes]) -> ACLState:
    """Return ``acl`` without the tokens and hosts that have these keys."""
    return with_hosts(with_tokens(acl, gone=acl.tokens_in(keys)), gone=acl.hosts_in(keys))


def _with_policy(acl: ACLState, policy: Policy, index: Index) -> ACLState:
    return replace(acl, policies=acl.policies.set(policy.id, _stamped(policy, acl.policies.get(policy.id), index)))


def _without_policy(acl: ACLState, policy_id: str, index: Index) -> ACLState:
    tokens, size = acl.tokens.mutate(), acl.lookup.size  # no index changes, so ``with_tokens`` would only be slower
    for token in [each for each in acl.tokens.values() if policy_id in each.policies]:
        kept = tuple(each for each in token.policies if each != policy_id)
        tokens[token.accessor_id] = unlinked = replace(token, policies=kept, modify_index=index)
        size += stored_size(unlinked) - stored_size(token)
    derived = acl.derived and replace(acl.lookup, size=size)
    return replace(acl, tokens=tokens.finish(), derived=derived, policies=without(acl.policies, [policy_id]))
