"""Undo a rotation, distrust and withdraw a root, renew the intermediate."""

from __future__ import annotations

import contextlib
import json
from collections.abc import AsyncIterator

import pytest

from caserver.errors import InvalidConfig
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import (
    DistrustRoot,
    Effect,
    Plan,
    PlannedRequest,
    RenewIntermediate,
    RotateRoot,
    UndoRotation,
    WithdrawRoot,
)
from caserver.server.state.machine.sealing import sealed_values
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.rigs.nodes import (
    TRUST_DOMAIN,
    Node,
    active,
    initial_configuration,
    leading_node,
    operator_root,
    why_not,
)


async def change(node: Node, request: PlannedRequest | WithdrawRoot, request_id: str = "") -> Plan:
    answer = await node.execute(Caller(request_id=request_id), request)
    assert isinstance(answer, Plan)
    return answer


def given(node: Node) -> dict[str, object]:
    assert node.state.configuration is not None
    found: dict[str, object] = json.loads(node.state.configuration.stored.given)
    return found


async def test_undo_returns_to_the_former_root_and_its_key_type() -> None:
    async with leading_node() as node:
        first = active(node)
        await node.configure({"PrivateKeyBits": 384, "LeafCertTTL": "24h"})
        second = active(node)
        planned = await change(node, UndoRotation(dry_run=True))
        assert active(node) is second

        done = await change(node, UndoRotation())
        assert (planned.rotation and planned.rotation.to_root_id, done.rotation and done.rotation.to_root_id) == (
            first.id,
            first.id,
        )
        assert (active(node).id, active(node).pem) == (first.id, first.pem)
        assert given(node)["LeafCertTTL"] == "24h"
        assert given(node)["PrivateKeyBits"] == 256
        (leaf,) = await node.sign("web")
        assert [why_not(leaf, root.pem, node.clock.now()) for root in (first, second)] == [None, None]

        stays = await node.configure({**given(node), "LeafCertTTL": "48h"})
        assert stays.effect is Effect.STORE
        assert (await change(node, UndoRotation())).rotated
        assert active(node).id == second.id


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("rotations", [1, 2, 3])
async def test_the_plan_of_undo_has_the_length_of_the_real_chain(rotations: int) -> None:
    async with leading_node() as node:
        for _ in range(rotations):
            await change(node, RotateRoot())
        for _ in range(2):
            planned = (await change(node, UndoRotation(dry_run=True))).rotation
            done = (await change(node, UndoRotation())).rotation
            (leaf,) = await node.sign("web")

            assert planned is not None
            assert done is not None
            assert planned.chain_certificates == done.chain_certificates == leaf.chain_pem.count("BEGIN")


async def test_undo_makes_an_operators_root_that_of_the_configuration_again() -> None:
    own = operator_root("ec-384")
    async with leading_node() as node:
        await node.configure(own)
        theirs = active(node)
        await change(node, RotateRoot())
        assert "RootCert" not in given(node)

        await change(node, UndoRotation())
        assert active(node).id == theirs.id
        assert (given(node)["RootCert"], given(node)["PrivateKey"]) == (own["RootCert"], "<redacted>")
        assert (await node.configure({"LeafCertTTL": "24h"})).effect is Effect.STORE


async def test_undo_needs_a_former_root_with_its_key() -> None:
    async with leading_node() as node:
        with pytest.raises(InvalidConfig, match="there is no former root"):
            await change(node, UndoRotation())
        await change(node, DistrustRoot())
        with pytest.raises(InvalidConfig, match="is distrusted"):
            await change(node, UndoRotation())


async def test_undo_refuses_a_root_that_ends_before_a_new_leaf() -> None:
    short = {"RootCertTTL": "30h", "IntermediateCertTTL": "30h", "LeafCertTTL": "10h"}
    async with leading_node(initial_configuration(**short)) as node:
        await node.configure({"LeafCertTTL": "40h"})
        await change(node, RotateRoot())
        refusal = "expires at 2026-03-02T17:55:00Z, before a leaf that is issued now"
        assert refusal in (await change(node, UndoRotation(dry_run=True))).faults[0]
        with pytest.raises(InvalidConfig, match=refusal):
            await change(node, UndoRotation())


async def test_undo_warns_that_auto_rotate_replaces_an_old_root_again() -> None:
    short = {"RootCertTTL": "2000h", "IntermediateCertTTL": "2000h", "AutoRotate": True}
    async with leading_node(initial_configuration(**short)) as node:
        await change(node, RotateRoot())
        assert not (await change(node, UndoRotation(dry_run=True))).warnings
        await change(node, RotateRoot())
        node.clock.jump(1400 * 3600)
        assert "AutoRotate replaces this root at once" in (await change(node, UndoRotation(dry_run=True))).warnings[0]


async def test_a_distrusted_root_is_replaced_and_its_key_erased_at_once() -> None:
    own = operator_root("ec-256")
    async with leading_node() as node:
        await node.configure(own)
        old = active(node)
        (leaf,) = await node.sign("web")
        planned = await change(node, DistrustRoot(dry_run=True))
        done = await change(node, DistrustRoot(), "r1")
        again = await change(node, DistrustRoot(), "r1")

        assert (done.rotated, again.index) == (True, done.index)
        assert planned.warnings == done.warnings
        assert planned.steps[4] == f"Erase the key of the root {old.id} on all servers."
        assert any(f"caserver roots withdraw {old.id}" in each for each in done.warnings)
        known = node.state.root(old.id)
        assert known is not None
        assert (known.sealed_key, known.distrusted_at is None) == (None, False)
        assert {name.partition("/")[0] for name in sealed_values(node.state)} <= {"hmac", "root"}  # no copy is left
        assert why_not(leaf, old.pem, node.clock.now()) is None
        (new,) = await node.sign("web")
        assert why_not(new, old.pem, node.clock.now()) is None
        for same_key in (own, operator_root("ec-256", serial=78), {"PrivateKey": own["PrivateKey"]}):
            with pytest.raises(InvalidConfig, match="is distrusted"):
                await node.configure(same_key)


