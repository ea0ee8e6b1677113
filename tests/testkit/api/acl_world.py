"""A server with ACLs enabled, and tokens for it."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime
from typing import Any

from caserver.common.text.fields import Secret
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.keys.bootstrap_secret import BootstrapSecret
from caserver.server.state.machine.codec import encode_command, encode_state
from tests.testkit.api.world import KEYRING, Response, World, running

MASTER = "11111111-0000-0000-0000-000000000001"  # the management token of the recordings
ON = ACLSettings(enabled=True, default_allow=False, initial_management=Secret(MASTER))
UNKNOWN = "22222222-0000-0000-0000-00000000dead"


@asynccontextmanager
async def guarded(settings: ACLSettings = ON, **options: Any) -> AsyncIterator[World]:
    """A running server with ACLs enabled."""
    async with running(acl=settings, **options) as world:
        yield world


async def put(world: World, path: str, document: object = None, token: str = MASTER) -> Response:
    body = b"" if document is None else json.dumps(document).encode()
    return await world.fetch("PUT", path, {"X-Consul-Token": token}, body)


async def get(world: World, path: str, token: str = MASTER) -> Response:
    return await world.fetch("GET", path, {"X-Consul-Token": token} if token else {})


async def bootstrap(world: World, secret: str | None = None) -> Response:
    """Ask for a management token with the bootstrap secret of the cluster, or with ``secret``."""
    return await put(world, "/v1/acl/bootstrap", token=bootstrap_secret(world) if secret is None else secret)


def bootstrap_secret(world: World) -> str:
    """The secret of the next bootstrap, which servers keep in their data directory."""
    found = BootstrapSecret(KEYRING).next(world.log.state)
    assert found is not None
    return found.reveal()


async def made_token(world: World, rules: str = "", **members: Any) -> dict[str, Any]:
    """Create a token, with a policy of its own if ``rules`` are given."""
    if rules:
        name = f"p{len(world.log.state.acl.policies)}"
        policy = await put(world, "/v1/acl/policy", {"Name": name, "Rules": rules})
        assert policy.status == 200, policy.text
        members["Policies"] = [{"Name": name}]
    token = await put(world, "/v1/acl/token", members)
    assert token.status == 200, token.text
    found: dict[str, Any] = json.loads(token.text)
    return found


async def secret_of(world: World, rules: str) -> str:
    """Create a token with these rules and return its secret."""
    return str((await made_token(world, rules))["SecretID"])


def at(instant: str) -> float:
    """Convert a time of the API to epoch seconds."""
    return datetime.fromisoformat(instant).timestamp()


def stored_by(world: World) -> bytes:
    """Return the state and all commands as a server writes them to its disk."""
    return b"\n".join((*encode_state(world.log.state), *(encode_command(each) for each, _ in world.log.entries)))
