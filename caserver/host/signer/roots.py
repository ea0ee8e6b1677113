"""Publishes the roots as a ClusterTrustBundle.

Each round reads the bundle, then asks a server, and writes only if the bundle is still the same. So the answer is never
older than the bundle that it changes, and several signers need no election. A running signer prefers its own memory only to
a bundle that has none, or lacks a withdrawal.

If a restore loses a root, the bundle keeps that root until the pods have renewed their leaves. Any other edit of the roots
in the bundle is undone in the next round.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from http import HTTPStatus
from math import inf

import msgspec
import structlog

from caserver.client.client import Answer
from caserver.client.leaf import Leaf
from caserver.client.model.answer import RootsAnswer, read_roots
from caserver.common.pod_times import PROJECTION, renewal_time
from caserver.host.signer.api import KubernetesError
from caserver.host.signer.objects import BUNDLES, GROUP, Bundle
from caserver.host.signer.part import Dependencies, Part
from caserver.host.signer.published import ANNOTATION, Published, after, read_published

_PAUSE = 0.25  # seconds between two rounds, in case something answers blocking queries at once
_CATCHING_UP = 30 + PROJECTION  # seconds from the last failure until pods have their leaves: a retry, and the kubelet

_log = structlog.get_logger("caserver.signer")


class Roots:
    """Keeps the bundle current."""

    def __init__(self, dependencies: Dependencies) -> None:
        self._dependencies = dependencies
        self.part = Part(dependencies, "roots", "publish the roots")
        self.confirmed = asyncio.Event()  # a server has shown the published CA; only then do others call the servers
        self.changed = asyncio.Event()  # its reader clears it
        self._name = dependencies.settings.signer_name.replace("/", ":") + ":roots"
        self._published: Published | None = None  # it outlasts the deletion of the bundle
        self._version, self._index = "", 0  # of the API, and of the last answer; empty after a failure
        self._hindered_at = dependencies.clock.monotonic()  # before the start, no signer may have run
        dependencies.servers.check = self._check

    async def run(self) -> None:
        """Publish each change of the roots, until cancelled."""
        await self.part.repeat(self._round)

    def hindered(self) -> None:
        """Note that a pod may not have got its leaf in time, so that it may still need a lost root."""
        self._hindered_at = self._dependencies.clock.monotonic()

    async def waits(self) -> Callable[[Leaf], float | None]:
        """Return ``Published.waits_for`` of the present bundle, which another signer may have changed; KubernetesError."""
        _, found = await self._read(self._version or await self._dependencies.kubernetes.version_of(BUNDLES))
        time, published = self._dependencies.kubernetes.transport.time, self._newest(found)
        return lambda leaf: published.waits_for(leaf, time()) if published else None

    async def _read(self, version: str) -> tuple[Bundle | None, Published | None]:
        stored = await self._dependencies.kubernetes.find(f"/apis/{GROUP}/{version}/{BUNDLES}/{self._name}", Bundle)
        return stored, read_published(stored) if stored else None

    def _newest(self, found: Published | None) -> Published | None:
        own = self._published
        return own if found is None or (own is not None and found.is_older(own)) else found

    async def _round(self) -> None:
        try:
            await self._publish()
        except BaseException:
            self._version, self._index = "", 0
            self.hindered()
            raise

    async def _publish(self) -> None:
        dependencies, index = self._dependencies, self._index
        self._version = version = self._version or await dependencies.kubernetes.version_of(BUNDLES)
        stored, found = await self._read(version)
        is_known, before = found is not None and found == self._published, self._newest(found)
        self._published, self._index = before, 0
        if found and before and before is not found:  # the servers may be down, or lack the withdrawal, too
            await self._write(version, stored, before)
            await dependencies.clock.sleep(_PAUSE)
            return
        if index and is_known:
            roots = read_roots(await dependencies.workers.run(dependencies.servers.newer_roots, index))
        else:
            roots = read_roots(await dependencies.workers.run(dependencies.servers.roots))
        wanted = self._after(roots)
        if wanted != found and not await self._write(version, stored, wanted):
            return
        self._published, self._index = wanted, roots.index
        self._report(before, wanted, is_written=wanted != found)
        if roots.index != index:
            self.changed.set()
        self.confirmed.set()
        self.part.works()
        await dependencies.clock.sleep(_PAUSE)

    def _check(self, answer: Answer) -> None:
        """Raise ClientError if the roots of a server must not be used. Any thread calls it."""
        self._after(read_roots(answer))

    def _after(self, roots: RootsAnswer) -> Published:
        settings = self._dependencies.settings
        is_steady = self._dependencies.clock.monotonic() > self._hindered_at + _CATCHING_UP
        renewal = renewal_time(settings.refresh_after) if is_steady else inf
        time = self._dependencies.kubernetes.transport.time()
        return after(self._published, roots, time, wanted=settings.trust_domain, renewal=renewal)

    async def _write(self, version: str, stored: Bundle | None, wanted: Published) -> bool:
        """Return False if somebody else has written or deleted the bundle meanwhile."""
        path, annotations = (
            f"/apis/{GROUP}/{version}/{BUNDLES}",
            {ANNOTATION: msgspec.json.encode(wanted.memory).decode()},
        )
        metadata: dict[str, object] = {"name": self._name, "annotations": annotations}
        if stored is not None:
            former = stored.metadata
            metadata |= {"resourceVersion": former.resource_version, "labels": former.labels}
            metadata["annotations"] = former.annotations | annotations
        spec = {"signerName": self._dependencies.settings.signer_name, "trustBundle": wanted.bundle.pem}
        document = {
            "apiVersion": f"{GROUP}/{version}",
            "kind": "ClusterTrustBundle",
            "metadata": metadata,
            "spec": spec,
        }
        try:
            await self._dependencies.kubernetes.write(
                *(("PUT", f"{path}/{self._name}") if stored else ("POST", path)), document
            )
        except KubernetesError as exc:
            if exc.status == HTTPStatus.CONFLICT or (stored and exc.status == HTTPStatus.NOT_FOUND):
                return False
            raise
        return True

    def _report(self, before: Published | None, wanted: Published, *, is_written: bool) -> None:
        if is_written and (before is None or before.bundle != wanted.bundle):
            _log.info("roots published", bundle=self._name, roots=len(wanted.bundle.roots))
        if wanted.memory.trust.handover and not (before and before.memory.trust.handover):
            _log.warning(
                "the CA has lost a root in a restore; restart the pods that `caserver services -root=former` names, "
                "or all pods if the cluster is new"
            )
