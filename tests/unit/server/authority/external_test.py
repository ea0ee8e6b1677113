"""Rotations to and from an external provider, its leaves, renewals and health, with a fake server."""

from __future__ import annotations

import asyncio
import json
from datetime import timedelta

import pytest
from structlog.testing import capture_logs

from caserver.common.text.fields import Secret
from caserver.errors import CSRRequired, InvalidConfig, NotLeader, ProviderRefused, ProviderUnavailable
from caserver.health.faults import Fault
from caserver.pki.certificates import describe
from caserver.pki.keys import public_key_der
from caserver.server.acl.permissions import Caller
from caserver.server.authority.exclusive_tasks import PROVIDER_TIMEOUT
from caserver.server.authority.rotation.rotation import ABORTED_CLEANUP_AFTER
from caserver.server.operations.ca import (
    DROP_AFTER,
    ChangeConfiguration,
    LeavesSigned,
    RotateRoot,
    ServiceKey,
    SignForClients,
    SignLeaves,
)
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.machine.ledger import leaves as recorded_leaves
from caserver.server.state.stored.commands import (
    ActivateRoot,
    BeginChange,
    RecordSerials,
    SetConfiguration,
    SetIntermediate,
)
from caserver.server.state.stored.model import HOUR, Index
from tests.testkit.builders.formats import parse_initial
from tests.testkit.builders.states import restores
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import FakeLog, ManualClock, settle
from tests.testkit.judges.faults import degraded
from tests.testkit.judges.leaks import ANY_KEY, leaks
from tests.testkit.keys import private_key
from tests.testkit.rigs.external_provider import (
    BUILTIN,
    UNLIMITED,
    VAULT_A,
    VAULT_B,
    accepted_by,
    assert_seamless,
    put,
    scene,
    vault,
)
from tests.testkit.rigs.nodes import (
    CLUSTER_ID,
    TRUST_DOMAIN,
    active,
    build_node,
    csr_for,
    leading_node,
    operator_root,
    running,
    split_chain,
    why_not,
)

CLEANED_UP = 90  # seconds after which a cleanup is done, including the minute of the clock guard


VAULT_B_SAME_PATH = vault("root-b", "inter-a")


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(
    "way",
    [
        [VAULT_A],
        [VAULT_A, BUILTIN],
        [VAULT_A, VAULT_B],
        [VAULT_A, VAULT_B_SAME_PATH],
        [VAULT_A, VAULT_B, VAULT_A],
        [BUILTIN, VAULT_A, BUILTIN, VAULT_B_SAME_PATH],
    ],
    ids=["in", "in-out", "a-b", "a-b-same-path", "a-b-a", "there-and-back"],
)
async def test_every_rotation_is_seamless_and_leaves_one_issuer(way: list[dict[str, object]]) -> None:
    node, server = scene()
    async with running(node):
        leaves = await node.sign("first")
        for config in way:
            changed = await put(node, config)
            assert changed.rotated
            await assert_seamless(node, leaves)
            await node.clock.advance(CLEANED_UP)
            await assert_seamless(node, leaves)
        assert degraded(node.authority) == {}
        assert node.state.cleanups == ()
        at = dict(active(node).backend)
        assert server.issuers == ({(at["path"], int(at["epoch"]))} if at else set())
        assert active(node).name == f"{active(node).provider.capitalize()} CA Root Cert"


async def test_an_operators_root_can_move_to_vault_and_back() -> None:
    clock = ManualClock()
    server = FakeVault(clock)
    server.roots["root-a"] = [(private_key("ec-256"), str(BUILTIN["RootCert"]))]
    async with leading_node(clock=clock, server=server) as node:
        generated = active(node)
        await put(node, BUILTIN)
        own = active(node)
        for config in (VAULT_A, BUILTIN):
            done = await put(node, config)
            (leaf,) = await node.sign("web")
            assert active(node).id == own.id
            assert done.rotation is not None
            assert (done.rotation.from_root_id, done.rotation.old_root_removed_at) == (own.id, None)
            assert all(change.former or change.wanted for change in done.changes)
            assert [why_not(leaf, root.pem, clock.now()) for root in (generated, own)] == [None, None]


