"""Decisions of access control: tokens, policies, expiry; and the record of refusals."""

from __future__ import annotations

import hmac
from typing import Any, ClassVar, cast

import pytest
import structlog
from msgspec.structs import replace

from caserver.common.text.fields import Secret
from caserver.errors import PermissionDenied, Unavailable
from caserver.server.acl.gate import TokenHasher, admit
from caserver.server.acl.permissions import (
    ACL_MODE,
    MANAGEMENT,
    NODE_READ,
    OPERATOR_READ,
    SERVICE_WRITE,
    Caller,
    Permission,
)
from caserver.server.acl.policy_text import parse_rules
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.keys.bootstrap_secret import BootstrapSecret
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.token_key import TokenKey
from caserver.server.state.stored.acl import ANONYMOUS_ID, ACLMode, ServiceIdentity
from caserver.server.state.stored.commands import (
    DeleteToken,
    Reseal,
    SetACLMode,
    SetPolicy,
    SetToken,
)
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.sealed import HMAC_KEY_PURPOSE
from tests.testkit.builders.acl_states import policy, token
from tests.testkit.rigs.gate import DENY, KEYRING, NONCE, SECRET, Rig

CALLER = Caller(token=SECRET, source="n1 10.0.0.1:5")


def test_without_acls_only_the_acl_mode_is_protected() -> None:
    gate = Rig(ACLSettings()).gate

    assert gate.refusal(Caller(), MANAGEMENT) is None
    assert gate.refusal(CALLER, SERVICE_WRITE.of("web")) is None
    assert str(gate.refusal(Caller(), ACL_MODE)) == "Permission denied"
    assert str(gate.refusal(CALLER, ACL_MODE)) == "ACL not found"


def test_the_stored_mode_overrides_the_settings() -> None:
    strict, silent = Rig(DENY), Rig(ACLSettings())
    assert (
        strict.gate.refusal(Caller(), OPERATOR_READ) is None,
        silent.gate.refusal(Caller(), OPERATOR_READ) is None,
    ) == (
        False,
        True,
    )

    strict.log.commit(SetACLMode("m", strict.now, ACLMode(enabled=False, default_allow=False)))
    silent.log.commit(SetACLMode("m", silent.now, ACLMode(enabled=True, default_allow=False)))

    assert strict.gate.refusal(Caller(), OPERATOR_READ) is None
    assert silent.gate.refusal(Caller(), OPERATOR_READ) is not None
    silent.log.commit(SetACLMode("n", silent.now, ACLMode(enabled=True, default_allow=True)))
    assert silent.gate.refusal(Caller(), OPERATOR_READ) is None
    assert silent.gate.refusal(Caller(), MANAGEMENT) is not None


def test_a_refusal_names_the_missing_permission_in_consuls_words() -> None:
    rig = Rig()
    rig.give('operator = "read"')

    def refused(caller: Caller, permission: Permission) -> str:
        with pytest.raises(PermissionDenied) as caught:
            admit(rig.gate, caller, permission, operation="Test")
        return caught.value.detail

    assert refused(CALLER, SERVICE_WRITE.of("web")) == (
        "Permission denied: token with AccessorID 'a1' lacks permission 'service:write' on \"web\""
    )
    assert refused(Caller(), OPERATOR_READ) == (
        "Permission denied: anonymous token lacks permission 'operator:read'. "
        "The anonymous token is used implicitly when a request does not specify a token."
    )
    assert refused(Caller(token=Secret("other")), OPERATOR_READ) == "ACL not found"


def test_a_request_without_a_permission_needs_no_token() -> None:
    assert Rig().gate.refusal(CALLER, None) is None


def test_a_token_has_the_permissions_of_its_policies() -> None:
    rig = Rig()
    rig.give('operator = "read" service "web" { policy = "write" }')

    assert rig.gate.refusal(CALLER, OPERATOR_READ) is None
    assert rig.gate.refusal(CALLER, SERVICE_WRITE.of("web")) is None
    assert str(rig.gate.refusal(CALLER, SERVICE_WRITE.of("db"))) == "Permission denied"
    assert str(rig.gate.refusal(Caller(), OPERATOR_READ)) == "Permission denied"
    assert str(rig.gate.refusal(Caller(token=Secret("other")), OPERATOR_READ)) == "ACL not found"


def test_a_permission_for_any_service_is_enough_without_a_name() -> None:
    rig = Rig()
    rig.give('service_prefix "w" { policy = "write" }')

    assert rig.gate.refusal(CALLER, SERVICE_WRITE) is None
    assert rig.gate.refusal(Caller(), SERVICE_WRITE) is not None


