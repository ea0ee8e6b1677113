"""A delivered chain is one valid path to a listed root, for weeks after each kind of change."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from datetime import timedelta

import pytest
from msgspec import json
from msgspec.structs import replace

from caserver.common.environment import epoch_seconds
from caserver.common.text.times import format_time
from caserver.errors import InvalidConfig, ProviderUnavailable
from caserver.pki.certificates import describe
from caserver.pki.diagnosis import TrustBundle, check_bundle, check_certificate
from caserver.server.acl.permissions import Caller
from caserver.server.api.documents.ca import Roots
from caserver.server.node.leaf_cache import LeafCache
from caserver.server.operations.ca import (
    DistrustRoot,
    Effect,
    InstallChain,
    IssuedLeaf,
    MakeCSR,
    Plan,
    RotateRoot,
    ShortenChains,
    UndoRotation,
    WithdrawRoot,
)
from caserver.server.replication.log import commit
from caserver.server.state.stored.model import HOUR
from caserver.server.state.views.lifecycle import listed_until, rotation_at
from caserver.server.state.views.lineage import root_of
from caserver.server.state.views.links import NewChains
from tests.testkit.builders import mesh as pki
from tests.testkit.builders.company import Company
from tests.testkit.builders.states import restores
from tests.testkit.builders.vault_configs import VAULT
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import ManualClock, settle
from tests.testkit.judges.paths import verify_whole_chain
from tests.testkit.rigs.leaf_rig import new_cache
from tests.testkit.rigs.nodes import DAY, Node, active, leading_node, operator_root, split_chain, why_not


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
            case "undo" | "distrust":
                return await self.node.change(UndoRotation() if step == "undo" else DistrustRoot(root_id=""))
            case "own":
                return await self.node.configure(operator_root("ec-384"))
            case "vault":
                return await self.node.configure(VAULT, provider="vault")
            case "company":
                company, made = Company.root(self.node.clock.now()), await self.node.execute(Caller(), MakeCSR())
                return await self.node.change(InstallChain(company.sign(made.csr) + company.pem))
            case _:
                return await self.node.configure({"LeafCertTTL": step})


@pytest.fixture
async def mesh() -> AsyncIterator[Mesh]:
    clock = ManualClock()
    async with leading_node(clock=clock, server=FakeVault(clock)) as node:
        yield Mesh(node)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    "story",
    [
        "rotate",
        "distrust",
        "own 24 rotate",
        "vault 24 undo",
        "vault 48 own",
        "company 48 company 48 rotate",
        "company 264 rotate undo 6 rotate",
        "rotate 48 rotate 48 rotate",
        "rotate 156 rotate",
        "rotate 24 rotate 24 undo",
        "rotate 24 undo 24 undo 24 undo",
        "rotate 120 force 6 undo",
        "rotate 150 rotate 6 undo",
        "rotate 24 12h",
        "12h rotate 24 rotate",
        "rotate 100h 72h",
        "120h 72h rotate 120 own 108",
        "120h 72h rotate 120 vault 372 own",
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


@pytest.fixture
async def cache(mesh: Mesh) -> AsyncIterator[LeafCache]:
    cache = new_cache(mesh.node.log, mesh.node, mesh.node.clock)
    runner = asyncio.create_task(cache.run())
    yield cache
    runner.cancel()
    await asyncio.gather(runner, return_exceptions=True)


@pytest.mark.parametrize("step", [ShortenChains, WithdrawRoot])
async def test_a_cache_shortens_its_chains_at_once(mesh: Mesh, cache: LeafCache, step: type) -> None:
    stolen = active(mesh.node)
    await mesh.do("distrust")
    web, db = [await cache.leaf(Caller(), name) for name in ("web", "db")]
    waiting = asyncio.create_task(cache.leaf(Caller(), "web", after=web.index))
    await settle()
    await mesh.node.change(step(stolen.id))
    await settle()
    for before, after in ((web, waiting.result()), (db, cache.cached(Caller(), "db"))):
        assert after is not None
        assert split_chain(after.leaf.chain_pem) == split_chain(before.leaf.chain_pem)[:-1]
        assert after.index > before.index
        assert after.memo is not before.memo


@pytest.mark.slow
async def test_after_the_first_step_the_roots_stay_until_they_are_withdrawn_together(mesh: Mesh) -> None:
    await mesh.do("rotate")
    stolen = active(mesh.node)
    await mesh.do("distrust")
    await mesh.live(156)
    effects = [(await mesh.node.change(ShortenChains(stolen.id, dry))).effect for dry in (True, False, False)]
    assert effects == [Effect.STORE, Effect.STORE, Effect.NOTHING]
    assert len(split_chain((await mesh.leaf()).chain_pem)) == 1
    await mesh.live(24)
    assert [each.intermediate_certs for each in Roots.of(mesh.node.state).roots] == [None] * 3
    await mesh.node.change(WithdrawRoot(stolen.id))
    assert len(mesh.node.state.roots) == 1


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("signs", [True, False])
async def test_a_cache_drops_a_link_that_ends_before_its_leaf(mesh: Mesh, cache: LeafCache, signs: bool) -> None:
    await mesh.do("rotate")
    await mesh.do("720h")
    held = await cache.leaf(Caller(), "web")
    assert 10 * DAY - 600 < held.renew_after < 10 * DAY - 60
    await mesh.wait(10 * DAY - 700)
    waiting = asyncio.create_task(cache.leaf(Caller(), "web", after=held.index, wait=HOUR))
    await settle()
    assert not waiting.done()
    if not signs:
        mesh.node.control.failures["sign_leaves"] = ProviderUnavailable("asleep")
    await mesh.node.clock.advance(640)
    assert len(split_chain(waiting.result().leaf.chain_pem)) == 1
    assert (waiting.result().leaf.serial != held.leaf.serial) == signs


async def test_the_plan_warns_of_a_lifetime_that_outlasts_a_link(mesh: Mesh) -> None:
    await mesh.do("rotate")
    last_day = format_time(mesh.now + 7 * DAY - 300)  # the link begins five minutes early
    assert (await mesh.do("12h")).warnings == (await mesh.do("72h")).warnings == ()
    (warning,) = (await mesh.do("100h")).warnings
    assert f"raise LeafCertTTL after {last_day}" in warning
    await mesh.wait(7 * DAY)
    assert (await mesh.do("720h")).warnings == ()


async def test_the_plan_warns_if_only_one_of_two_links_is_too_short(mesh: Mesh) -> None:
    for step in ("rotate", "240h", "rotate", "72h"):
        await mesh.do(step)
    (warning,) = (await mesh.do("100h")).warnings
    assert "can outlive their cross-signed certificate" in warning


async def test_a_rotation_with_a_longer_lifetime_warns_of_the_link_before(mesh: Mesh) -> None:
    await mesh.do("rotate")
    await mesh.wait(DAY)
    plan = await mesh.node.configure({**operator_root("ec-384"), "LeafCertTTL": "240h"})

    assert any("raise LeafCertTTL after" in each for each in plan.warnings)


async def test_a_link_of_an_expiring_root_is_carried_until_its_last_minutes(mesh: Mesh) -> None:
    await mesh.node.configure(operator_root("ec-256", days=33), ForceWithoutCrossSigning=True)
    old = active(mesh.node)
    await mesh.do("rotate")
    await mesh.wait(old.not_after - mesh.now - 601)
    assert why_not(await mesh.leaf(), old.pem, mesh.node.clock.now()) is None
    await mesh.wait(1)
    assert len(split_chain((await mesh.leaf()).chain_pem)) == 1


async def set_clock(mesh: Mesh, days: int) -> None:
    mesh.node.clock.set_wall(days * DAY)
    await mesh.node.clock.advance(HOUR + 100)


@pytest.mark.slow
@pytest.mark.parametrize("story", ["undo", "undo rotate", "force"])
@pytest.mark.parametrize("meanwhile", ["72h", "rotate"])
async def test_commands_repair_a_year_ahead(mesh: Mesh, story: str, meanwhile: str) -> None:
    first = active(mesh.node)
    await mesh.leaf()
    await set_clock(mesh, 365)
    for step in ("rotate", meanwhile):
        await mesh.node.sign("db")
        await mesh.do(step)
    await mesh.node.configure({"AutoRotate": True})
    await set_clock(mesh, -365)

    for step in story.split():
        await mesh.do(step)
    assert (active(mesh.node).id == first.id) == (story == "undo")
    assert (why_not(await mesh.leaf(), first.pem, mesh.node.clock.now()) is None) == (story != "force")
    assert rotation_at(mesh.node.state, mesh.now) == mesh.now + 90 * DAY
    await mesh.live(11 * 24)
    assert (len(mesh.node.state.roots), mesh.node.state.cleanups) == (1, ())


async def test_rotate_below_a_root_from_the_future_names_undo_and_changes_nothing(mesh: Mesh) -> None:
    await set_clock(mesh, 365)
    await mesh.do("rotate")
    await set_clock(mesh, -365)
    before = mesh.node.state.roots
    assert "caserver rotate undo" in str((await mesh.node.change(RotateRoot(dry_run=True))).faults)
    with pytest.raises(InvalidConfig, match="caserver rotate undo"):
        await mesh.do("rotate")
    assert mesh.node.state.roots == before


async def test_a_root_from_the_future_neither_returns_nor_leaves_without_its_cross_signer(mesh: Mesh) -> None:
    await set_clock(mesh, 365)
    await mesh.do("rotate")
    early = active(mesh.node)
    await set_clock(mesh, -365)
    with pytest.raises(InvalidConfig, match="caserver rotate undo"):
        await mesh.do("distrust")
    await mesh.do("undo")
    with pytest.raises(InvalidConfig, match="is not valid before"):
        await mesh.do("undo")
    with pytest.raises(InvalidConfig, match="has cross-signed"):
        await mesh.node.change(WithdrawRoot(early.id))


async def test_the_cross_signer_of_a_distrusted_root_from_the_future_does_not_return(mesh: Mesh) -> None:
    await mesh.do("own")
    await mesh.wait(11 * DAY)
    await set_clock(mesh, 365)
    await mesh.do("rotate")
    stolen = active(mesh.node)
    await set_clock(mesh, -365)
    await mesh.do("force")
    await mesh.node.change(DistrustRoot(root_id=stolen.id))
    for step in ("undo", "own"):
        with pytest.raises(InvalidConfig, match="has cross-signed the distrusted root"):
            await mesh.do(step)


async def test_a_link_from_the_future_is_not_delivered(mesh: Mesh) -> None:
    await mesh.do("rotate")
    await set_clock(mesh, 2)
    await mesh.do("undo")
    await mesh.node.sign("db")
    await set_clock(mesh, -2)
    await mesh.live(72)


async def test_a_clock_behind_removes_no_root(mesh: Mesh) -> None:
    await mesh.do("rotate")
    await set_clock(mesh, -365)
    await mesh.wait(11 * DAY)
    assert len(mesh.node.state.roots) == 2


@pytest.mark.slow
@pytest.mark.parametrize("story", ["rotate 150 rotate", "rotate 24 rotate 24 undo"])
async def test_doctor_finds_no_fault_on_any_day(mesh: Mesh, story: str) -> None:
    for step in (*story.split(), *["24"] * 11):
        await (mesh.live(int(step)) if step.isdigit() else mesh.do(step))
        bundle, now = json.decode(json.encode(Roots.of(mesh.node.state)), type=TrustBundle), mesh.node.clock.now()
        leaf, general = await mesh.leaf(), check_bundle(bundle, now)
        assert not [each for each in (general, *check_certificate(leaf.chain_pem, bundle, now)) if each.remedy]
        for root in (each for each in bundle.roots if "any one" in general.result or str(each) in general.result):
            assert why_not(leaf, root.pem, now) is None


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("leaf_ttl", ["72h", "240h"])
@pytest.mark.parametrize("story", ["company undo rotate", "rotate company undo rotate", "company rotate undo company"])
async def test_doctor_shows_no_failure_in_the_month_after_an_undone_move(mesh: Mesh, story: str, leaf_ttl: str) -> None:
    for step in (leaf_ttl, *story.split()):
        await mesh.do(step)
        await mesh.wait(60)
    for _ in range(16):
        bundle = json.decode(json.encode(Roots.of(mesh.node.state)), type=TrustBundle)
        found = check_bundle(bundle, mesh.node.clock.now())
        assert found.is_warning or not found.remedy
        await mesh.leaf()
        await mesh.wait(2 * DAY)


@pytest.mark.parametrize(("story", "is_warning"), [("rotate force undo", False), ("rotate undo force undo", True)])
async def test_doctor_names_the_root_on_the_branch_that_no_leaf_carries(mesh: Mesh, story: str, is_warning) -> None:
    for step in story.split():
        await mesh.do(step)
        await mesh.wait(60)
    bundle, now = json.decode(json.encode(Roots.of(mesh.node.state)), type=TrustBundle), mesh.node.clock.now()
    leaf, found = await mesh.leaf(), check_bundle(bundle, now)

    (refusing,) = (each for each in bundle.roots if why_not(leaf, each.pem, now))
    assert (found.result, found.is_warning) == (f"services that know only {refusing} reject new leaves", is_warning)


@pytest.mark.parametrize("story", ["own", "own rotate"])
async def test_doctor_accepts_a_root_that_was_renewed_with_its_key(mesh: Mesh, story: str) -> None:
    for step in story.split():
        await mesh.do(step)
    await mesh.node.configure(operator_root("ec-384", serial=78, days=4000))
    bundle, now = json.decode(json.encode(Roots.of(mesh.node.state)), type=TrustBundle), mesh.node.clock.now()
    leaf, found = await mesh.leaf(), check_bundle(bundle, now)

    assert not any(why_not(leaf, each.pem, now) for each in bundle.roots)
    assert found.result == f"services that know any one of the {len(bundle.roots)} roots accept new leaves"


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("story", ["rotate undo undo undo", "rotate undo rotate undo", "rotate rotate undo rotate"])
async def test_after_a_return_the_whole_chain_fits_every_earlier_bundle(mesh: Mesh, story: str) -> None:
    bundles = []
    for step in story.split():
        bundles.append([each.pem for each in mesh.node.state.roots])
        await mesh.do(step)
        leaf, now = await mesh.leaf(), mesh.node.clock.now()
        assert not any(verify_whole_chain(split_chain(leaf.chain_pem), each, now) for each in bundles)
        assert not any(why_not(leaf, each.pem, now) for each in mesh.node.state.roots)


@pytest.mark.slow
async def test_chains_of_a_lost_root_stay_whole_after_a_restore(mesh: Mesh) -> None:
    await mesh.do("rotate")
    saved = mesh.node.state
    await mesh.live(120)
    await mesh.do("rotate")
    await mesh.live(36)
    for command in restores(saved, request_id="restore", at=mesh.now):
        await commit(mesh.node.log, command)
    await mesh.live(120)
    assert len(mesh.node.state.roots) == 1


async def test_a_link_of_a_former_release_keeps_its_week_and_its_root(mesh: Mesh) -> None:
    pems, began = (pki.root("ec-256"), pki.root("ec-384")), int(pki.NOW.timestamp())
    link = pki.crossed(pems[1], old=pems[0], old_key="ec-256", days=7)
    old, new = (
        replace(root_of(pem, name="", provider="consul", intermediates=()), leaf_ttl_max=72 * HOUR) for pem in pems
    )
    new = replace(new, active=True, activated_at=began, intermediates=(link,))
    state, ends = replace(mesh.node.state, roots=(replace(old, rotated_out_at=began), new)), describe(link).not_after
    assert NewChains(state, new).carried_until(began) == {link: ends - 600}
    assert listed_until(state, began) == {old.id: ends}


async def test_no_served_link_certifies_a_withdrawn_key_although_its_cross_signer_stays(mesh: Mesh) -> None:
    await mesh.do("own")
    await mesh.do("rotate")
    stolen = active(mesh.node)
    await mesh.wait(2 * DAY)
    await mesh.do("rotate")
    await mesh.wait(7 * DAY)
    await mesh.do("own")
    await mesh.wait(DAY + HOUR)  # the link from the own root to the stolen one has expired
    await mesh.node.change(WithdrawRoot(stolen.id))
    served = [describe(pem) for root in Roots.of(mesh.node.state).roots for pem in root.intermediate_certs or ()]
    assert served
    assert describe(stolen.pem).subject not in {name for each in served for name in (each.subject, each.issuer)}


async def test_a_doubted_clock_takes_no_link_from_a_cached_chain(mesh: Mesh) -> None:
    await mesh.do("rotate")
    await mesh.do("720h")
    clock = ManualClock()
    cache = new_cache(mesh.node.log, mesh.node, clock, clock_fault=lambda: "it differs from the other servers")
    before = await cache.leaf(Caller(), "web")
    assert len(split_chain(before.leaf.chain_pem)) == 2
    for days in (11, -11):
        clock.set_wall(days * DAY)
        assert (await cache.leaf(Caller(), "web")).leaf == before.leaf