async def test_the_first_root_can_come_from_an_external_provider() -> None:
    clock = ManualClock()
    server = FakeVault(clock)
    seed = parse_initial("vault", {**VAULT_A, "cluster_id": CLUSTER_ID})
    async with leading_node(seed, clock=clock, server=server) as node:
        root = active(node)
        (leaf,) = await node.sign("web")
        assert (root.provider, root.sealed_key, root.epoch) == ("vault", None, 1)
        assert root.signing_key_id == describe(root.intermediates[0]).signing_key_id
        assert len(split_chain(leaf.chain_pem)) == 2
        assert set(accepted_by(leaf, node).values()) == {None}


async def test_the_cluster_is_initialized_once_the_external_provider_answers() -> None:
    clock = ManualClock()
    server = FakeVault(clock, down=ProviderUnavailable("asleep"))
    node = build_node(
        FakeLog(), clock=clock, server=server, initial=parse_initial("vault", {**VAULT_A, "cluster_id": CLUSTER_ID})
    )
    async with running(node):
        assert degraded(node.authority)["CATrouble"].startswith("asleep\nthe CA is not initialized")
        server.down, server.hang = None, asyncio.Event()
        await clock.advance(40)
        assert "did not answer in time" in degraded(node.authority)["CATrouble"]
        server.hang = None
        await clock.advance(120)
        assert degraded(node.authority) == {}
        assert await node.sign("web")


