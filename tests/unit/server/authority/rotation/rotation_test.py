from __future__ import annotations

import asyncio
import json
from functools import partial

import pytest
from structlog.testing import capture_logs

from caserver.common.text.fields import Secret
from caserver.errors import (
    CaserverError,
    CommitFailed,
    CommitUnknown,
    Conflict,
    InvalidConfig,
    ProviderRefused,
    ProviderUnavailable,
)
from caserver.pki.certificates import describe
from caserver.pki.chain import CROSS_SIGNED_MAX
from caserver.pki.proof import Cell, Credentials, prove
from caserver.server.authority.exclusive_tasks import ExclusiveTasks
from caserver.server.operations.ca import ChangeConfiguration, Effect, IssuedLeaf, RotateRoot
from caserver.server.state.stored.commands import AbortChange, ActivateRoot, BeginChange, Reseal, SetConfiguration
from caserver.server.state.stored.sealed import Sealed
from tests.testkit.doubles.fakes import FakeLog, ManualClock, settle
from tests.testkit.judges.leaks import leaks
from tests.testkit.keys import key_pem
from tests.testkit.rigs.nodes import (
    DAY,
    Node,
    active,
    build_node,
    initial_configuration,
    leading_node,
    operator_root,
    running,
    split_chain,
    why_not,
)

UNLIMITED = {"CSRMaxPerSecond": 0}


def assert_one_active(node: Node) -> None:
    assert [root.active for root in node.state.roots].count(True) == 1


def accepted_by(leaf: IssuedLeaf, node: Node) -> dict[str, str | None]:
    return {root.id: why_not(leaf, root.pem, node.clock.now()) for root in node.state.roots}


async def test_old_and_new_leaves_verify_after_a_rotation_to_an_operators_root() -> None:
    async with leading_node() as node:
        old = active(node)
        (before,) = await node.sign("web")
        with capture_logs() as logs:
            changed = await node.configure({**operator_root("rsa-2048"), **UNLIMITED})
        new = active(node)
        (after,) = await node.sign("web")

        assert changed.rotated
        assert changed.index == node.state.roots_index
        assert [root.id for root in node.state.roots] == sorted([old.id, new.id])
        assert (new.key_type, new.key_bits, new.name) == ("rsa", 2048, "Consul CA Root Cert")
        assert len(new.intermediates) == 1
        assert len(split_chain(after.chain_pem)) == 2
        assert accepted_by(after, node) == {old.id: None, new.id: None}
        assert why_not(before, old.pem, node.clock.now()) is None
        rotated_out = node.state.root(old.id)
        assert rotated_out is not None
        assert rotated_out.rotated_out_at == int(node.clock.now().timestamp())
        assert 'CA rotated to new root under provider "consul"' in [entry["event"] for entry in logs]


async def test_no_secret_is_logged_during_a_rotation() -> None:
    async with leading_node() as node:
        with capture_logs() as logs:
            await node.configure(operator_root("ec-384"))
            with pytest.raises(InvalidConfig):
                await node.configure({**operator_root("ec-256"), "PrivateKey": key_pem("ec-256-b")})
        assert not leaks(repr(logs), key_pem("ec-384"), key_pem("ec-256-b"))


async def test_a_cross_signed_certificate_outlives_the_overlap_by_one_leaf() -> None:
    async with leading_node() as node:
        now = int(node.clock.now().timestamp())
        await node.configure({**operator_root("ec-256"), "LeafCertTTL": "24h"})
        assert describe(active(node).intermediates[0]).not_after == now + 10 * 24 * 3600
        await node.configure({**operator_root("ec-384"), "LeafCertTTL": "240h"})
        assert describe(active(node).intermediates[0]).not_after == now + 3 * 240 * 3600


async def test_a_cross_signed_certificate_never_outlives_the_old_root() -> None:
    short = operator_root("ec-256", days=32)
    async with leading_node(initial_configuration(**short)) as node:
        old = active(node)
        await node.configure(operator_root("ec-384"))
        assert describe(active(node).intermediates[0]).not_after == old.not_after


