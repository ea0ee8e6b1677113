"""Changes, saves and restores a server with ACLs, to see which removals last."""

from __future__ import annotations

import json

import pytest_asyncio

from caserver.server.internode.releases import Release
from tests.testkit.api.acl_world import MASTER, get, guarded, put
from tests.testkit.api.backups import unchunked

CA, LEAF = "/v1/connect/ca", "/v1/agent/connect/ca/leaf/"
AS_MASTER = {"X-Consul-Token": MASTER}
LEVEL_1 = {"dev": False, "releases": {"n3": Release("0.1.0", 1)}}


@pytest_asyncio.fixture
async def world():
    async with guarded(dev=False, node="n2") as found:
        yield found


async def change(world, target, document=None):
    answer = await put(world, f"{CA}/{target}", document)
    assert answer.status == 200, answer.text


async def save(world):
    return unchunked((await world.fetch("GET", "/v1/snapshot", AS_MASTER)).body)


async def restore(world, backup):
    """Restore after a dry run, which must change nothing and predict the report."""
    before = world.log.state
    planned = await world.fetch("PUT", "/v1/snapshot/plan", AS_MASTER, backup)
    assert world.log.state.restored_index == before.restored_index
    done = await world.fetch("PUT", "/v1/snapshot?report", AS_MASTER, backup)
    assert (done.status, done.text) == (planned.status, planned.text)
    return done


async def leaf(world, service):
    return json.loads((await get(world, LEAF + service)).text)["CertPEM"]
