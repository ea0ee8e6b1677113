"""The leaf cache after an operator denied a service or withdrew a root."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from caserver.errors import PermissionDenied
from caserver.server.state.stored.model import Index
from tests.testkit.doubles.fakes import settle
from tests.testkit.rigs.leaf_rig import CALLER, Rig, running


def deny(rig: Rig, *services: str) -> None:
    state = rig.log.state
    denied = state.denied.update(dict.fromkeys(services, 1))
    rig.log.set(replace(state, index=Index(state.index + 1), denied=denied))


async def test_the_key_of_a_denied_service_is_deleted_at_once() -> None:
    async with running() as rig:
        await rig.get("web")
        other = await rig.get("api")
        deny(rig, "web")
        await settle()

        assert (rig.cache.size, rig.cache.cached(CALLER, "web")) == (1, None)
        assert (await rig.get("api")).leaf is other.leaf


async def test_a_cached_leaf_is_not_served_before_its_deletion() -> None:
    rig = Rig()
    await rig.get("web")
    deny(rig, "web")
    rig.signer.failure = PermissionDenied("Permission denied")

    assert rig.cache.cached(CALLER, "web") is None
    with pytest.raises(PermissionDenied):
        await rig.get("web")


async def test_a_blocking_read_of_a_denied_service_ends_with_the_refusal() -> None:
    async with running() as rig:
        leaf = (await rig.get("web")).leaf
        waiting = rig.start("web", after=leaf.index)
        await settle()
        rig.signer.failure = PermissionDenied("Permission denied")
        deny(rig, "web")

        with pytest.raises(PermissionDenied):
            await waiting


async def test_a_leaf_that_arrives_after_the_denial_is_dropped() -> None:
    rig = Rig()
    rig.signer.gate.clear()
    waiting = rig.start("web")
    await settle()
    rig.signer.ahead = -1  # it was recorded before the denial
    deny(rig, "web")
    rig.signer.gate.set()

    (outcome,) = await asyncio.gather(waiting, return_exceptions=True)
    assert isinstance(outcome, PermissionDenied)
    assert "caserver services allow web" in outcome.detail
    assert rig.cache.size == 0


async def test_a_server_that_lags_behind_serves_an_allowed_service() -> None:
    rig = Rig()
    deny(rig, "web")
    rig.signer.ahead = 5

    assert (await rig.get("web")).leaf.service == "web"
    assert rig.cache.cached(CALLER, "web") is not None


async def test_a_leaf_of_a_withdrawn_root_is_replaced_at_the_next_read() -> None:
    rig = Rig()
    old = await rig.get("web")
    rig.log.rotate("r2")  # the new state has no other root

    assert rig.cache.cached(CALLER, "web") is None
    assert (old.leaf.root_id, (await rig.get("web")).leaf.root_id) == ("r1", "r2")


async def test_a_blocking_read_gets_a_new_leaf_as_soon_as_its_root_is_withdrawn():
    async with running() as rig:
        waiting = rig.start("web", after=(await rig.get("web")).leaf.index)
        await settle()

        rig.log.rotate("r2")  # the new state has no other root
        await settle()

        assert waiting.result().leaf.root_id == "r2"
