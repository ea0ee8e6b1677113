"""Client of the SPIFFE Workload API: identities from the workload agent of this host."""

from __future__ import annotations

import asyncio
import logging
import re
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from grpclib.client import Channel, UnaryStreamMethod
from grpclib.exceptions import GRPCError

from caserver.client.client import ClientError
from caserver.client.condition import SteadyCondition
from caserver.client.leaf import Identities, Leaf, TrustBundle, read_leaf
from caserver.client.model.bundles import Bundles, Partner
from caserver.client.spiffe_messages import (
    BUNDLES_PATH,
    SECURITY_HEADER,
    SVID_PATH,
    X509BundlesResponse,
    X509SVIDRequest,
    X509SVIDResponse,
)
from caserver.common.backoff import Backoff
from caserver.common.environment import SystemEntropy
from caserver.common.net.unix_socket import SCHEME
from caserver.common.text.fields import Secret
from caserver.pki.keys import encode_pem
from caserver.pki.spiffe import parse_service_uri, signing_uri

_RETRY = (0.1, 5.0)  # seconds until the first and the last repetition of a failed call

_ADDRESS = re.compile(r"unix:(?://|(?!//))(/.*)", re.DOTALL)  # without an authority (Workload Endpoint 4)
_DER_LONG = 0x80  # the length is in so many more bytes as this byte is greater

_log = logging.getLogger("caserver.client")


