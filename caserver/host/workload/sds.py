"""Envoy's secret discovery service (SDS), version 3: certificates and trust bundles under the names that SPIRE gives them.

Envoy opens one stream for each secret. It acknowledges (ACK) or refuses (NACK) each answer with the nonce of that answer.
A refused secret is sent again after a pause, because the cause may be in Envoy's configuration, or in the other secret.

Envoy remembers the hash of the last secret, also of a refused one, and acknowledges an equal secret without trying it. So the
PEM of each attempt ends with a line of its own. A new stream is a new attempt: an earlier agent may have been refused.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import ExitStack
from hashlib import sha256
from ssl import PEM_cert_to_DER_cert
from typing import Any

import structlog

from caserver.client.foreign_files import NO_ROOT
from caserver.client.leaf import Leaf, TrustBundle
from caserver.client.spiffe_messages import (
    SECRET_TYPE,
    SPIFFE_VALIDATOR_TYPE,
    DiscoveryResponse,
    Secret,
    SpiffeValidator,
    read_discovery_request,
)
from caserver.common.backoff import Backoff
from caserver.common.environment import Clock
from caserver.errors import InvalidRequest, Unavailable
from caserver.host.workload.attestation import Caller, Granted
from caserver.host.workload.streams import Message, Stream
from caserver.pki.spiffe import foreign_domain_problem, signing_uri

DEFAULT = "default"  # the default identity of the caller
ROOTS = "ROOTCA"
ALL_ROOTS = "ALL"  # of all trust domains, so always for Envoy's SPIFFE validator
_PLAIN_ROOTS = "disable_spiffe_cert_validation"  # in the metadata of the node: roots for Envoy's ordinary validator
NAMES_MAX = 256  # secrets on one stream
_NOBODY = PEM_cert_to_DER_cert(NO_ROOT)  # Envoy refuses a trust domain without roots
_SCHEME = signing_uri("")
RETRY = (1.0, 15.0)  # seconds until the first and the last repetition of a refused secret
_SHOWN_MAX = 200  # characters of a text from the client

_log = structlog.get_logger("caserver.workload")


class Subscription:
    """State of one stream: the secrets that the client wants, and the last answer."""

    def __init__(self, user: int, stream: Stream, clock: Clock | None = None) -> None:
        """Without a clock, the secrets have no mark of the attempt."""
        self._stream, self._clock = stream, clock
        self._mark = ""
        self._user = user  # for the log
        self._names: frozenset[str] | None = None  # empty: all secrets of the caller
        self._wants_plain_roots = False
        self._answers = 0
        self._nonce = ""  # of the last answer
        self._is_refused = False  # the last answer
        self.backoff = Backoff(*RETRY)
        self._error = ""  # of the last refusal
        self._sent: list[bytes] | None = None  # hashes of the secrets

    def receive(self, request: Any) -> bool:
        """Take a request; return whether it needs an answer."""
        # Older versions of Envoy begin a stream with the last nonce of the former one.
        if self._nonce and request.response_nonce != self._nonce:
            return False  # it belongs to an older answer; the client will also react to the last one
        if request.HasField("node"):  # later requests may lack it
            fields = request.node.metadata.fields
            self._wants_plain_roots = any(each.key == _PLAIN_ROOTS and each.value.bool_value for each in fields)
        if request.HasField("error_detail") and not self._is_refused:
            self._is_refused, error = True, request.error_detail.message[:_SHOWN_MAX]
            if not self._stream.is_rejected or error != self._error:
                _log.warning("Envoy refused a secret", user=self._user, error=error)
            self._error = error
        if self._stream.is_waiting:  # later requests repeat the nonce
            self._stream.reject() if self._is_refused else self._stream.take()
        if not self._stream.is_rejected:
            self.backoff.reset()
        names = frozenset(filter(None, request.resource_names))
        if len(names) > NAMES_MAX:
            raise InvalidRequest(f"the request names {len(names)} secrets; the limit is {NAMES_MAX}")
        if names == self._names:
            return False
        self._names, self._sent = names, None
        return True

    def repeat(self) -> None:
        """Let the next answer have the secrets again, if the client has refused them."""
        if self._is_refused:
            self._sent = None

    def answer(self, granted: Granted) -> Any:
        """Return the wanted secrets, or None if the client has them; InvalidRequest for an unknown name."""
        names = sorted(self._names or ()) or [*(each.spiffe_id for each in granted.leaves), _roots_name(granted)]
        if not granted.leaves:
            names = [name for name in names if _names_roots(name, granted)]
        if not names:
            raise Unavailable("the workload agent has no certificate for the caller yet")
        hashes = [sha256(self._secret(name, granted, "").SerializeToString()).digest() for name in names]
        self._stream.serve(granted.services)
        if hashes == self._sent:
            return None
        is_taken = self._mark and not (self._stream.is_rejected or self._stream.is_waiting)
        if self._clock and not is_taken:  # Envoy may have the hash of a secret that it has refused
            self._mark = f"# attempt {self._answers + 1} at {self._clock.now().isoformat()}\n"  # readers of PEM skip it
        marked = [self._secret(name, granted, self._mark) for name in names]
        leaves = (_leaf(name, granted) for name in names if not _names_roots(name, granted))
        has_roots = not {ROOTS, ALL_ROOTS, _roots_name(granted)}.isdisjoint(names)
        self._stream.send(Message(tuple(leaves), granted.bundle if has_roots else None))
        self._sent, self._answers = hashes, self._answers + 1
        self._nonce, self._is_refused = str(self._answers), False
        return DiscoveryResponse(
            version_info=str(granted.version),
            type_url=SECRET_TYPE,
            nonce=self._nonce,
            resources=[{"type_url": SECRET_TYPE, "value": secret.SerializeToString()} for secret in marked],
        )

    def _secret(self, name: str, granted: Granted, mark: str) -> Any:
        if _names_roots(name, granted):
            return _roots(name, granted, mark, wants_plain=self._wants_plain_roots)
        return _certificate(name, _leaf(name, granted), mark)


async def stream_secrets(caller: Caller, requests: AsyncIterator[bytes]) -> AsyncGenerator[Any]:
    """Answer the first request, each request for other names, and each change."""
    caller.granted(needs_leaf=False)  # do not read the requests of others
    ending = ExitStack()
    stream = ending.enter_context(caller.streams.opened(acknowledges=True))
    subscription = Subscription(caller.user, stream, caller.streams.clock)
    asked = asyncio.ensure_future(anext(requests, None))
    changed: asyncio.Future[None] | None = None
    pause: asyncio.Future[None] | None = None
    try:
        while True:
            if pause is None and stream.is_rejected and not stream.is_waiting:
                pause = asyncio.ensure_future(caller.streams.clock.sleep(subscription.backoff.next()))
            events: list[asyncio.Future[Any]] = [each for each in (asked, changed, pause) if each]
            await asyncio.wait(events, return_when=asyncio.FIRST_COMPLETED)
            if pause is not None and pause.done():
                pause = None
                subscription.repeat()
            elif asked.done():
                request = asked.result()
                if request is None:
                    return
                asked = asyncio.ensure_future(anext(requests, None))
                if not subscription.receive(read_discovery_request(request)):
                    continue
            if changed is not None:
                changed.cancel()
            granted = caller.granted(needs_leaf=False)
            changed = asyncio.ensure_future(caller.source.changed(granted.version))
            answers = [subscription.answer(granted)]
            if answers[0] is not None:
                yield answers.pop()  # the stream must not keep it, because it can have megabytes
    finally:
        ending.close()
        asked.cancel()
        for waiting in filter(None, (changed, pause)):
            waiting.cancel()


async def fetch_secrets(caller: Caller, requests: AsyncIterator[bytes]) -> AsyncGenerator[Any]:
    """Answer one request."""
    granted = caller.granted(needs_leaf=False)
    request = read_discovery_request(await anext(requests, b""))
    # It ends at once, so it is no client to wait for, and acknowledges nothing.
    subscription = Subscription(caller.user, Stream(lambda: None))
    subscription.receive(request)
    answers = [subscription.answer(granted)]
    answers[0].nonce = ""
    yield answers.pop()


def _leaf(name: str, granted: Granted) -> Leaf:
    for leaf in granted.leaves:
        if name in (leaf.spiffe_id, DEFAULT):
            return leaf
    raise InvalidRequest(f"the caller has no secret {name[:_SHOWN_MAX]!r}")


def _roots_name(granted: Granted) -> str:
    return signing_uri(granted.bundle.trust_domain)


def _source(pem: str, mark: str) -> dict[str, bytes]:
    return {"inline_bytes": (pem + mark).encode()}


def _certificate(name: str, leaf: Leaf, mark: str) -> Any:
    return Secret(
        name=name,
        tls_certificate={
            "certificate_chain": _source(leaf.chain_pem, mark),
            "private_key": {"inline_bytes": leaf.key.reveal().encode()},
        },
    )


def _names_roots(name: str, granted: Granted) -> bool:
    """Whether a name stands for roots. Any trust domain counts, because Envoy keeps its last secret after an error."""
    domain = name.removeprefix(_SCHEME)
    is_foreign = name.startswith(_SCHEME) and foreign_domain_problem(domain) is None
    return is_foreign or name in (ROOTS, ALL_ROOTS, _roots_name(granted))


def _roots(name: str, granted: Granted, mark: str, *, wants_plain: bool) -> Any:
    """Return a validation context. Foreign roots need the SPIFFE validator, which ties each peer to its trust domain."""
    if name == ALL_ROOTS:
        return _for_validator(name, [granted.bundle, *granted.foreign], mark)
    if name not in (ROOTS, _roots_name(granted)):
        domain = name.removeprefix(_SCHEME)
        found = [each for each in granted.foreign if each.trust_domain == domain]
        return _for_validator(name, found or [TrustBundle(domain, (_NOBODY,))], mark)
    if wants_plain:
        return Secret(name=name, validation_context={"trusted_ca": _source(granted.bundle.pem, mark)})
    return _for_validator(name, [granted.bundle], mark)


def _for_validator(name: str, bundles: Iterable[TrustBundle], mark: str) -> Any:
    domains = [{"name": each.trust_domain, "trust_bundle": _source(each.pem, mark)} for each in bundles]
    typed = {"type_url": SPIFFE_VALIDATOR_TYPE, "value": SpiffeValidator(trust_domains=domains).SerializeToString()}
    extension = {"name": "envoy.tls.cert_validator.spiffe", "typed_config": typed}
    return Secret(name=name, validation_context={"custom_validator_config": extension})
