"""Tokens, policies and their commands for tests: small builders, Hypothesis strategies, invariants."""

from __future__ import annotations

from typing import Any

from hypothesis import strategies as st
from msgspec.structs import replace

from caserver.server.state.stored.acl import (
    ANONYMOUS_ID,
    MANAGEMENT_ID,
    MANAGEMENT_NAME,
    TOKENS_RESERVED,
    ACLMode,
    ACLState,
    Grant,
    Policy,
    ServiceIdentity,
    Token,
    host_token_size,
    stored_size,
)
from caserver.server.state.stored.commands import (
    ACLBootstrap,
    ACLCommand,
    ACLInitialize,
    DeleteAuthMethod,
    DeleteBindingRule,
    DeleteHost,
    DeletePolicy,
    DeleteToken,
    EnsureHost,
    SetACLMode,
    SetAuthMethod,
    SetBindingRule,
    SetHost,
    SetPolicy,
    SetToken,
)
from caserver.server.state.stored.login import HOST_METHOD, AuthMethod, BindingRule, Host, JWTConfig, Principal
from caserver.server.state.stored.machine_commands import AddBar, DismissHost, MarkDeparture, Readmit
from caserver.server.state.stored.name_bar import SetNameBar

NOW = 1_800_000_000
ACCESSORS = ("a1", "a2", "a3")
POLICIES = ("p1", "p2")


def token(
    accessor_id: str = "a1",
    *,
    secret_hash: bytes | None = None,
    policies: tuple[str, ...] = (),
    expires_at: int | None = None,
    description: str = "",
) -> Token:
    return Token(
        accessor_id=accessor_id,
        secret_hash=f"hash of {accessor_id}".encode() if secret_hash is None else secret_hash,
        description=description,
        policies=policies,
        service_identities=(),
        local=False,
        created_at=NOW,
        expires_at=expires_at,
    )


def policy(
    policy_id: str = "p1", *, name: str | None = None, rules: str = "", grants: tuple[Grant, ...] = ()
) -> Policy:
    return Policy(policy_id, name or f"name of {policy_id}", "", rules, grants, ())


def auth_method(name: str = "m1", **config: Any) -> AuthMethod:
    return AuthMethod(name, "", "", 3600, "", JWTConfig(**config))


def binding_rule(rule_id: str = "b1", *, method: str = "m1", selector: str = "", name: str = "web") -> BindingRule:
    return BindingRule(rule_id, "", method, selector, name)


def host(
    host_id: str = "h1", *, credential: bytes = b"join", expires_at: int | None = None, proved_at: int = 0
) -> Host:
    return Host(host_id, "", ("web",), credential, NOW, expires_at, proved_at)


MANAGEMENT = policy(MANAGEMENT_ID, name=MANAGEMENT_NAME, rules="all", grants=(Grant("acl", "write"),))

_request_ids = st.sampled_from(["", "r1", "r2", "r3"])
_instants = st.sampled_from([NOW, NOW + 60, NOW + 3600, NOW + 86400])
_texts = st.sampled_from(["", "x", "é"])
_hashes = st.sampled_from([b"", b"h1", b"h2", b"\xff" * 32])
_grants = st.builds(
    Grant,
    st.sampled_from(["operator", "service"]),
    st.sampled_from(["deny", "read", "write"]),
    st.sampled_from(["", "web"]),
    st.booleans(),
)
_ids = st.sampled_from([*ACCESSORS, ANONYMOUS_ID, ""])
_policy_ids = st.sampled_from([*POLICIES, MANAGEMENT_ID, ""])


def _tuples(of: st.SearchStrategy[object]) -> st.SearchStrategy[tuple[object, ...]]:
    return st.lists(of, max_size=2).map(tuple)


_methods = st.sampled_from(["m1", "M1", "m2"])
_host_ids = st.sampled_from(["", "h1", "h2"])
_expiries = st.none() | _instants
tokens = st.builds(
    Token,
    _ids,
    _hashes,
    _texts,
    _tuples(_policy_ids),
    _tuples(st.builds(ServiceIdentity, st.sampled_from(["web", "db"]), _tuples(_texts))),
    st.booleans(),
    _instants,
    _expiries,
    _methods | st.sampled_from(["", HOST_METHOD]),
    _host_ids,
)
hosts = st.builds(Host, _host_ids, _texts, _tuples(_texts), _hashes, _instants, _expiries, _instants)
policies = st.builds(
    Policy, _policy_ids, st.sampled_from(["", "n1", "n2"]), _texts, _texts, _tuples(_grants), _tuples(_texts)
)
modes = st.builds(ACLMode, st.booleans(), st.booleans())
_expected = st.integers(0, 9)
COMMANDS: tuple[st.SearchStrategy[ACLCommand], ...] = (  # one for each type
    st.builds(ACLInitialize, _instants, st.none() | modes, policies, st.one_of(st.none(), tokens)),
    st.builds(SetACLMode, _request_ids, _instants, modes),
    st.builds(ACLBootstrap, _request_ids, _instants, tokens, _expected),
    st.builds(SetToken, _request_ids, _instants, tokens, _expected),
    st.builds(DeleteToken, _request_ids, _instants, _ids),
    st.builds(SetPolicy, _request_ids, _instants, policies, _expected),
    st.builds(DeletePolicy, _request_ids, _instants, _policy_ids),
    st.builds(SetAuthMethod, _request_ids, _instants, st.builds(auth_method, _methods), _expected),
    st.builds(DeleteAuthMethod, _request_ids, _instants, _methods),
    st.builds(SetBindingRule, _request_ids, _instants, st.builds(binding_rule, method=_methods), _expected),
    st.builds(DeleteBindingRule, _request_ids, _instants, st.just("b1")),
    st.builds(SetHost, _request_ids, _instants, hosts, _hashes, _expected, st.none() | tokens),
    st.builds(EnsureHost, _request_ids, _instants, hosts, _hashes, _expected),
    st.builds(DeleteHost, _request_ids, _instants, _host_ids),
    st.builds(DismissHost, _request_ids, _instants, _host_ids),
    st.builds(MarkDeparture, _request_ids, _instants, _host_ids, _instants),
    st.builds(AddBar, _request_ids, _instants, st.builds(Principal, _texts, _texts, _host_ids.filter(bool))),
    st.builds(SetNameBar, _request_ids, _instants, _texts.filter(bool), st.booleans()),
    st.builds(Readmit, _request_ids, _instants, st.builds(Principal, _texts, _texts, _host_ids)),
)


