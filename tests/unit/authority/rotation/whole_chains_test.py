"""A delivered chain is one valid path to a listed root, for weeks after each kind of change."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from datetime import timedelta

import pytest

from caserver.api.documents.ca import Roots
from caserver.environment import epoch_seconds
from caserver.operations.ca import DistrustRoot, IssuedLeaf, Plan, RotateRoot, UndoRotation, WithdrawRoot
from caserver.state.model import HOUR
from tests.testkit.nodes import DAY, Node, active, leading_node, operator_root, split_chain, why_not
from tests.testkit.paths import verify_whole_chain


@dataclass
class Mesh:
    """Holders that keep every chain as they got it."""

    node: Node
    leaves: list[IssuedLeaf] = field(default_factory=list)

    @property
    def now(self) -> int:
        return epoch_seconds(self.node.clock)

    async def leaf(self) -> IssuedLeaf:
        self.leaves += await self.node.sign("web")
        return self.leaves[-1]

    async def wait(self, seconds: int) -> None:
        self.node.clock.jump(seconds)
        await self.node.clock.advance(0)

    async def live(self, hours: int) -> None:
        for _ in range(hours // 6):
            await self.leaf()
            await self.wait(6 * HOUR)
            self.leaves = [each for each in self.leaves if each.not_after >= self.now]
            roots = [each.pem for each in self.node.state.roots]
            for each in self.leaves:
                assert verify_whole_chain(split_chain(each.chain_pem), roots, self.node.clock.now()) is None

    async def do(self, step: str) -> Plan:
        match step:
            case "rotate" | "force":
                return await self.node.change(RotateRoot(without_cross_signing=step == "force"))
            case "undo":
                return await self.node.change(UndoRotation())
            case "distrust":
                return await self.node.change(DistrustRoot(root_id=""))
            case "own":
                return await self.node.configure(operator_root("ec-384"))
            case _:
                return await self.node.configure({"LeafCertTTL": step})


@pytest.fixture
async def mesh() -> AsyncIterator[Mesh]:
    async with leading_node() as node:
        yield Mesh(node)


@pytest.mark.parametrize(
    "story",
    [
        "rotate",
        "distrust",
        "own 24 rotate",
        "rotate 48 rotate 48 rotate",
        "rotate 156 rotate",
        "rotate 24 rotate 24 undo",
        "rotate 24 undo 24 undo 24 undo",
        "rotate 120 force 6 undo",
        "rotate 150 rotate 6 undo",
        "rotate 24 12h",
        "12h rotate 24 rotate",
        "rotate 100h 72h",
    ],
)
async def test_chains_stay_whole_until_one_root_is_left(mesh: Mesh, story: str) -> None:
    for step in story.split():
        await (mesh.live(int(step)) if step.isdigit() else mesh.do(step))
    await mesh.live(11 * 24)
    assert [each.intermediate_certs for each in Roots.of(mesh.node.state).roots] == [None]


async def test_the_old_root_accepts_new_leaves_for_a_week_and_leaves_when_the_plan_said(mesh: Mesh) -> None:
    old, began = active(mesh.node), mesh.now
    for dry_run in (True, False):
        plan = await mesh.node.change(RotateRoot(dry_run=dry_run))
        assert plan.rotation is not None
        assert plan.rotation.old_root_removed_at == began + 10 * DAY
    assert [each.act_at - began for each in mesh.node.authority.expiries[:2]] == [7 * DAY, 10 * DAY + 1]
    await mesh.wait(7 * DAY - 1)
    assert why_not(await mesh.leaf(), old.pem, mesh.node.clock.now() + timedelta(hours=71)) is None
    await mesh.wait(1)
    assert len(split_chain((await mesh.leaf()).chain_pem)) == 1
    await mesh.wait(3 * DAY)
    assert mesh.node.state.root(old.id)
    await mesh.wait(1)
    assert not mesh.node.state.root(old.id)


async def test_a_withdrawn_root_leaves_chains_and_the_list_of_roots(mesh: Mesh) -> None:
    await mesh.do("rotate")
    stolen = active(mesh.node)
    await mesh.do("distrust")
    await mesh.do("rotate")
    assert len(split_chain((await mesh.leaf()).chain_pem)) == 4
    await mesh.node.change(WithdrawRoot(stolen.id))
    _, link = split_chain((await mesh.leaf()).chain_pem)
    assert {each.intermediate_certs for each in Roots.of(mesh.node.state).roots} == {None, (link,)}
