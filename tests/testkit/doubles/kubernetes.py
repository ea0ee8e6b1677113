"""The API server of Kubernetes 1.34 to 1.37 in memory, as far as pod certificates need it. ``kubelets`` has the nodes.

The limits for an answer were measured with 1.34. Those of later releases are assumed to be the same.
"""

from __future__ import annotations

import asyncio
import base64
import json
import random
import re
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_der_public_key

from caserver.host.signer.api import KubernetesError

GROUP = "certificates.k8s.io"
REQUESTS, BUNDLES = "podcertificaterequests", "clustertrustbundles"
# The version of each resource, by the minor release.
SERVED = {
    33: {},
    34: {REQUESTS: "v1alpha1", BUNDLES: "v1beta1"},
    35: {REQUESTS: "v1beta1", BUNDLES: "v1beta1"},
    36: {REQUESTS: "v1beta1", BUNDLES: "v1beta1"},
    37: {REQUESTS: "v1", BUNDLES: "v1"},
}
KEPT = 15 * 60  # seconds until a request is deleted
_KINDS = {REQUESTS: "PodCertificateRequest", BUNDLES: "ClusterTrustBundle"}
_ANSWER_TIME = 10.0
_OF_GROUP = re.compile(rf"/apis/{GROUP}/(\w+)(?:/namespaces/([^/]+))?(?:/(\w+))?(?:/([^/]+))?(/status)?")
_OF_CORE = re.compile(r"/api/v1/namespaces/([^/]+)(?:/(pods|events))?(?:/([^/]+))?")

Document = dict[str, Any]


