from __future__ import annotations

import asyncio
import gc
from typing import Any

import pytest
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from msgspec.structs import replace

from caserver.common.awaiting import within
from caserver.common.text.fields import Secret
from caserver.errors import InvalidRequest, NotInitialized, PermissionDenied, RateLimited, Unavailable
from caserver.server.acl.permissions import SERVICE_WRITE, Caller
from caserver.server.operations.request import Answer, Failure, Request
from caserver.server.state.stored.model import CAState, Index
from caserver.server.state.views.leaf_contents import OUTDATED
from tests.testkit.doubles.fakes import ManualClock, settle
from tests.testkit.rigs.leaf_rig import CALLER, CLUSTER, LIFE, Rig, running


async def test_the_first_read_creates_a_key_and_a_leaf() -> None:
    rig = Rig()
    cached = await rig.get("a b")

    assert (cached.hit, cached.age, cached.leaf.service) == (False, 0.0, "a b")
    assert cached.leaf.service_uri == f"spiffe://{CLUSTER}.consul/ns/default/dc/dc1/svc/a%20b"
    assert cached.key_pem.startswith("-----BEGIN EC PRIVATE KEY-----\n")
    assert load_pem_private_key(cached.key_pem.encode(), None).key_size == 256  # type: ignore[union-attr]
    assert rig.signer.callers == [CALLER]


async def test_no_repr_contains_the_key() -> None:
    cached = await Rig().get()

    assert "PRIVATE" not in repr(cached)


async def test_a_second_read_is_served_from_memory_with_its_age() -> None:
    rig = Rig()
    first = await rig.get()
    await rig.clock.advance(13.5)
    second = await rig.get()

    assert (second.hit, second.age, second.leaf, second.key_pem) == (True, 13.5, first.leaf, first.key_pem)
    assert rig.signer.count == 1


async def test_reads_of_one_service_share_one_request() -> None:
    rig = Rig()
    rig.signer.gate.clear()
    tasks = [rig.start() for _ in range(20)]
    await settle()
    rig.signer.gate.set()
    leaves = await asyncio.gather(*tasks)

    assert rig.signer.count == 1
    assert len({each.key_pem for each in leaves}) == 1


async def test_a_request_continues_when_its_first_reader_is_cancelled() -> None:
    rig = Rig()
    rig.signer.gate.clear()
    first, second = rig.start(), rig.start()
    await settle()
    first.cancel()
    await settle()
    rig.signer.gate.set()

    assert (await second).leaf.service == "web"


async def test_a_failure_reaches_all_readers_and_is_not_cached() -> None:
    rig = Rig()
    rig.signer.failure = RateLimited("Rate limit reached, try again later")
    outcomes = await asyncio.gather(rig.start(), rig.start(), return_exceptions=True)
    rig.signer.failure = None

    assert [type(each) for each in outcomes] == [RateLimited, RateLimited]
    assert (await rig.get()).hit is False


async def test_a_refused_csr_is_raised_as_its_error() -> None:
    rig = Rig()
    rig.signer.as_failure = Failure("InvalidCSR", "no")

    with pytest.raises(InvalidRequest, match=r"^no$"):
        await rig.get()


@pytest.mark.parametrize("service", ["", "a/b", "a\0b", "x" * 2000])
async def test_an_invalid_service_name_is_refused_at_once(service: str) -> None:
    rig = Rig()

    with pytest.raises(InvalidRequest):
        await rig.get(service)
    assert rig.signer.count == 0


async def test_a_name_with_a_slash_is_refused_in_consuls_words() -> None:
    expected = f"SPIFFE ID is not in the expected format: spiffe://{CLUSTER}.consul/ns/default/dc/dc1/svc/a/b"

    with pytest.raises(InvalidRequest) as caught:
        await Rig().get("a/b")
    assert caught.value.detail == expected


async def test_the_first_leaf_waits_for_the_initialization() -> None:
    rig = Rig()
    bootstrapped = rig.log.state
    rig.log.set(CAState())
    task = rig.start()
    await rig.clock.advance(2.0)
    rig.log.set(bootstrapped)

    assert (await task).leaf.service == "web"


