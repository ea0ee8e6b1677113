"""Token and policy requests on the leader: lost answers, retries and concurrent changes."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from msgspec import structs

from caserver.common.text.fields import Secret
from caserver.errors import (
    ACLDisabled,
    CommitFailed,
    CommitUnknown,
    Conflict,
    InvalidRequest,
    NotInitialized,
    NotLeader,
)
from caserver.server.acl.permissions import Caller
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.daemon.assembly import Server
from caserver.server.operations.acl import (
    CreatePolicy,
    CreateToken,
    PolicyFields,
    PolicyWritten,
    RemovePolicy,
    RemoveToken,
    TokenFields,
    TokenWritten,
    UpdatePolicy,
)
from caserver.server.operations.ca import Removed
from caserver.server.operations.request import Answer, Request
from caserver.server.state.stored.acl import ANONYMOUS_ID, MANAGEMENT_ID
from caserver.server.state.stored.commands import ACLInitialize, Initialize, SetPolicy, SetToken
from tests.testkit.builders.acl_states import policy
from tests.testkit.builders.states import CLUSTER_ID, NOW, stored
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy, settle
from tests.testkit.rigs.assembled import agent_settings, assembled, write_unchecked
from tests.testkit.rigs.nodes import KEYRING

ON = ACLSettings(enabled=True, default_allow=False)
A, B = "b6b856da-5193-4e78-845a-7d61ca8371ba", "c01a1f82-44be-41b0-a686-685fb6e0f485"
S, T = "0c1fa2f8-7f7c-4b3b-9b0c-1d8f8d4e2a57", "1c1fa2f8-7f7c-4b3b-9b0c-1d8f8d4e2a57"
MAKE = CreateToken(A, Secret(S), TokenFields())
FIRST, ONCE = Caller(request_id="r0"), Caller(request_id="r1")


async def write(own: Server, caller: Caller, request: Request[Any]) -> Answer:
    return await write_unchecked(own, caller, request)


async def initialized(settings: ACLSettings = ON) -> tuple[FakeLog, Server]:
    log = FakeLog()
    sealed = KEYRING.seal(b"h" * 32, purpose="acl/hmac-key", nonce=bytes(12))
    log.commit(Initialize(NOW, CLUSTER_ID, stored(), sealed))
    own = assembled(
        log, keyring=KEYRING, clock=ManualClock(), entropy=SeededEntropy(), config=agent_settings(acl=settings)
    )
    await own.tokens.initialize()
    return log, own


async def test_acls_are_initialized_once() -> None:
    log, own = await initialized(structs.replace(ON, initial_management=Secret(S)))
    first = log.state.acl
    await own.tokens.initialize()

    assert log.state.acl == first
    assert len(log.applied(ACLInitialize)) == 1
    assert set(first.policies) == {MANAGEMENT_ID}
    (initial,) = [each for each in first.tokens.values() if each.accessor_id != ANONYMOUS_ID]
    assert initial.policies == (MANAGEMENT_ID,)
    assert first.bootstrap_index == first.index


async def test_level_1_refuses_to_delete_a_token_that_the_next_leader_would_create_again():
    log, _own = await initialized(structs.replace(ON, initial_management=Secret(S)))
    config = agent_settings(acl=structs.replace(ON, initial_management=Secret(T)))
    changed = assembled(log, keyring=KEYRING, clock=ManualClock(), entropy=SeededEntropy(2), config=config)
    await changed.tokens.initialize()
    second = changed.gate.accessor(Caller(token=Secret(T)))

    with pytest.raises(Conflict, match="initial_management"):
        await write(changed, Caller(token=Secret(S), request_id="r1"), RemoveToken(second))


async def test_a_failed_initialization_can_be_repeated() -> None:
    log, _own = await initialized(structs.replace(ON, initial_management=Secret(S)))
    other = assembled(
        log,
        keyring=KEYRING,
        clock=ManualClock(),
        entropy=SeededEntropy(2),
        config=agent_settings(acl=structs.replace(ON, initial_management=Secret(T))),
    )
    log.fail_next()
    with pytest.raises(CommitFailed):
        await other.tokens.initialize()
    log.lose_next_command()
    with pytest.raises(CommitUnknown):
        await other.tokens.initialize()
    await other.tokens.initialize()

    assert len(log.state.acl.tokens) == 3


@pytest.mark.parametrize("request_", [RemoveToken(A), RemovePolicy(A)])
async def test_only_a_proven_leader_answers_that_nothing_exists(
    request_: RemoveToken | RemovePolicy,
) -> None:
    log, own = await initialized()
    log.unproven = True
    with pytest.raises(NotLeader):
        await write(own, ONCE, request_)
    log.unproven = False

    assert await write(own, ONCE, request_) == Removed(log.state.index)


async def test_writes_are_refused_while_acls_are_off() -> None:
    log, own = await initialized(ACLSettings())

    assert not log.state.acl.tokens
    with pytest.raises(ACLDisabled):
        await write(own, ONCE, MAKE)


async def test_tokens_need_an_initialized_cluster() -> None:
    own = assembled(
        FakeLog(), keyring=KEYRING, clock=ManualClock(), entropy=SeededEntropy(), config=agent_settings(acl=ON)
    )

    with pytest.raises(NotInitialized):
        await write(own, ONCE, MAKE)


async def test_a_retry_finds_the_effect_of_the_first_attempt() -> None:
    log, own = await initialized()

    first = await write(own, ONCE, MAKE)
    again = await write(own, ONCE, CreateToken(A, Secret(T), TokenFields()))

    assert isinstance(first, TokenWritten)
    assert again == first
    assert len(log.applied(SetToken)) == 1
    removed = await write(own, Caller(request_id="r2"), RemoveToken(A))
    assert isinstance(removed, Removed)
    assert await write(own, Caller(request_id="r2"), RemoveToken(A)) == removed


async def test_a_retry_is_refused_if_the_token_was_deleted_meanwhile() -> None:
    _, own = await initialized()
    await write(own, ONCE, MAKE)
    await write(own, Caller(request_id="r2"), RemoveToken(A))

    with pytest.raises(Conflict, match="another request deleted"):
        await write(own, ONCE, MAKE)


async def test_a_lost_answer_is_found_in_the_state() -> None:
    log, own = await initialized()
    log.lose_next_reply()

    answer = await write(own, ONCE, MAKE)

    assert isinstance(answer, TokenWritten)
    assert answer.token == log.state.acl.tokens[A]


async def test_a_lost_command_has_an_unknown_outcome_and_can_be_repeated() -> None:
    log, own = await initialized()
    log.lose_next_command()
    with pytest.raises(CommitUnknown):
        await write(own, ONCE, MAKE)
    log.fail_next()
    with pytest.raises(CommitFailed):
        await write(own, ONCE, MAKE)

    assert isinstance(await write(own, ONCE, MAKE), TokenWritten)


async def test_a_concurrent_change_leads_to_a_new_decision() -> None:
    log, own = await initialized()
    fields = PolicyFields(name="web", rules='service "web" { policy = "write" }')
    made = await write(own, FIRST, CreatePolicy(A, fields))
    assert isinstance(made, PolicyWritten)
    log.hold(SetPolicy)
    changing = asyncio.ensure_future(write(own, ONCE, UpdatePolicy(A, PolicyFields(name="mine"))))
    await settle()
    log.commit(SetPolicy("other", NOW, structs.replace(made.policy, name="theirs"), made.policy.modify_index))
    log.release()
    answer = await changing

    assert isinstance(answer, PolicyWritten)
    assert log.state.acl.policies[A].name == "mine"


async def test_a_name_taken_by_a_concurrent_request_is_refused() -> None:
    log, own = await initialized()
    log.hold(SetPolicy)
    making = asyncio.ensure_future(write(own, ONCE, CreatePolicy(A, PolicyFields(name="web"))))
    await settle()
    log.commit(SetPolicy("other", NOW, policy(B, name="web"), 0))
    log.release()

    with pytest.raises(InvalidRequest, match='A Policy with Name "web" already exists'):
        await making


async def test_a_request_gives_up_after_several_concurrent_changes() -> None:
    log, own = await initialized()
    made = await write(own, FIRST, CreatePolicy(A, PolicyFields(name="web")))
    assert isinstance(made, PolicyWritten)

    def interfere() -> None:
        current = log.state.acl.policies[A]
        log.commit(SetPolicy(f"other {current.modify_index}", NOW, current, current.modify_index))
        log.tripwire.arm_at("propose SetPolicy", interfere)

    log.tripwire.arm_at("propose SetPolicy", interfere)
    with pytest.raises(Conflict):
        await write(own, ONCE, UpdatePolicy(A, PolicyFields(name="mine")))
