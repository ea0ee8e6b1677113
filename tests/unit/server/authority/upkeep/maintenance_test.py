from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from caserver.common.environment import epoch_seconds
from caserver.errors import ProviderUnavailable
from caserver.server.authority.clock_guard import STEADY
from caserver.server.authority.upkeep.forecast import fails_at
from caserver.server.authority.upkeep.maintenance import CHECK_AGAIN, agenda
from caserver.server.raft.ports import Leadership
from caserver.server.state.stored.commands import AbortChange, ActivateRoot, EndCleanup, ExpireLeaves, PruneRoots
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.lifecycle import EXPIRED_AT_ONCE
from tests.testkit.builders.fleets import with_fleet
from tests.testkit.doubles.fakes import FakeLog, settle
from tests.testkit.judges.faults import degraded
from tests.testkit.rigs.nodes import (
    DAY,
    Node,
    build_node,
    initial_configuration,
    leading_node,
    operator_root,
    running,
    why_not,
)

UNLIMITED = {"CSRMaxPerSecond": 0}
HOUR = 3600


def listed(node: Node) -> set[str]:
    return {root.id for root in node.state.roots}


def pending(node: Node) -> int:
    return len(node.state.cleanups)


async def test_the_former_provider_is_cleaned_up_ten_seconds_after_the_rotation() -> None:
    async with leading_node() as node:
        await node.clock.advance(STEADY)
        await node.configure({**operator_root("ec-256"), **UNLIMITED})
        await node.clock.advance(9)
        assert pending(node) == 1
        await node.clock.advance(2)
        assert pending(node) == 0
        assert node.control.cleaned_up == [1]


async def test_a_cleanup_is_retried_also_by_a_later_leader() -> None:
    async with leading_node() as node:
        await node.clock.advance(STEADY)
        await node.configure({**operator_root("ec-256"), **UNLIMITED})
        node.control.failures["cleanup"] = ProviderUnavailable("asleep")
        await node.clock.advance(200)
        assert pending(node) == 1
        assert node.control.calls.count("cleanup") == 5  # after 0, 10, 30, 70 and 150 seconds
        assert await node.sign("web")
        second = build_node(node.log.elsewhere("n2"), clock=node.clock, seed=2)
        async with running(second):
            second.log.become_leader()
            await node.clock.advance(STEADY + CHECK_AGAIN)
            assert pending(second) == 0


async def test_many_expired_tokens_take_several_commands() -> None:
    async with leading_node() as node:
        acl = with_fleet(node.state.acl, EXPIRED_AT_ONCE, epoch_seconds(node.clock) - DAY)  # two tokens each
        node.log._shared.machine.state = replace(node.state, acl=acl)
        await node.sign("web")
        await node.clock.advance(STEADY + CHECK_AGAIN)

        assert not node.state.acl.tokens
        assert len(node.log.applied(ExpireLeaves)) == 2


class DefectiveLog(FakeLog):
    """A log whose ``changed`` fails twice for maintenance."""

    def __init__(self) -> None:
        super().__init__()
        self._defects = iter([LookupError("a defect"), LookupError("another")])

    async def changed[T](self, select: Callable[[CAState, Leadership], T], seen: T) -> T:
        if select is agenda and (defect := next(self._defects, None)) is not None:
            raise defect
        return await super().changed(select, seen)


async def test_an_unexpected_error_does_not_end_maintenance() -> None:
    node = build_node(DefectiveLog())
    with capture_logs() as lines:
        async with running(node):
            await node.clock.advance(STEADY)
            await node.configure({**operator_root("ec-256"), **UNLIMITED})
            await node.clock.advance(20)
            assert pending(node) == 0

    assert [each["event"] for each in lines].count("maintenance failed, it will be retried") == 2


