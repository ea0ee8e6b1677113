"""Invites, joins and lists hosts over HTTP."""

from __future__ import annotations

import json
from typing import Any, cast

from cryptography.hazmat.primitives.asymmetric import ec

from caserver.pki.host_proof import make_proof
from tests.testkit.api.acl_world import get, put
from tests.testkit.api.logging_in import post
from tests.testkit.api.world import Response, World
from tests.testkit.keys import private_key

KEY, OTHER_KEY = (cast("ec.EllipticCurvePrivateKey", private_key(name)) for name in ("ec-256", "ec-256-b"))
JOIN = "/v1/acl/join"
YEAR = 365 * 86400


async def made(world: World, *services: str, **members: Any) -> dict[str, Any]:
    """Create a join token."""
    answered = await put(world, "/v1/acl/join-token", {"Services": services, **members})
    assert answered.status == 200, answered.text
    found: dict[str, Any] = json.loads(answered.text)
    return found


def proof(world: World, key: ec.EllipticCurvePrivateKey = KEY, *, later: int = 0, release: str = "") -> str:
    return make_proof(key, int(world.clock.now().timestamp()) + later, {"release": release} if release else None)


async def join(world: World, shown: str, join_token: str = "") -> Response:
    return await post(world, JOIN, {"Proof": shown, "JoinToken": join_token})


async def hosts(world: World) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = json.loads((await get(world, "/v1/acl/hosts")).text)
    return found
