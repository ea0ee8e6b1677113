import asyncio
import gc
import gzip
import weakref
from contextlib import suppress
from dataclasses import replace

import pytest

from caserver.errors import Unavailable
from caserver.server.api.call import BODIES_MAX, BlockedQueries, Body, BodyCache, Call, NodeView
from caserver.server.api.documents.servers import Readiness
from caserver.server.api.freshness import block, fresh_state, metadata, wait_time
from caserver.server.api.options import Options, parse
from caserver.server.api.shared_waits import SharedWaits
from caserver.server.operations.cluster import ReadAt, ReadIndex
from caserver.server.raft.ports import Leadership
from caserver.server.replication.selectors import roots_index
from caserver.server.state.stored.model import CAState, Index
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy, settle


def options(query: str) -> Options:
    return parse(query, {}, None)


@pytest.mark.parametrize(("wait", "seconds"), [("", 300.0), ("-1s", 300.0), ("2s", 2.0), ("10h", 600.0)])
def test_the_wait_has_a_default_and_a_maximum(wait: str, seconds: float) -> None:
    assert wait_time(options(f"wait={wait}"), 0.0) == seconds


def test_a_body_is_compressed_once() -> None:
    body = Body(b"{}" * 100)

    assert gzip.decompress(body.gzipped) == body.plain
    assert body.gzipped is body.gzipped


def test_a_body_is_rendered_once() -> None:
    cache, built = BodyCache(), []

    def get(key: int) -> bytes:
        return cache.get(key, lambda: built.append(key) or b"%d" % key).plain  # type: ignore[func-returns-value]

    assert [get(key) for key in (1, 2, 1)] == [b"1", b"2", b"1"]
    assert built == [1, 2]
    for key in range(2 * BODIES_MAX):
        assert get(key) == b"%d" % key


class SetLog:
    """Log whose state and leadership the test sets."""

    def __init__(self) -> None:
        self.state = CAState(index=Index(5), roots_index=Index(5))
        self.leadership = Leadership(node="n1", leader="n2", term=1, is_leader=False, last_contact=0.25)
        self._moved = asyncio.Event()

    def set(self, index: int) -> None:
        self.state = CAState(index=Index(index), roots_index=Index(index))
        moved, self._moved = self._moved, asyncio.Event()
        moved.set()

    async def changed(self, select, seen):
        while (value := select(self.state, self.leadership)) == seen:
            await self._moved.wait()
        return value


class FakeLeader:
    """Leader that answers with an index."""

    def __init__(self, index: int) -> None:
        self.index = index
        self.requests: list[object] = []

    async def execute(self, caller: object, request: object) -> ReadAt:
        self.requests.append(request)
        return ReadAt(self.index)


def view(log: SetLog, *, index: int = 5) -> NodeView:
    return NodeView(
        log=log,  # type: ignore[arg-type]
        leader=FakeLeader(index),  # type: ignore[arg-type]
        leaf_cache=None,  # type: ignore[arg-type]
        leaf_requests=None,  # type: ignore[arg-type]
        overload=None,  # type: ignore[arg-type]
        receipts=None,  # type: ignore[arg-type]
        surveyor=None,  # type: ignore[arg-type]
        status_index=None,  # type: ignore[arg-type]
        inventory=None,  # type: ignore[arg-type]
        gate=None,  # type: ignore[arg-type]
        clock=ManualClock(),
        entropy=SeededEntropy(),
        node_name="n1",
        https_ca=None,
        settings=None,  # type: ignore[arg-type]
        reload=None,  # type: ignore[arg-type]
        serves_ca=lambda: True,
        ready=lambda: Readiness(ready=True),
        certificates=tuple,
        expiries=tuple,
        raft=None,  # type: ignore[arg-type]
        backups=None,  # type: ignore[arg-type]
        telemetry=None,  # type: ignore[arg-type]
        conditions=None,
        libraries=None,  # type: ignore[arg-type]
    )


def call(query: str) -> Call:
    return Call(options=options(query), remote="10.0.0.1:5")


