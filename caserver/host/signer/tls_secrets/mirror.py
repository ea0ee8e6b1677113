"""A table of the objects of one kind in one namespace. The signer has no right to watch all namespaces at once."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from http import HTTPStatus
from math import inf

import msgspec
from msgspec import Struct

from caserver.host.signer.api import KubernetesError, decoded
from caserver.host.signer.list_watch import ListWatch
from caserver.host.signer.objects import Object
from caserver.host.signer.part import Dependencies, Part

STALE_AFTER = 12.0  # seconds without a list or watch, from which a table proves nothing


class Resource(Struct, frozen=True):
    """A kind of objects, and those of them that matter."""

    name: str
    selectors: Mapping[str, str] = {}
    api: str = "/api/v1"
    pause: float = 0.0  # further seconds after a forbidden list, if an installation may lack that right for good


class Mirror[T](ListWatch):
    """Keeps the part of each object that the signer needs."""

    _paging: Mapping[str, str] = {"limit": "50"}  # a tenant can give each object a megabyte

    def __init__(
        self,
        dependencies: Dependencies,
        namespace: str,
        resource: Resource,
        *,
        read: Callable[[msgspec.Raw], T],
        on_change: Callable[[str], object],
    ) -> None:
        """``on_change`` gets the name of an object."""
        part = Part(dependencies, "secrets", f"watch {resource.name}", namespace=namespace)
        super().__init__(
            dependencies, part, resource.selectors, f"{resource.api}/namespaces/{namespace}/{resource.name}"
        )
        self._read = read
        self._pause = resource.pause
        self._has_listed = False
        self._on_change = on_change
        self._lost_at = -inf  # monotonic; when the table was last current
        self.objects: dict[str, T] = {}  # by name
        self.is_allowed = asyncio.Event()  # unless the last list was forbidden
        self.is_allowed.set()

    @property
    def is_stale(self) -> bool:
        """Whether the table has not been current for longer than a usual retry takes."""
        return not self.is_current and self._dependencies.clock.monotonic() > self._lost_at + STALE_AFTER

    @property
    def is_forbidden(self) -> bool:
        """Whether Kubernetes has denied the list, and has never answered it. A table that has lost the right is stale."""
        return not (self._has_listed or self.is_allowed.is_set())

    async def _list(self) -> None:
        if self._pause and self.is_forbidden:
            await self._dependencies.clock.sleep(self._pause)
        try:
            await super()._list()
        except KubernetesError as exc:
            if exc.status == HTTPStatus.FORBIDDEN:
                self.is_allowed.clear()
            raise
        self._has_listed = True
        self.is_allowed.set()

    async def _follow(self) -> None:
        try:
            await super()._follow()
        finally:
            self._lost_at = self._dependencies.clock.monotonic()

    def _note(self, data: msgspec.Raw, *, is_deleted: bool = False) -> str:
        name = decoded(data, Object).metadata.name
        if is_deleted:
            self._drop(name)
        elif (found := self._read(data)) != self.objects.get(name):
            self.objects[name] = found
            self._on_change(name)
        return name

    def _keep_only(self, keys: Collection[str]) -> None:
        for name in [name for name in self.objects if name not in keys]:
            self._drop(name)

    def _drop(self, name: str) -> None:
        self.objects.pop(name, None)
        self._on_change(name)
