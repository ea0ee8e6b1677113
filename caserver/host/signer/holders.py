"""Tells the servers which pods are gone, and which leaves have reached their pods.

Each round first asks the servers for their pods, and then Kubernetes. A pod that only the first list has is gone for certain.
So the signer remembers no pod, and misses none that has ended while it was down.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from itertools import islice
from math import inf
from urllib.parse import urlencode

import msgspec
import structlog
from msgspec import Struct

from caserver.client.client import ClientError
from caserver.common.awaiting import first, wait_at_most
from caserver.host.signer.part import Dependencies, Part
from caserver.host.signer.roots import Roots

_PATH = "/v1/connect/ca/pods"
_PAUSE, _PAUSE_BEHIND = 60.0, 5.0  # seconds between two rounds; the second while an operator may wait for pods
_IDLE_SHARE = 20  # that pause is so many times longer than a round, at least
_GATHER = 1.0  # seconds between two messages
_AT_ONCE = 1000  # pods or leaves in a message; the limit of the API
_DELIVERED_MAX = 20_000  # that wait for the servers; without its report, a pod only stays behind for longer

_log = structlog.get_logger("caserver.signer")


class _Held(Struct, frozen=True, rename="pascal"):
    pods: dict[str, list[str]]  # UIDs by namespace
    behind: bool


class Holders:
    """Keeps the servers' list of pods true."""

    def __init__(self, dependencies: Dependencies, roots: Roots) -> None:
        self._dependencies, self._roots = dependencies, roots
        self.part = Part(dependencies, "holders", "report on the pods")
        self._delivered, self._has_news = dict[str, str](), asyncio.Event()  # serial number -> UID of the pod
        self._due = -inf  # monotonic

    def delivered(self, pod_uid: str, serial_number: str) -> None:
        """Note that Kubernetes has accepted a leaf."""
        if len(self._delivered) < _DELIVERED_MAX:
            self._delivered[serial_number] = pod_uid
            self._has_news.set()

    async def run(self) -> None:
        """Report until cancelled."""
        await self._roots.confirmed.wait()
        await self.part.repeat(self._round)

    async def _round(self) -> None:
        clock, changed = self._dependencies.clock, self._roots.changed
        self._has_news.clear()
        for _ in range(0, len(self._delivered), _AT_ONCE):
            leaves = dict(islice(self._delivered.items(), _AT_ONCE))
            await self._report("Delivered", [{"UID": uid, "SerialNumber": serial} for serial, uid in leaves.items()])
            for serial in leaves:
                del self._delivered[serial]
        if changed.is_set() or clock.monotonic() >= self._due:
            changed.clear()
            self._due, began = -inf, clock.monotonic()
            is_behind = await self._release_gone()
            pause = max(_PAUSE_BEHIND if is_behind else _PAUSE, _IDLE_SHARE * (clock.monotonic() - began))
            self._due = clock.monotonic() + min(pause, _PAUSE)
        self.part.works()
        await clock.sleep(_GATHER)
        await wait_at_most(clock, self._due - clock.monotonic(), first(changed.wait(), self._has_news.wait()))

    async def _release_gone(self) -> bool:
        """Return whether a pod was behind."""
        dependencies = self._dependencies
        query = urlencode(
            {"cluster": await dependencies.cluster(), "refresh-after": f"{dependencies.settings.refresh_after}s"}
        )
        answer = await dependencies.workers.run(dependencies.servers.call, "GET", f"{_PATH}?{query}")
        try:
            held = msgspec.json.decode(answer.body, type=_Held)
        except ValueError as exc:
            raise ClientError("the server answered something else than pods") from exc
        gone = list[str]()
        for namespace, uids in held.pods.items():
            gone += sorted(set(uids) - await dependencies.kubernetes.running_pods(namespace))
        for start in range(0, len(gone), _AT_ONCE):
            await self._report("Gone", gone[start : start + _AT_ONCE])
        if gone:
            _log.info("pods are gone", count=len(gone))
        return held.behind

    async def _report(self, kind: str, news: Sequence[object]) -> None:
        body = msgspec.json.encode({"Cluster": await self._dependencies.cluster(), kind: news})
        await self._dependencies.workers.run(
            partial(self._dependencies.servers.call, "PUT", f"{_PATH}/report", body=body)
        )
