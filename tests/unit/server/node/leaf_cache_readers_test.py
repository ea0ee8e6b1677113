"""Readers of a leaf do not affect each other, and a dropped leaf leaves nothing behind."""

from __future__ import annotations

import asyncio

import pytest

from caserver.common.text.fields import Secret
from caserver.errors import PermissionDenied, RateLimited, Unavailable
from caserver.server.acl.permissions import Caller
from caserver.server.holders.reissue import renew_window
from caserver.server.node.leaf_cache import RENEWALS_MAX
from tests.testkit.doubles.fakes import settle
from tests.testkit.rigs.leaf_rig import LIFE, Rig, running


async def test_the_limit_of_one_reader_does_not_affect_another() -> None:
    rig = Rig()
    rig.signer.gate.clear()
    limited, other = (
        asyncio.ensure_future(rig.cache.leaf(Caller(token=Secret(each)), "web")) for each in ("busy", "good")
    )
    await settle()
    rig.signer.failure, rig.signer.denies = RateLimited("Rate limit reached, try again later"), "busy"
    rig.signer.gate.set()

    with pytest.raises(RateLimited):
        await limited
    assert (await other).leaf.service == "web"


async def test_a_refused_token_is_asked_for_once() -> None:
    rig = Rig()
    rig.signer.gate.clear()
    callers = [Caller(token=Secret("gone"), source=f"n1 10.0.0.1:{port}") for port in range(20)]
    reads = [asyncio.ensure_future(rig.cache.leaf(each, "web")) for each in callers]
    await settle()
    rig.signer.failure = PermissionDenied("ACL not found")
    rig.signer.gate.set()
    outcomes = await asyncio.gather(*reads, return_exceptions=True)

    assert [type(each) for each in outcomes] == [PermissionDenied] * 20
    assert rig.signer.count == 1


async def test_a_service_uses_no_space_after_its_reader_left_and_its_request_failed() -> None:
    rig = Rig()
    rig.signer.gate.clear()
    task = rig.start()
    await settle()
    task.cancel()
    await settle()
    rig.signer.failure = Unavailable("down")
    rig.signer.gate.set()
    await settle()

    assert rig.cache.size == 0


async def test_a_leaf_that_was_dropped_before_its_renewal_is_not_renewed() -> None:
    async with running(max_entries=RENEWALS_MAX + 1) as rig:
        for number in range(RENEWALS_MAX + 1):
            await rig.get(f"s{number}")
        rig.signer.gate.clear()
        rig.log.rotate("r2")
        await rig.clock.advance(renew_window(rig.log.state, 1))
        (idle,) = [each for each in rig.cache._entries.values() if each.waiting is None]
        new = rig.start("new")
        await settle()
        rig.signer.gate.set()
        await new
        await settle()

        assert (idle.service in rig.cache._entries, idle.held) == (False, None)


async def test_the_limit_of_the_last_reader_does_not_keep_a_new_leaf_from_a_waiting_one() -> None:
    async with running() as rig:
        good, busy = (Caller(token=Secret(each)) for each in ("good", "busy"))
        first = await rig.cache.leaf(good, "web")
        waiting = asyncio.ensure_future(rig.cache.leaf(good, "web", after=first.index))
        await settle()
        await rig.cache.leaf(busy, "web")
        rig.signer.failure, rig.signer.denies = RateLimited("Rate limit reached, try again later"), "busy"
        rig.log.rotate("r2")
        for _ in range(50):
            await rig.clock.advance(1)

        assert waiting.result().index > first.index


async def test_a_reader_that_is_served_at_once_keeps_the_leaf_and_lends_its_token_to_renewals() -> None:
    other = Caller(token=Secret("another"))
    async with running() as rig:
        await rig.get()
        rig.recorded.append(other)
        for _ in range(8):
            assert rig.cache.cached(other, "web") is not None
            await rig.clock.advance(LIFE / 2)

        assert {caller.token for caller in rig.signer.callers[1:]} == {other.token}