@pytest.mark.parametrize(
    "config",
    [
        {"LeafCertTTL": "72h0m0s", "CSRMaxPerSecond": 0, "ClusterID": "2a3b4c5d-1111-4222-8333-444455556666"},
        {"leaf_cert_ttl": 72 * 3600 * 10**9, "CSRMaxPerSecond": 0.0},
    ],
)
async def test_an_equal_configuration_has_no_effect(config: dict[str, object]) -> None:
    async with leading_node() as node:
        index = node.state.index
        changed = await node.configure(config)
        assert not changed.rotated
        assert node.state.index == index


async def test_other_settings_can_change_when_the_operators_root_is_old() -> None:
    short = operator_root("ec-256", days=32)
    async with leading_node(initial_configuration(**short)) as node:
        await node.clock.advance(3 * DAY)
        index = node.state.index
        assert node.state.configuration is not None
        given = json.loads(node.state.configuration.stored.given)
        assert (await node.configure(given)).effect is Effect.NOTHING
        assert node.state.index == index
        changed = await node.configure({**given, "CSRMaxPerSecond": 100})
        assert changed.effect is Effect.STORE
        assert "expires at 2026-03-05T00:00:00Z, before a leaf" in changed.warnings[0]
        with pytest.raises(InvalidConfig, match="expires at"):
            await node.configure(operator_root("ec-256", days=33))


async def test_new_lifetimes_are_stored_without_a_rotation() -> None:
    async with leading_node() as node:
        root, epoch = active(node), node.state.ca_epoch
        changed = await node.configure({"LeafCertTTL": "24h", **UNLIMITED})
        assert not changed.rotated
        assert (active(node).id, node.state.ca_epoch) == (root.id, epoch)
        assert node.state.configuration is not None
        assert node.state.configuration.modify_index == changed.index
        (leaf,) = await node.sign("web")
        assert leaf.not_after - leaf.not_before == 24 * 3600


async def test_omitting_key_and_certificate_keeps_the_operators_root() -> None:
    async with leading_node() as node:
        await node.configure({**operator_root("ec-256"), **UNLIMITED})
        operators = active(node)
        changed = await node.configure({"LeafCertTTL": "24h"})
        assert changed.effect is Effect.STORE
        assert active(node).id == operators.id
        assert [(each.key, each.former, each.wanted, each.omitted) for each in changed.changes] == [
            ("LeafCertTTL", "72h", "24h", False),
            ("CSRMaxPerSecond", "0", "50", True),
        ]
        with pytest.raises(InvalidConfig, match="caserver rotate"):
            await node.configure({"PrivateKeyBits": 384})


async def test_omitting_the_key_type_keeps_a_generated_root() -> None:
    async with leading_node() as node:
        await node.configure({"PrivateKeyBits": 384, **UNLIMITED})
        root = active(node)
        assert not (await node.configure({"LeafCertTTL": "24h"})).rotated
        assert active(node).id == root.id
        assert (await node.configure({"PrivateKeyBits": 256})).rotated


@pytest.mark.parametrize("config", [{}, operator_root("ec-384")], ids=["generated", "own"])
async def test_rotate_generates_a_root_and_keeps_the_other_settings(config: dict[str, object]) -> None:
    async with leading_node() as node:
        await node.configure({**config, **UNLIMITED, "LeafCertTTL": "24h"})
        old = active(node)
        plan = await node.change(RotateRoot(dry_run=True))
        assert active(node).id == old.id
        done = await node.change(RotateRoot())
        assert (done.rotation is not None, done.rotated) == (True, True)
        assert (active(node).key_type, active(node).key_bits) == ("ec", 256)
        assert [each.key for each in done.changes] == (["RootCert", "PrivateKey"] if config else [])
        assert plan.changes == done.changes
        (leaf,) = await node.sign("web")
        assert leaf.not_after - leaf.not_before == 24 * 3600
        assert set(accepted_by(leaf, node).values()) == {None}
        assert not (await node.configure({"LeafCertTTL": "24h", **UNLIMITED})).changes


