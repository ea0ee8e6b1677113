"""Pending cleanups at a server that is gone for good, listed and abandoned."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from caserver.errors import NotFound, NotLeader, PermissionDenied, ProviderUnavailable
from caserver.server.acl.permissions import Caller
from caserver.server.authority.writes import Write
from caserver.server.operations.ca import AbandonCleanup, CleanupDetails, CleanupsRead, ReadCleanups, Removed
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import FakeLog, ManualClock, settle
from tests.testkit.judges.faults import degraded
from tests.testkit.rigs.external_provider import VAULT
from tests.testkit.rigs.nodes import CLUSTER_ID, Node, build_node, initial_configuration, operator_root, running

TRIED = 90  # seconds after which a cleanup was tried, clock guard included
BUILTIN = {**operator_root("ec-256"), "CSRMaxPerSecond": 0}


def scene() -> tuple[Node, FakeVault]:
    clock = ManualClock()
    server = FakeVault(clock)
    return build_node(FakeLog(), clock=clock, server=server, initial=initial_configuration()), server


async def gone_for_good(node: Node, server: FakeVault) -> CleanupDetails:
    """Rotate away from a server that never comes back, and return its cleanup."""
    await node.configure(VAULT, provider="vault")
    server.down = ProviderUnavailable("gone for good")
    await node.configure(BUILTIN, ForceWithoutCrossSigning=True)
    await node.clock.advance(TRIED)
    (cleanup,) = await pending_at(node)
    return cleanup


async def pending_at(node: Node) -> tuple[CleanupDetails, ...]:
    answer = await node.execute(Caller(), ReadCleanups())
    assert isinstance(answer, CleanupsRead)
    return answer.cleanups


async def abandon(node: Node, cleanup_id: str, request_id: str = "r1") -> Removed:
    answer = await node.execute(Caller(request_id=request_id, source="n1 10.0.0.9"), AbandonCleanup(cleanup_id))
    assert isinstance(answer, Removed)
    return answer


async def test_a_pending_cleanup_names_place_leftovers_and_error() -> None:
    node, server = scene()
    async with running(node):
        cleanup = await gone_for_good(node, server)
        (retiring,) = node.state.cleanups

    assert (cleanup.provider, cleanup.address, cleanup.namespace, cleanup.path) == (
        "vault",
        "https://vault:8200",
        "mesh",
        "team/inter-a",
    )
    assert f"caserver-{CLUSTER_ID}-{retiring.epoch}" in cleanup.left[0]
    assert cleanup.id == f"{retiring.epoch}-{retiring.root_id.replace(':', '')[:8]}"
    assert "gone for good" in cleanup.reason
    assert "sesame" not in repr(cleanup)


async def test_an_abandoned_cleanup_is_logged_and_not_retried() -> None:
    node, server = scene()
    async with running(node):
        cleanup = await gone_for_good(node, server)
        assert f"cleanups forget {cleanup.id}" in degraded(node.authority)["CleanupOwed"]
        with capture_logs() as lines:
            await abandon(node, cleanup.id)
        assert await pending_at(node) == ()
        assert degraded(node.authority) == {}
        tried = node.external.calls.count("cleanup")
        await node.clock.advance(3600)
        assert node.external.calls.count("cleanup") == tried

    (event,) = [line for line in lines if line["event"] == "cleanup abandoned"]
    seen = {key: event[key] for key in ("id", "address", "path", "namespace", "left", "source")}
    assert seen == {
        "id": cleanup.id,
        "address": cleanup.address,
        "path": cleanup.path,
        "namespace": cleanup.namespace,
        "left": cleanup.left,
        "source": "n1 10.0.0.9",
    }
    assert "sesame" not in repr(event)


async def test_a_retry_succeeds_and_another_request_finds_nothing() -> None:
    node, server = scene()
    async with running(node):
        cleanup = await gone_for_good(node, server)
        first = await abandon(node, cleanup.id)
        assert await abandon(node, cleanup.id) == first
        with pytest.raises(NotFound, match="is pending: it was done, was abandoned"):
            await abandon(node, cleanup.id, request_id="r2")


async def test_other_cleanups_stay_pending() -> None:
    node, server = scene()
    async with running(node):
        cleanup = await gone_for_good(node, server)
        server.down = None
        await node.configure({**VAULT, "RootPKIPath": "root-b", "IntermediatePKIPath": "inter-b"}, provider="vault")
        server.down = ProviderUnavailable("gone for good")
        await node.configure({**operator_root("ec-384"), "CSRMaxPerSecond": 0}, ForceWithoutCrossSigning=True)
        await abandon(node, cleanup.id)
        (other,) = [each for each in await pending_at(node) if each.provider == "vault"]
        assert other.path == "inter-b"
        server.down = None
        await node.clock.advance(1200)
        assert await pending_at(node) == ()
        assert {path for path, _ in server.issuers} <= {cleanup.path}


async def test_a_caller_that_lost_its_permission_while_waiting_is_refused() -> None:
    node, server = scene()
    async with running(node):
        cleanup = await gone_for_good(node, server)

        request = AbandonCleanup(cleanup.id)
        no_more = SimpleNamespace(
            refusal=lambda *_: PermissionDenied("Permission denied"), accessor=lambda _: "a1", record=lambda _: None
        )
        write = Write(Caller(request_id="r1"), request, log=node.log, gate=no_more, clock=node.clock)

        with pytest.raises(PermissionDenied):
            await node.authority._cleanups.abandon(write, request)
        assert await pending_at(node) == (cleanup,)


class SlowToProve(FakeLog):
    """A log whose next barrier waits for ``slow``."""

    slow: asyncio.Event | None = None

    async def barrier(self, *, deadline: float = 5.0) -> None:
        slow, self.slow = self.slow, None
        if slow is not None:
            await slow.wait()
        await super().barrier(deadline=deadline)


async def test_abandoning_waits_for_the_end_of_an_attempt() -> None:
    clock, log = ManualClock(), SlowToProve()
    server = FakeVault(clock)
    node = build_node(log, clock=clock, server=server, initial=initial_configuration())
    async with running(node):
        cleanup = await gone_for_good(node, server)
        server.down, tried = None, node.external.calls.count("cleanup")
        proven = log.slow = asyncio.Event()
        await clock.advance(600)
        assert log.slow is None  # the next attempt is about to begin

        abandoning = asyncio.create_task(abandon(node, cleanup.id))
        await settle()
        assert not abandoning.done()
        proven.set()
        with pytest.raises(NotFound, match="it was done"):
            await abandoning

        assert (await pending_at(node), node.external.calls.count("cleanup")) == ((), tried + 1)


async def test_a_follower_refuses_to_list_cleanups() -> None:
    node = build_node(FakeLog().elsewhere("n2"))
    with pytest.raises(NotLeader):
        await node.execute(Caller(), ReadCleanups())