class TestLeaves:
    async def test_serials_of_the_provider_are_added_to_the_ledger(self) -> None:
        node, server = scene()
        async with running(node):
            await put(node, VAULT_A)
            server.signed.clear()
            leaves = await node.sign("web", "db")
            assert [leaf.serial for leaf in recorded_leaves(node.state.ledger)] == [None, None]
            await node.clock.advance(1)
            recorded = {leaf.serial: leaf.batch for leaf in recorded_leaves(node.state.ledger)}
            assert set(recorded) == {leaf.serial for leaf in leaves} == set(server.signed)
            assert len(node.log.applied(RecordSerials)) == 1
            for leaf in leaves:
                assert leaf.not_after <= recorded[leaf.serial].not_after
                facts = describe(split_chain(leaf.chain_pem)[0])
                assert (leaf.not_before, leaf.not_after) == (facts.not_before, facts.not_after)

    async def test_recording_serials_is_retried_a_few_times(self) -> None:
        node, _ = scene()
        async with running(node):
            await put(node, VAULT_A)
            await node.sign("web")
            node.log.fail_next(2)
            await node.clock.advance(10)
            assert len(node.log.applied(RecordSerials)) == 1
            (leaf,) = await node.sign("web")
            node.log.fail_next(50)
            with capture_logs() as logs:
                await node.clock.advance(10)
            assert [entry["leaves"] for entry in logs if "serial numbers were not recorded" in entry["event"]] == [1]
            assert leaf.serial

    async def test_a_slow_signature_is_dropped_and_does_not_delay_others(self) -> None:
        node, _ = scene()
        async with running(node):
            await put(node, VAULT_A)
            node.external.hang = asyncio.Event()
            slow = [asyncio.ensure_future(node.execute(Caller(), SignLeaves((csr_for("a"),)))) for _ in "1234"]
            await settle()
            node.external.hang, released = None, node.external.hang
            assert await node.sign("b")
            await node.clock.advance(DROP_AFTER + 1)
            for call in slow:
                with pytest.raises(ProviderUnavailable, match="did not sign within 5 s"):
                    await call
            assert released is not None

    async def test_a_signature_that_arrived_during_a_stall_of_the_process_is_dropped(self) -> None:
        node, _ = scene()
        async with running(node):
            await put(node, VAULT_A)
            node.external.hang = asyncio.Event()
            call = asyncio.ensure_future(node.execute(Caller(), SignLeaves((csr_for("a"),))))
            await settle()
            node.clock.jump(DROP_AFTER + 1)  # the timeout cannot run before the answer arrives
            node.external.hang.set()
            with pytest.raises(ProviderUnavailable, match="did not sign within 5 s"):
                await call

    async def test_a_leaf_recorded_before_a_restore_is_dropped(self) -> None:
        node, _ = scene()
        async with running(node):
            await put(node, VAULT_A)
            past = node.state
            node.external.hang = asyncio.Event()
            signing = asyncio.ensure_future(node.execute(Caller(), SignLeaves((csr_for("a"),))))
            await settle()
            for command in restores(past):
                node.log.commit(command)
            node.external.hang.set()
            with pytest.raises(NotLeader, match="the cluster was restored"):
                await signing
            await node.clock.advance(1)
            assert node.log.applied(RecordSerials) == []

    async def test_a_key_of_a_server_needs_a_csr(self) -> None:
        node, _ = scene()
        async with running(node):
            key = ServiceKey("web", public_key_der(private_key("ec-256").public_key()), None, "")
            assert isinstance(await node.execute(Caller(source="n1"), SignForClients((key,))), LeavesSigned)
            await put(node, VAULT_A)
            count = node.state.ledger.leaf_count
            with pytest.raises(CSRRequired):
                await node.execute(Caller(source="n1"), SignForClients((key,)))
            assert node.state.ledger.leaf_count == count

    async def test_serials_from_before_a_restore_are_not_recorded_for_later_leaves(self) -> None:
        node, _ = scene()
        async with running(node):
            await put(node, VAULT_A)
            past = restores(node.state)
            await node.sign("before")
            for command in past:
                node.log.commit(command)
            await settle()
            (after,) = await node.sign("after")
            await node.clock.advance(2)
            recorded = recorded_leaves(node.state.ledger)
            assert [(leaf.service, leaf.serial) for leaf in recorded] == [("after", after.serial)]

    async def test_signing_works_again_after_the_provider_was_unavailable(self) -> None:
        node, server = scene()
        async with running(node):
            await put(node, VAULT_A)
            server.down = ProviderUnavailable("Vault is sealed")
            with pytest.raises(ProviderUnavailable, match="sealed"):
                await node.execute(Caller(), SignLeaves((csr_for("a"),)))
            server.down = None
            assert await node.sign("a")