async def test_a_leaf_fails_if_the_cluster_is_not_initialized_in_time() -> None:
    rig = Rig()
    rig.log.set(CAState())
    task = rig.start()
    await rig.clock.advance(7.5)

    assert isinstance(task.exception(), NotInitialized)


async def test_a_blocking_read_waits_for_the_renewal() -> None:
    async with running() as rig:
        first = await rig.get()
        task = rig.start(after=first.leaf.index, wait=2.0 * LIFE)
        await rig.clock.advance(0.5 * LIFE)

        assert not task.done()
        await rig.clock.advance(0.5 * LIFE)
        renewed = await task
        age = renewed.leaf.not_before - first.leaf.not_before
        assert (renewed.hit, renewed.leaf.index > first.leaf.index) == (False, True)
        assert 0.6 * LIFE <= age <= 0.9 * LIFE + 30


async def test_a_blocking_read_returns_the_cached_leaf_after_its_wait() -> None:
    rig = Rig()
    first = await rig.get()
    task = rig.start(after=first.leaf.index + 1000, wait=2.0)
    await rig.clock.advance(1.9)

    assert not task.done()
    await rig.clock.advance(0.2)
    assert ((await task).leaf, (await task).hit) == (first.leaf, False)


async def test_a_blocking_read_of_an_older_index_returns_at_once() -> None:
    rig = Rig()
    first = await rig.get()
    second = await rig.get(after=first.leaf.index - 1)

    assert (second.hit, second.leaf) == (True, first.leaf)


async def test_renewals_carry_the_token_of_the_last_reader() -> None:
    async with running() as rig:
        await rig.get()
        other = Caller(token=Secret("another"), source="n1 127.0.0.1:10")
        await rig.cache.leaf(other, "web")
        await rig.clock.advance(0.95 * LIFE)

        assert rig.signer.callers == [CALLER, other]


async def test_after_a_rotation_leaves_are_renewed_throughout_the_window() -> None:
    async with running() as rig:
        for number in range(20):
            await rig.get(f"s{number}")
        rig.log.rotate("r2")
        moved = []
        for _ in range(6):
            await rig.clock.advance(5.0)
            moved.append(rig.signer.count - 20)

        assert moved[-1] == 20
        assert 0 < moved[0] < 20
        assert (await rig.get("s0")).leaf.root_id == "r2"


@pytest.mark.slow
async def test_no_key_of_a_dropped_leaf_stays_in_memory() -> None:
    rig = Rig(max_entries=5)
    for number in range(500):
        await rig.get(f"s{number}")
    gc.collect()
    kept = [each for each in gc.get_objects() if type(each).__name__ == "Held" and each.leaf.service.startswith("s")]

    assert len(kept) == 5
    assert len(rig.cache._due) < 200


async def test_a_new_epoch_under_the_same_root_renews_leaves() -> None:
    async with running() as rig:
        await rig.get()
        rig.log.set(replace(rig.log.state, index=Index(rig.log.state.index + 1), ca_epoch=2))
        await rig.clock.advance(31.0)

        assert rig.signer.count == 2


async def test_a_lagging_server_does_not_renew_a_new_leaf() -> None:
    async with running() as rig:
        rig.signer.epoch, rig.signer.revision, rig.signer.ahead = 2, "newer", 5
        await rig.get()
        await rig.clock.advance(60.0)

        assert rig.signer.count == 1


async def test_a_lagging_server_renews_a_leaf_whose_grant_changed_while_it_was_issued() -> None:
    async with running() as rig:
        rig.signer.revision, rig.signer.ahead = OUTDATED, 5
        await rig.get()
        rig.signer.revision = "newer"
        await rig.clock.advance(90.0)

        assert rig.signer.count == 2


