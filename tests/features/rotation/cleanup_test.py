"""Pending cleanups over HTTP, on the leader and through a follower."""

from __future__ import annotations

import json

import pytest

from tests.testkit.api.world import World, running
from tests.testkit.rigs.nodes import operator_root

LIST, FORGET = "/v1/connect/ca/cleanup", "/v1/connect/ca/cleanup/forget"


async def pending(world: World) -> list[dict[str, object]]:
    answer = await world.fetch("GET", LIST)
    assert answer.status == 200, answer.text
    found: list[dict[str, object]] = json.loads(answer.text)["Cleanups"]
    return found


@pytest.mark.parametrize("leader", ["n1", "n2"])
async def test_a_cleanup_is_listed_and_abandoned(leader: str) -> None:
    async with running(dev=False, leader=leader) as world:
        assert await pending(world) == []
        domain = world.log.state.trust_domain
        assert domain is not None
        config = operator_root("ec-256", trust_domain=domain)
        body = json.dumps({"Provider": "consul", "Config": config}).encode()
        put = await world.fetch("PUT", "/v1/connect/ca/configuration", body=body, advance=5)
        assert put.status == 200, put.text
        (one,) = await pending(world)
        assert (one["Provider"], one["Left"], one["Reason"]) == ("consul", [], "")
        answer = await world.fetch("PUT", f"{FORGET}?id={one['ID']}")
        assert (answer.status, json.loads(answer.text)) == (200, {"Success": True})
        assert await pending(world) == []


@pytest.mark.parametrize(("query", "status"), [("", 400), ("?id=", 400), ("?id=9", 404)])
async def test_an_unknown_or_missing_id_is_refused(query: str, status: int) -> None:
    async with running() as world:
        answer = await world.fetch("PUT", FORGET + query)
        assert answer.status == status
        assert "cleanup" in answer.text