async def test_a_plan_changes_nothing_and_lists_the_faults() -> None:
    async with leading_node() as node:
        index = node.state.index
        body = Secret(json.dumps({"Provider": "consul", "Config": {"LeafCertTTL": "1m", "PrivateKeyBits": 7}}))
        plan = await node.change(ChangeConfiguration(body=body, dry_run=True))
        assert plan.effect is Effect.NOTHING
        assert len(plan.faults) == 3
        assert (await node.change(RotateRoot(dry_run=True))).rotated
        assert node.state.index == index


@pytest.mark.parametrize(("kind", "bits"), [("ec", 384), ("ec", 521), ("rsa", 2048)], ids=str)
async def test_another_key_type_rotates_a_generated_root(kind: str, bits: int) -> None:
    async with leading_node() as node:
        changed = await node.configure({"PrivateKeyType": kind, "PrivateKeyBits": bits, **UNLIMITED})
        assert changed.rotated
        assert (active(node).key_type, active(node).key_bits) == (kind, bits)
        (leaf,) = await node.sign("web")
        assert set(accepted_by(leaf, node).values()) == {None}


async def test_a_key_without_a_certificate_gets_one_root() -> None:
    async with leading_node() as node:
        config = {"PrivateKey": key_pem("ec-256"), **UNLIMITED}
        assert (await node.configure(config)).rotated
        root = active(node)
        assert not (await node.configure({**config, "LeafCertTTL": "48h"})).rotated
        assert active(node).id == root.id
        assert (await node.configure({"PrivateKey": key_pem("ec-256-b"), **UNLIMITED})).rotated


async def test_all_trust_bundles_accept_leaves_after_several_rotations() -> None:
    async with leading_node() as node:
        for key in ("ec-256", "rsa-2048", "ec-384"):
            await node.configure({**operator_root(key), **UNLIMITED})
            (leaf,) = await node.sign("web")
            assert set(accepted_by(leaf, node).values()) == {None}
        assert len(node.state.roots) == 4


async def test_a_rotation_back_reuses_the_listed_root() -> None:
    async with leading_node() as node:
        first, second = operator_root("ec-256"), operator_root("ec-384")
        await node.configure({**first, **UNLIMITED})
        back = active(node)
        await node.configure({**second, **UNLIMITED})
        await node.configure({**first, **UNLIMITED})
        assert active(node).id == back.id
        assert active(node).create_index == back.create_index
        assert len(node.state.roots) == 3
        assert_one_active(node)
        (leaf,) = await node.sign("web")
        assert set(accepted_by(leaf, node).values()) == {None}


@pytest.mark.slow
async def test_rotations_back_and_forth_do_not_lengthen_the_chain() -> None:
    async with leading_node() as node:
        for key in ("ec-256", "ec-384", "ec-256", "ec-384", "ec-256", "ec-384"):
            await node.configure({**operator_root(key), **UNLIMITED})
            (leaf,) = await node.sign("web")
            assert set(accepted_by(leaf, node).values()) == {None}
            assert len(active(node).intermediates) <= len(node.state.roots)


@pytest.mark.slow
async def test_a_chain_keeps_only_the_certificates_that_openssl_needs() -> None:
    """After a return to a root, OpenSSL rejects the shortest paths. The old chain, extended, would have five."""
    async with running(build_node(FakeLog(), handshakes=True)) as node:
        for key in ("ec-256", "ec-256-b", "ec-256", "rsa-2048", "ec-256-b"):
            await node.clock.advance(1)
            await node.configure({**operator_root(key), **UNLIMITED})
        (leaf,) = await node.sign("web")
        proxy = Credentials(leaf.chain_pem, Secret(key_pem("ec-256")))

        assert prove([Cell(root.id, proxy, (root.pem,)) for root in node.state.roots], node.clock.now()) == []
        assert len(active(node).intermediates) < 5


async def test_without_cross_signing_the_old_provider_is_not_called() -> None:
    async with leading_node() as node:
        old = active(node)
        changed = await node.configure(operator_root("ec-256"), ForceWithoutCrossSigning=True)
        assert active(node).intermediates == ()
        assert "cross_sign" not in node.control.calls
        assert any("without cross-signing" in warning for warning in changed.warnings)
        (leaf,) = await node.sign("web")
        assert why_not(leaf, active(node).pem, node.clock.now()) is None
        assert why_not(leaf, old.pem, node.clock.now()) is not None


