"""Bugs of a signer that the simulator must find. Each changes the answers of Kubernetes."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial

from tests.sim.mesh.world import Parts
from tests.testkit.doubles.kubernetes import Document, Link


class _Changed:
    def __init__(self, change: Callable[[Document], object], link: Link) -> None:
        self._change = change
        self._link = link
        self.time = link.time

    async def call(self, *request) -> bytes:
        return self._changed(await self._link.call(*request))

    @asynccontextmanager
    async def stream(self, *request) -> AsyncIterator[AsyncIterator[bytes]]:
        async with self._link.stream(*request) as lines:
            yield (self._changed(line) async for line in lines)

    def _changed(self, data: bytes) -> bytes:
        answer = json.loads(data)
        for document in answer.get("items") or [answer.get("object", answer)]:
            self._change(document)
        return json.dumps(answer).encode()


def _no_volumes(document: Document) -> None:
    document.get("spec", {}).pop("volumes", None)


def _no_key(document: Document) -> None:
    document.get("data", {}).pop("tls.key", None)


PLANTED = {
    "a signer sees only the pods behind a Service": Parts(link=partial(_Changed, _no_volumes)),
    "a signer reads no key from a Secret": Parts(link=partial(_Changed, _no_key)),
}