async def test_a_former_root_is_distrusted_without_a_rotation() -> None:
    async with leading_node() as node:
        old = active(node)
        await change(node, RotateRoot())
        new = active(node)
        done = await change(node, DistrustRoot(root_id=old.id), "r1")
        again = await change(node, DistrustRoot(root_id=old.id), "r1")

        assert (done.effect, again.index, active(node)) == (Effect.STORE, done.index, new)
        known = node.state.root(old.id)
        assert known is not None
        assert known.sealed_key is None


async def test_a_key_is_distrusted_in_all_certificates_of_an_operator() -> None:
    async with leading_node() as node:
        await node.configure(operator_root("ec-256"))
        old = active(node)
        await node.configure(operator_root("ec-256", serial=78))
        renewed = active(node)
        with pytest.raises(InvalidConfig, match=f"the active root {renewed.id} has the same key"):
            await change(node, DistrustRoot(root_id=old.id))

        done = await change(node, DistrustRoot())
        assert (
            f"the root {old.id} has the same key; to distrust it, too, run: caserver roots distrust {old.id}"
            in done.warnings
        )
        last = await change(node, DistrustRoot(root_id=old.id))
        assert "same key" not in str(last.warnings)
        assert {root.id for root in node.state.roots if root.sealed_key is None} == {old.id, renewed.id}


async def test_a_root_is_withdrawn_with_those_that_vouch_for_it() -> None:
    async with leading_node() as node:
        oldest = active(node)
        await change(node, RotateRoot())
        compromised = active(node)
        await node.sign("web", "api")
        await change(node, DistrustRoot())
        await node.sign("api")
        planned = await change(node, WithdrawRoot(compromised.id, dry_run=True))
        assert len(node.state.roots) == 3

        done = await change(node, WithdrawRoot(compromised.id), "r1")
        assert planned.warnings == done.warnings
        assert done.warnings[:2] == (
            "services that break until they have a new leaf: web",
            "services that may break: api",
        )
        assert len(done.steps) == 2
        assert oldest.id in done.steps[1]
        assert [root.active for root in node.state.roots] == [True]
        assert (await change(node, WithdrawRoot(compromised.id), "r1")).index == done.index


async def test_the_active_root_is_not_withdrawn_nor_one_that_it_has_cross_signed() -> None:
    async with leading_node() as node:
        first = active(node)
        with pytest.raises(InvalidConfig, match="caserver roots distrust"):
            await change(node, WithdrawRoot(first.id))
        await change(node, RotateRoot())
        second = active(node)
        await change(node, UndoRotation())  # the second root cross-signs the first one
        await change(node, UndoRotation())
        assert active(node).id == second.id
        for request in (WithdrawRoot(first.id), DistrustRoot(root_id=first.id)):
            with pytest.raises(InvalidConfig, match="has cross-signed the root"):
                await change(node, request)
        with pytest.raises(InvalidConfig, match=f"former roots: {first.id}"):
            await change(node, WithdrawRoot("aa:bb"))


async def test_the_built_in_provider_has_no_intermediate_to_renew() -> None:
    async with leading_node() as node:
        with pytest.raises(InvalidConfig, match="caserver rotate"):
            await change(node, RenewIntermediate())


VAULT = {"Address": "https://vault:8200", "Token": "s.t", "RootPKIPath": "root", "IntermediatePKIPath": "inter"}


@contextlib.asynccontextmanager
async def with_vault() -> AsyncIterator[tuple[Node, FakeVault]]:
    clock = ManualClock()
    server = FakeVault(clock)
    async with leading_node(clock=clock, server=server) as node:
        await node.configure(VAULT, provider="vault")
        yield node, server


async def test_undo_returns_from_vault_but_not_to_it() -> None:
    async with with_vault() as (node, _):
        vault = active(node)
        await change(node, UndoRotation())
        assert (active(node).provider, "Address" in given(node)) == ("consul", False)
        (leaf,) = await node.sign("web")
        assert why_not(leaf, vault.pem, node.clock.now()) is None
        with pytest.raises(InvalidConfig, match='set the former configuration with Provider "vault" again'):
            await change(node, UndoRotation())


async def test_the_intermediate_is_renewed_below_the_same_root() -> None:
    async with with_vault() as (node, _):
        before = active(node)
        planned = await change(node, RenewIntermediate(dry_run=True))
        done = await change(node, RenewIntermediate())
        after = active(node)

        assert (planned.effect, done.effect, done.reason) == (Effect.RENEW, Effect.RENEW, "a new one was requested")
        assert (after.id, after.signing_key_id == before.signing_key_id) == (before.id, False)


async def test_distrusting_a_root_in_vault_says_where_its_key_is() -> None:
    async with with_vault() as (node, server):
        with pytest.raises(InvalidConfig, match="has no other root"):
            await change(node, DistrustRoot())
        server.new_root("root", TRUST_DOMAIN)
        done = await change(node, DistrustRoot())
        assert "delete it at the provider vault" in done.warnings[-2]