@pytest.mark.slow
async def test_an_expired_root_is_replaced_without_cross_signing() -> None:
    short = operator_root("ec-256", days=32)
    async with leading_node(initial_configuration(**short)) as node:
        await node.clock.advance(10 * DAY)
        changed = await node.configure({**operator_root("ec-384"), **UNLIMITED})
        assert any("expired" in warning for warning in changed.warnings)
        assert await node.sign("web")


async def test_a_root_with_a_lost_key_is_replaced_only_without_cross_signing() -> None:
    async with leading_node() as node:
        name = f"root/{active(node).id}"
        node.log.commit(Reseal(at=1, expect_index=node.state.roots_index, values=((name, Sealed(b"x" * 60)),)))
        node.authority._keys.forget()
        with pytest.raises(ProviderUnavailable, match="ForceWithoutCrossSigning"):
            await node.configure({**operator_root("ec-256"), **UNLIMITED})
        assert node.state.change is None
        await node.configure({**operator_root("ec-256"), **UNLIMITED}, ForceWithoutCrossSigning=True)
        assert await node.sign("web")


async def test_a_stale_index_is_a_conflict() -> None:
    async with leading_node() as node:
        assert node.state.configuration is not None
        current, index = node.state.configuration.modify_index, node.state.index
        with pytest.raises(Conflict, match=f"at index {current}"):
            await node.configure({"LeafCertTTL": "24h"}, cas=current + 1)
        with pytest.raises(Conflict):
            await node.configure(operator_root("ec-256"), ModifyIndex=99999)
        with pytest.raises(Conflict):
            await node.configure({"LeafCertTTL": "24h"}, cas=0)
        assert node.state.index == index
        await node.configure({"LeafCertTTL": "24h"}, cas=current, ModifyIndex=current)
        assert node.state.configuration.modify_index > current


async def test_a_retry_with_the_same_request_id_has_one_effect() -> None:
    async with leading_node() as node:
        config = {**operator_root("ec-256"), **UNLIMITED}
        assert node.state.configuration is not None
        cas = node.state.configuration.modify_index
        first = await node.configure(config, request_id="a1", cas=cas)
        again = await node.configure(config, request_id="a1", cas=cas)
        assert (again.index, again.rotated) == (first.index, first.rotated)
        stored = await node.configure({**config, "LeafCertTTL": "24h"}, request_id="a2")
        repeated = await node.configure({**config, "LeafCertTTL": "24h"}, request_id="a2")
        assert (stored.index, stored.rotated) == (repeated.index, repeated.rotated)
        assert len(node.log.applied(ActivateRoot)) == 2
        assert len(node.log.applied(SetConfiguration)) == 1


async def test_a_faulty_root_is_refused_before_the_change_begins() -> None:
    async with leading_node() as node:
        index = node.state.index
        with pytest.raises(InvalidConfig):
            await node.configure({**operator_root("ec-256"), "PrivateKey": key_pem("ec-256-b")})
        with pytest.raises(InvalidConfig):
            await node.configure(operator_root("ec-256", trust_domain="11111111-2222-4333-8444-555555555555.consul"))
        assert node.state.index == index


async def test_a_change_is_aborted_if_its_preparation_fails() -> None:
    async with leading_node() as node:
        old = active(node)
        node.control.failures["cross_sign"] = ProviderUnavailable("the old backend is asleep")
        with pytest.raises(ProviderUnavailable, match="asleep"):
            await node.configure({**operator_root("ec-256"), **UNLIMITED}, request_id="a1")
        node.control.failures.clear()
        assert node.state.change is None
        assert active(node).id == old.id
        assert await node.sign("web")
        with pytest.raises(ProviderUnavailable, match="asleep"):
            await node.configure({**operator_root("ec-256"), **UNLIMITED}, request_id="a1")
        assert (await node.configure({**operator_root("ec-256"), **UNLIMITED}, request_id="a2")).rotated