def stamp(seconds: float) -> str:
    return datetime.fromtimestamp(int(seconds), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def seconds_of(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def verdict_of(request: Document) -> Document:
    """Return the final condition; empty while the request is open."""
    return next(iter(request.get("status", {}).get("conditions", ())), {})


def _error(status: int, message: str) -> KubernetesError:
    return KubernetesError(f"Kubernetes answers {status}: {message}", status)


class ApiServer:
    """Stored objects are never changed in place."""

    def __init__(self, release: int, wall: Callable[[], float], chance: random.Random) -> None:
        self.release, self.wall, self.chance = release, wall, chance
        self.serves_beta = True  # in 1.37, beside v1; it needs --runtime-config, as in the releases before
        self.uid = self.new_uid()
        self.pods: dict[tuple[str, str], Document] = {}  # by namespace and name
        self.requests: dict[str, Document] = {}  # by name
        self.bundles: dict[str, Document] = {}
        self.events: dict[str, Document] = {}
        self.listeners: list[Callable[[str, Document], None]] = []  # get each changed request or bundle
        self.samples: dict[object, tuple[int, Document]] = {}  # one of each shape that went in or out, with the release
        self.answers = Counter[tuple[str, int]]()  # by method and status
        self.watches: dict[asyncio.Queue[Document | KubernetesError | None], None] = {}
        self._revision = self._compacted = 1
        self._history: list[tuple[int, str, Document]] = []  # of the requests
        self._rests: dict[str, tuple[str, list[Document]]] = {}  # of lists, by their token

    def new_uid(self) -> str:
        return str(uuid.UUID(int=self.chance.getrandbits(128), version=4))

    # -- for kubelets and administrators

    def add_request(self, namespace: str, spec: Document) -> str:
        uid = self.new_uid()
        metadata = {"name": f"req-{uid}", "namespace": namespace, "uid": uid, "creationTimestamp": stamp(self.wall())}
        self._store_request("ADDED", {"metadata": metadata, "spec": spec, "status": {}})
        return metadata["name"]

    def delete_requests(self, is_meant: Callable[[Document], bool]) -> None:
        for each in [*filter(is_meant, self.requests.values())]:
            self._store_request("DELETED", each)

    def clean_up(self) -> None:
        self.delete_requests(lambda each: seconds_of(each["metadata"]["creationTimestamp"]) + KEPT <= self.wall())

    def store_bundle(self, bundle: Document, writer: str = "administrator") -> None:
        self.bundles[bundle["metadata"]["name"]] = stored = self._revised(bundle)
        self._tell(f"bundle of {writer}", stored)

    def restart(self, release: int = 0) -> None:
        self.release = release or self.release
        self.compact()
        self.break_watches()

    def compact(self) -> None:
        """Forget the events from which a watch could resume."""
        self._revision = self._compacted = self._revision + 1
        self._history.clear()

    def break_watches(self) -> None:
        for each in self.watches:
            each.put_nowait(KubernetesError("cannot use Kubernetes: connection reset by peer"))

    def sample(self, document: Document) -> Document:
        self.samples.setdefault((self.release, _shape(document)), (self.release, document))
        return document

    # -- for clients

    def answer(self, method: str, path: str, query: Mapping[str, str], body: Document | None) -> Document:
        try:
            found = self._route(method, path, query, body and self.sample(body))
        except KubernetesError as exc:
            self.answers[method, exc.status] += 1
            raise
        self.answers[method, 200] += 1
        return found

    def watch(self, path: str, query: Mapping[str, str]) -> asyncio.Queue[Document | KubernetesError | None]:
        """Return a queue with the first events. Its reader removes it from ``watches``."""
        if path != f"/apis/{GROUP}/{SERVED[self.release].get(REQUESTS)}/{REQUESTS}":
            raise _error(404, "the server could not find the requested resource")
        queue, since = asyncio.Queue[Document | KubernetesError | None](), int(query["resourceVersion"])
        if not since:
            raise _error(500, "with an older etcd, a watch with bookmarks cannot begin with all objects")
        if since < self._compacted:
            self.answers["WATCH", 410] += 1
            queue.put_nowait({"type": "ERROR", "object": {"code": 410, "message": "too old resource version"}})
        else:
            for _, kind, each in (each for each in self._history if each[0] > since):
                queue.put_nowait(self._event(kind, each))
        self.watches[queue] = None
        return queue

    def bookmark(self) -> Document:
        return {"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": str(self._revision)}}}

    def _route(self, method: str, path: str, query: Mapping[str, str], body: Document | None) -> Document:
        if found := _OF_CORE.fullmatch(path):
            return self._core(method, *found.groups(), query, body)
        version, namespace, resource, name, is_status = _OF_GROUP.fullmatch(path).groups()
        served = [each for each, its in SERVED[self.release].items() if its == version]
        if self.release == 37 and version == "v1beta1" and self.serves_beta:
            served = [REQUESTS]
        if resource is None and (served or version == "v1"):
            return {"resources": [{"name": each} for each in ("certificatesigningrequests", *served)]}
        if resource not in served:
            raise _error(404, "the server could not find the requested resource")
        if body is not None and (body["apiVersion"], body["kind"]) != (f"{GROUP}/{version}", _KINDS[resource]):
            raise _error(400, "the API version in the data does not match the expected API version")
        match method, resource, bool(is_status):
            case "GET", "clustertrustbundles", False:
                return self._typed(BUNDLES, _existing(self.bundles, name))
            case "GET", "podcertificaterequests", False if not name:
                return self._page([_in_version(each, version) for each in self._selected(namespace, query)], query)
            case (("POST" | "PUT"), "clustertrustbundles", False):
                return self._write_bundle(name, body)
            case "PUT", "podcertificaterequests", True:
                return self._write_status(_unchanged(self.requests, name, body), body["status"])
        raise _error(403, f"the signer cannot {method} {path}")

    def _selected(self, namespace: str | None, query: Mapping[str, str]) -> Iterator[Document]:
        part, member, value = re.split("[.=]", query["fieldSelector"], maxsplit=2)
        for each in self.requests.values():
            if each[part][member] == value and namespace in (None, each["metadata"]["namespace"]):
                yield each

    def _core(self, method, namespace, resource, name, query, body) -> Document:
        match method, resource:
            case "GET", None if namespace == "kube-system":
                return {"metadata": {"name": namespace, "uid": self.uid}}
            case "GET", "pods" if name:
                return self.sample(_existing(self.pods, (namespace, name)))
            case "GET", "pods":
                return self._list_pods(namespace, query)
            case "POST", "events":
                if self.events.setdefault(body["metadata"]["name"], body) is not body:
                    raise _error(409, "the event already exists")
                return body
        raise _error(403, f"the signer cannot {method} {resource}")

    def _list_pods(self, namespace: str, query: Mapping[str, str]) -> Document:
        ended = re.findall(r"status\.phase!=(\w+)", query["fieldSelector"])
        pods = (each for (its, _), each in self.pods.items() if its == namespace)
        return self._page(
            [{"metadata": each["metadata"]} for each in pods if each["status"]["phase"] not in ended], query
        )

    def _page(self, items: list[Document], query: Mapping[str, str]) -> Document:
        """All pages show the state at the first one. A server may send fewer items than the limit, so most lists have several."""
        revision, size = str(self._revision), min(int(query.get("limit", 500)), max(2, len(items) // 3))
        if "continue" in query:
            revision, items = self._rests.pop(query["continue"])
        metadata = {"resourceVersion": revision}
        if items[size:]:
            metadata["continue"] = self.new_uid()
            self._rests[metadata["continue"]] = revision, items[size:]
        return {"metadata": metadata, "items": items[:size] or None}

    def _write_bundle(self, name: str | None, bundle: Document) -> Document:
        if name is not None:
            _unchanged(self.bundles, name, bundle)
        elif bundle["metadata"]["name"] in self.bundles:
            raise _error(409, "the bundle already exists")
        if fault := next(_faults_of_bundle(bundle), None):
            raise _error(422, fault)
        self.store_bundle(bundle, "a signer")
        return bundle

    def _write_status(self, request: Document, status: Document) -> Document:
        if fault := next(_faults_of_status(request, status, self.wall()), None):
            raise _error(422, fault)
        self._store_request("MODIFIED", request | {"status": status})
        return request

    def _store_request(self, kind: str, request: Document) -> None:
        self.requests[request["metadata"]["name"]] = request = self._revised(request)
        if kind == "DELETED":
            del self.requests[request["metadata"]["name"]]
        self._history.append((self._revision, kind, request))
        if len(self._history) > 1000:
            self._compacted = self._history.pop(0)[0]
        for each in self.watches:
            each.put_nowait(self._event(kind, request))
        self._tell(kind, request)

    def _tell(self, kind: str, document: Document) -> None:
        for each in self.listeners:
            each(kind, document)

    def _revised(self, document: Document) -> Document:
        self._revision += 1
        return document | {"metadata": document["metadata"] | {"resourceVersion": str(self._revision)}}

    def _typed(self, resource: str, document: Document) -> Document:
        return document | {"apiVersion": f"{GROUP}/{SERVED[self.release][resource]}", "kind": _KINDS[resource]}

    def _event(self, kind: str, request: Document) -> Document:
        return {"type": kind, "object": self._typed(REQUESTS, _in_version(request, SERVED[self.release][REQUESTS]))}


def _in_version(request: Document, version: str) -> Document:
    """All versions show the same requests, but v1 has no members for a bare key and its proof."""
    hidden = ("pkixPublicKey", "proofOfPossession") if version == "v1" else ()
    return request | {"spec": {name: value for name, value in request["spec"].items() if name not in hidden}}


def _existing(objects: Mapping[Any, Document], name: object) -> Document:
    if name not in objects:
        raise _error(404, "not found")
    return objects[name]


def _unchanged(objects: Mapping[str, Document], name: str, update: Document) -> Document:
    stored = _existing(objects, name)
    if update["metadata"].get("resourceVersion") != stored["metadata"]["resourceVersion"]:
        raise _error(409, "the object has been modified; please apply your changes to the latest version")
    return stored


def _shape(value: object) -> object:
    if isinstance(value, dict):
        return tuple((key, each if key == "kind" else _shape(each)) for key, each in value.items())
    return tuple(map(_shape, value)) if isinstance(value, list) else type(value)


def _faults_of_bundle(bundle: Document) -> Iterator[str]:
    if not bundle["metadata"]["name"].startswith(bundle["spec"]["signerName"].replace("/", ":") + ":"):
        yield "metadata.name: must begin with the name of the signer"
    roots = []
    with suppress(ValueError):
        roots = x509.load_pem_x509_certificates(bundle["spec"]["trustBundle"].encode())
    if not roots or len({*roots}) < len(roots):
        yield "spec.trustBundle: needs at least one certificate, and none twice"
    if not all(each.extensions.get_extension_for_class(x509.BasicConstraints).value.ca for each in roots):
        yield "spec.trustBundle: each certificate must have the CA bit set"


def _faults_of_status(request: Document, status: Document, now: float) -> Iterator[str]:
    spec, conditions = request["spec"], [(each["type"], each["status"]) for each in status["conditions"]]
    if verdict_of(request):
        yield "status: immutable after the request is issued, denied or failed"
    if conditions in ([("Denied", "True")], [("Failed", "True")]) and status.keys() == {"conditions"}:
        return
    if conditions != [("Issued", "True")]:
        yield "status.conditions: needs exactly one of Issued, Denied and Failed, and only the first has a chain"
    chain = status["certificateChain"].encode()
    leaf = x509.load_pem_x509_certificates(chain)[0]
    if "pkixPublicKey" in spec:
        key = load_der_public_key(base64.b64decode(spec["pkixPublicKey"]))
    else:
        key = x509.load_der_x509_csr(base64.b64decode(spec["stubPKCS10Request"])).public_key()
    if len(chain) > 100 * 1024 or leaf.public_key() != key:
        yield "status.certificateChain: is too long, or was not issued to the requested key"
    begins, ends, refresh = (seconds_of(status[each]) for each in ("notBefore", "notAfter", "beginRefreshAt"))
    if (begins, ends) != (leaf.not_valid_before_utc.timestamp(), leaf.not_valid_after_utc.timestamp()):
        yield "status: notBefore and notAfter must be those of the leaf"
    if abs(begins - now) > 300:
        yield f"status.notBefore: Invalid value: {status['notBefore']}: must be within 5 minutes of the current time"
    if not 3600 <= ends - begins <= spec["maxExpirationSeconds"]:
        yield "status.certificateChain: the lifetime must be from one hour to maxExpirationSeconds"
    if not begins + 600 <= refresh <= ends - 600:
        yield "status.beginRefreshAt: must be at least 10 minutes from both ends"


class Link:
    """The way of one signer to the API server (port ``Transport``). No timer exceeds a minute, so skips end no watch."""

    def __init__(self, server: ApiServer, own_wall: Callable[[], float], on_message: Callable[[], None]) -> None:
        self._server, self._own_wall, self._on_message = server, own_wall, on_message
        self.has_answer = False  # until then, the signer has only its own clock
        self.is_cut = False
        self.is_silent = False  # watches open, but get nothing, not even their end
        self.loss = 0.0  # share of answers to a write that a reset replaces
        self.refusals: dict[str, int] = {}  # regular expression for "METHOD PATH" -> status; the method may be WATCH
        self.refused = Counter[str]()  # by that expression

    def time(self) -> float:
        return self._server.wall() if self.has_answer else self._own_wall()

    async def call(self, method: str, path: str, query: Mapping[str, str], body: bytes | None, accept: str) -> bytes:
        await self._reach(method, path)
        try:
            found = self._server.answer(method, path, query, body and json.loads(body))
        finally:
            await self._travel()
        if body and self._server.chance.random() < self.loss:
            raise KubernetesError("cannot use Kubernetes: connection reset by peer")
        return json.dumps(found).encode()

    @asynccontextmanager
    async def stream(self, path: str, query: Mapping[str, str], seconds: float) -> AsyncIterator[AsyncIterator[bytes]]:
        await self._reach("WATCH", path)
        server, loop, lasts = self._server, asyncio.get_running_loop(), int(query["timeoutSeconds"])
        queue, signer = server.watch(path, query), query.get("fieldSelector", "").removeprefix("spec.signerName=")
        late = KubernetesError("cannot use Kubernetes: no answer in time")

        def end() -> None:
            queue.put_nowait(None)
            timers.append(loop.call_later(seconds - lasts, queue.put_nowait, late))

        timers = [loop.call_later(lasts, end)]
        if query.get("allowWatchBookmarks") == "true" and server.chance.random() < 0.8:  # none is promised
            timers.append(loop.call_later(lasts - 2, lambda: queue.put_nowait(server.bookmark())))
        reading = self._lines(queue, signer, late)
        try:
            yield reading
        finally:
            del server.watches[queue]
            for each in timers:
                each.cancel()
            await reading.aclose()

    async def _lines(self, queue: asyncio.Queue, signer: str, late: KubernetesError) -> AsyncIterator[bytes]:
        is_lost = False
        while True:
            event = await queue.get()
            is_lost |= self.is_cut or self.is_silent
            if event is late or (isinstance(event, KubernetesError) and not is_lost):
                raise event
            if is_lost:
                continue
            if event is None:
                return
            if "signerName" not in event["object"].get("spec", {}):
                yield json.dumps(event).encode()
            elif self._server.sample(event["object"])["spec"]["signerName"] == signer:
                self._on_message()
                yield json.dumps(event).encode()

    async def _reach(self, method: str, path: str) -> None:
        await self._travel()
        if self.is_cut:
            await asyncio.sleep(_ANSWER_TIME)
            raise KubernetesError("cannot use Kubernetes: no answer in time")
        self.has_answer = True
        for pattern, status in self.refusals.items():
            if re.search(pattern, f"{method} {path}"):
                self.refused[pattern] += 1
                raise _error(status, "refused")

    async def _travel(self) -> None:
        self._on_message()
        await asyncio.sleep(self._server.chance.uniform(0.001, 0.02))
