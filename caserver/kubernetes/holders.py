"""Tells the servers which pods are gone, and which leaves have reached no pod.

Each round first asks the servers for their pods, and then Kubernetes. A pod that only the first list has is gone for certain.
So the signer remembers no pod, and misses none that has ended while it was down.
"""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import islice
from math import inf
from urllib.parse import urlencode

import msgspec
import structlog
from msgspec import Struct

from caserver.client.client import ClientError
from caserver.environment import first, wait_at_most
from caserver.kubernetes.part import Means, Part
from caserver.kubernetes.roots import Roots

_PATH = "/v1/connect/ca/pods"
_PAUSE, _PAUSE_BEHIND = 60.0, 5.0  # seconds between two rounds; the second while an operator may wait for pods
_IDLE_SHARE = 20  # that pause is so many times longer than a round, at least
_GATHER = 1.0  # seconds between two messages
_AT_ONCE = 1000  # pods or leaves in a message; the limit of the API
_UNUSED_MAX = 10_000

_log = structlog.get_logger("caserver.signer")


class _Held(Struct, frozen=True, rename="pascal"):
    pods: dict[str, list[str]]  # UIDs by namespace
    behind: bool


class Holders:
    """Keeps the servers' list of pods true."""

    def __init__(self, means: Means, roots: Roots) -> None:
        self._means, self._roots = means, roots
        self.part = Part(means, "holders", "report the pods that are gone")
        self._unused, self._has_unused = set[str](), asyncio.Event()
        self._due = -inf  # monotonic

    def unused(self, serial_number: str) -> None:
        """Note that no pod has got a leaf."""
        if serial_number and len(self._unused) < _UNUSED_MAX:
            self._unused.add(serial_number)
            self._has_unused.set()

    async def run(self) -> None:
        """Report until cancelled."""
        await self._roots.confirmed.wait()
        await self.part.repeat(self._round)

    async def _round(self) -> None:
        clock, changed = self._means.clock, self._roots.changed
        self._has_unused.clear()
        while serials := list(islice(sorted(self._unused), _AT_ONCE)):
            await self._release("SerialNumbers", serials)
            self._unused.difference_update(serials)
        if changed.is_set() or clock.monotonic() >= self._due:
            changed.clear()
            self._due, began = -inf, clock.monotonic()
            is_behind = await self._release_gone()
            pause = max(_PAUSE_BEHIND if is_behind else _PAUSE, _IDLE_SHARE * (clock.monotonic() - began))
            self._due = clock.monotonic() + min(pause, _PAUSE)
        self.part.works()
        await clock.sleep(_GATHER)
        await wait_at_most(clock, self._due - clock.monotonic(), first(changed.wait(), self._has_unused.wait()))

    async def _release_gone(self) -> bool:
        """Return whether a pod was behind."""
        means = self._means
        query = urlencode({"cluster": await means.cluster(), "refresh-after": f"{means.settings.refresh_after}s"})
        answer = await means.workers.run(means.servers.call, "GET", f"{_PATH}?{query}")
        try:
            held = msgspec.json.decode(answer.body, type=_Held)
        except ValueError as exc:
            raise ClientError("the server answered something else than pods") from exc
        gone = list[str]()
        for namespace, uids in held.pods.items():
            gone += sorted(set(uids) - await means.kubernetes.running_pods(namespace))
        for start in range(0, len(gone), _AT_ONCE):
            await self._release("UIDs", gone[start : start + _AT_ONCE])
        if gone:
            _log.info("pods are gone", count=len(gone))
        return held.behind

    async def _release(self, kind: str, names: list[str]) -> None:
        body = msgspec.json.encode({"Cluster": await self._means.cluster(), kind: names})
        await self._means.workers.run(partial(self._means.servers.call, "PUT", f"{_PATH}/release", body=body))
