"""Answers the open requests, many in one call to the servers.

A denial is final for a pod, also for a running one. So a request stays open after every refusal that an operator can end, and
an event tells the pod why it waits.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from heapq import nsmallest
from http import HTTPStatus
from math import inf
from typing import Any

import msgspec
import structlog

from caserver.client.client import ClientError, UnexpectedResponse
from caserver.client.feed import BATCH_MAX
from caserver.client.leaf import Leaf
from caserver.common.awaiting import wait_at_most
from caserver.host.signer.api import KubernetesError
from caserver.host.signer.objects import GROUP, REQUESTS, Pod, pod_event, verdict
from caserver.host.signer.orders import Denial, Result, Signed, check_pod, check_request, order_for, read_result
from caserver.host.signer.part import Dependencies, Part
from caserver.host.signer.roots import Roots
from caserver.host.signer.rules import NoService
from caserver.host.signer.watch import Waiting, Watch

# Seconds.
_LIMIT_PAUSE = 0.5  # between two calls at the signing limit, which saves up the leaves of one second
_OUTAGE_RETRY = 5.0  # until the last repetition after a failure that is no refusal
_IDLE = 3600.0
_SHORT_WAIT = 60.0
_KEPT_FOR = 120  # after the start of a leaf, which is a minute before its signature; the root may change meanwhile
_OFF_MAX = 300  # between the start of a leaf and the time of Kubernetes, which refuses more
# Kubernetes deletes a request after 15 minutes. If it was the first one of a pod, the kubelet 1.34 then crashes.
_LAST_MINUTES, _CRASHING = 13 * 60, "v1alpha1"
_OUTAGE = "the servers or Kubernetes fail; see the log of the signer"
_CLOCKS = "the start of its leaf does not fit the time; compare the clocks of the servers and of Kubernetes"
_NO_KEY = (
    "no version of the API shows its key; upgrade the kubelet to 1.36, "
    f"or start the API server with --runtime-config={GROUP}/v1beta1=true"
)
_WaitsFor = Callable[[Leaf], float | None]

_log = structlog.get_logger("caserver.signer")


class Answers:
    """Works through the table of a watch."""

    def __init__(self, dependencies: Dependencies, watch: Watch, roots: Roots) -> None:
        self._dependencies, self._watch, self._roots = dependencies, watch, roots
        self.part = Part(dependencies, "leaves", "get leaves")
        self.results = Counter({"issued": 0, "denied": 0})
        self._paused_until = self._held_until = -inf  # monotonic
        self._batch: list[Waiting] = []  # the latest requests for the servers; a problem ends with them

    async def run(self) -> None:
        """Answer until cancelled."""
        await self._roots.confirmed.wait()
        await self.part.repeat(self._round)

    async def _round(self) -> None:
        """Answer the next requests that are due, with at most one call for new leaves."""
        ready = await self._next_orders()
        if self._dependencies.clock.monotonic() < self._held_until:
            await _each(map(self._hold, ready))
            return
        if not ready:
            return
        try:
            # Each batch reads the bundle first, so that a stale signer hands out no leaf of a withdrawn root.
            waits_for = await self._roots.waits()
            await self._deliver_kept(ready, waits_for)
            ready = {each: order for each, order in ready.items() if self._is_due(each)}
            results = await self._sign([*ready.values()]) if ready else []
        except (ClientError, KubernetesError) as exc:
            await self._note_failed_call(ready, exc)
            raise
        self.part.works()
        await _each(
            self._take(each, order["Service"], result, waits_for)
            for (each, order), result in zip(ready.items(), results, strict=True)
        )

    async def _next_orders(self) -> dict[Waiting, dict[str, Any]]:
        """Wait until requests are due. Return those that need a leaf, each with its order."""
        former, self._batch = self._batch, await self._next_batch()
        orders = await _each(map(self._prepare, self._batch))
        ready = {each: order for each, order in zip(self._batch, orders, strict=True) if order and not each.is_over}
        self._batch = [*ready] or former
        return ready

    async def _deliver_kept(self, requests: Iterable[Waiting], waits_for: _WaitsFor) -> None:
        """Deliver the leaves that earlier rounds have kept, unless they are too old."""
        await _each(
            self._deliver(each, each.kept, waits_for)
            for each in requests
            if each.kept and self._ahead(each.kept) > -_KEPT_FOR
        )

    async def _note_failed_call(self, requests: Iterable[Waiting], failure: ClientError | KubernetesError) -> None:
        """Treat a refused call as the refusal of each request, and any other failure as an outage."""
        if isinstance(failure, UnexpectedResponse) and failure.status < HTTPStatus.INTERNAL_SERVER_ERROR:
            await _each(self._not_signed(each, failure) for each in requests)
        else:
            await _each(self._delayed(each, _OUTAGE) for each in requests)

    def _is_due(self, waiting: Waiting) -> bool:
        return not waiting.is_over and waiting.due <= self._dependencies.clock.monotonic()

    async def _next_batch(self) -> list[Waiting]:
        clock, watch = self._dependencies.clock, self._watch
        while True:
            watch.news.clear()
            if all(each.is_over for each in self._batch):
                self.part.works()
            now, waiting = clock.monotonic(), watch.waiting.values() if watch.is_current else ()
            due = max(self._paused_until, min((each.due for each in waiting), default=now + _IDLE))
            if due <= now:
                return nsmallest(BATCH_MAX, (each for each in waiting if each.due <= now), key=lambda each: each.rank)
            await wait_at_most(clock, due - now, watch.news.wait())

    async def _prepare(self, waiting: Waiting) -> dict[str, Any] | None:
        """Return the order for a request; None if it needs none now."""
        settings = self._dependencies.settings
        try:
            if not await self._find_key(waiting):
                return None
            request = waiting.request
            if waiting.pod is None:
                check_request(request)
                if (pod := await self._pod(waiting)) is None:
                    return None
                waiting.pod = check_pod(request, pod, settings.signer_name)
            service = settings.rules.service_of(request.metadata.namespace, request.spec.service_account_name)
            return order_for(request, service, *waiting.pod)
        except Denial as exc:
            await self._deny(waiting, exc.reason, str(exc))
        except NoService as exc:
            await self._refused(waiting, str(exc))
        except KubernetesError as exc:
            await self._failed(waiting, str(exc))
        return None

    async def _find_key(self, waiting: Waiting) -> bool:
        """Return whether an open request has its key now. That of an older kubelet is only in an older version of the API."""
        request = waiting.request
        if request.spec.has_key:
            return True
        found = await self._dependencies.kubernetes.in_older_version(request, waiting.version)
        if waiting.is_over or waiting.request is not request:  # the watch has brought a newer form
            return False
        if found is None:
            await self._refused(waiting, _NO_KEY)
            return False
        waiting.request, waiting.data, waiting.version = found
        if not waiting.request.is_open:  # another signer has answered
            self._watch.end(waiting)
        return not waiting.is_over

    async def _pod(self, waiting: Waiting) -> Pod | None:
        """Return the pod of a request. If it is gone, so is the need for an answer."""
        request = waiting.request
        pod = await self._dependencies.kubernetes.find(
            f"/api/v1/namespaces/{request.metadata.namespace}/pods/{request.spec.pod_name}", Pod
        )
        if pod is None or pod.metadata.uid != request.spec.pod_uid:
            self._watch.end(waiting)
            return None
        return pod

    async def _sign(self, orders: Sequence[dict[str, Any]]) -> list[Result]:
        dependencies, settings = self._dependencies, self._dependencies.settings
        body = {"Cluster": await dependencies.cluster(), "ClusterName": settings.cluster_name, "Pods": orders}
        data, began = (
            msgspec.json.encode(body | {"RefreshAfter": f"{settings.refresh_after}s"}),
            dependencies.clock.monotonic(),
        )
        answer = await dependencies.workers.run(
            partial(dependencies.servers.call, "PUT", "/v1/connect/ca/pods/sign", body=data)
        )
        try:
            results = msgspec.json.decode(answer.body, type=list[Result])
        except ValueError as exc:
            raise ClientError("the server answered something else than leaves") from exc
        if len(results) != len(orders):
            raise ClientError(f"the server answered {len(results)} leaves for {len(orders)} pods")
        if any(each.status == HTTPStatus.TOO_MANY_REQUESTS for each in results):
            self._paused_until = began + _LIMIT_PAUSE
        return results

    async def _take(self, waiting: Waiting, service: str, result: Result, waits_for: _WaitsFor) -> None:
        if result.error:
            await self._not_signed(waiting, result.refusal)
            return
        waiting.rank += 1  # if this leaf fails, others come first
        try:
            signed = read_result(service, result)
        except ValueError as exc:
            await self._refused(waiting, str(exc))
            return
        await self._deliver(waiting, signed, waits_for)

    async def _deliver(self, waiting: Waiting, signed: Signed, waits_for: _WaitsFor) -> None:
        """Give a pod its leaf, as soon as all running pods accept that."""
        now, wait, waiting.kept = self._dependencies.clock.monotonic(), waits_for(signed.leaf), None
        if wait == 0 and not waiting.is_over:
            ahead = self._ahead(signed)
            if 0 < ahead <= _OFF_MAX:  # a new leaf would begin even later
                waiting.kept, waiting.due = signed, now + ahead + 1
                await self._tell(waiting, _CLOCKS)
            elif await self._answer(waiting, signed.status):
                self.results["issued"] += 1
                _log.info(
                    "leaf issued", pod=waiting.request.title, service=signed.leaf.service, serial=signed.serial_number
                )
            elif ahead <= 0:
                waiting.kept = signed
            return
        if wait is None:
            await self._failed(waiting, "its leaf leads to no published root")
        elif wait:  # the same holds for every new leaf
            self._held_until = now + wait
            await self._hold(waiting)

    async def _hold(self, waiting: Waiting) -> None:
        waiting.due = self._held_until
        await self._tell(waiting, "running pods get the new root first; that takes less than two minutes")

    def _ahead(self, signed: Signed) -> float:
        """Return the seconds until a leaf begins, by the clock of Kubernetes."""
        return signed.leaf.not_before - self._dependencies.kubernetes.transport.time()

    async def _not_signed(self, waiting: Waiting, error: UnexpectedResponse) -> None:
        if error.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            await self._failed(waiting, error.text)
        elif error.status == HTTPStatus.TOO_MANY_REQUESTS:
            await self._delayed(
                waiting,
                "the servers sign at their limit; the signer tries again by itself; if that lasts, raise CSRMaxPerSecond",
            )
        else:
            self._dependencies.servers.note_refusal(error)
            await self._refused(waiting, f"the servers refuse its leaf: {error.text}")

    async def _answer(self, waiting: Waiting, status: dict[str, Any]) -> bool:
        """Write the status of a request; return whether that has worked."""
        metadata = waiting.request.metadata
        path = f"/apis/{GROUP}/{waiting.version}/namespaces/{metadata.namespace}/{REQUESTS}/{metadata.name}/status"
        # The items of a list lack their kind.
        document = {"apiVersion": f"{GROUP}/{waiting.version}", "kind": "PodCertificateRequest", "status": status}
        try:
            await self._dependencies.kubernetes.write("PUT", path, msgspec.json.decode(waiting.data) | document)
        except KubernetesError as exc:
            if exc.status in {HTTPStatus.CONFLICT, HTTPStatus.NOT_FOUND}:  # the watch brings the news
                waiting.due = self._dependencies.clock.monotonic() + waiting.backoff.next()
            else:
                cause = (
                    _CLOCKS if exc.status == HTTPStatus.UNPROCESSABLE_ENTITY and "notBefore" in str(exc) else _OUTAGE
                )
                await self._failed(waiting, str(exc), cause, at_most=inf)
            return False
        self._watch.end(waiting)
        return True

    async def _deny(self, waiting: Waiting, reason: str, message: str) -> None:
        if await self._answer(
            waiting, verdict("Denied", reason, message, self._dependencies.kubernetes.transport.time())
        ):
            self.results["denied"] += 1
            _log.warning("request denied", pod=waiting.request.title, reason=reason, error=message)

    async def _refused(self, waiting: Waiting, problem: str) -> None:
        """Try again later, since an operator may end the problem."""
        waiting.due = self._dependencies.clock.monotonic() + waiting.backoff.next()
        await self._tell(waiting, problem)
        if waiting.version == _CRASHING and self.age(waiting) >= _LAST_MINUTES:
            with suppress(KubernetesError):  # until the next attempt
                if (pod := await self._pod(waiting)) is not None and pod.status.phase == "Pending":
                    await self._deny(waiting, "NotAllowed", f"{problem}; then delete the pod")

    def age(self, waiting: Waiting) -> float:
        """Return the seconds since the kubelet has asked."""
        created = waiting.request.metadata.creation_timestamp
        return 0.0 if created is None else self._dependencies.kubernetes.transport.time() - created.timestamp()

    async def _failed(self, waiting: Waiting, error: str, cause: str = _OUTAGE, at_most: float = _OUTAGE_RETRY) -> None:
        """Try again soon. The text of an error may differ each time, so the pod gets only its ``cause``."""
        waiting.due = self._dependencies.clock.monotonic() + waiting.backoff.next(at_most)
        if error != waiting.failure:
            waiting.failure = error
            _log.warning("cannot answer a request yet", pod=waiting.request.title, error=error)
        await self._delayed(waiting, cause)

    async def _delayed(self, waiting: Waiting, cause: str) -> None:
        """Tell a pod why it waits, unless the wait is still as short as after a burst or an election."""
        self._roots.hindered()
        if self.age(waiting) >= _SHORT_WAIT:
            await self._tell(waiting, cause)

    async def _tell(self, waiting: Waiting, problem: str) -> None:
        """Log why a request waits, and add an event to its pod. Several signers give the event the same name."""
        if problem == waiting.told:
            return
        request, kubernetes, waiting.told = waiting.request, self._dependencies.kubernetes, problem
        _log.warning("a request waits", pod=request.title, error=problem)
        name = "caserver-" + hashlib.sha256(f"{request.metadata.uid} {problem}".encode()).hexdigest()[:32]
        event = pod_event(
            request, name, f"{self._dependencies.settings.signer_name}: {problem}", kubernetes.transport.time()
        )
        with suppress(KubernetesError):  # the log has it
            await kubernetes.write("POST", f"/api/v1/namespaces/{request.metadata.namespace}/events", event)


async def _each[T](work: Iterable[Awaitable[T]]) -> list[T]:
    """Run all at once, and end none of them early."""
    results = await asyncio.gather(*work, return_exceptions=True)
    for failure in (each for each in results if isinstance(each, BaseException)):
        raise failure
    return [each for each in results if not isinstance(each, BaseException)]