@pytest.mark.parametrize("news", ["none", "rotation", "revocation"])
async def test_a_lagging_server_shares_a_leaf_of_a_new_epoch_only_when_it_knows_that_epoch(news):
    async with running() as rig:
        rig.signer.epoch, rig.signer.ahead = 2, 5
        own, other = await rig.get(), Caller(token=Secret("other"))
        rig.recorded.append(other)
        assert rig.cache.cached(other, "web") is None
        reading = asyncio.ensure_future(rig.cache.leaf(other, "web"))
        await settle()
        if news == "revocation":
            rig.gate.refused.add("other")
        if news != "none":
            rig.log.rotate("r1")
        await rig.clock.advance(3.0)

        if news == "rotation":
            assert (await reading).key_pem == own.key_pem
        else:
            with pytest.raises(Unavailable if news == "none" else PermissionDenied):
                await reading


async def test_a_leaf_signed_during_a_rotation_is_renewed() -> None:
    async with running() as rig:
        rig.signer.gate.clear()
        rig.signer.epoch = 1
        task = rig.start()
        await settle()
        rig.log.rotate("r2")
        await settle()
        rig.signer.gate.set()
        await task
        rig.signer.epoch = None
        await rig.clock.advance(31.0)

        assert (task.result().leaf.epoch, (await rig.get()).leaf.epoch) == (1, 2)


async def test_a_reader_waits_for_the_renewal_in_the_last_tenth() -> None:
    rig = Rig()
    old = await rig.get()
    await rig.clock.advance(0.91 * LIFE)
    new = await rig.get()

    assert (new.hit, new.leaf.index > old.leaf.index) == (False, True)


async def test_a_valid_leaf_is_served_if_its_renewal_fails() -> None:
    rig = Rig()
    old = await rig.get()
    await rig.clock.advance(0.91 * LIFE)
    rig.signer.failure = Unavailable("down")
    first = await rig.get()
    second = await rig.get()

    assert (first.leaf, second.leaf) == (old.leaf, old.leaf)
    assert rig.signer.count == 2, "a reader does not wait again right after a failure"


async def test_an_expired_leaf_is_never_served() -> None:
    rig = Rig()
    await rig.get()
    rig.signer.failure = Unavailable("down")
    await rig.clock.advance(LIFE)

    with pytest.raises(Unavailable, match="down"):
        await rig.get()


async def test_a_blocking_read_does_not_return_an_expired_leaf() -> None:
    rig = Rig()
    old = await rig.get()
    await rig.clock.advance(0.5 * LIFE)
    task = rig.start(after=old.leaf.index, wait=0.6 * LIFE)
    await rig.clock.advance(0.7 * LIFE)

    assert (await task).leaf.index > old.leaf.index


async def test_nothing_is_renewed_while_the_clock_is_wrong() -> None:
    async with running() as rig:
        held = await rig.get()
        rig.clock_fault = "it jumped"
        rig.clock.set_wall(held.leaf.not_after - held.leaf.not_before - 120)
        await rig.clock.advance(300)
        assert rig.signer.count == 1
        rig.clock.set_wall(-(held.leaf.not_after - held.leaf.not_before - 120))
        rig.clock_fault = None
        await rig.clock.advance(300)
        assert rig.signer.count == 1
        await rig.clock.advance(held.leaf.not_after - held.leaf.not_before)
        assert rig.signer.count == 2


async def test_a_failed_renewal_is_repeated() -> None:
    async with running() as rig:
        old = await rig.get()
        rig.signer.failure = Unavailable("down")
        await rig.clock.advance(0.905 * LIFE)
        tried = rig.signer.count
        rig.signer.failure = None
        await rig.clock.advance(20.0)

        assert tried > 1
        assert (await rig.get()).leaf.index > old.leaf.index


async def test_a_bug_in_one_renewal_does_not_stop_the_others() -> None:
    async with running() as rig:
        await rig.get("web")
        await rig.get("db")
        execute = rig.signer.execute
        broken = 1

        async def once_broken(caller: Caller, request: Request[Any]) -> Answer:
            nonlocal broken
            if broken:
                broken -= 1
                raise ZeroDivisionError
            return await execute(caller, request)

        rig.signer.execute = once_broken  # type: ignore[method-assign]
        await rig.clock.advance(0.91 * LIFE)

        assert rig.signer.count == 4