class TestChanges:
    @pytest.mark.parametrize(
        "config",
        [vault(Token="s.other"), vault(LeafCertTTL="24h"), vault(TLSServerName="x"), vault(CSRMaxPerSecond=5)],
        ids=["token", "leaf-ttl", "tls", "limit"],
    )
    async def test_settings_without_effect_on_the_intermediate_are_stored(self, config: dict[str, object]) -> None:
        node, _ = scene()
        async with running(node):
            await put(node, VAULT_A)
            epoch, begun = node.state.ca_epoch, len(node.log.applied(BeginChange))
            changed = await put(node, config)
            assert not changed.rotated
            assert (node.state.ca_epoch, len(node.log.applied(BeginChange))) == (epoch, begun)
            assert len(node.log.applied(SetConfiguration)) == 1
            assert await node.sign("web")

    @pytest.mark.quick(cases=1)
    @pytest.mark.parametrize(
        "config",
        [vault(intermediate="inter-c"), vault(IntermediateCertTTL="1000h"), vault(PrivateKeyBits=384)],
        ids=["path", "ttl", "key"],
    )
    async def test_settings_of_the_intermediate_renew_it(self, config: dict[str, object]) -> None:
        node, server = scene()
        async with running(node):
            await put(node, BUILTIN)
            await put(node, VAULT_A)
            before = await node.sign("web")
            root, signer, hops = active(node), active(node).signing_key_id, active(node).intermediates[1:]
            changed = await put(node, config)
            assert not changed.rotated
            assert active(node).id == root.id
            assert active(node).signing_key_id != signer
            assert active(node).intermediates[1:] == hops
            await assert_seamless(node, before)
            await node.clock.advance(CLEANED_UP)
            await assert_seamless(node, before)
            assert server.issuers == {(str(config["IntermediatePKIPath"]), active(node).epoch)}

    async def test_a_new_root_of_the_provider_is_used_after_rotate(self) -> None:
        node, server = scene()
        async with running(node):
            await put(node, VAULT_A)
            old = active(node)
            with pytest.raises(InvalidConfig, match="set another RootPKIPath"):
                await node.change(RotateRoot())
            pem = server.new_root("root-a", TRUST_DOMAIN)
            index = node.state.index
            assert not (await put(node, VAULT_A)).rotated
            assert node.state.index == index
            before = await node.sign("web")
            assert (await node.change(RotateRoot())).rotated
            assert active(node).pem == pem != old.pem
            await assert_seamless(node, before)

    async def test_without_cross_signing_the_old_server_is_not_called(self) -> None:
        node, server = scene()
        async with running(node):
            await put(node, VAULT_A)
            server.down = ProviderUnavailable("gone for good")
            body = Secret(json.dumps({"Provider": "consul", "Config": BUILTIN}))
            planned = await node.change(ChangeConfiguration(body, dry_run=True))
            assert "ForceWithoutCrossSigning" in planned.faults[0]
            with pytest.raises(ProviderUnavailable, match="ForceWithoutCrossSigning"):
                await put(node, BUILTIN)
            node.external.calls.clear()
            assert (await put(node, BUILTIN, ForceWithoutCrossSigning=True)).rotated
            assert node.external.calls == []
            assert await node.sign("web")
            await node.clock.advance(CLEANED_UP)
            assert "CleanupOwed" in degraded(node.authority)
            server.down = None
            await node.clock.advance(600)
            assert server.issuers == set()
            assert degraded(node.authority) == {}

    async def test_a_cleanup_at_a_dead_server_does_not_delay_others(self) -> None:
        node, server = scene()
        async with running(node):
            await put(node, VAULT_A)
            epoch = active(node).epoch
            server.down = ProviderUnavailable("gone for good")
            await put(node, BUILTIN, ForceWithoutCrossSigning=True)
            await node.clock.advance(CLEANED_UP)
            assert "CleanupOwed" in degraded(node.authority)
            await put(node, {**operator_root("ec-384"), **UNLIMITED})
            await node.clock.advance(CLEANED_UP)
            assert [each.epoch for each in node.state.cleanups] == [epoch]
            assert "gone for good" in degraded(node.authority)["CleanupOwed"]

    async def test_a_cleanup_uses_the_present_token_if_the_old_one_is_refused(self) -> None:
        node, server = scene()
        async with running(node):
            await put(node, VAULT_A)
            server.revoked.add("s.token")
            await put(node, vault("root-b", "inter-b", Token="s.new"))
            await node.clock.advance(CLEANED_UP)
            assert server.issuers == {("inter-b", active(node).epoch)}
            assert degraded(node.authority) == {}

    @pytest.mark.parametrize("elsewhere", [{"Address": "https://other:8200"}, {"Namespace": "mesh"}])
    async def test_a_cleanup_never_sends_the_present_token_to_another_server_or_namespace(
        self, elsewhere: dict[str, object]
    ) -> None:
        node, server = scene()
        async with running(node):
            await put(node, VAULT_A)
            server.revoked.add("s.token")
            await put(node, vault("root-b", "inter-b", Token="s.new", **elsewhere))
            await node.clock.advance(CLEANED_UP)
            assert "permission denied" in degraded(node.authority)["CleanupOwed"]
            server.revoked.clear()
            await node.clock.advance(600)
            assert degraded(node.authority) == {}

    @pytest.mark.parametrize("member", ["prepare", "sign_leaves"])
    async def test_a_failed_change_keeps_the_old_issuer_and_is_cleaned_up(self, member: str) -> None:
        node, server = scene()
        async with running(node):
            await put(node, VAULT_A)
            root, standing = active(node), server.issuers
            node.external.failures[member] = ProviderRefused("permission denied")
            with pytest.raises(ProviderRefused, match="permission denied"):
                await put(node, VAULT_B_SAME_PATH)
            node.external.failures.clear()
            assert active(node).id == root.id
            assert await node.sign("web")
            assert [each.root_id for each in node.state.cleanups if each.epoch > active(node).epoch] == [""]
            await node.clock.advance(ABORTED_CLEANUP_AFTER + CLEANED_UP)
            assert node.state.cleanups == ()
            assert server.issuers == standing
            assert (await put(node, VAULT_B_SAME_PATH)).rotated

    async def test_a_change_fails_if_the_server_hangs(self) -> None:
        node, server = scene()
        async with running(node):
            await put(node, VAULT_A)
            root = active(node)
            for _ in range(2):
                server.hang = asyncio.Event()
                call = asyncio.ensure_future(put(node, VAULT_B))
                await node.clock.advance(PROVIDER_TIMEOUT + 1)
                with pytest.raises(ProviderUnavailable, match="did not answer in time"):
                    await call
                server.hang = None
            assert active(node).id == root.id
            assert await node.sign("web")

    async def test_a_refused_token_changes_nothing(self) -> None:
        node, _ = scene()
        async with running(node):
            await put(node, VAULT_A)
            index = node.state.index
            with pytest.raises(InvalidConfig, match="token was refused"):
                await put(node, vault(Token="bad"))
            assert node.state.index == index

    async def test_warnings_of_the_provider_reach_the_caller(self) -> None:
        node, server = scene()
        async with running(node):
            server.intermediate_life = timedelta(hours=400)
            assert "the intermediate was clamped" in (await put(node, VAULT_A)).warnings


