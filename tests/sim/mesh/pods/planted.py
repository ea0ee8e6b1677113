"""Bugs of a signer that the simulator must find. Each changes what passes between the signer and Kubernetes."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial

from tests.sim.mesh.world import Parts
from tests.testkit.doubles.kubernetes import Document, Link, seconds_of, stamp


class _Changed:
    def __init__(self, change: Callable[[Document], object], link: Link) -> None:
        self._change, self._link = change, link
        self.stream, self.time = link.stream, link.time

    async def call(self, method, path, query, body, accept) -> bytes:
        return self._changed(await self._link.call(method, path, query, body and self._changed(body), accept))

    def _changed(self, data: bytes) -> bytes:
        self._change(document := json.loads(data))
        return json.dumps(document).encode()


def _first_page(document: Document) -> None:
    if not any("spec" in each for each in document.get("items") or ()):  # pods come without it
        document.get("metadata", {}).pop("continue", None)


def _late_refresh(document: Document) -> None:
    if at := document.get("status", {}).get("beginRefreshAt"):
        document["status"]["beginRefreshAt"] = stamp(seconds_of(at) + 1200)


def _no_memory(document: Document) -> None:
    document.get("metadata", {}).pop("annotations", None)


PLANTED = {
    "a signer reads one page of pods": Parts(link=partial(_Changed, _first_page)),
    "pods refresh later than the servers think": Parts(link=partial(_Changed, _late_refresh)),
    "a signer stores no memory": Parts(link=partial(_Changed, _no_memory)),
}