@st.composite
def fitting(draw: st.DrawFn, acl: ACLState, at: int, request_id: str) -> ACLCommand:
    """Draw a command that ``acl`` probably accepts."""
    one = draw(st.sampled_from([*acl.tokens.values(), token("a1"), token("a2", expires_at=at + 60)]))
    named = draw(st.sampled_from([*acl.policies.values(), policy("p1"), policy("p2")]))
    mode, management = draw(modes), token(f"boot-{request_id}", policies=(MANAGEMENT_ID,))
    method = draw(st.sampled_from([*acl.auth_methods.values(), auth_method("m1")]))
    login = replace(token(f"login-{request_id}", expires_at=at + 60), auth_method=method.name)
    waiting = draw(st.sampled_from([*acl.hosts.values(), host(expires_at=at + 60)]))
    joined = replace(waiting, credential=f"key of {waiting.id}".encode(), expires_at=None, proved_at=at)
    proof = replace(token(f"host-{request_id}", expires_at=at + 60), auth_method=HOST_METHOD, subject=waiting.id)
    commands: list[ACLCommand] = [
        ACLInitialize(at, draw(st.sampled_from([None, mode])), MANAGEMENT, None),
        ACLInitialize(at, mode, MANAGEMENT, token("a3")),
        SetACLMode(request_id, at, mode),
        ACLBootstrap(request_id, at, management, acl.bootstrap_index),
        SetToken(request_id, at, one, one.modify_index),
        DeleteToken(request_id, at, one.accessor_id),
        SetPolicy(request_id, at, named, named.modify_index),
        DeletePolicy(request_id, at, named.id),
        SetAuthMethod(request_id, at, method, method.modify_index),
        SetToken(request_id, at, login, 0),
        DeleteAuthMethod(request_id, at, method.name),
        SetBindingRule(request_id, at, binding_rule(f"b-{request_id}"), 0),
        SetHost(request_id, at, waiting, b"" if not waiting.modify_index else waiting.credential, waiting.modify_index),
        SetHost(request_id, at, joined, waiting.credential, waiting.modify_index, proof),
        DeleteHost(request_id, at, waiting.id),
    ]
    return draw(st.sampled_from(commands))


def check_derived(acl):
    """Compare everything that is derived from tokens and hosts with a plain scan."""
    assert dict(acl.by_hash) == {each.secret_hash: key for key, each in acl.tokens.items() if each.secret_hash}
    subjects, expiring = {}, {}
    for key, each in (*acl.tokens.items(), *acl.hosts.items()):
        subject = (HOST_METHOD, each.id) if isinstance(each, Host) else (each.auth_method.lower(), each.subject)
        if subject[0]:
            subjects.setdefault(subject, set()).add(key)
        if (
            end := getattr(each, "kept_until", None) or getattr(each, "ephemeral_until", None) or each.expires_at
        ) is not None:
            expiring.setdefault(end, set()).add(key)
    machines = [(each.principal, {key}) for key, each in acl.hosts.items() if each.principal]
    assert sorted((name, set(group)) for name, group in acl.lookup.principals.items()) == sorted(machines)
    assert {name: set(group) for name, group in acl.lookup.subjects.items()} == subjects
    assert {at: set(group) for at, group in acl.lookup.expiring.items()} == expiring
    assert acl.next_expiry == min(expiring, default=None)
    reserved = sum(
        host_token_size(each) * max(0, 1 + TOKENS_RESERVED - len(subjects[HOST_METHOD, each.id]))
        for each in acl.hosts.values()
    )
    assert acl.lookup.size == reserved + sum(map(stored_size, (*acl.tokens.values(), *acl.hosts.values())))


def check_invariants(acl: ACLState, index: int) -> None:
    """Check the invariants of all tokens and policies."""
    assert acl.index <= index
    assert acl.bootstrap_index <= acl.index
    check_derived(acl)
    names = [each.name for each in acl.policies.values()]
    assert len(names) == len(set(names))
    hashes = [each.secret_hash for each in acl.tokens.values() if each.secret_hash]
    assert len(hashes) == len(set(hashes))
    for each in acl.tokens.values():
        assert set(each.policies) <= set(acl.policies)
        assert 0 < each.create_index <= each.modify_index <= acl.index
        assert each.secret_hash or each.accessor_id == ANONYMOUS_ID
        assert each.auth_method in {"", HOST_METHOD} or acl.auth_method(each.auth_method) is not None
    for rule in acl.binding_rules.values():
        assert acl.auth_method(rule.auth_method) is not None
    for credential, joined in acl.hosts.items():
        assert credential == joined.credential != b""
    for one in (*acl.policies.values(), *acl.auth_methods.values(), *acl.binding_rules.values(), *acl.hosts.values()):
        assert 0 < one.create_index <= one.modify_index <= acl.index


INITIALIZE = ACLInitialize(NOW, None, MANAGEMENT, None)
