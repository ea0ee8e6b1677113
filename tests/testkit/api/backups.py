"""Saves snapshots over HTTP, and changes the CA between them."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping
from pathlib import Path

from tests.testkit.api.world import Response, World

PATH = "/v1/snapshot"
CONSULS = Path(__file__).parents[2] / "contract" / "data" / "consul-snapshot.tgz"
ANOTHER_ROOT = {"Provider": "consul", "Config": {"PrivateKeyBits": 384}}


async def save(world: World, query: str = "") -> Response:
    answer = await world.fetch("GET", PATH + query)
    assert answer.status == 200, answer.text
    return Response(answer.status, answer.headers, unchunked(answer.body))


def unchunked(body: bytes) -> bytes:
    found, rest = b"", body
    while rest:
        size, _, rest = rest.partition(b"\r\n")
        found += rest[: int(size, 16)]
        rest = rest[int(size, 16) + 2 :]
    return found


async def change(world: World, body: Mapping[str, object]) -> None:
    answer = await world.fetch("PUT", "/v1/connect/ca/configuration", body=json.dumps(body).encode())
    assert answer.status == 200, answer.text


async def until(holds: Callable[[], bool]) -> None:
    """Wait for a condition that has no event."""
    while not holds():  # noqa: ASYNC110 - see above
        await asyncio.sleep(0.01)