class TestRenewal:
    @pytest.mark.slow
    async def test_the_intermediate_is_renewed_after_half_of_its_lifetime(self) -> None:
        node, server = scene(leaf_cert_ttl="1h")
        async with running(node):
            server.intermediate_life = timedelta(hours=10)
            await put(node, vault(LeafCertTTL="1h"))
            before = await node.sign("web")
            signer, epoch, root = active(node).signing_key_id, node.state.ca_epoch, active(node)
            await node.clock.advance(4 * HOUR + 1800)
            assert active(node).signing_key_id == signer
            before = await node.sign("web")
            await node.clock.advance(1800 + 60)
            assert active(node).signing_key_id != signer
            assert active(node).id == root.id
            assert node.state.ca_epoch > epoch
            assert len(node.log.applied(SetIntermediate)) == 1
            await assert_seamless(node, before)
            await node.clock.advance(CLEANED_UP)
            assert server.issuers == {("inter-a", active(node).epoch)}
            assert node.state.configuration is not None
            assert len(node.log.applied(ActivateRoot)) == 2

    @pytest.mark.slow
    async def test_the_automatic_renewal_is_planned_and_keeps_the_index_of_the_configuration(self) -> None:
        node, server = scene(leaf_cert_ttl="1h")
        async with running(node):
            server.intermediate_life = timedelta(hours=10)
            await put(node, vault(LeafCertTTL="1h"))
            configuration = node.state.configuration
            with capture_logs() as logs:
                await node.clock.advance(6 * HOUR)
            assert [each["effect"] for each in logs if each["event"] == "CA change planned"] == ["renew"]
            assert node.state.configuration == configuration

    @pytest.mark.slow
    async def test_a_failed_renewal_is_retried_without_log_entries(self) -> None:
        node, server = scene(leaf_cert_ttl="1h")
        async with running(node):
            server.intermediate_life = timedelta(hours=10)
            await put(node, vault(LeafCertTTL="1h"))
            server.down = ProviderUnavailable("asleep")
            begun = len(node.log.applied(BeginChange))
            await node.clock.advance(6 * HOUR)
            assert len(node.log.applied(BeginChange)) == begun
            assert "could not be renewed: asleep" in degraded(node.authority)["IntermediateExpiring"]
            server.down = None
            await node.clock.advance(600)
            assert len(node.log.applied(SetIntermediate)) == 1
            assert degraded(node.authority) == {}

    @pytest.mark.slow
    async def test_a_renewal_that_meets_a_short_outage_is_repeated_within_seconds(self) -> None:
        node, server = scene(leaf_cert_ttl="1h")
        async with running(node):
            server.intermediate_life = timedelta(hours=10)
            await put(node, vault(LeafCertTTL="1h"))
            await node.clock.advance(4 * HOUR)
            server.down = ProviderUnavailable("asleep")
            while "IntermediateExpiring" not in degraded(node.authority):
                await node.clock.advance(5)
            server.down = None
            await node.clock.advance(10)
            assert len(node.log.applied(SetIntermediate)) == 1

    @pytest.mark.slow
    async def test_a_short_lived_intermediate_is_not_renewed_in_a_loop(self) -> None:
        node, server = scene(leaf_cert_ttl="1h")
        async with running(node):
            server.intermediate_life = timedelta(minutes=90)
            await put(node, vault(LeafCertTTL="1h"))
            await node.clock.advance(3 * HOUR)
            assert 4 <= len(node.log.applied(SetIntermediate)) <= 6

    async def test_a_missing_intermediate_is_replaced_at_once(self) -> None:
        node, server = scene()
        async with running(node):
            await put(node, VAULT_A)
            await node.clock.advance(60)
            server.signers["inter-a"].clear()
            with pytest.raises(ProviderUnavailable, match="gone"):
                await node.execute(Caller(), SignLeaves((csr_for("a"),)))
            await node.clock.advance(60)
            assert await node.sign("web")
            assert len(node.log.applied(SetIntermediate)) == 1
            await node.clock.advance(CLEANED_UP)
            assert degraded(node.authority) == {}