def lead(log: SetLog) -> None:
    log.leadership = Leadership(node="n1", leader="n1", term=2, is_leader=True)


@pytest.mark.parametrize(
    ("leads", "query", "asked"),
    [
        (True, "", []),
        (True, "consistent", [ReadIndex(consistent=True)]),
        (True, "stale", []),
        (None, "", [ReadIndex()]),
        (None, "stale", []),
        (False, "", [ReadIndex()]),
        (False, "consistent", [ReadIndex(consistent=True)]),
        (False, "stale", []),
        (False, "stale&max_stale=1s", []),
        (False, "stale&max_stale=100ms", [ReadIndex()]),
    ],
)
async def test_a_read_asks_the_leader_unless_it_may_be_stale(
    *, leads: bool | None, query: str, asked: list[ReadIndex]
) -> None:
    log = SetLog()
    node = view(log)
    if leads is not False:
        lead(log)
    if leads is None:  # it leads, but the quorum has not confirmed that lately
        log.leadership = replace(log.leadership, fresh_until=node.clock.monotonic())
    await fresh_state(node, call(query))

    assert node.leader.requests == asked  # type: ignore[attr-defined]


async def test_a_follower_waits_until_it_has_applied_the_leaders_index() -> None:
    log = SetLog()
    node = view(log, index=7)
    task = asyncio.ensure_future(fresh_state(node, call("")))
    await settle()
    log.set(6)
    await settle()

    assert not task.done()
    log.set(7)
    assert (await task).index == 7


async def test_a_follower_that_cannot_catch_up_is_unavailable() -> None:
    node = view(SetLog(), index=7)
    task = asyncio.ensure_future(fresh_state(node, call("")))
    await node.clock.advance(6.0)  # type: ignore[attr-defined]

    assert isinstance(task.exception(), Unavailable)


async def test_a_blocking_query_waits_for_a_greater_index() -> None:
    log = SetLog()
    node = view(log)
    task = asyncio.ensure_future(block(node, call("index=6&wait=60s"), roots_index))
    await settle()
    log.set(6)
    await settle()

    assert not task.done()
    log.set(7)
    assert await task is True


async def test_a_blocking_query_ends_after_its_wait() -> None:
    node = view(SetLog())
    task = asyncio.ensure_future(block(node, call("index=5&wait=16s"), roots_index))
    await node.clock.advance(15.0)  # type: ignore[attr-defined]
    early = task.done()
    await node.clock.advance(1.0)  # type: ignore[attr-defined]

    assert (early, task.result()) == (False, True)


@pytest.mark.parametrize(
    ("wait", "ends"),
    [("4s", [4.25, 4.25, 4.25, 4.5]), ("3s", [3.125, 3.125, 3.25, 3.375]), ("250ms", [0.3125, 0.375, 0.5, 0.5625])],
)
async def test_waits_end_together_and_at_most_a_sixteenth_later(wait: str, ends: list[float]) -> None:
    node, ended = view(SetLog()), []

    async def ask(after: float) -> None:
        await node.clock.sleep(after / 16)
        await block(node, call(f"index=5&wait={wait}"), roots_index)
        ended.append(node.clock.monotonic())

    asking = asyncio.gather(*map(ask, (1, 2, 4, 5)))
    await settle()
    while not asking.done():
        await node.clock.advance(1 / 16)  # type: ignore[attr-defined]

    assert ended == ends


async def blocked(node: NodeView, *queries: str) -> list[asyncio.Future[bool]]:
    tasks = [asyncio.ensure_future(block(node, call(each), roots_index)) for each in queries]
    await settle()
    return tasks


async def test_equal_queries_share_their_confirmation() -> None:
    node = view(SetLog())
    tasks = await blocked(node, "index=5&wait=4250ms&consistent")
    for _ in range(20):
        await node.clock.advance(0.011)
        tasks += await blocked(node, "index=5&wait=4s")
    await node.clock.advance(4.0)
    assert not any(each.done() for each in tasks)
    node.leader.requests.clear()
    await node.clock.advance(0.1)

    assert all(each.result() for each in tasks)
    assert sorted(each.consistent for each in node.leader.requests) == [False, True]


