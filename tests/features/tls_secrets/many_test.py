"""A signer with many namespaces."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from caserver.host.signer.api import Kubernetes

CONNECTIONS = 8  # that the writers of Secrets do not need


class SlowLists:
    """A transport with few connections, whose lists get no answer."""

    def __init__(self) -> None:
        self._connections = asyncio.Semaphore(CONNECTIONS)

    async def call(self, method: str, _path: str, _query: Mapping[str, str], _body: bytes, _accept: str) -> bytes:
        async with self._connections:
            if method == "GET":
                await asyncio.Event().wait()
            return b"renewed"


async def test_the_lease_does_not_wait_behind_the_lists_of_all_namespaces():
    kubernetes = Kubernetes(SlowLists())
    lists = [asyncio.ensure_future(anext(kubernetes.pages(f"/{number}/pods", {}))) for number in range(100)]
    await asyncio.sleep(0)

    assert await asyncio.wait_for(kubernetes.write("PUT", "/lease", {}), 5) == b"renewed"
    for task in lists:
        task.cancel()
