"""Issues leaves, and reads the status of the CA."""

from __future__ import annotations

import json
from typing import Any

from caserver.server.operations.ca import IssuedLeaf
from caserver.server.state.stored.commands import IssueLeaves
from caserver.server.state.stored.model import HOUR, LeafBatch
from tests.testkit.api.world import Response, World

STATUS, LEAVES = "/v1/connect/ca/status", "/v1/connect/ca/leaves"


def read(answered: Response) -> Any:
    assert answered.status == 200, answered.text
    return json.loads(answered.text)


def issue(world: World, *services: str, life: int = 72 * HOUR) -> None:
    """Record a leaf of each service, and send it to one holder."""
    state, at = world.log.state, int(world.clock.now().timestamp())
    assert state.active_root is not None
    serials = tuple((state.index << 32) + number for number in range(len(services)))
    batch = LeafBatch(state.active_root.id, at - 60, at + life, services, serials)
    world.log.commit(IssueLeaves(at, state.ca_epoch, batch))
    for service, serial in zip(services, serials, strict=True):
        leaf = IssuedLeaf(serial, "", service, "", at - 60, at + life, batch.root_id, state.ca_epoch, state.next_index)
        world.node.receipts.note(leaf, "address 192.0.2.1")


async def put(world, verb, body=b""):
    return read(await world.fetch("PUT", f"/v1/connect/ca/{verb}", body=body))
