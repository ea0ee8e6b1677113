"""Leaves, servers and health are as programs for release 8dec811 expect them."""

import asyncio
import json
from datetime import timedelta

import pytest

from tests.testkit.api.world import START, running

LEAF = "/v1/agent/connect/ca/leaf/web"


@pytest.mark.parametrize(
    ("header", "cache"), [("max-age=0", "MISS"), ("must-revalidate", "MISS"), ("max-age=9", "HIT")]
)
async def test_cache_control_asks_for_a_leaf_of_the_active_root(header, cache):
    async with running() as world:
        found = [await world.fetch("GET", LEAF, {"Cache-Control": header}) for _ in range(2)]
        assert (await world.fetch("PUT", "/v1/connect/ca/rotate")).status == 200
        found += [await world.fetch("GET", LEAF, {"Cache-Control": header}) for _ in range(2)]

    assert [each.headers["X-Cache"] for each in found] == ["MISS", "HIT", cache, "HIT"]


@pytest.mark.parametrize(("wanted", "count"), [("rack:1", 0), ("consul-network-segment:", 3)])
async def test_the_catalog_is_filtered_by_metadata(wanted, count):
    async with running(dev=False) as world:
        assert len(json.loads((await world.fetch("GET", f"/v1/catalog/nodes?node-meta={wanted}")).text)) == count
        assert (await world.fetch("GET", f"/v1/health/node/n1?node-meta={wanted}")).status == 200


async def test_an_expired_certificate_has_both_codes():
    async with running(certificate=(START - timedelta(days=9), START)) as world:
        found = json.loads((await world.fetch("GET", "/v1/status/ready")).text)

    assert {each["Code"] for each in found["Degraded"]} >= {"CertificateExpires", "CertificateInvalid"}


async def test_a_transfer_of_leadership_waits_for_an_election():
    async def elect():
        await world.clock.sleep(3)
        world.log.become_leader()

    async with running(dev=False) as world:
        world.log.step_down()
        transfer = world.fetch("PUT", "/v1/operator/raft/transfer-leader?id=n1", advance=5)
        election = asyncio.create_task(elect())
        assert (await transfer).status == 200
        await election
