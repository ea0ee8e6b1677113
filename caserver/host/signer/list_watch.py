"""Follows objects of Kubernetes: lists them, watches them, and lists them again after any failure."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping
from http import HTTPStatus

import msgspec

from caserver.host.signer.api import KubernetesError, decoded
from caserver.host.signer.objects import Failure, Object, WatchEvent
from caserver.host.signer.part import Dependencies, Part

# Seconds.
_LASTS = 60  # of one watch; one that lasts _LATE longer is dead
_LATE = 15
_TRIAL = 4  # of the first watch, and of each after a failure; an API server may refuse it after 3 s
_PAUSE = 1.0  # between the beginnings of two watches


class ListWatch(ABC):
    """Keeps the table of a subclass equal to some objects."""

    _paging: Mapping[str, str] = {}  # further parameters of a list

    def __init__(self, dependencies: Dependencies, part: Part, selectors: Mapping[str, str], path: str = "") -> None:
        """Without ``path``, the subclass must find it in ``_locate``."""
        self._dependencies = dependencies
        self._selectors = selectors
        self._path = path
        self._since = ""  # the resourceVersion from which the next watch continues
        self.part = part
        self.is_current = False  # the table, as far as the signer can tell
        self.is_open = False  # the watch has shown that it works: by an event, or by ending in time

    async def run(self) -> None:
        """Follow until cancelled."""
        await self.part.repeat(self._round)

    async def _locate(self) -> str:
        """Return the path of the list."""
        return self._path

    @abstractmethod
    def _note(self, data: msgspec.Raw, *, is_deleted: bool = False) -> str:
        """Enter the latest form of an object, and return its key."""

    @abstractmethod
    def _keep_only(self, keys: Collection[str]) -> None:
        """Forget the objects that a whole list has lacked."""

    def _on_news(self) -> None:  # noqa: B027 - optional
        """React to a list, an event, or the end of a watch."""

    async def _round(self) -> None:
        clock = self._dependencies.clock
        began = clock.monotonic()
        is_resumed = bool(self._since)
        try:
            if not is_resumed:
                await self._list()
            await self._follow()
        except BaseException as exc:
            self.is_current = False
            self._since = ""
            if not (isinstance(exc, KubernetesError) and exc.status == HTTPStatus.GONE and is_resumed):
                self.is_open = False
                raise
        await clock.sleep(max(0.0, began + _PAUSE - clock.monotonic()))

    async def _list(self) -> None:
        self._path = await self._locate()
        keys = set[str]()
        async for page in self._dependencies.kubernetes.pages(self._path, {**self._selectors, **self._paging}):
            self._since = page.metadata.resource_version
            keys.update(map(self._note, page.items or ()))
        self._keep_only(keys)
        self.is_current = True
        self._on_news()

    async def _follow(self) -> None:
        clock = self._dependencies.clock
        lasts = _LASTS if self.is_open else _TRIAL
        query = {"watch": "true", "resourceVersion": self._since, "allowWatchBookmarks": "true"}
        query |= {**self._selectors, "timeoutSeconds": str(lasts)}
        began = clock.monotonic()
        has_events = False
        async with self._dependencies.kubernetes.transport.stream(self._path, query, lasts + _LATE) as lines:
            async for line in lines:
                self._take(decoded(line, WatchEvent))
                self._open()
                has_events = True
        if not has_events and clock.monotonic() < began + _TRIAL - 1:
            raise KubernetesError("the watch has ended at once; a proxy before the API server may cut it")
        self._open()

    def _open(self) -> None:
        self.is_open = True
        self.part.works()
        self._on_news()

    def _take(self, event: WatchEvent) -> None:
        if event.type == "ERROR":
            failure = decoded(event.object, Failure)
            raise KubernetesError(
                f"Kubernetes has ended the watch with {failure.code}: {failure.message}", failure.code
            )
        if event.type != "BOOKMARK":
            self._note(event.object, is_deleted=event.type == "DELETED")
        self._since = decoded(event.object, Object).metadata.resource_version