async def test_an_unread_leaf_is_dropped_after_its_lifetime() -> None:
    async with running() as rig:
        await rig.get("idle")
        await rig.clock.advance(3 * LIFE)
        count = rig.signer.count
        await rig.clock.advance(3 * LIFE)

        assert rig.signer.count == count
        assert (await rig.get("idle")).hit is False


async def test_a_leaf_with_a_waiting_reader_is_not_dropped() -> None:
    async with running() as rig:
        first = await rig.get()
        task = rig.start(after=first.leaf.index + 3, wait=30 * LIFE)
        await rig.clock.advance(4 * LIFE)

        assert task.done()


async def test_a_full_cache_drops_the_least_recently_read_leaf() -> None:
    rig = Rig(max_entries=2)
    await rig.get("a")
    await rig.get("b")
    await rig.get("a")
    await rig.get("c")

    assert [(await rig.get(name)).hit for name in ("a", "c")] == [True, True]
    assert (await rig.get("b")).hit is False


async def test_a_cache_full_of_waiting_readers_refuses_more() -> None:
    rig = Rig(max_entries=1)
    rig.signer.gate.clear()
    task = rig.start("a")
    await settle()

    with pytest.raises(Unavailable, match="leaf_cache_max"):
        await rig.get("b")
    rig.signer.gate.set()
    await task


async def test_a_service_without_a_leaf_uses_no_space() -> None:
    rig = Rig(max_entries=1)
    rig.signer.failure = Unavailable("down")
    for name in ("a", "b", "c"):
        with pytest.raises(Unavailable, match="down"):
            await rig.get(name)
    rig.signer.failure = None

    assert (await rig.get("d")).hit is False


async def test_stopping_the_cache_cancels_its_requests() -> None:
    async with running() as rig:
        rig.signer.gate.clear()
        task = rig.start()
        await settle()
    outcome = await asyncio.gather(within(ManualClock(), 1, task), return_exceptions=True)

    assert isinstance(outcome[0], asyncio.CancelledError)


def ending(rig: Rig, seconds: float) -> None:
    """Let the active root expire in so many seconds; leaves are backdated by a minute, as always."""
    rig.signer.backdated = 60
    state = rig.log.state
    end = int(rig.clock.now().timestamp() + seconds)
    rig.log.set(replace(state, roots=(replace(state.roots[0], not_after=end),)))


@pytest.mark.parametrize("left", [2, 5, 20, 40, 600])
async def test_a_leaf_that_expires_with_its_root_is_not_renewed_earlier(left: int) -> None:
    async with running() as rig:
        ending(rig, left)
        await rig.get()
        await rig.clock.advance(0.0)
        for _ in range(10):
            await rig.clock.advance((left - 1.5) / 10)
            assert (await rig.get()).hit

        assert rig.signer.count == 1


async def test_a_leaf_that_expires_with_its_root_is_renewed_under_the_next_root() -> None:
    async with running() as rig:
        ending(rig, 600)
        await rig.get()
        await rig.clock.advance(300)
        rig.log.rotate("r2")
        await rig.clock.advance(31)

        assert (await rig.get()).leaf.root_id == "r2"
        assert rig.signer.count == 2


async def test_a_leaf_that_arrives_old_causes_no_renewal_loop() -> None:
    async with running() as rig:
        rig.signer.backdated = 30 * LIFE
        await rig.get()
        await rig.clock.advance(4.0)
        assert rig.signer.count == 1
        await rig.clock.advance(60.0)
        assert rig.signer.count < 15


async def test_every_read_needs_the_permission() -> None:
    rig = Rig()
    await rig.get()
    rig.gate.refused = {"unknown"}

    with pytest.raises(PermissionDenied):
        await rig.cache.leaf(Caller(token=Secret("unknown")), "web")

    assert {permission for _, permission in rig.gate.asked} == {SERVICE_WRITE.of("web")}
    assert (await rig.get()).hit