class TestHealth:
    async def test_problems_are_shown_and_their_begin_and_end_are_logged(self) -> None:
        node, server = scene()
        async with running(node):
            await put(node, VAULT_A)
            server.problems = (Fault("vault-token-expiring", "tomorrow"),)
            server.token_expires_at = 5.0
            with capture_logs() as logs:
                await node.clock.advance(100)
                assert degraded(node.authority) == {"vault-token-expiring": "tomorrow"}
                assert node.authority.token_expires_at == 5.0
                server.problems = ()
                await node.clock.advance(100)
            assert not degraded(node.authority)
            events = [entry["event"] for entry in logs if entry.get("code") == "vault-token-expiring"]
            assert events == ["the CA provider has a problem", "a problem of the CA provider is solved"]

    async def test_a_hanging_server_is_shown_as_a_problem(self) -> None:
        node, server = scene()
        async with running(node):
            await put(node, VAULT_A)
            node.log.commit(RecordSerials(1, (((1, 1, 1), 1),), Index(0)))
            server.hang = asyncio.Event()
            await node.clock.advance(100)
            assert "ProviderUnavailable" in degraded(node.authority)
            server.hang = None
            await node.clock.advance(100)
            assert degraded(node.authority) == {}

    async def test_a_follower_shows_no_problems_of_the_provider(self) -> None:
        node, server = scene()
        async with running(node):
            await put(node, VAULT_A)
            server.problems = (Fault("x", "y"),)
            await node.clock.advance(60)
            assert degraded(node.authority)
            node.log.step_down()
            await settle()
            assert degraded(node.authority) == {}


async def test_no_secret_is_logged_or_shown() -> None:
    node, _ = scene()
    with capture_logs() as logs:
        async with running(node):
            await put(node, vault(Token="s.very-secret"))
            await put(node, vault("root-b", Token="s.very-secret"))
    for content in (repr((logs, node.state, vars(node.authority))), b"".join(encode_state(node.state))):
        assert not leaks(content, "s.very-secret", ANY_KEY)
