"""Sets up an auth method, and logs in over HTTP."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from typing import Any

import pytest_asyncio

from tests.testkit.api.acl_world import guarded, put
from tests.testkit.api.world import Response, World
from tests.testkit.builders import jwts

LEAF = "/v1/agent/connect/ca/leaf/"
REFUSED = "Permission denied: the login was refused; the log of the leader has the reason"
METHOD, RULE = "/v1/acl/auth-method", "/v1/acl/binding-rule"


@pytest_asyncio.fixture
async def world() -> AsyncIterator[World]:
    async with guarded() as found:
        await set_up(found)
        yield found


async def set_up(world: World, config: dict[str, Any] | None = None, **members: Any) -> None:
    """Create the method m1, whose JWTs name their service."""
    method = {"Name": "m1", "Type": "jwt", "Config": config or jwts.config()} | members
    answered = await put(world, METHOD, method)
    assert answered.status == 200, answered.text
    rule = {"AuthMethod": "m1", "BindType": "service", "BindName": "${value.service}"}
    assert (await put(world, RULE, rule)).status == 200


def fresh(world: World, **changes: Any) -> dict[str, Any]:
    return jwts.claims_at(world.clock.now().timestamp(), **changes)


async def post(world: World, path: str, document: object = None, token: str = "") -> Response:
    body = b"" if document is None else json.dumps(document).encode()
    return await world.fetch("POST", path, {"X-Consul-Token": token} if token else {}, body)


async def log_in(world: World, jwt: str, **members: Any) -> Response:
    return await post(world, "/v1/acl/login", {"AuthMethod": "m1", "BearerToken": jwt} | members)


async def token_of(world: World, **claims: Any) -> dict[str, Any]:
    answered = await log_in(world, jwts.sign(fresh(world, **claims)))
    assert answered.status == 200, answered.text
    found: dict[str, Any] = json.loads(answered.text)
    return found
