"""The API of Kubernetes, as far as the signer needs it. ``Transport`` carries the bytes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager
from http import HTTPStatus
from typing import Any, Protocol

import msgspec

from caserver.host.signer.objects import GROUP, REQUESTS, VERSIONS, Object, Page, Request, Resources

JSON = "application/json"
_METADATA = f"{JSON};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
RUNNING = {"fieldSelector": "status.phase!=Succeeded,status.phase!=Failed"}
_PAGE = 250  # objects in an answer
_LISTS_MAX = 6  # at once; behind the lists of hundreds of namespaces, a renewal of the Lease would come too late
_GRANT = "check that the namespace exists, and that the signer has its role; the Helm chart creates the roles"


class KubernetesError(Exception):
    """A call has failed. ``status`` is 0 without an answer."""

    def __init__(self, text: str, status: int = 0, remedy: str = "") -> None:
        super().__init__(text)
        self.status = status
        self.remedy = remedy or (_GRANT if status == HTTPStatus.FORBIDDEN else "")


class Transport(Protocol):
    """Sends requests to an API server; KubernetesError unless they succeed."""

    async def call(self, method: str, path: str, query: Mapping[str, str], body: bytes | None, accept: str) -> bytes:
        """Return the body of the answer."""
        ...

    def stream(
        self, path: str, query: Mapping[str, str], seconds: float
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Open a watch, whose lines must end within ``seconds``."""
        ...

    def time(self) -> float:
        """Return the epoch seconds of the API server, as of its last answer. The own clock may be wrong."""
        ...


class Kubernetes:
    """One cluster."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport
        self._uids: dict[str, str] = {}
        self._lists = asyncio.Semaphore(_LISTS_MAX)

    async def read[T](self, path: str, kind: type[T], query: Mapping[str, str] | None = None, accept: str = JSON) -> T:
        """Return an object."""
        return decoded(await self.transport.call("GET", path, query or {}, None, accept), kind)

    async def find[T](self, path: str, kind: type[T], query: Mapping[str, str] | None = None) -> T | None:
        """Return an object, or None if there is none."""
        try:
            return await self.read(path, kind, query)
        except KubernetesError as exc:
            if exc.status != HTTPStatus.NOT_FOUND:
                raise
            return None

    async def write(self, method: str, path: str, document: Mapping[str, Any]) -> bytes:
        """Create, replace or patch an object, and return its new form."""
        return await self.transport.call(method, path, {}, msgspec.json.encode(document), JSON)

    async def version_of(self, resource: str) -> str:
        """Return the newest version in which the cluster offers a resource of certificates."""
        for version in VERSIONS:
            offered = await self.find(f"/apis/{GROUP}/{version}", Resources)
            if offered and any(each.name == resource for each in offered.resources):
                return version
        raise KubernetesError(
            f"this cluster offers no {resource}; before Kubernetes 1.37 they need feature gates, see `caserver help pods`"
        )

    async def in_older_version(self, request: Request, version: str) -> tuple[Request, bytes, str] | None:
        """Return a request with its key, its whole object and that version; None if no older version shows the key.

        It asks for a list of one name, because the role of the signer allows ``list``, but not ``get``.
        """
        metadata = request.metadata
        for older in VERSIONS[VERSIONS.index(version) + 1 :]:
            path = f"/apis/{GROUP}/{older}/namespaces/{metadata.namespace}/{REQUESTS}"
            page = await self.find(path, Page, {"fieldSelector": f"metadata.name={metadata.name}"})
            for each in (page.items if page else None) or ():
                found = decoded(each, Request)
                if found.metadata.uid == metadata.uid and found.spec.has_key:
                    return found, bytes(each), older
        return None

    async def uid(self, namespace: str = "kube-system") -> str:
        """Return the UID of a namespace, which no other cluster has."""
        if namespace not in self._uids:
            self._uids[namespace] = (await self.read(f"/api/v1/namespaces/{namespace}", Object)).metadata.uid
        return self._uids[namespace]

    async def pages(self, path: str, selectors: Mapping[str, str], accept: str = JSON) -> AsyncIterator[Page]:
        """Yield the list of the objects with some fields or labels. It has every change from before the call."""
        query = {"limit": str(_PAGE), **selectors}
        while True:
            async with self._lists:
                page = await self.read(path, Page, query, accept)
            yield page
            if not page.metadata.continue_:
                return
            query["continue"] = page.metadata.continue_

    async def running_pods(self, namespace: str) -> set[str]:
        """Return the UIDs of the pods that have not ended."""
        pages = self.pages(f"/api/v1/namespaces/{namespace}/pods", RUNNING, _METADATA)
        return {decoded(each, Object).metadata.uid async for page in pages for each in page.items or ()}


def decoded[T](data: bytes | msgspec.Raw, kind: type[T]) -> T:
    """Decode an answer; KubernetesError if it has another shape."""
    try:
        return msgspec.json.decode(data, type=kind)
    except ValueError as exc:
        raise KubernetesError(f"the API server has sent an unexpected {kind.__name__}: {exc}") from exc