class WorkloadAPI:
    """Keeps the identities of this process current in a background thread, until it is closed.

    The workload agent decides which services there are, and their trust domain unless ``trust_domain`` names it.
    """

    def __init__(
        self, address: str, trust_domain: str = "", *, subscribers: Iterable[Callable[[Identities], object]] = ()
    ) -> None:
        """Start the thread. ``address`` is the value of SPIFFE_ENDPOINT_SOCKET; ClientError if it is invalid.

        The thread calls ``subscribers`` with each snapshot. They must return at once.
        """
        if (found := _ADDRESS.fullmatch(address)) is None:
            raise ClientError(f'the socket of the workload agent is "{address}"; write it as {SCHEME}/absolute/path')
        self._path, self._trust_domain = found[1], trust_domain
        self.identities = Identities()  # the newest snapshot
        self._problem, self._subscribers = "", tuple(subscribers)
        self._changed = SteadyCondition()  # guards everything above
        self._closed = False
        self._loop = asyncio.new_event_loop()
        self._work = self._loop.create_task(self._follow())
        self._thread = threading.Thread(target=self._run, name="caserver workload API", daemon=True)
        self._thread.start()

    def wait(self, seen: int, timeout: float | None = None) -> Identities:
        """Return the identities as soon as their version is above ``seen``, or after ``timeout`` seconds the present ones."""
        with self._changed:
            self._changed.wait_for(lambda: self.identities.version > seen or self._closed, timeout)
            return self.identities

    def problem(self, service: str) -> str:
        """Return why there is no new certificate for this service; empty if the workload agent has sent one."""
        with self._changed:
            if self._problem or service in self.identities.leaves:
                return self._problem
            return (
                f"the workload agent gives this process only {', '.join(sorted(self.identities.leaves)) or 'nothing'}"
            )

    def close(self) -> None:
        """End the thread. The identities stay as they are."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()
        with suppress(RuntimeError):  # it is closed already
            self._loop.call_soon_threadsafe(self._work.cancel)
        self._thread.join()

    def _run(self) -> None:
        with suppress(asyncio.CancelledError):
            self._loop.run_until_complete(self._work)
        self._loop.close()

    async def _follow(self) -> None:
        """Publish each message of the agent; call again after a failure."""
        backoff = Backoff(*_RETRY, SystemEntropy())
        while not self._closed:  # grpclib may turn the cancellation into another error
            channel = Channel(path=self._path)
            try:
                call = UnaryStreamMethod[Any, Any](channel, SVID_PATH, X509SVIDRequest, X509SVIDResponse)
                async with call.open(metadata=[SECURITY_HEADER]) as stream:
                    await stream.send_message(X509SVIDRequest(), end=True)
                    async for message in stream:
                        self._receive(message)
                        backoff.reset()
                problem = "the workload agent has ended the call"
            except GRPCError as exc:
                problem = f"the workload agent refused: {exc.message or exc.status.name}"
                with suppress(Exception):  # the refusal is the problem to report
                    async with asyncio.timeout(_RETRY[1]):  # ``wait_for`` can lose a cancellation
                        await self._fetch_roots(channel)
            except Exception as exc:  # noqa: BLE001 - nothing may end the renewal
                problem = f"cannot use the workload agent at {self._path}: {str(exc) or type(exc).__name__}"
            finally:
                channel.close()
            with self._changed:
                if problem != self._problem:
                    _log.warning("%s", problem)
                self._problem = problem
            await asyncio.sleep(backoff.next())

    async def _fetch_roots(self, channel: Channel) -> None:
        """Take the roots alone. An agent that gets no leaf after its restart still learns of a withdrawal."""
        call = UnaryStreamMethod[Any, Any](channel, BUNDLES_PATH, X509SVIDRequest, X509BundlesResponse)
        async with call.open(metadata=[SECURITY_HEADER]) as stream:
            await stream.send_message(X509SVIDRequest(), end=True)  # both requests are empty
            former, bundles = self.identities.bundle, (await anext(stream)).bundles
            for each in bundles:
                if former is not None and each.key == signing_uri(former.trust_domain):
                    bundle = TrustBundle(former.trust_domain, tuple(_split(each.value)))
                    self._publish(bundle, self.identities.leaves, bundles)
            await stream.cancel()

    def _receive(self, message: Any) -> None:
        """Publish a message, unless it is the last one again; ValueError if it is invalid."""
        if not message.svids:
            raise ValueError("its answer has no certificate")
        leaves = {leaf.service: leaf for leaf in map(_leaf, message.svids)}
        default = message.svids[0]
        bundle = TrustBundle(parse_service_uri(default.spiffe_id).trust_domain, tuple(_split(default.bundle)))
        if self._trust_domain not in ("", bundle.trust_domain):
            raise ValueError(
                f'it has the trust domain {bundle.trust_domain}, but trust_domain is "{self._trust_domain}"'
            )
        self._problem = ""
        self._publish(bundle, leaves, message.federated_bundles)

    def _publish(self, bundle: TrustBundle, leaves: Mapping[str, Leaf], foreign: Iterable[Any]) -> None:
        """Publish new identities. The Workload API does not say which service of a caller a partner names."""
        partners = {
            each.key.removeprefix(signing_uri("")): Partner(tuple(leaves), tuple(_split(each.value)))
            for each in foreign
            if each.key != signing_uri(bundle.trust_domain)
        }
        bundles, before = Bundles(partners=partners), self.identities
        with self._changed:
            if (bundle, leaves, bundles) == (before.bundle, before.leaves, before.bundles):
                return
            self.identities = Identities(before.version + 1, bundle, leaves, bundles=bundles)
            for callback in self._subscribers:
                callback(self.identities)
            self._changed.notify_all()


def _leaf(svid: Any) -> Leaf:
    chain = "".join(encode_pem("CERTIFICATE", each) for each in _split(svid.x509_svid))
    return read_leaf(chain, Secret(encode_pem("PRIVATE KEY", svid.x509_svid_key)))


def _split(data: bytes) -> Iterator[bytes]:
    """Yield the certificates in ``data``: DER, one after the other."""
    while data:
        head, size = 2, int.from_bytes(data[1:2], "big")
        if size > _DER_LONG:
            head += size - _DER_LONG
            size = int.from_bytes(data[2:head], "big")
        yield data[: head + size]
        data = data[head + size :]
