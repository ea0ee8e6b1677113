"""The paths below ``/v1/operator``, and servers for their answers."""

from __future__ import annotations

import json
from typing import Any

from caserver.server.raft.status import PeerStatus
from tests.testkit.api.world import World

CONFIGURATION = "/v1/operator/raft/configuration"
HEALTH = "/v1/operator/autopilot/health"
AUDIT = "/v1/operator/audit"
METRICS = "/v1/agent/metrics"
LEARNER = PeerStatus(connected=True, voter=False, last_contact=0.01, steady_for=1.0, last_index=3, last_term=1)
GONE = PeerStatus(connected=False, voter=True, last_contact=None, steady_for=1.0, last_index=0, last_term=0)


async def read(world: World, path: str) -> Any:
    answered = await world.fetch("GET", path)
    assert answered.status == 200, answered.text
    return json.loads(answered.text)
