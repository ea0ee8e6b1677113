"""A root or intermediate from a clock that was ahead has a code, and the command in its reason repairs it."""

import pytest

from caserver.common.environment import epoch_seconds
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import DistrustRoot, RenewIntermediate, RotateRoot, UndoRotation
from caserver.server.state.views.lifecycle import listed_until
from tests.testkit.builders.vault_configs import VAULT
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.judges.faults import degraded
from tests.testkit.rigs.nodes import DAY, active, leading_node, operator_root
from tests.testkit.rigs.third_provider import CONFIG, accepted_by, with_device

FORCED = (
    "to sign again, although services reject new leaves until they have the new root, "
    "run: caserver rotate -force-without-cross-signing"
)


async def jump(node, seconds):
    node.clock.set_wall(seconds)
    assert list(degraded(node.authority)) == ["ClockSkew"]
    await node.clock.advance(70)


async def advice_after(node, change, code="CANotYetValid"):
    """Make a change while the clock is ahead, and return the advice that health names afterwards."""
    await jump(node, 3 * DAY)
    await change
    await jump(node, -3 * DAY)
    return degraded(node.authority)[code].partition("the clocks of the servers are right; then ")[2]


async def is_repaired(node):
    return not degraded(node.authority) and await accepted_by(node, active(node))


@pytest.mark.parametrize(
    ("change", "command", "repair"),
    [
        (RotateRoot(), "run: caserver rotate undo", UndoRotation()),
        (
            DistrustRoot(root_id=""),
            FORCED,
            RotateRoot(without_cross_signing=True),
        ),
    ],
)
async def test_a_root_from_the_future(change, command, repair):
    async with leading_node() as node:
        assert await advice_after(node, node.execute(Caller(request_id="a"), change)) == command
        await node.execute(Caller(request_id="b"), repair)
        assert await is_repaired(node)


async def test_an_intermediate_from_the_future():
    async with with_device() as (node, _, _):
        assert (
            await advice_after(node, node.execute(Caller(request_id="a"), RenewIntermediate()))
            == "run: caserver roots renew-intermediate"
        )
        await node.execute(Caller(request_id="b"), RenewIntermediate())
        assert await is_repaired(node)


async def test_a_root_from_the_future_at_a_provider():
    async with with_device() as (node, _, _):
        advice = await advice_after(node, node.configure({**CONFIG, "Slot": "two"}, provider="device"))
        assert advice == f"make a valid root the default issuer of the provider; then {FORCED}"
        await node.configure(CONFIG, provider="device", ForceWithoutCrossSigning=True)
        assert await is_repaired(node)


async def test_a_valid_root_that_was_activated_in_the_future():
    async with leading_node() as node:
        former, own = active(node), operator_root("ec-384")
        assert (
            await advice_after(node, node.configure(own), "RotatedInFuture")
            == "run `caserver rotate undo`; then repeat the change"
        )
        assert not await accepted_by(node, former)
        await node.change(UndoRotation())
        await node.configure(own)
        assert await is_repaired(node)
        assert await accepted_by(node, former)
        assert listed_until(node.state, epoch_seconds(node.clock)) == {former.id: active(node).activated_at + 10 * DAY}


async def test_a_rotation_and_its_undo_in_the_future():
    async def there_and_back():
        await node.change(RotateRoot())
        await node.change(UndoRotation())

    async with leading_node() as node:
        assert await advice_after(node, there_and_back(), "RotatedInFuture") == "run: caserver rotate"
        await node.change(RotateRoot())
        assert await is_repaired(node)
        assert max(listed_until(node.state, epoch_seconds(node.clock)).values()) == active(node).activated_at + 10 * DAY


@pytest.mark.parametrize(("ahead", "is_reported"), [(300, False), (900, True)])
async def test_an_early_activation_is_reported_as_long_as_its_link_is_not_valid(ahead, is_reported):
    async with leading_node() as node:
        former, own = active(node), operator_root("ec-384")
        await jump(node, ahead)
        await node.configure(own)
        await jump(node, -ahead)
        assert ("RotatedInFuture" in degraded(node.authority)) == is_reported
        assert await accepted_by(node, former) != is_reported


async def test_an_own_root_that_replaced_vault_in_the_future_is_not_given_up():
    clock = ManualClock()
    async with leading_node(clock=clock, server=FakeVault(clock)) as node:
        await node.configure(VAULT, provider="vault")
        former, own = active(node), operator_root("ec-384")
        assert (await advice_after(node, node.configure(own), "RotatedInFuture")).startswith(
            "to change to the former or another root"
        )
        await node.configure(VAULT, provider="vault")
        await node.configure(own)
        assert await is_repaired(node)
        assert await accepted_by(node, former)