async def test_an_error_with_invalid_unicode_does_not_prevent_the_abort() -> None:
    async with leading_node() as node:
        node.control.failures["prepare"] = ProviderUnavailable("asleep \ud800")
        with pytest.raises(ProviderUnavailable):
            await node.configure({**operator_root("ec-256"), **UNLIMITED}, request_id="a1")
        assert node.state.change is None
        assert node.state.requests["a1"].result == "aborted ProviderUnavailable: asleep ?"


async def test_a_failed_proof_aborts_the_change_unless_it_is_forced() -> None:
    async with leading_node() as node:
        node.control.useless_cross_signing = True
        with pytest.raises(InvalidConfig, match="new leaf under the old root alone"):
            await node.configure({**operator_root("ec-256"), **UNLIMITED})
        assert node.state.change is None
        assert len(node.state.roots) == 1
        forced = await node.configure({**operator_root("ec-256"), **UNLIMITED}, force=True)
        assert any("new leaf under the old root alone" in warning for warning in forced.warnings)
        assert len(node.state.roots) == 2


async def test_changes_run_one_after_another() -> None:
    async with leading_node() as node:
        both = await asyncio.gather(
            node.configure({**operator_root("ec-256"), **UNLIMITED}),
            node.configure({**operator_root("ec-384"), **UNLIMITED}),
        )
        assert all(changed.rotated for changed in both)
        kinds = [type(command) for command in node.log.applied() if isinstance(command, BeginChange | ActivateRoot)]
        assert kinds == [BeginChange, ActivateRoot] * 3
        assert_one_active(node)


async def test_tasks_are_busy_from_the_request_on() -> None:
    tasks = ExclusiveTasks(FakeLog(), ManualClock())  # otherwise an automatic rotation could follow that of an operator
    change = asyncio.ensure_future(tasks.run(partial(asyncio.sleep, 0)))
    await asyncio.sleep(0)
    assert tasks.busy
    await change
    assert not tasks.busy


async def test_a_change_continues_without_its_caller() -> None:
    async with leading_node() as node:
        node.log.hold(ActivateRoot)
        call = asyncio.ensure_future(node.configure({**operator_root("ec-256"), **UNLIMITED}))
        await settle()
        call.cancel()
        await settle()
        node.log.release()
        await settle()
        assert len(node.state.roots) == 2
        assert node.state.change is None


@pytest.mark.parametrize("config", [{**operator_root("ec-256")}, {"LeafCertTTL": "24h"}], ids=["rotate", "store"])
async def test_a_lost_answer_is_found_by_the_request_id(config: dict[str, object]) -> None:
    async with leading_node() as node:
        node.log.lose_next_reply(2)
        changed = await node.configure({**config, **UNLIMITED}, request_id="a1")
        assert changed.index == node.state.requests["a1"].index
        assert node.state.change is None


async def test_a_lost_begin_is_unknown_and_can_be_repeated() -> None:
    async with leading_node() as node:
        node.log.lose_next_command()
        with pytest.raises(CommitUnknown):
            await node.configure({**operator_root("ec-256"), **UNLIMITED}, request_id="a1")
        assert (await node.configure({**operator_root("ec-256"), **UNLIMITED}, request_id="a1")).rotated


async def test_a_failed_begin_changes_nothing() -> None:
    async with leading_node() as node:
        node.log.fail_next()
        with pytest.raises(CommitFailed):
            await node.configure({**operator_root("ec-256"), **UNLIMITED}, request_id="a1")
        assert node.state.change is None


@pytest.mark.parametrize("fault", ["fail_next", "lose_next_command"])
async def test_a_retry_completes_a_change_whose_activation_is_unknown(fault: str) -> None:
    async with leading_node() as node:
        node.log.hold(ActivateRoot)
        call = asyncio.ensure_future(node.configure({**operator_root("ec-256"), **UNLIMITED}, request_id="a1"))
        await settle()
        getattr(node.log, fault)()
        node.log.release()
        with pytest.raises(CommitUnknown):
            await call
        retried = await node.configure({**operator_root("ec-256"), **UNLIMITED}, request_id="a1")
        assert retried.rotated
        assert len(node.log.applied(ActivateRoot)) == 2
        assert node.state.change is None


