"""The way from the servers of one side to those of the other, and its faults."""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING
from urllib.parse import parse_qsl, urlsplit

from caserver.client.client import ClientError, ClientSettings
from caserver.server.authority.download import SET_MAX, TIMEOUT
from tests.sim.mesh.clocks import MachineClock
from tests.sim.mesh.network import Uplink
from tests.sim.mesh.threads import in_thread

if TYPE_CHECKING:
    from tests.sim.mesh.partners.world import Side


class Link:
    """Has the limits of the real download."""

    def __init__(self, world: Side, other: Side) -> None:
        self._world = world
        self._uplink = Uplink(world, "leader", MachineClock(world.loop), other=other.cluster)
        self.cuts = 0  # either side may cut it
        self.delay = 0.0  # seconds of each answer
        self.garble: Callable[[bytes], bytes] | None = None
        self.first_answer = b"{}"

    @property
    def fails(self) -> bool:
        return bool(self.cuts or self.garble or self.delay > TIMEOUT)

    async def download(self, url: str) -> bytes:
        parts = urlsplit(url)
        client = self._uplink.client(ClientSettings(f"https://{parts.netloc}", verify=False))
        async with asyncio.timeout(TIMEOUT):
            await asyncio.sleep(2 * TIMEOUT * bool(self.cuts))
            try:
                answer = await in_thread(partial(client.call, "GET", parts.path, query=dict(parse_qsl(parts.query))))
            except ClientError as exc:
                raise ValueError(type(exc).__name__) from None
            await asyncio.sleep(self.delay)
        self.first_answer = answer.body if self.first_answer == b"{}" else self.first_answer
        body = self.garble(answer.body) if self.garble else answer.body
        if len(body) > SET_MAX:
            raise ValueError("the answer is too long")
        return body


def link_cut(world: Side) -> Iterator[None]:
    """The partner cannot reach this side."""
    world.other.link.cuts += 1
    yield
    world.other.link.cuts -= 1


def own_link_cut(world: Side) -> Iterator[None]:
    return link_cut(world.other)


def both_links_cut(world: Side) -> Iterator[None]:
    with contextmanager(link_cut)(world), contextmanager(own_link_cut)(world):
        yield


def answers_slow(world: Side) -> Iterator[None]:
    world.other.link.delay = world.chance.choice((2, 4.5, 6))
    yield
    world.other.link.delay = 0.0


def answers_garbled(world: Side) -> Iterator[None]:
    link = world.other.link
    link.garble = world.chance.choice(
        (
            lambda body: body[:100],
            lambda body: body + b" " * SET_MAX,
            lambda _: b"<html>\xff</html>",
            lambda _: b"[" * 100_000,
            lambda _: link.first_answer,  # of a cache on the way
            _without_roots,
        )
    )
    yield
    link.garble = None


def _without_roots(body: bytes) -> bytes:
    signed = json.loads(body)
    offer = json.loads(base64.b64decode(signed["Offer"])) | {"Roots": []}
    return json.dumps(signed | {"Offer": base64.b64encode(json.dumps(offer).encode()).decode()}).encode()


FAULTS = (link_cut, link_cut, own_link_cut, both_links_cut, answers_slow, answers_garbled)
