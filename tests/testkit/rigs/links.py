"""The links between servers on real sockets, without Raft."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from caserver.server.keys.keyring import Keyring
from caserver.server.raft.links.streams import Streams
from caserver.server.raft.messages import Message, Vote
from tests.testkit.waiting import HANG_LIMIT

NAMES = ("n1", "n2", "n3")
KEYRING = Keyring([bytes(range(32))])
FOREIGN = Keyring([bytes(32)])
VOTE = Vote(7)


@dataclass
class Node:
    """One server: its streams and everything that they reported."""

    streams: Streams
    received: list[tuple[str, Message]] = field(default_factory=list)
    links: list[tuple[str, bool]] = field(default_factory=list)
    defects: list[Exception] = field(default_factory=list)


async def stop(*nodes: Node) -> None:
    for node in nodes:
        node.streams.close()
    for node in nodes:
        await node.streams.wait_closed()


async def until(condition: Callable[[], object], seconds: float = HANG_LIMIT) -> None:
    async with asyncio.timeout(seconds):
        while not condition():  # noqa: ASYNC110  # what is waited for happens inside the streams
            await asyncio.sleep(0.005)
