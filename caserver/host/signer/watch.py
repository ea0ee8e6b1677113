"""Follows the open requests for this signer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus

import msgspec
import structlog

from caserver.common.backoff import Backoff
from caserver.errors import CaserverError
from caserver.host.signer.api import KubernetesError, decoded
from caserver.host.signer.objects import GROUP, REQUESTS, Failure, Object, Request, WatchEvent
from caserver.host.signer.orders import Signed
from caserver.host.signer.part import Dependencies, Part
from caserver.pki.certificates import read_first, serial_text

# Seconds.
SPREAD = 0.5  # over which signers begin with a new request, so that mostly one of them signs it
_LASTS = 60  # of one watch; one that lasts _LATE longer is dead
_LATE = 15
_TRIAL = 4  # of the first watch, and of each after a failure; an API server may refuse it after 3 s
_PAUSE = 1.0  # between the beginnings of two watches
_RETRY = (1.0, 30.0)  # until the first and the last repetition of a request

_log = structlog.get_logger("caserver.signer")


@dataclass(eq=False)
class Waiting:
    """An open request."""

    request: Request
    data: bytes  # the whole object
    version: str  # of the API
    rank: float  # random, so that two signers work through a burst in different orders; each leaf raises it
    due: float  # monotonic
    backoff: Backoff
    pod: tuple[str, int] | None = None  # its workload and number of leaves, once the pod was checked
    kept: Signed | None = None  # a leaf for the next attempt
    told: str = ""  # the last reason why it waits
    failure: str = ""  # the last one in the log
    is_over: bool = False


class Watch:
    """Keeps the table of open requests."""

    def __init__(self, dependencies: Dependencies, delivered: Callable[[str, str], None]) -> None:
        """``delivered`` gets the UID of the pod and the serial number of each leaf that any signer has written."""
        self._dependencies, self._delivered = dependencies, delivered
        self.part = Part(dependencies, "watch", "watch the requests")
        self.waiting: dict[str, Waiting] = {}  # by UID
        self.is_current = False  # the table, as far as the signer can tell
        self.is_open = False  # the watch has shown that it works: by an event, or by ending in time
        self.news = asyncio.Event()  # its reader clears it
        self._selector = f"spec.signerName={dependencies.settings.signer_name}"
        self._resume = ("", "")  # version of the API, and resourceVersion

    async def run(self) -> None:
        """Watch until cancelled."""
        await self.part.repeat(self._round)

    def end(self, waiting: Waiting) -> None:
        """Forget a request that is answered or gone."""
        waiting.is_over = True
        self.waiting.pop(waiting.request.metadata.uid, None)

    async def _round(self) -> None:
        dependencies, (version, since), began = self._dependencies, self._resume, self._dependencies.clock.monotonic()
        is_resumed = bool(since)
        try:
            if not since:
                version = await dependencies.kubernetes.version_of(REQUESTS)
                since = await self._list(version)
                self.is_current = True
                self.news.set()
            await self._follow(version, since)
        except BaseException as exc:
            self.is_current, self._resume = False, ("", "")
            if not (isinstance(exc, KubernetesError) and exc.status == HTTPStatus.GONE and is_resumed):
                self.is_open = False
                raise
        await dependencies.clock.sleep(max(0.0, began + _PAUSE - dependencies.clock.monotonic()))

    async def _list(self, version: str) -> str:
        """Bring the table up to date, and return the resourceVersion from which a watch continues."""
        gone, since = dict(self.waiting), ""
        async for page in self._dependencies.kubernetes.pages(f"/apis/{GROUP}/{version}/{REQUESTS}", self._selector):
            since = page.metadata.resource_version
            for each in page.items or ():
                gone.pop(self._note(version, each), None)
        for waiting in gone.values():
            self.end(waiting)
        return since

    async def _follow(self, version: str, since: str) -> None:
        clock, query = (
            self._dependencies.clock,
            {"watch": "true", "resourceVersion": since, "allowWatchBookmarks": "true"},
        )
        lasts = _LASTS if self.is_open else _TRIAL
        query |= {"fieldSelector": self._selector, "timeoutSeconds": str(lasts)}
        path, self._resume = f"/apis/{GROUP}/{version}/{REQUESTS}", (version, since)
        began, has_events = clock.monotonic(), False
        async with self._dependencies.kubernetes.transport.stream(path, query, lasts + _LATE) as lines:
            async for line in lines:
                self._take(version, decoded(line, WatchEvent))
                self._open()
                has_events = True
        if not has_events and clock.monotonic() < began + _TRIAL - 1:
            raise KubernetesError("the watch has ended at once; a proxy before the API server may cut it")
        self._open()

    def _open(self) -> None:
        self.is_open = True
        self.part.works()
        self.news.set()

    def _take(self, version: str, event: WatchEvent) -> None:
        if event.type == "ERROR":
            failure = decoded(event.object, Failure)
            raise KubernetesError(
                f"Kubernetes has ended the watch with {failure.code}: {failure.message}", failure.code
            )
        if event.type != "BOOKMARK":
            self._note(version, event.object, is_deleted=event.type == "DELETED")
        self._resume = version, decoded(event.object, Object).metadata.resource_version

    def _note(self, version: str, data: msgspec.Raw, *, is_deleted: bool = False) -> str:
        """Enter the latest form of a request, and return its UID."""
        try:
            request = msgspec.json.decode(data, type=Request)
        except ValueError as exc:  # it must not block the others
            _log.warning("ignored a request that cannot be read", error=str(exc))
            return ""
        uid, entropy = request.metadata.uid, self._dependencies.entropy
        known = self.waiting.get(uid)
        if is_deleted or not request.is_open:
            if known is not None:
                self.end(known)
            if not is_deleted:
                with suppress(ValueError, CaserverError):  # a denied one has no leaf
                    leaf = read_first(request.status.certificate_chain)
                    self._delivered(request.spec.pod_uid, serial_text(leaf.serial_number))
        elif known is None:
            rank = entropy.uniform(0.0, 1.0)
            due = self._dependencies.clock.monotonic() + rank * SPREAD
            self.waiting[uid] = Waiting(request, bytes(data), version, rank, due, Backoff(*_RETRY, entropy))
        else:
            known.request, known.data, known.version = request, bytes(data), version
        return uid
