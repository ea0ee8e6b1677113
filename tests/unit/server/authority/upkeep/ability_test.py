"""Trials that show whether a server can sign: when they run, and what they report."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from caserver.errors import CaserverError, ProviderRefused, ProviderUnavailable
from caserver.server.authority.clock_guard import STEADY
from caserver.server.authority.upkeep.provider_health import Ability
from caserver.server.authority.upkeep.signing_trials import LATE_RETRY
from caserver.server.keys.keyring import Keyring
from tests.testkit.doubles.controlled_providers import ProviderControl
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import FakeLog, ManualClock
from tests.testkit.judges.faults import degraded
from tests.testkit.rigs.nodes import Node, build_node, leading_node, running

VAULT = {"Address": "https://vault:8200", "Token": "s.token", "RootPKIPath": "root", "IntermediatePKIPath": "inter"}
ABLE = Ability((), "")
REFUSED = ProviderRefused("permission denied")


@pytest.fixture(params=["consul", "vault"])
async def node(request: pytest.FixtureRequest) -> AsyncIterator[Node]:
    """A leader after its first trial."""
    clock = ManualClock()
    async with leading_node(clock=clock, server=FakeVault(clock)) as leader:
        if request.param == "vault":
            await leader.configure(VAULT, provider="vault")
        await clock.advance(2)
        assert leader.authority.ability == ABLE
        control(leader).calls.clear()
        yield leader


def control(node: Node) -> ProviderControl:
    return node.external if node.state.active_root.provider == "vault" else node.control


async def fail_to_sign(node: Node) -> None:
    with pytest.raises((AssertionError, CaserverError), match="permission denied"):
        await node.sign("web")


async def test_a_refusal_starts_trials_that_go_on_until_one_succeeds(node: Node) -> None:
    control(node).failures["sign_leaves"] = REFUSED
    await fail_to_sign(node)
    await node.clock.advance(20)
    control(node).failures["sign_leaves"] = ProviderUnavailable("sealed")
    await node.clock.advance(11)
    (fault,) = node.authority.ability.faults
    assert (fault.code, fault.text) == ("SigningFails", "the leader n1 cannot sign leaves: sealed")
    assert 30 <= fault.lasted <= 31
    assert degraded(node.authority) == {}
    control(node).failures.clear()
    await node.clock.advance(2)
    assert node.authority.ability == ABLE


async def test_one_refused_request_is_no_fault(node: Node) -> None:
    await node.authority.try_signing()
    control(node).failures["sign_leaves"] = REFUSED
    await fail_to_sign(node)
    control(node).failures.clear()
    for _ in range(5):
        await node.clock.advance(1)
        assert node.authority.ability == ABLE
    assert control(node).calls.count("sign_leaves") == 3


@pytest.mark.parametrize("node", ["vault"], indirect=True)
async def test_an_idle_leader_has_failed_for_thirty_seconds_within_five_minutes(node: Node) -> None:
    control(node).hang = asyncio.Event()
    await node.clock.advance(295)
    (fault,) = node.authority.ability.faults
    assert fault.lasted >= 30
    assert "did not answer within 5 s" in fault.text


async def test_a_trial_changes_no_state(node: Node) -> None:
    before = node.state
    assert await node.authority.try_signing() == ABLE
    assert "sign_leaves" in control(node).calls
    assert node.state is before


async def test_callers_share_one_trial_each_second(node: Node) -> None:
    control(node).failures["sign_leaves"] = REFUSED
    for _ in range(3):
        answers = await asyncio.gather(*(node.authority.try_signing() for _ in range(5)))
        assert {answer.faults[0].code for answer in answers} == {"SigningFails"}
    assert control(node).calls.count("sign_leaves") == 1


async def test_a_caller_waits_at_most_six_seconds_and_does_not_cancel_the_trial(node: Node) -> None:
    control(node).hang = asyncio.Event()
    gone, staying = (asyncio.ensure_future(node.authority.try_signing()) for _ in range(2))
    await node.clock.advance(1)
    gone.cancel()
    await node.clock.advance(5)
    assert [fault.code for fault in staying.result().faults] == ["SigningFails"]


async def test_a_problem_of_the_provider_starts_trials_and_a_caller_sees_its_end_at_once() -> None:
    clock = ManualClock()
    server = FakeVault(clock)
    async with leading_node(clock=clock, server=server) as node:
        await node.configure(VAULT, provider="vault")
        await clock.advance(2)
        server.down = ProviderUnavailable("sealed")
        await clock.advance(40)
        assert [fault.code for fault in node.authority.ability.faults] == ["SigningFails", "ProviderUnavailable"]
        server.down = None
        assert await node.authority.try_signing() == ABLE


async def test_a_follower_signs_nothing_and_keeps_its_failure_when_it_becomes_the_leader(node: Node) -> None:
    follower = build_node(node.log.elsewhere("n2"), clock=node.clock, server=FakeVault(node.clock))
    control(follower).failures.update(check_credentials=REFUSED, sign_leaves=REFUSED)
    async with running(follower):
        await node.clock.advance(31)
        (fault,) = follower.authority.ability.faults
        assert (fault.code, fault.lasted, control(follower).calls) == ("CannotSignAsLeader", 30, [])
        follower.log.become_leader()
        await node.clock.advance(1)
        fault = follower.authority.ability.faults[0]
        assert (fault.code, fault.lasted) == ("SigningFails", 31)


async def test_a_follower_that_cannot_open_the_key_says_so(node: Node) -> None:
    follower = build_node(node.log.elsewhere("n2"), keyring=Keyring([b"x" * 32]), server=FakeVault(node.clock))
    (fault,) = (await follower.authority.try_signing()).faults
    assert fault.text.startswith("n2 could not sign if it became the leader: the key of the active root")


async def test_nothing_is_unchecked_before_there_is_a_root() -> None:
    assert await build_node(FakeLog()).authority.try_signing() == ABLE
    async with leading_node() as node:
        assert node.authority.ability == Ability((), "not tried yet", is_due=True)


async def test_a_failed_trial_of_a_caller_is_repeated_without_it(node: Node) -> None:
    control(node).failures["sign_leaves"] = REFUSED
    assert (await node.authority.try_signing()).faults
    control(node).failures.clear()
    await node.clock.advance(3)
    assert node.authority.ability == ABLE


@pytest.mark.parametrize("by_caller", [True, False])
async def test_a_wrong_clock_prevents_trials_only_until_it_is_steady(node: Node, *, by_caller: bool) -> None:
    node.authority.clock_guard.fault()
    node.clock.set_wall(3600)
    if by_caller:
        await node.authority.try_signing()
    else:
        node.log.step_down()
        await node.clock.advance(2)
        node.log.become_leader()
    await node.clock.advance(2)
    assert node.authority.ability.unchecked == "the clock of this server may be wrong"
    await node.clock.advance(STEADY)
    assert node.authority.ability == ABLE


async def test_an_issuer_that_has_expired_only_by_a_wrong_clock_is_tried_after_the_correction() -> None:
    async with leading_node() as node:
        ahead = node.state.active_root.not_after - node.clock.now().timestamp() + 1
        node.clock.set_wall(ahead)
        node.authority.clock_guard.fault()
        await node.clock.advance(STEADY + 2)
        assert (await node.authority.try_signing()).unchecked == "the issuing certificate has expired"
        node.clock.set_wall(-ahead)
        await node.clock.advance(LATE_RETRY + STEADY + 5)  # the next trial notices the jump
        assert node.authority.ability == ABLE
