"""The CAs of servers that issue their own HTTPS certificates, as a client knows them.

Another cluster secret means another CA. A client that knows one CA of the cluster learns the present ones from any server, and
forgets the others. Certificates in the operator's CA files stay trusted for TLS, but sign no list after the first one.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from functools import partial

import msgspec

from caserver.client.client import (
    Answer,
    Client,
    ClientError,
    ClientSettings,
    ConnectionFailed,
    NotConnected,
    UnexpectedResponse,
)
from caserver.client.failures import ConnectionCode
from caserver.client.runtime import SYSTEM, Runtime
from caserver.common.net.proxy import Proxy
from caserver.common.text.pem import certificates
from caserver.common.text.quoting import without_password
from caserver.common.text.text_files import Unreadable, read_authorities
from caserver.pki.ca_list import CAList, fingerprint, is_of_a_cluster

PATH = "/v1/status/https-ca"

_log = logging.getLogger("caserver.client")


class Authorities:
    """The CAs that a client has learned. Threads can share it."""

    def __init__(self, pems: tuple[str, ...] = (), *, fingerprints: Collection[str] = ()) -> None:
        """``fingerprints`` name the CAs of a client that has no certificate of them yet."""
        self.pems = pems  # replace them only after a server has worked with the new ones
        self._fingerprints = fingerprints
        self.follows_files = not (pems or fingerprints)
        self._in_files: Collection[str] = ()  # fingerprints

    def of_server(
        self, settings: ClientSettings, call: Callable[..., Answer] = Client.call, runtime: Runtime = SYSTEM
    ) -> tuple[str, ...]:
        """Return the CAs with which to verify a server; ClientError if it does not answer or is of another cluster.

        The question goes over a connection that is not verified, so it carries no secret. The answer has its own signature.
        """
        if self.follows_files:
            self._read_files(settings)
        known = [*map(fingerprint, self.pems)] or self._fingerprints or self._in_files
        if not (known and settings.verify and Client(settings).is_https):
            return self.pems
        address, nonce = without_password(settings.address), runtime.entropy.bytes(16).hex()
        anonymous = replace(settings, address=address, https=True, verify=False, token=None, http_auth=None)
        client = runtime.client(anonymous)
        client._has_no_secret = True  # noqa: SLF001 - not offered to programs
        try:
            return self._ask(partial(call, client), settings, known, nonce)
        except ClientError as exc:
            if isinstance(exc, NotConnected) or not (through := client._through):  # noqa: SLF001 - as above
                raise
            try:  # the proxy itself may have answered, and only have been faster than the direct way
                return self._ask(
                    partial(call, runtime.client(replace(anonymous, proxy=Proxy()))), settings, known, nonce
                )
            except NotConnected:
                if isinstance(exc, ConnectionFailed):
                    raise NotConnected(str(exc), exc.remedy, code=exc.code, values=exc.values) from exc
                doubt = f"{through}, which may intercept TLS: {exc}"
                raise NotConnected(doubt, exc.remedy, code=ConnectionCode.UNREACHABLE) from exc

    def _ask(
        self, call: Callable[..., Answer], settings: ClientSettings, known: Collection[str], nonce: str
    ) -> tuple[str, ...]:
        address, is_joining = without_password(settings.address), bool(self._fingerprints) and not self.pems
        try:
            answer = call("GET", PATH, query={"nonce": nonce})
        except ConnectionFailed as exc:  # without the nonce, so that a log can leave out repetitions
            exc.args = (str(exc).replace(f"?nonce={nonce}", ""),)
            raise
        except UnexpectedResponse as exc:  # a proxy, an older release, or a busy server
            if not is_joining:
                return self.pems
            exc.remedy = f"to join, this host must be able to read {PATH} at {address} without a token or password"
            raise
        with suppress(ValueError, RecursionError):
            found = msgspec.json.decode(answer.body, type=CAList)
            if found.is_signed_by(known, nonce):
                return found.certificates
        if is_joining:
            remedy = "check the address; after a change of the cluster secret, create another join string"
            raise ClientError(f"the server {address} has another CA than the join string names", remedy)
        if settings.ca_file or settings.ca_path:
            return self.pems  # TLS decides
        raise ClientError(
            f"the server {address} has another CA than this host knows; "
            "if its cluster secret was changed, give this host a new join string"
        )

    def is_outdated(self, roots: Answer) -> bool:
        """Whether the server of this answer has other CAs than those that were learned."""
        named = roots.headers.get("X-Caserver-Https-Ca")
        return bool(named and self.pems) and named != ",".join(map(fingerprint, self.pems))

    def warn_of_others(self, settings: ClientSettings) -> None:
        """Log if the operator's files have CAs that the cluster does not name."""
        with suppress(Unreadable):  # every call reports it
            texts = read_authorities(settings.ca_file, settings.ca_path)
            if {fingerprint(each) for text in texts for each in certificates(text)} - {*map(fingerprint, self.pems)}:
                _log.warning(
                    "%s has a CA that the join string does not name; this host trusts it, too. A join string needs no CA file",
                    settings.ca_file or settings.ca_path,
                )

    def _read_files(self, settings: ClientSettings) -> None:
        """Begin anew if the operator has put other CAs of a cluster into the files."""
        with suppress(Unreadable):  # the next call reports it
            texts = read_authorities(settings.ca_file, settings.ca_path)
            found = {fingerprint(each) for text in texts for each in certificates(text) if is_of_a_cluster(each)}
            if found != set(self._in_files):
                self.pems, self._in_files = (), found
