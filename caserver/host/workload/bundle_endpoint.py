"""The bundle of our trust domain for other SPIFFE servers, in the profile ``https_spiffe`` (Federation 5.2.2).

The HTTPS certificate of the servers has no SPIFFE ID. So the agent presents the leaf of a service, and passes on their answer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from http import HTTPStatus
from math import inf

import msgspec
import structlog
from msgspec import Struct

from caserver.client.client import Answer, ClientError
from caserver.client.leaf import Identities
from caserver.client.usable import library_problem
from caserver.common.awaiting import wait_at_most
from caserver.common.environment import Clock, Workers
from caserver.common.net.listening import Listening
from caserver.host.workload.attestation import Source
from caserver.host.workload.pages import LIMITS, TEXT, Reply, serve_replies
from caserver.pki import tls
from caserver.pki.certificates import uses_mldsa
from caserver.pki.keys import encode_pem

PATH = "/.well-known/spiffe-bundle"
FRESH = 1.0  # seconds for which an answer or a failure is reused
ANSWER_WITHIN = 5.0  # seconds that a client waits for the servers
_JSON = {"Content-Type": "application/json"}

BundleListener = tuple[tuple[str, int], str]  # host and port, and the service whose leaf it presents

_log = structlog.get_logger("caserver.workload")


class _Key(Struct, frozen=True):
    x5c: tuple[bytes, ...] = ()


class _Document(Struct, frozen=True):
    spiffe_sequence: int
    keys: tuple[_Key, ...]


class BundleEndpoints:
    """All endpoints of one agent. They share their requests to the servers."""

    def __init__(self, source: Source, call: Callable[[], Answer], *, clock: Clock, workers: Workers) -> None:
        """``call`` gets ``PATH`` from a server, and blocks."""
        self._source, self._call, self._clock, self._workers = source, call, clock, workers
        self._open: dict[BundleListener, tuple[Listening, asyncio.Task[None]]] = {}
        self._request: asyncio.Task[bytes | None] | None = None  # the last one
        self._answered_at = -inf  # monotonic
        self._served = "", 0  # trust domain and sequence number
        self._problem = ""

    async def serve(self, wanted: Collection[BundleListener]) -> None:
        """Open and close listeners; OSError if an address cannot be used."""
        for each in self._open.keys() - wanted:
            listening, renewal = self._open.pop(each)
            listening.close()
            renewal.cancel()
        for address, service in sorted({*wanted} - self._open.keys()):
            listening = await serve_replies(address, self._reply, tls.refusing_context())
            self._open[address, service] = listening, asyncio.create_task(self._present(listening, service))

    async def _present(self, listening: Listening, service: str) -> None:
        """Give new connections the newest leaf of a service."""
        presented = None
        while True:
            known = self._source.identities
            if (leaf := known.leaves.get(service)) and leaf != presented:
                if problem := library_problem(leaf):
                    _log.warning("the bundle endpoint cannot use the new leaf", service=service, error=problem)
                else:
                    context = tls.server_context(leaf.chain_pem, leaf.key, require_client=False, minimum=tls.TLS12)
                    listening.renew(limits=LIMITS, tls=context)
                presented = leaf
            await self._source.changed(known.version)

    async def _reply(self, method: str, _path: str) -> Reply:
        if method not in ("GET", "HEAD"):
            return HTTPStatus.METHOD_NOT_ALLOWED, {**TEXT, "Allow": "GET, HEAD"}, b"use GET\n"
        if self._request is None or (self._request.done() and self._clock.monotonic() >= self._answered_at + FRESH):
            self._request = asyncio.create_task(self._fetch())
        request = self._request
        await wait_at_most(self._clock, ANSWER_WITHIN, asyncio.wait([request]))
        if request.done() and (body := request.result()) is not None:
            return HTTPStatus.OK, _JSON, body
        return HTTPStatus.SERVICE_UNAVAILABLE, TEXT, b"the present bundle is not available\n"

    async def _fetch(self) -> bytes | None:
        """Return the bundle; None if there is none that may be served."""
        try:
            body = (await self._workers.run(self._call)).body
            body, self._served = _checked(body, self._source.identities, self._served)
        except ClientError as exc:
            if self._problem != str(exc):
                _log.warning("the bundle endpoint cannot answer", error=str(exc))
            self._problem = str(exc)
            return None
        finally:
            self._answered_at = self._clock.monotonic()
        if self._problem:
            _log.info("the bundle endpoint answers again")
        self._problem = ""
        return body


def _checked(body: bytes, known: Identities, served: tuple[str, int]) -> tuple[bytes, tuple[str, int]]:
    """Return a bundle without withdrawn roots, with trust domain and sequence number; ClientError if it must not be served."""
    try:
        document = msgspec.json.decode(body, type=_Document)
    except (ValueError, RecursionError) as exc:
        raise ClientError("the server answered something else than a SPIFFE bundle") from exc
    # A bundle names no trust domain, and the agent may be moving to another CA.
    ours, trust = known.bundle, known.trust
    if ours is None or {each for key in document.keys for each in key.x5c}.isdisjoint(ours.roots):
        raise ClientError("the bundle of the server has no root that this agent trusts")
    if any(uses_mldsa(encode_pem("CERTIFICATE", each)) for each in ours.roots):  # only a server that lags answers then
        raise ClientError("the bundle of the server omits an ML-DSA root, for which the SPIFFE bundle has no form")
    if served[0] == ours.trust_domain and document.spiffe_sequence < served[1]:
        raise ClientError(
            f"the bundle of the server has the sequence number {document.spiffe_sequence}, after {served[1]}"
        )
    if trust and any(dropped := [any(map(trust.has_dropped, key.x5c)) for key in document.keys]):  # back from a backup
        whole = msgspec.json.decode(body)
        kept = [key for key, is_dropped in zip(whole["keys"], dropped, strict=True) if not is_dropped]
        body = msgspec.json.encode(whole | {"keys": kept})
    return body, (ours.trust_domain, document.spiffe_sequence)
