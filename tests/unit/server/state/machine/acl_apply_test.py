"""Commands on tokens and policies: effects and refusals."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import decode_state, encode_state
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.acl import ANONYMOUS_ID, MANAGEMENT_ID, ACLMode, Grant, Token
from caserver.server.state.stored.commands import (
    ACLBootstrap,
    ACLCommand,
    ACLInitialize,
    DeleteAuthMethod,
    DeleteBindingRule,
    DeleteHost,
    DeletePolicy,
    DeleteToken,
    ExpireLeaves,
    RaiseLevel,
    SetACLMode,
    SetAuthMethod,
    SetBindingRule,
    SetHost,
    SetPolicy,
    SetToken,
)
from caserver.server.state.stored.login import HOST_METHOD
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Applied, Reason, Refused
from caserver.server.state.views.lifecycle import EXPIRED_KEPT, Expire, due
from tests.testkit.builders.acl_states import (
    INITIALIZE,
    MANAGEMENT,
    NOW,
    auth_method,
    binding_rule,
    check_derived,
    host,
    policy,
    token,
)
from tests.testkit.builders.states import applied, bootstrapped
from tests.testkit.seeds import seeded


def with_acls(*commands: ACLCommand) -> CAState:
    return applied(bootstrapped(), INITIALIZE, *commands)


def refused(state: CAState, command: ACLCommand) -> Reason:
    after, result = apply(state, command)

    assert after is state
    assert isinstance(result, Refused)
    return result.reason


def test_initialization_creates_the_anonymous_token_and_the_management_policy():
    acl = with_acls().acl

    assert set(acl.tokens) == {ANONYMOUS_ID}
    assert set(acl.policies) == {MANAGEMENT_ID}
    assert acl.bootstrap_index == 0
    assert acl.index == acl.tokens[ANONYMOUS_ID].create_index == acl.policies[MANAGEMENT_ID].create_index > 0


def test_initialization_is_refused_before_the_bootstrap():
    assert refused(CAState(), INITIALIZE) is Reason.NOT_INITIALIZED


def test_initializing_again_changes_nothing():
    assert refused(with_acls(), INITIALIZE) is Reason.DUPLICATE_REQUEST


def test_the_initial_management_token_is_created_once_and_counts_as_the_bootstrap():
    initial = token("a1", policies=(MANAGEMENT_ID,))
    state = applied(bootstrapped(), ACLInitialize(NOW, None, MANAGEMENT, initial))

    assert state.acl.bootstrap_index == state.index
    again = replace(initial, accessor_id="a2")
    assert refused(state, ACLInitialize(NOW, None, MANAGEMENT, again)) is Reason.DUPLICATE_REQUEST
    another = ACLInitialize(NOW, None, MANAGEMENT, token("a3", policies=(MANAGEMENT_ID,)))
    after = applied(state, another)
    assert after.acl.bootstrap_index == state.acl.bootstrap_index
    assert set(after.acl.tokens) == {ANONYMOUS_ID, "a1", "a3"}


def test_a_later_version_updates_the_grants_of_the_builtin_policy():
    wider = replace(MANAGEMENT, grants=(*MANAGEMENT.grants, Grant("new", "write")))
    renamed = replace(MANAGEMENT, name="root", modify_index=1)
    state = with_acls()
    state = applied(state, SetPolicy("r1", NOW, renamed, state.acl.policies[MANAGEMENT_ID].modify_index))

    found = applied(state, ACLInitialize(NOW, None, wider, None)).acl.policies[MANAGEMENT_ID]

    assert (found.name, found.grants) == ("root", wider.grants)


def test_a_second_bootstrap_needs_the_index_of_the_last_one():
    first = ACLBootstrap("r1", NOW, token("a1", policies=(MANAGEMENT_ID,)), 0)
    state = with_acls(first)
    at = state.acl.bootstrap_index

    assert at == state.index
    second = ACLBootstrap("r2", NOW, token("a2", policies=(MANAGEMENT_ID,)), 0)
    assert refused(state, second) is Reason.STALE_INDEX
    assert refused(state, replace(second, reset_index=at + 1)) is Reason.STALE_INDEX
    after = applied(state, replace(second, reset_index=at))
    assert after.acl.bootstrap_index == after.index
    assert set(after.acl.tokens) == {ANONYMOUS_ID, "a1", "a2"}


def test_the_first_mode_comes_from_a_file_and_later_ones_from_a_command():
    strict, open_ = ACLMode(enabled=True, default_allow=False), ACLMode(enabled=False, default_allow=True)
    state = applied(bootstrapped(), ACLInitialize(NOW, strict, MANAGEMENT, None))

    assert state.acl.mode == strict
    assert refused(state, ACLInitialize(NOW, open_, MANAGEMENT, None)) is Reason.DUPLICATE_REQUEST
    after = applied(state, SetACLMode("r1", NOW, open_))
    assert (after.acl.mode, after.acl.index) == (open_, after.index)
    assert after.acl.tokens == state.acl.tokens
    assert decode_state(b"".join(encode_state(after))) == after
    assert refused(CAState(), SetACLMode("r1", NOW, strict)) is Reason.NOT_INITIALIZED


def test_a_token_is_found_by_its_secret_hash_until_it_is_deleted():
    state = with_acls(SetToken("r1", NOW, token("a1", secret_hash=b"h"), 0))

    found = state.acl.token_of(b"h")
    assert found is not None
    assert (found.accessor_id, found.create_index) == ("a1", state.index)
    assert applied(state, DeleteToken("r2", NOW, "a1")).acl.token_of(b"h") is None


def test_permissions_of_a_token_can_change_but_not_its_identity():
    state = with_acls(SetPolicy("r1", NOW, policy("p1"), 0), SetToken("r2", NOW, token("a1"), 0))
    known = state.acl.tokens["a1"]

    changed = replace(known, description="new", policies=("p1",))
    after = applied(state, SetToken("r3", NOW, changed, known.modify_index)).acl.tokens["a1"]
    assert (after.description, after.policies, after.create_index) == ("new", ("p1",), known.create_index)
    for other in (
        replace(known, secret_hash=b"other"),
        replace(known, expires_at=NOW + 1),
        replace(known, created_at=NOW - 1),
        replace(known, local=True),
    ):
        assert refused(state, SetToken("r4", NOW, other, known.modify_index)) is Reason.INVALID


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (SetToken("", NOW, token("a9"), 0), Reason.INVALID),
        (SetToken("r1", NOW, token("a9"), 0), Reason.DUPLICATE_REQUEST),
        (SetToken("r9", NOW, token("a1"), 0), Reason.STALE_INDEX),
        (SetToken("r9", NOW, token("a9"), 5), Reason.STALE_INDEX),
        (SetToken("r9", NOW, token("a9", secret_hash=b"hash of a1"), 0), Reason.STALE_INDEX),
        (SetToken("r9", NOW, token("a9", secret_hash=b""), 0), Reason.INVALID),
        (SetToken("r9", NOW, token("a9", policies=("p9",)), 0), Reason.NO_SUCH_POLICY),
        (DeleteToken("r9", NOW, "a9"), Reason.NO_SUCH_TOKEN),
        (DeleteToken("r9", NOW, ANONYMOUS_ID), Reason.NO_SUCH_TOKEN),
        (SetPolicy("r9", NOW, policy("p1"), 0), Reason.STALE_INDEX),
        (SetPolicy("r9", NOW, policy("p9", name="name of p1"), 0), Reason.STALE_INDEX),
        (SetPolicy("r9", NOW, replace(policy("p9"), name=""), 0), Reason.INVALID),
        (DeletePolicy("r9", NOW, "p9"), Reason.NO_SUCH_POLICY),
        (DeletePolicy("r9", NOW, MANAGEMENT_ID), Reason.NO_SUCH_POLICY),
    ],
)
def test_invalid_commands_are_refused(command: ACLCommand, reason: Reason):
    state = with_acls(SetToken("r1", NOW, token("a1"), 0), SetPolicy("r2", NOW, policy("p1"), 0))

    assert refused(state, command) is reason


def test_the_rules_of_the_builtin_policy_cannot_change():
    state = with_acls()
    weaker = replace(MANAGEMENT, grants=())

    assert refused(state, SetPolicy("r1", NOW, weaker, state.index)) is Reason.INVALID


def test_a_deleted_policy_is_unlinked_from_every_token():
    state = with_acls(
        SetPolicy("r1", NOW, policy("p1"), 0),
        SetPolicy("r2", NOW, policy("p2"), 0),
        SetToken("r3", NOW, token("a1", policies=("p1", "p2")), 0),
        SetToken("r4", NOW, token("a2", policies=("p2",)), 0),
    )

    after = applied(state, DeletePolicy("r5", NOW, "p1")).acl

    assert after.tokens["a1"].policies == ("p2",)
    assert after.tokens["a1"].modify_index == after.index
    assert after.tokens["a2"] == state.acl.tokens["a2"]
    assert after.by_hash is state.acl.by_hash  # to build the indexes again takes three times as long
    check_derived(after)


def test_expired_tokens_are_removed_when_due():
    state = with_acls(
        SetToken("r1", NOW, token("a1", expires_at=NOW + 700), 0),
        SetToken("r2", NOW, token("a2", expires_at=NOW + 900), 0),
        SetToken("r3", NOW, token("a3"), 0),
    )
    state = applied(state, ExpireLeaves(NOW + 601))

    assert due(state, NOW + 699 + EXPIRED_KEPT) is None
    assert due(state, NOW + 700 + EXPIRED_KEPT) == Expire()
    after = applied(state, ExpireLeaves(NOW + 700 + EXPIRED_KEPT)).acl
    assert set(after.tokens) == {ANONYMOUS_ID, "a2", "a3"}
    assert after.next_expiry == NOW + 900
    assert after.token_of(b"hash of a1") is None


def test_many_tokens_survive_a_snapshot():
    state = with_acls(SetPolicy("p", NOW, policy("p1", grants=(Grant("service", "write", "web", prefix=True),)), 0))
    for number in range(450):
        made = token(f"t{number}", policies=("p1",), expires_at=NOW + number if number % 2 else None)
        state, result = apply(state, SetToken(f"r{number}", NOW, made, 0))
        assert isinstance(result, Applied)

    assert decode_state(b"".join(encode_state(state))) == state


def login(accessor_id: str, *, method: str = "m1", subject: str = "", expires_at: int | None = None) -> Token:
    return replace(token(accessor_id, expires_at=expires_at), auth_method=method, subject=subject)


def test_deleting_an_auth_method_deletes_its_rules_and_tokens_at_once():
    state = with_acls(
        SetAuthMethod("r1", NOW, auth_method("m1"), 0),
        SetAuthMethod("r2", NOW, auth_method("m2"), 0),
        SetBindingRule("r3", NOW, binding_rule("b1", method="M1"), 0),
        SetBindingRule("r4", NOW, binding_rule("b2", method="m2"), 0),
        SetToken("r5", NOW, login("a1"), 0),
        SetToken("r6", NOW, login("a2", method="m2", expires_at=NOW + 60), 0),
        SetToken("r7", NOW, token("a3"), 0),
    )

    after = applied(state, DeleteAuthMethod("r8", NOW, "M1")).acl

    assert (set(after.auth_methods), set(after.binding_rules)) == ({"m2"}, {"b2"})
    assert set(after.tokens) == {ANONYMOUS_ID, "a2", "a3"}
    assert after.token_of(b"hash of a1") is None
    late = SetToken("r9", NOW, login("a4"), 0)
    assert refused(applied(state, DeleteAuthMethod("r8", NOW, "m1")), late) is Reason.NO_SUCH_LOGIN


def test_an_auth_method_is_renamed_by_another_case_of_its_name():
    state = with_acls(SetAuthMethod("r1", NOW, auth_method("m1"), 0))

    after = applied(state, SetAuthMethod("r2", NOW, auth_method("M1"), state.index)).acl

    assert [each.name for each in after.auth_methods.values()] == ["M1"]
    assert after.auth_method("m1") == after.auth_method("M1")


def test_a_join_token_joins_one_host_only():
    waiting = host("h1", credential=b"join", expires_at=NOW + 60)
    state = with_acls(SetHost("r1", NOW, waiting, b"", 0))
    assert state.acl.next_expiry == NOW + 60
    expect = state.index
    first = replace(waiting, credential=b"key 1", expires_at=None, proved_at=1)
    second = replace(first, credential=b"key 2")

    after = applied(state, SetHost("r2", NOW, first, b"join", expect, login("a1", method=HOST_METHOD, subject="h1")))

    assert set(after.acl.hosts) == {b"key 1"}
    assert after.acl.next_expiry is None
    assert after.acl.hosts[b"key 1"].create_index == expect
    assert "a1" in after.acl.tokens
    assert refused(after, SetHost("r3", NOW, second, b"join", expect, login("a2"))) is Reason.STALE_INDEX
    gone = applied(after, DeleteHost("r4", NOW, "h1")).acl
    assert (set(gone.hosts), set(gone.tokens)) == (set(), {ANONYMOUS_ID})


def test_a_host_that_joins_again_loses_its_former_services():
    state = with_acls(
        SetHost("r1", NOW, host("h1", credential=b"key"), b"", 0),
        SetToken("r2", NOW, login("a1", method=HOST_METHOD, subject="h1"), 0),
        SetHost("r3", NOW, host("h2", credential=b"join", expires_at=NOW + 60), b"", 0),
    )

    after = applied(state, SetHost("r4", NOW, host("h2", credential=b"key"), b"join", state.index)).acl

    assert [each.id for each in after.hosts.values()] == ["h2"]
    assert set(after.tokens) == {ANONYMOUS_ID}


def test_an_unused_join_token_expires():
    state = with_acls(
        SetHost("r1", NOW, host("h1", expires_at=NOW + 60), b"", 0),
        SetHost("r2", NOW, host("h2", credential=b"k"), b"", 0),
    )

    assert set(applied(state, ExpireLeaves(NOW + 59)).acl.hosts) == {b"join", b"k"}
    assert set(applied(state, ExpireLeaves(NOW + 60)).acl.hosts) == {b"k"}


@pytest.mark.parametrize(
    "command",
    [
        DeleteAuthMethod("r9", NOW, "none"),
        DeleteBindingRule("r9", NOW, "none"),
        DeleteHost("r9", NOW, "none"),
        SetBindingRule("r9", NOW, binding_rule(method="none"), 0),
        SetToken("r9", NOW, login("a1", method="none"), 0),
    ],
)
def test_what_does_not_exist_cannot_be_changed(command: ACLCommand):
    assert refused(with_acls(), command) is Reason.NO_SUCH_LOGIN


@pytest.mark.slow
@pytest.mark.parametrize("level", [1, 2])
def test_the_indexes_equal_a_scan_after_any_commands_restores_and_loads(level):
    chance = random.Random(seeded(level))
    state = apply(apply(bootstrapped(), RaiseLevel(NOW, level))[0], SetAuthMethod("m", NOW, auth_method(), 0))[0]
    earlier = [state]
    for step in range(1500):
        acl, name, expiry = state.acl, f"r{step}", chance.choice([None, NOW + 1, NOW + 2, NOW + 3])
        known = chance.choice(
            [host(f"h{chance.randrange(6)}", credential=b"new"), *sorted(acl.hosts.values(), key=repr)]
        )
        changed = replace(known, credential=b"key %d" % chance.randrange(6), expires_at=expiry)
        issued = replace(
            token(name, expires_at=expiry), auth_method=chance.choice([HOST_METHOD, "M1", ""]), subject=known.id
        )
        some = acl.tokens[chance.choice(sorted(acl.tokens))] if acl.tokens else issued
        commands = [
            *[SetHost(name, NOW, changed, known.credential, known.modify_index, issued)] * 5,
            SetHost(name, NOW, changed, b"", 0),
            SetToken(name, NOW, replace(some, description=name, policies=("p1",)), some.modify_index),
            DeleteToken(name, NOW, some.accessor_id),
            DeleteHost(name, NOW, known.id),
            ExpireLeaves(NOW + chance.randrange(4)),
            chance.choice([SetPolicy(name, NOW, policy(), 0), DeletePolicy(name, NOW, "p1")]),
            chance.choice([SetAuthMethod(name, NOW, auth_method(), 0), DeleteAuthMethod(name, NOW, "m1")]),
        ]
        state = apply(state, chance.choice(commands))[0]
        if step % 25 == 0:
            earlier.append(decode_state(b"".join(encode_state(state))))
            assert earlier[-1] == state
            state = restored_state(state, chance.choice(earlier), NOW)
        check_derived(state.acl)