async def test_a_query_ends_by_its_own_index_and_freshness() -> None:
    log = SetLog()
    queries = "index=5", "index=5&stale", "index=5&max_stale=1ms", "index=6"
    low, stale, too_stale, high = await blocked(view(log, index=7), *queries)
    log.set(6)
    await settle()

    assert [each.done() for each in (low, stale, too_stale, high)] == [False, True, False, False]
    log.set(7)
    assert await asyncio.gather(low, too_stale, high) == [True, True, True]


async def test_a_query_gets_no_confirmation_that_began_before_it() -> None:
    log = SetLog()
    node = view(log, index=7)
    (early,) = await blocked(node, "index=5")
    log.set(6)
    await settle()
    log.set(5)
    (late,) = await blocked(node, "index=5")
    log.set(7)
    await asyncio.gather(early, late)

    assert len(node.leader.requests) == 2


async def test_equal_queries_are_cancelled_one_by_one() -> None:
    log, before = SetLog(), asyncio.all_tasks()
    node = view(log)
    first, second, alone = await blocked(node, "index=5", "index=5", "index=6")
    first.cancel()
    alone.cancel()
    (again,) = await blocked(node, "index=6")
    log.set(7)

    assert await asyncio.gather(second, again) == [True, True]
    (last,) = await blocked(node, "index=7")
    last.cancel()
    await settle()
    assert asyncio.all_tasks() == before


async def test_a_failed_wait_is_freed_without_the_garbage_collector() -> None:
    async def fail() -> None:
        raise Unavailable("no leader")

    async def query(connection: asyncio.Event) -> None:
        with suppress(Unavailable):
            await SharedWaits().join("key", fail, fail)

    gc.disable()
    try:
        await query(connection := asyncio.Event())
        held = weakref.ref(connection)
        del connection
        await settle()

        assert held() is None
    finally:
        gc.enable()


async def test_equal_queries_all_get_the_error() -> None:
    node = view(SetLog(), index=7)
    tasks = await blocked(node, *["index=5&wait=500ms"] * 3)
    await node.clock.advance(6.0)

    assert [type(each.exception()) for each in tasks] == [Unavailable] * 3


@pytest.mark.parametrize("query", ["", "index=0", "index=4&wait=60s"])
async def test_a_query_with_an_old_index_does_not_block(query: str) -> None:
    assert await block(view(SetLog()), call(query), roots_index) is False


async def test_the_number_of_blocking_queries_is_limited() -> None:
    blocked = BlockedQueries(limit=1)

    async def wait() -> None:
        with blocked.slot():
            await asyncio.Event().wait()

    first = asyncio.ensure_future(wait())
    await settle()
    with pytest.raises(Unavailable, match="too many blocking queries"):
        await wait()
    blocked.cancel()
    await asyncio.wait((first,))

    assert first.cancelled()


def test_the_headers_show_the_leader() -> None:
    log = SetLog()
    node = view(log)

    assert metadata(node, 9) == {"X-Consul-Index": "9", "X-Consul-Knownleader": "true", "X-Consul-Lastcontact": "250"}
    assert metadata(node, 0, stale=False)["X-Consul-Lastcontact"] == "0"
    log.leadership = Leadership(node="n1", leader=None, term=2, is_leader=False, last_contact=3.0)
    assert metadata(node, 0) == {
        "X-Consul-Index": "1",
        "X-Consul-Knownleader": "false",
        "X-Consul-Lastcontact": "3000",
    }
    assert metadata(node, 0, stale=False) == metadata(node, 0)


async def test_a_leader_whose_raft_thread_stands_still_does_not_claim_contact() -> None:
    log = SetLog()
    node = view(log)
    lead(log)
    past = node.clock.monotonic() - 20
    log.leadership = replace(log.leadership, seen_at=past, fresh_until=past)
    await fresh_state(node, call("max_stale=10s"))

    assert list(metadata(node, 9).values()) == ["9", "false", "20000"]
    assert node.leader.requests == [ReadIndex()]  # type: ignore[attr-defined]