async def test_renewals_do_not_use_the_token_of_a_refused_reader() -> None:
    async with running() as rig:
        await rig.get()
        rig.gate.refused = {"unknown"}
        with pytest.raises(PermissionDenied):
            await rig.cache.leaf(Caller(token=Secret("unknown")), "web")
        await rig.clock.advance(0.95 * LIFE)

        assert rig.signer.count == 2
        assert rig.signer.callers == [CALLER, CALLER]


async def test_a_leaf_is_not_renewed_for_a_token_that_has_ended() -> None:
    async with running() as rig:
        await rig.get()
        rig.gate.refused = {"web-token"}
        await rig.clock.advance(0.95 * LIFE)

        assert (rig.signer.count, rig.cache.size) == (1, 0)


async def test_a_token_deleted_during_the_wait_gets_no_leaf() -> None:
    rig = Rig()
    first = await rig.get()
    waiting = asyncio.ensure_future(
        rig.cache.leaf(Caller(token=Secret("gone")), "web", after=first.leaf.index, wait=30.0)
    )
    await settle()
    rig.gate.refused = {"gone"}
    await rig.clock.advance(30.0)

    with pytest.raises(PermissionDenied):
        await waiting


async def test_a_refusal_of_one_reader_does_not_affect_another() -> None:
    rig = Rig()
    rig.signer.gate.clear()
    denied = asyncio.ensure_future(rig.cache.leaf(Caller(token=Secret("gone")), "web"))
    await settle()
    others = [asyncio.ensure_future(rig.cache.leaf(Caller(token=Secret(each)), "web")) for each in ("gone", "good")]
    await settle()
    rig.signer.failure = PermissionDenied("ACL not found")
    rig.signer.denies = "gone"
    rig.signer.gate.set()

    with pytest.raises(PermissionDenied):
        await denied
    with pytest.raises(PermissionDenied):
        await others[0]
    assert (await others[1]).leaf.service == "web"
    assert rig.signer.callers[-1].token == Secret("good")


async def test_a_reader_refused_by_the_leader_gets_no_cached_leaf() -> None:
    """The leader already knows that the token was deleted."""
    rig = Rig()
    await rig.get()
    rig.signer.failure, rig.signer.denies = PermissionDenied("ACL not found"), "gone"
    await rig.clock.advance(0.95 * LIFE)
    with pytest.raises(PermissionDenied):
        await rig.cache.leaf(Caller(token=Secret("gone")), "web")


async def test_a_cached_leaf_is_served_at_once() -> None:
    rig = Rig()
    assert rig.cache.cached(CALLER, "web") is None
    leaf = await rig.get()
    await rig.clock.advance(3.0)
    cached = rig.cache.cached(CALLER, "web")

    assert cached is not None
    assert (cached.leaf, cached.key_pem, cached.age, cached.hit) == (leaf.leaf, leaf.key_pem, 3.0, True)


async def test_no_leaf_is_served_at_once_if_the_caller_is_refused_or_its_delivery_is_not_recorded() -> None:
    rig = Rig()
    await rig.get()
    assert rig.cache.cached(Caller(token=Secret("another")), "web") is None
    rig.gate.refused = {"web-token"}
    assert rig.cache.cached(CALLER, "web") is None


async def test_no_leaf_is_served_at_once_in_its_last_tenth() -> None:
    rig = Rig()
    await rig.get()
    await rig.clock.advance(0.91 * LIFE)

    assert rig.cache.cached(CALLER, "web") is None


async def test_reading_at_once_keeps_a_leaf_in_a_full_cache() -> None:
    rig = Rig(max_entries=2)
    await rig.get("a")
    await rig.get("b")
    assert rig.cache.cached(CALLER, "a")
    await rig.get("c")

    assert rig.cache.cached(CALLER, "a")
    assert rig.cache.cached(CALLER, "b") is None
