"""An API server of Kubernetes in memory, for plain objects in namespaces. ``kubernetes.Link`` leads to it.

``tests/cluster/signer_secrets_test.py`` has the same signer at a real one.
"""

from __future__ import annotations

import asyncio
import random
import re
import uuid
from collections import Counter
from collections.abc import Callable, Mapping

from caserver.host.signer.api import KubernetesError
from tests.testkit.doubles.kubernetes import Document, stamp

_PATH = re.compile(r"/apis?(?:/[a-z.8]+)?/v1/namespaces/([^/]+)(?:/(\w+))?(?:/([^/]+))?")
_PAGE = 2  # a server may send fewer items than the limit


def _error(status: int, message: str) -> KubernetesError:
    return KubernetesError(f"Kubernetes answers {status}: {message}", status)


def merged(document: Document, patch: Document) -> Document:
    """Apply a JSON merge patch."""
    found = dict(document)
    for key, value in patch.items():
        if value is None:
            found.pop(key, None)
        else:
            found[key] = merged(found.get(key, {}), value) if isinstance(value, dict) else value
    return found


def _is_selected(document: Document | None, query: Mapping[str, str]) -> bool:
    label, _, value = query.get("labelSelector", "").partition("=")
    return document is not None and (not label or document["metadata"].get("labels", {}).get(label) == value)


class ObjectStore:
    """Stored objects are never changed in place. Their key is resource, namespace and name."""

    def __init__(self, wall: Callable[[], float], chance: random.Random) -> None:
        self.wall = wall
        self.chance = chance
        self.objects: dict[tuple[str, str, str], Document] = {}
        self.forbidden = set[str]()  # namespaces that do not exist, or have no Role
        self.namespace_uids: dict[str, str] = {}  # of those that were created again
        self.writes = Counter[tuple[str, str, str]]()  # by clients
        self.listeners: list[Callable[[tuple[str, str, str], Document | None, Document | None], None]] = []
        self.watches: dict[asyncio.Queue, tuple[tuple[str, str], Mapping[str, str]]] = {}
        self._history: list[tuple[int, tuple[str, str, str], Document | None, Document | None]] = []
        self._rests: dict[str, tuple[str, list[Document]]] = {}
        self._revision = 1
        self._compacted = 1

    def new_uid(self) -> str:
        return str(uuid.UUID(int=self.chance.getrandbits(128), version=4))

    # -- for controllers and administrators

    def put(self, key: tuple[str, str, str], document: Document | None) -> Document | None:
        """Create, replace or delete an object."""
        before = self.objects.pop(key, None)
        self._revision += 1
        if document is not None:
            born = before["metadata"] if before else {"uid": self.new_uid(), "creationTimestamp": stamp(self.wall())}
            own = {name: born[name] for name in ("uid", "creationTimestamp")}
            own |= {"namespace": key[1], "name": key[2], "resourceVersion": str(self._revision)}
            document = document | {"metadata": document.get("metadata", {}) | own}
            self.objects[key] = document
        self._history.append((self._revision, key, before, document))
        if len(self._history) > 1000:
            self._compacted = self._history.pop(0)[0]
        for queue in self.watches:
            self._send(queue, *self._history[-1])
        for listener in self.listeners:
            listener(key, before, document)
        return document

    def patch(self, key: tuple[str, str, str], patch: Document) -> None:
        self.put(key, merged(self.objects[key], patch))

    def expire_watches(self) -> None:
        for queue in self.watches:
            queue.put_nowait({"type": "ERROR", "object": {"code": 410, "message": "too old resource version"}})

    def break_watches(self) -> None:
        for queue in self.watches:
            queue.put_nowait(KubernetesError("cannot use Kubernetes: connection reset by peer"))

    # -- for clients

    def answer(self, method: str, path: str, query: Mapping[str, str], body: Document | None) -> Document:
        resource, namespace, name = self._key(path)
        if not resource:
            return {"metadata": {"name": namespace, "uid": self.namespace_uids.get(namespace, f"uid-of-{namespace}")}}
        if method == "GET" and not name:
            return self._page(resource, namespace, query)
        key = resource, namespace, name or body["metadata"]["name"]
        stored = self.objects.get(key)
        if stored is None and method != "POST":
            raise _error(404, f'{resource} "{name}" not found')
        if method == "GET":
            return stored
        if stored and (
            method == "POST" or body["metadata"]["resourceVersion"] != stored["metadata"]["resourceVersion"]
        ):
            raise _error(409, "the object exists, or has been modified")
        self.writes[key] += 1
        return self.put(key, merged(stored, body) if method == "PATCH" else body)

    def watch(self, path: str, query: Mapping[str, str]) -> asyncio.Queue:
        """Return a queue with the first events. Its reader removes it from ``watches``."""
        queue = asyncio.Queue()
        since = int(query["resourceVersion"])
        self.watches[queue] = self._key(path)[:2], query
        if since < self._compacted:
            queue.put_nowait({"type": "ERROR", "object": {"code": 410, "message": "too old resource version"}})
        for change in self._history:
            if change[0] > since:
                self._send(queue, *change)
        return queue

    def bookmark(self) -> Document:
        return {"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": str(self._revision)}}}

    def _key(self, path: str) -> tuple[str, str, str]:
        namespace, resource, name = _PATH.fullmatch(path).groups("")
        if namespace in self.forbidden:
            raise _error(403, f'{resource} is forbidden in the namespace "{namespace}"')
        return resource, namespace, name

    def _page(self, resource: str, namespace: str, query: Mapping[str, str]) -> Document:
        within = [stored for key, stored in self.objects.items() if key[:2] == (resource, namespace)]
        first = str(self._revision), [stored for stored in within if _is_selected(stored, query)]
        revision, items = self._rests.pop(query["continue"]) if "continue" in query else first
        metadata = {"resourceVersion": revision}
        if items[_PAGE:]:
            metadata["continue"] = self.new_uid()
            self._rests[metadata["continue"]] = revision, items[_PAGE:]
        return {"metadata": metadata, "items": items[:_PAGE] or None}

    def _send(self, queue, revision: int, key, before: Document | None, after: Document | None) -> None:
        place, query = self.watches[queue]
        if key[:2] == place and _is_selected(after, query):
            queue.put_nowait({"type": "MODIFIED" if _is_selected(before, query) else "ADDED", "object": after})
        elif key[:2] == place and _is_selected(before, query):
            last = merged(before, {"metadata": {"resourceVersion": str(revision)}})
            queue.put_nowait({"type": "DELETED", "object": last})