async def test_a_failing_cleanup_does_not_delay_other_maintenance() -> None:
    async with leading_node(initial_configuration(leaf_cert_ttl="1h")) as node:
        await node.sign("web")
        node.control.failures["cleanup"] = ProviderUnavailable("asleep")
        await node.configure(
            {**operator_root("ec-256"), "LeafCertTTL": "1h", **UNLIMITED}, ForceWithoutCrossSigning=True
        )
        await node.clock.advance(4 * HOUR)
        assert pending(node) == 1
        assert node.state.ledger.leaf_count == 0
        assert len(listed(node)) == 1
        assert list(degraded(node.authority)) == ["CleanupOwed"]
        node.control.failures.clear()
        await node.clock.advance(600)
        assert pending(node) == 0
        assert degraded(node.authority) == {}


async def test_a_cleanup_also_follows_a_rotation_back() -> None:
    async with leading_node(initial_configuration(**operator_root("ec-256"))) as node:
        await node.clock.advance(STEADY)
        await node.configure({**operator_root("ec-384"), **UNLIMITED})
        await node.configure({**operator_root("ec-256"), **UNLIMITED})
        await node.clock.advance(30)
        assert pending(node) == 0
        assert node.control.cleaned_up == [1, 2]


@pytest.mark.slow
async def test_an_old_root_is_pruned_when_its_cross_signed_certificate_ends() -> None:
    async with leading_node(initial_configuration(leaf_cert_ttl="24h")) as node:
        first = node.state.active_root
        assert first is not None
        await node.sign("web")
        await node.configure({**operator_root("ec-256", days=3650), "LeafCertTTL": "24h", **UNLIMITED})
        with capture_logs() as logs:
            await node.clock.advance(8 * DAY - 10)
            assert first.id in listed(node)
            await node.clock.advance(HOUR)
        assert first.id not in listed(node)
        assert [entry["id"] for entry in logs if entry["event"] == "pruning old unused root CA"] == [first.id]
        assert len(node.log.applied(PruneRoots)) == 1
        (leaf,) = await node.sign("web")
        active = node.state.active_root
        assert active is not None
        assert why_not(leaf, active.pem, node.clock.now()) is None


@pytest.mark.slow
async def test_an_old_root_stays_until_its_last_leaf_has_expired() -> None:
    async with leading_node(initial_configuration(leaf_cert_ttl="72h")) as node:
        (leaf,) = await node.sign("web")
        await node.configure({"LeafCertTTL": "1h", **UNLIMITED})
        await node.configure(
            {**operator_root("ec-256"), "LeafCertTTL": "1h", **UNLIMITED}, ForceWithoutCrossSigning=True
        )
        await node.clock.advance(DAY)
        assert leaf.root_id in listed(node)
        await node.clock.advance(6 * DAY)
        assert leaf.root_id not in listed(node)


async def test_the_key_of_a_pruned_root_is_removed() -> None:
    async with leading_node(initial_configuration(leaf_cert_ttl="1h")) as node:
        first = node.state.active_root
        assert first is not None
        sealed = first.sealed_key
        await node.configure(
            {**operator_root("ec-256"), "LeafCertTTL": "1h", **UNLIMITED}, ForceWithoutCrossSigning=True
        )
        await node.clock.advance(4 * HOUR)
        assert listed(node) != {first.id}
        assert repr(sealed) not in repr(node.state)


async def test_expired_leaves_are_removed_but_not_the_latest_request_ids() -> None:
    async with leading_node(initial_configuration(leaf_cert_ttl="1h")) as node:
        await node.sign("web", "db")
        await node.configure({"LeafCertTTL": "2h", **UNLIMITED}, request_id="a1")
        assert node.state.ledger.leaf_count == 2
        assert "a1" in node.state.requests
        await node.clock.advance(3 * HOUR)
        assert node.state.ledger.leaf_count == 0
        assert "a1" in node.state.requests