def test_an_expired_or_deleted_token_is_invalid() -> None:
    rig = Rig()
    rig.give('operator = "read"', expires_at=rig.now + 60)

    assert rig.gate.refusal(CALLER, OPERATOR_READ) is None
    rig.clock.jump(60)
    assert str(rig.gate.refusal(CALLER, OPERATOR_READ)) == "ACL not found"
    assert rig.gate.accessor(CALLER) == "a1"
    assert rig.gate.token(CALLER) is None
    rig.commit(DeleteToken("", rig.now, "a1"))
    assert rig.gate.accessor(CALLER) == "unknown"


@pytest.mark.parametrize("error", [10800, -10800])
def test_a_token_expires_by_the_clock_of_the_majority(error):
    rig = Rig()
    rig.give('operator = "read"', expires_at=rig.now + 60)
    rig.log.majority_clock = rig.now - rig.clock.monotonic()
    rig.clock.set_wall(error)

    assert rig.gate.refusal(CALLER, OPERATOR_READ) is None
    rig.clock.jump(60)
    assert str(rig.gate.refusal(CALLER, OPERATOR_READ)) == "ACL not found"


def test_policies_and_identities_of_other_datacenters_grant_nothing() -> None:
    rig = Rig()
    here, there = ServiceIdentity("web", ("dc1",)), ServiceIdentity("db", ("dc2",))
    rig.commit(
        SetPolicy("", rig.now, replace(policy("p2", grants=parse_rules('operator = "read"')), datacenters=("dc2",)), 0)
    )
    made = token("a1", secret_hash=rig.hasher.hash(rig.log.state, SECRET), policies=("p2",))
    rig.commit(SetToken("", rig.now, replace(made, service_identities=(here, there)), 0))

    assert rig.gate.refusal(CALLER, OPERATOR_READ) is not None
    assert rig.gate.refusal(CALLER, SERVICE_WRITE.of("web")) is None
    assert rig.gate.refusal(CALLER, SERVICE_WRITE.of("web-sidecar-proxy")) is None
    assert rig.gate.refusal(CALLER, SERVICE_WRITE.of("db")) is not None
    assert rig.gate.refusal(CALLER, NODE_READ.of("n1")) is None


def test_resealing_the_key_keeps_the_token_hashes() -> None:
    rig = Rig()
    before = rig.hasher.hash(rig.log.state, SECRET)
    again = KEYRING.seal(b"h" * 32, purpose=HMAC_KEY_PURPOSE, nonce=b"\x01" * 12)
    rig.log.commit(Reseal(rig.now, rig.log.state.roots_index, (("hmac", again),)))

    assert rig.log.state.sealed_hmac_key == again
    assert rig.hasher.hash(rig.log.state, SECRET) == before
    assert rig.hasher.hash(rig.log.state, Secret("other")) != before
    assert SECRET.reveal().encode() not in before


def test_a_server_that_cannot_open_the_key_reports_it() -> None:
    rig = Rig(keyring=Keyring([b"?" * 32]))

    with pytest.raises(Unavailable, match="this server cannot check tokens"):
        rig.gate.refusal(CALLER, OPERATOR_READ)
    assert rig.gate.refusal(Caller(), OPERATOR_READ) is not None


def test_a_refusal_is_recorded_with_the_accessor_id_only() -> None:
    rig = Rig()
    rig.give('operator = "read"')

    with structlog.testing.capture_logs() as lines:
        with pytest.raises(PermissionDenied):
            admit(rig.gate, CALLER, SERVICE_WRITE.of("web"), operation="SignLeaves")
        with pytest.raises(PermissionDenied):
            admit(rig.gate, Caller(source="n2 x"), MANAGEMENT, operation="PUT /v1/acl/token")
        admit(rig.gate, CALLER, OPERATOR_READ, operation="ReadServers")

    assert lines == [
        {
            "event": "access denied",
            "log_level": "warning",
            "accessor": "a1",
            "source": "n1 10.0.0.1:5",
            "operation": "SignLeaves",
            "needs": "service:write on web",
            "reason": "Permission denied",
        },
        {
            "event": "access denied",
            "log_level": "warning",
            "accessor": ANONYMOUS_ID,
            "source": "n2 x",
            "operation": "PUT /v1/acl/token",
            "needs": "acl:write",
            "reason": "Permission denied",
        },
    ]


def test_a_decision_uses_one_state() -> None:
    """The state may change during the decision; neither the old nor the new one grants the permission."""
    rig = Rig()
    rig.give('service_prefix "" { policy = "read" }')
    for access, expect in (("write", 0), ("read", int(rig.log.state.index) + 1)):
        rules = f'service_prefix "" {{ policy = "{access}" }}'
        old = rig.log.state
        rig.commit(SetPolicy("", rig.now, policy("p2", rules=rules, grants=parse_rules(rules)), expect))
    held = rig.log.state.acl.tokens["a1"]
    rig.commit(SetToken("", rig.now, replace(held, policies=("p2",)), held.modify_index))

    class Moving:
        states: ClassVar = [old, rig.log.state]

        @property
        def state(self) -> CAState:
            return self.states.pop(0) if len(self.states) > 1 else self.states[0]

    rig.gate._log = cast("Any", Moving())
    assert rig.gate.refusal(CALLER, SERVICE_WRITE.of("web")) is not None


