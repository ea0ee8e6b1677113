"""Denied services on the leader."""

from __future__ import annotations

import asyncio

import pytest

from caserver.errors import InvalidRequest, NotFound
from caserver.pki.keys import public_key_der
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import (
    ChangeDenial,
    DenialChanged,
    IssuedLeaf,
    LeavesSigned,
    ServiceKey,
    SignForClients,
    SignLeaves,
)
from caserver.server.operations.request import Failure
from caserver.server.state.stored.commands import IssueLeaves
from tests.testkit.doubles.fakes import settle
from tests.testkit.keys import private_key
from tests.testkit.rigs.nodes import Node, csr_for, leading_node

KEY = public_key_der(private_key("ec-256").public_key())


async def change(
    node: Node, service: str, request_id: str, *, denied: bool = True, dry_run: bool = False
) -> DenialChanged:
    answer = await node.execute(Caller(request_id=request_id), ChangeDenial(service, denied, dry_run))
    assert isinstance(answer, DenialChanged)
    return answer


async def test_no_csr_and_no_server_gets_a_leaf_for_a_denied_service() -> None:
    async with leading_node() as node:
        (before,) = await node.sign("old")
        answer = await change(node, "old", "r1")
        assert (answer.leaves, answer.last_expires_at) == (1, before.not_after)

        by_csr = await node.execute(Caller(), SignLeaves((csr_for("old"), csr_for("web"))))
        keys = SignForClients(tuple(ServiceKey(name, KEY, None, "") for name in ("old", "web")))
        by_key = await node.execute(Caller(source="n2"), keys)
        for signed in (by_csr, by_key):
            assert isinstance(signed, LeavesSigned)
            refused, issued = signed.results
            assert isinstance(issued, IssuedLeaf)
            assert isinstance(refused, Failure)
            assert (refused.kind, "caserver services allow old" in refused.detail) == ("PermissionDenied", True)

        await change(node, "old", "r2", denied=False)
        await node.sign("old")


async def test_a_leaf_that_is_recorded_after_the_denial_is_dropped() -> None:
    async with leading_node() as node:
        node.log.hold(IssueLeaves)
        signing = asyncio.ensure_future(node.execute(Caller(), SignLeaves((csr_for("old"), csr_for("web")))))
        await settle()
        await change(node, "old", "r1")
        node.log.release()
        answer = await signing

        assert isinstance(answer, LeavesSigned)
        refused, issued = answer.results
        assert (isinstance(refused, Failure), isinstance(issued, IssuedLeaf)) == (True, True)


async def test_a_retry_gets_the_first_result() -> None:
    async with leading_node() as node:
        first = await change(node, "old", "r1")
        await change(node, "old", "r2", denied=False)

        assert (await change(node, "old", "r1")).index == first.index
        assert not node.state.denied


async def test_a_plan_changes_nothing() -> None:
    async with leading_node() as node:
        before = node.state
        await change(node, "old", "r1", dry_run=True)

        assert node.state == before


async def test_a_wrong_name_is_refused() -> None:
    async with leading_node() as node:
        with pytest.raises(InvalidRequest):
            await change(node, "a/b", "r1")
        with pytest.raises(NotFound, match="no service is"):
            await change(node, "web", "r1", denied=False)
        await change(node, "old", "r1")
        with pytest.raises(NotFound, match="denied are: old"):
            await change(node, "web", "r2", denied=False)