async def test_an_abort_without_a_quorum_is_reported_as_unknown() -> None:
    async with leading_node() as node:
        node.control.failures["prepare"] = ProviderUnavailable("asleep")
        node.log.hold(AbortChange)
        call = asyncio.ensure_future(node.configure({**operator_root("ec-256"), **UNLIMITED}, request_id="a1"))
        await settle()
        node.log.fail_next()
        node.log.release()
        with pytest.raises(CommitUnknown, match="asleep"):
            await call


async def test_the_log_names_the_root_that_another_leader_activated() -> None:
    async with leading_node() as node:
        node.log.hold(ActivateRoot)
        call = asyncio.ensure_future(node.configure({"PrivateKeyBits": 384, **UNLIMITED}, request_id="a1"))
        await settle()
        node.log.lose_next_reply()
        other = build_node(node.log.elsewhere("n2"), clock=node.clock, seed=2)
        async with running(other):
            other.log.become_leader()  # finishes the change with a root of its own
            await settle()
            node.log.become_leader()
            with capture_logs() as logs:
                node.log.release()
                changed = await call
        assert changed.rotated
        assert changed.index == node.state.roots_index
        found = [entry for entry in logs if "CA rotated to new root" in entry["event"]]
        assert [(entry["root_id"], entry["index"]) for entry in found] == [(active(node).id, node.state.roots_index)]


@pytest.mark.parametrize("force", [False, True])
async def test_a_later_leader_knows_if_the_change_is_forced(*, force: bool) -> None:
    async with leading_node() as node:
        node.control.useless_cross_signing = True
        node.log.hold(ActivateRoot if force else AbortChange)
        call = asyncio.ensure_future(
            node.configure({**operator_root("ec-256"), **UNLIMITED}, request_id="a1", force=force)
        )
        await settle()
        other = build_node(node.log.elsewhere("n2"), clock=node.clock, seed=2)
        other.control.useless_cross_signing = True
        async with running(other):
            other.log.become_leader()
            await settle()
            node.log.release()
            with pytest.raises(CommitUnknown):
                await call
            assert other.state.change is None
            assert len(other.state.roots) == (2 if force else 1)
            repeated = other.configure({**operator_root("ec-256"), **UNLIMITED}, request_id="a1", force=force)
            if force:
                assert (await repeated).rotated
            else:
                with pytest.raises(InvalidConfig, match="proxies would reject leaves"):
                    await repeated


@pytest.mark.parametrize("kind", [InvalidConfig, ProviderRefused, ProviderUnavailable])
async def test_a_retry_of_an_aborted_change_gets_the_same_error(kind: type[CaserverError]) -> None:
    async with leading_node() as node:
        node.control.failures["prepare"] = kind("no: not like this")
        advice = "; repeat the command" if kind is ProviderUnavailable else ""
        for _ in range(2):
            with pytest.raises(CaserverError, match=rf"^no: not like this{advice}$") as caught:
                await node.configure({**operator_root("ec-256"), **UNLIMITED}, request_id="a1")
            assert type(caught.value) is kind


@pytest.mark.slow
async def test_a_warning_names_the_roots_that_the_chain_does_not_reach_any_more() -> None:
    async with running(build_node(FakeLog())) as node:
        order = [active(node).id]
        for number in range(CROSS_SIGNED_MAX + 2):
            changed = await node.configure({"PrivateKeyBits": 384 if number % 2 == 0 else 256, **UNLIMITED})
            order.append(active(node).id)
            assert changed.rotated
            assert len(active(node).intermediates) == min(number + 1, CROSS_SIGNED_MAX)
            assert bool(changed.warnings) == (number >= CROSS_SIGNED_MAX)
        (leaf,) = await node.sign("web")
        refused = {root_id for root_id, reason in accepted_by(leaf, node).items() if reason is not None}
        assert refused == set(order[:2])
        (warning,) = changed.warnings
        assert all(root_id in warning for root_id in refused)