def test_only_an_existing_token_that_can_be_checked_is_valid() -> None:
    rig = Rig()
    rig.give("", expires_at=rig.now + 60)
    assert [rig.gate.is_valid(each) for each in (SECRET, None, Secret("other \udc80"))] == [True, False, False]

    rig.clock.jump(60)

    assert rig.gate.is_valid(SECRET) is False
    assert Rig(keyring=Keyring([b"x" * 32])).gate.is_valid(SECRET) is False
    assert Rig(ACLSettings()).gate.is_valid(SECRET) is None


def test_all_policies_and_identities_of_a_token_count() -> None:
    rig = Rig(ACLSettings(enabled=True, default_allow=True))
    rules = 'service "db" { policy = "deny" }'
    rig.commit(SetPolicy("", rig.now, policy("p0", grants=parse_rules('operator = "deny"')), 0))
    rig.give(rules, policies=("p0", "p1"), service_identities=(ServiceIdentity("db"), ServiceIdentity("web")))

    asked = OPERATOR_READ, SERVICE_WRITE.of("db"), SERVICE_WRITE.of("other"), SERVICE_WRITE.of("web")
    assert [rig.gate.refusal(CALLER, each) is None for each in asked] == [False, False, False, True]


def test_a_caller_without_a_token_loses_a_permission_at_once() -> None:
    rig = Rig()
    rig.give('operator = "read"')
    for policies in (("p1",), ()):
        anonymous = rig.log.state.acl.tokens[ANONYMOUS_ID]
        rig.commit(SetToken("", rig.now, replace(anonymous, policies=policies), anonymous.modify_index))

        assert (rig.gate.refusal(Caller(), OPERATOR_READ) is None) == bool(policies)


def test_hashes_follow_the_key_of_a_restored_state() -> None:
    rig = Rig()
    restored = replace(rig.log.state, sealed_hmac_key=KEYRING.seal(b"r" * 32, purpose=HMAC_KEY_PURPOSE, nonce=NONCE))

    hashes = [rig.hasher.hash(each, SECRET) for each in (rig.log.state, restored)]

    assert hashes == [hmac.digest(each * 32, SECRET.reveal().encode(), "sha256") for each in (b"h", b"r")]
    assert rig.hasher.origin(restored) == hmac.digest(b"r" * 32, b"\0origin", "sha256")[:8].hex()  # clients store it


def test_a_rule_for_one_service_lets_a_request_for_any_service_be_read() -> None:
    rig = Rig()
    rig.give('service "web" { policy = "write" }')

    assert (rig.gate.refusal(CALLER, SERVICE_WRITE), rig.gate.refusal(Caller(), SERVICE_WRITE) is None) == (None, False)


def test_there_is_no_bootstrap_secret_before_the_cluster_has_an_id() -> None:
    (derived,) = KEYRING.bootstrap_secrets("None/0")

    assert not BootstrapSecret(KEYRING).is_shown(CAState(), Secret(derived))


def test_a_remembered_token_follows_each_change_of_itself_and_of_its_policy() -> None:
    rig = Rig()
    caller = Caller(SECRET)
    web = SERVICE_WRITE.of("web")
    rig.give('service "web" { policy = "write" }')
    assert rig.gate.refusal(caller, web) is None

    given = rig.log.state.acl.policies["p1"]
    rig.commit(SetPolicy("", rig.now, replace(given, rules="", grants=()), given.modify_index))
    assert rig.gate.refusal(caller, web) is not None

    own = rig.log.state.acl.tokens["a1"]
    rig.commit(SetToken("", rig.now, replace(own, service_identities=(ServiceIdentity("web"),)), own.modify_index))
    assert rig.gate.refusal(caller, web) is None


def test_a_token_is_hashed_once_while_other_tokens_come_and_go() -> None:
    rig = Rig()
    rig.give("")
    hashed = []

    class CountingHasher(TokenHasher):
        def hash(self, state, secret):
            hashed.append(secret)
            return rig.hasher.hash(state, secret)

    gate = rig.gate_with(CountingHasher(TokenKey(KEYRING)))
    other = Secret("another secret")
    assert gate.is_valid(SECRET)

    rig.commit(SetToken("", rig.now, token("a2", secret_hash=rig.hasher.hash(rig.log.state, other)), 0))

    assert [gate.is_valid(secret) for secret in (other, SECRET, other)] == [True] * 3
    assert hashed == [SECRET, other]