async def test_a_follower_does_no_maintenance() -> None:
    async with leading_node() as node:
        follower = build_node(node.log.elsewhere("n2"), clock=node.clock, seed=2)
        async with running(follower):
            await node.configure({**operator_root("ec-256"), **UNLIMITED})
            await node.clock.advance(STEADY + CHECK_AGAIN)
            assert follower.control.calls == []
            assert len(node.log.applied(EndCleanup)) == 1


async def test_an_idle_ca_writes_no_log_entries() -> None:
    async with leading_node() as node:
        await node.clock.advance(2 * HOUR)
        entries = len(node.log.entries)
        await node.clock.advance(3 * DAY)
        assert len(node.log.entries) == entries


class TestAutoRotate:
    @pytest.mark.slow
    async def test_a_generated_root_is_replaced_after_each_period(self) -> None:
        async with leading_node(initial_configuration(auto_rotate=True, rotation_period="720h")) as node:
            (leaf,) = await node.sign("web")
            await node.clock.advance(30 * DAY - 10)
            assert len(node.log.applied(ActivateRoot)) == 1
            old = node.state.active_root
            await node.clock.advance(20)
            assert len(node.log.applied(ActivateRoot)) == 2
            (renewed,) = await node.sign("web")
            assert old is not None
            assert (leaf.root_id, renewed.root_id == old.id) == (old.id, False)
            assert why_not(renewed, old.pem, node.clock.now()) is None
            await node.clock.advance(30 * DAY)
            assert len(node.log.applied(ActivateRoot)) == 3

    @pytest.mark.slow
    async def test_an_operators_root_is_never_replaced(self) -> None:
        config = {"auto_rotate": True, "rotation_period": "24h", **operator_root("ec-256")}
        async with leading_node(initial_configuration(**config)) as node:
            await node.clock.advance(10 * DAY)
            assert len(node.log.applied(ActivateRoot)) == 1

    async def test_a_failed_rotation_is_shown_and_retried_with_growing_pauses(self) -> None:
        async with leading_node(initial_configuration(auto_rotate=True, rotation_period="24h")) as node:
            node.control.failures["cross_sign"] = ProviderUnavailable("asleep")
            await node.clock.advance(DAY + 4 * HOUR)
            attempts = len(node.log.applied(AbortChange))
            assert 5 < attempts < 12
            reason = degraded(node.authority)["RotationFailed"]
            assert reason.startswith("the root expires at 2036-02-27T11:55:00Z and could not be rotated: ")
            (root,) = node.authority.expiries
            assert (root.automatic, root.problem) == (True, reason.partition("; repair")[0])
            assert reason.endswith(" s until the leader has tried again")
            assert fails_at(node.authority.expiries) == root.expires_at
            assert await node.sign("web")
            node.control.failures.clear()
            await node.clock.advance(HOUR)
            assert len(node.log.applied(ActivateRoot)) == 2
            assert degraded(node.authority) == {}

    @pytest.mark.slow
    async def test_a_rotation_without_cross_signing_is_not_repeated(self) -> None:
        async with leading_node() as node:
            config = {"AutoRotate": True, "RotationPeriod": "240h", "PrivateKeyBits": 384, **UNLIMITED}
            await node.configure(config, ForceWithoutCrossSigning=True)
            forced = node.state.active_root
            await node.clock.advance(10 * DAY + 10)
            (leaf,) = await node.sign("web")
            assert forced is not None
            assert leaf.root_id != forced.id
            assert why_not(leaf, forced.pem, node.clock.now()) is None

    @pytest.mark.slow
    async def test_a_former_leader_shows_no_failure(self) -> None:
        async with leading_node(initial_configuration(auto_rotate=True, rotation_period="24h")) as node:
            node.control.failures["prepare"] = ProviderUnavailable("asleep")
            await node.clock.advance(2 * DAY)
            assert "RotationFailed" in degraded(node.authority)
            node.log.step_down()
            await settle()
            assert degraded(node.authority) == {}
