"""The JWT-SVIDs of local services. The servers sign each one, and it is reused for half of its life.

Each service has its own limits, so one user cannot take memory, threads or cached tokens from the others.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from datetime import datetime
from http import HTTPStatus
from math import inf

import msgspec
from msgspec import Struct

from caserver.client.client import Answer, ClientError, UnexpectedResponse
from caserver.client.leaf import Identities
from caserver.client.model.clocks import Now
from caserver.client.servers import is_unknown_token
from caserver.common.awaiting import wait_at_most
from caserver.common.environment import Clock, Workers
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, InvalidRequest, PermissionDenied, Unavailable
from caserver.host.workload.attestation import Source
from caserver.host.workload.spiffe_api import Unimplemented
from caserver.pki.spiffe import domain_of, parse_service_uri

PATH = "/v1/connect/ca/jwt"
TOKENS_MAX = 256  # of one service; the one that was used least recently goes first
PENDING_MAX = 64  # requests of one service that wait for the servers
THREADS_MAX, SERVICE_THREADS_MAX = 16, 4  # requests under way: of all services, and of one
ANSWER_WITHIN = 10.0  # seconds that a caller waits if there is no valid token
RENEWAL_WITHIN = 1.0  # seconds after the start of a renewal in which callers wait for it
RETRY = 1.0  # seconds for which a failure answers further calls
_KEY_WITHIN = 5.0  # seconds in which the key of a new token must arrive
_MARGIN = 5.0  # seconds before its end at which a token is no longer served; at most a quarter of its life

_Audiences = tuple[str, ...]  # sorted


class Token(Struct, frozen=True):
    """A JWT-SVID."""

    text: Secret
    spiffe_id: str
    key_id: str
    life: float  # seconds
    asked_at: Now

    def age(self, now: Now) -> float:
        """Return the seconds since its request. A suspension stops the monotonic clock, and the other can be set back."""
        return max(now.monotonic - self.asked_at.monotonic, now.wall - self.asked_at.wall)

    def is_valid(self, known: Identities, now: Now) -> bool:
        """Return whether a receiver with our bundle would accept it."""
        is_ours = known.bundle is not None and domain_of(self.spiffe_id) == known.bundle.trust_domain
        has_key = any(each.id == self.key_id for each in known.bundles.jwt_keys)
        return is_ours and has_key and self.age(now) < self.life - min(_MARGIN, self.life / 4)


class _Signed(Struct, frozen=True, rename="pascal"):
    token: str
    service_uri: str = msgspec.field(name="ServiceURI")
    key_id: str = msgspec.field(name="KeyID")
    issued_at: datetime
    expires_at: datetime


@dataclass(slots=True)
class _Entry:
    """The token for one set of audiences. Times are monotonic."""

    token: Token | None = None
    request: asyncio.Task[None] | None = None
    awaited_until: float = -inf  # by callers that could have the former token
    failure: tuple[type[CaserverError], str] | None = None  # of the last request
    retry_at: float = -inf


@dataclass(slots=True)
class _Service:
    entries: OrderedDict[_Audiences, _Entry] = field(default_factory=OrderedDict)
    threads: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(SERVICE_THREADS_MAX))
    requests: set[asyncio.Task[None]] = field(default_factory=set)
    # Monotonic. It pauses when it meets the signing limit, which it shares with the other services.
    limited_until: float = -inf


class Tokens:
    """The cache, on one event loop. It makes no request until a service asks."""

    def __init__(self, source: Source, call: Callable[[bytes], Answer], *, clock: Clock, workers: Workers) -> None:
        """``call`` sends a body to ``PATH``, and blocks."""
        self.clock = clock
        self._source, self._call, self._workers = source, call, workers
        self._services = defaultdict[str, _Service](_Service)
        self._threads = asyncio.Semaphore(THREADS_MAX)

    def keep(self, services: Collection[str]) -> None:
        """Forget the tokens and requests of all other services."""
        for name in self._services.keys() - services:
            for request in self._services.pop(name).requests:
                request.cancel()

    async def get(self, service: str, audiences: Collection[str]) -> Token:
        """Return a valid token; the error of the last request, or Unavailable, if there is none."""
        key = tuple(sorted(audiences))
        entry = self._entry(service, key)
        token, now = self._valid(entry), self._now()
        if token is not None and token.age(now) < token.life / 2:
            return token
        if entry.request is None and now.monotonic >= entry.retry_at:
            self._begin(service, key, entry)
        wait = ANSWER_WITHIN if token is None else entry.awaited_until - now.monotonic
        if entry.request is not None and wait > 0:
            await wait_at_most(self.clock, wait, asyncio.wait([entry.request]))
        if (token := self._valid(entry)) is not None:
            return token
        kind, text = entry.failure or (Unavailable, "the servers have not answered in time")
        raise kind(f"no JWT-SVID for {service}: {text}")

    def _entry(self, service: str, key: _Audiences) -> _Entry:
        entries = self._services[service].entries
        entry = entries.setdefault(key, _Entry())
        entries.move_to_end(key)
        if len(entries) > TOKENS_MAX:
            del entries[next(name for name, each in entries.items() if each.request is None)]
        return entry

    def _valid(self, entry: _Entry) -> Token | None:
        return entry.token if entry.token and entry.token.is_valid(self._source.identities, self._now()) else None

    def _begin(self, service: str, key: _Audiences, entry: _Entry) -> None:
        """Start a request that outlives its callers."""
        requests = self._services[service].requests
        if self.clock.monotonic() < self._services[service].limited_until:
            entry.failure = Unavailable, "it has reached the signing limit of the servers; use fewer audiences"
            return
        if len(requests) >= PENDING_MAX:
            entry.failure = Unavailable, f"{PENDING_MAX} of its requests wait for the servers; use fewer audiences"
            return
        entry.awaited_until = -inf if entry.failure else self.clock.monotonic() + RENEWAL_WITHIN
        entry.request = asyncio.create_task(self._renew(service, key, entry))
        requests.add(entry.request)
        entry.request.add_done_callback(requests.discard)

    async def _renew(self, service: str, key: _Audiences, entry: _Entry) -> None:
        try:
            entry.token, entry.failure = await self._signed(service, key), None
        except ClientError as exc:
            entry.failure = _failure(exc)
            retry_after = exc.retry_after if isinstance(exc, UnexpectedResponse) else None
            entry.retry_at = self.clock.monotonic() + min(max(RETRY, retry_after or 0.0), ANSWER_WITHIN)
            if isinstance(exc, UnexpectedResponse) and exc.status == HTTPStatus.TOO_MANY_REQUESTS:
                self._services[service].limited_until = entry.retry_at
            if entry.failure[0] is PermissionDenied:
                entry.token = None
        finally:
            entry.request = None

    async def _signed(self, service: str, audiences: _Audiences) -> Token:
        async with self._services[service].threads, self._threads:
            asked_at, body = self._now(), msgspec.json.encode({"Service": service, "Audiences": audiences})
            token = _read(await self._workers.run(self._ask, body), service, asked_at)
        await wait_at_most(self.clock, _KEY_WITHIN, self._until_valid(token))  # it may arrive before its key
        if not token.is_valid(self._source.identities, self._now()):
            raise ClientError("the key of the new token is not in the JWT bundle of this host")
        return token

    def _ask(self, body: bytes) -> Answer:
        """Repeat a call whose ACL token was deleted: the agent logs in again, so the service must not be refused."""
        try:
            return self._call(body)
        except UnexpectedResponse as exc:
            if not is_unknown_token(exc):
                raise
        return self._call(body)

    async def _until_valid(self, token: Token) -> None:
        while not token.is_valid(known := self._source.identities, self._now()):
            await self._source.changed(known.version)

    def _now(self) -> Now:
        return Now(self.clock.monotonic(), self.clock.now().timestamp())


def _read(answer: Answer, service: str, asked_at: Now) -> Token:
    try:
        signed = msgspec.json.decode(answer.body, type=_Signed)
        life, named = (signed.expires_at - signed.issued_at).total_seconds(), parse_service_uri(signed.service_uri)
    except ValueError, TypeError, InvalidRequest:
        raise ClientError("the server answered something else than a JWT-SVID") from None
    if named.service != service:
        raise ClientError(f"the server signed a token for {named.uri}")
    return Token(Secret(signed.token), signed.service_uri, signed.key_id, life, asked_at)


def _failure(error: ClientError) -> tuple[type[CaserverError], str]:
    """Return the error for the caller."""
    if not isinstance(error, UnexpectedResponse):
        return Unavailable, str(error)
    match error.status:
        case HTTPStatus.FORBIDDEN | HTTPStatus.CONFLICT:
            return PermissionDenied, error.text
        case HTTPStatus.NOT_FOUND | HTTPStatus.METHOD_NOT_ALLOWED:
            return Unimplemented, "the servers do not offer JWT-SVIDs; upgrade them"
        case HTTPStatus.BAD_REQUEST:
            return InvalidRequest, error.text
    return Unavailable, str(error)
