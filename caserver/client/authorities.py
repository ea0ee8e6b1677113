"""The CAs of servers that issue their own HTTPS certificates, as a client knows them.

Another cluster secret means another CA. A client that knows one CA of the cluster learns the present ones from any server, and
forgets the others. Certificates in the operator's CA files always stay trusted.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace

import msgspec

from caserver.client.client import Answer, Client, ClientError, ClientSettings, UnexpectedResponse
from caserver.environment import SystemEntropy
from caserver.pem import certificates
from caserver.pki.ca_list import CAList, fingerprint, is_of_a_cluster
from caserver.quoting import without_password
from caserver.text_files import Unreadable, read_authorities

PATH = "/v1/status/https-ca"


class Authorities:
    """The CAs that a client has learned. Threads can share it."""

    def __init__(self, pems: tuple[str, ...] = (), *, fingerprints: Collection[str] = ()) -> None:
        """``fingerprints`` name the CAs of a client that has no certificate of them yet."""
        self.pems = pems  # replace them only after a server has worked with the new ones
        self._fingerprints = fingerprints

    def of_server(self, settings: ClientSettings, call: Callable[..., Answer] = Client.call) -> tuple[str, ...]:
        """Return the CAs with which to verify a server; ClientError if it does not answer or is of another cluster.

        The question goes over a connection that is not verified, so it carries no secret. The answer has its own signature.
        """
        if not (settings.verify and Client(settings).is_https and (known := self._known(settings))):
            return self.pems
        address, nonce = without_password(settings.address), SystemEntropy().bytes(16).hex()
        anonymous = replace(settings, address=address, https=True, verify=False, token=None, http_auth=None)
        has_files = bool(settings.ca_file or settings.ca_path) and not self._is_joining
        try:
            answer = call(Client(anonymous), "GET", PATH, query={"nonce": nonce})
            found = msgspec.json.decode(answer.body, type=CAList)
            if found.is_signed_by(known, nonce):
                return found.certificates
        except UnexpectedResponse as exc:  # a proxy, an older release, or a busy server
            if self.pems or has_files:
                return self.pems
            if exc.status >= 429:  # noqa: PLR2004 - too many requests, and failures of the server
                raise
        except (ValueError, RecursionError):
            pass
        if has_files:
            return self.pems
        if self._is_joining:
            remedy = "check the address; after a change of the cluster secret, create another join string"
            raise ClientError(f"the server {address} has another CA than the join string names", remedy)
        raise ClientError(
            f"the server {address} has another CA than this host knows; "
            "if its cluster secret was changed, give this host a new join string"
        )

    def is_outdated(self, roots: Answer) -> bool:
        """Whether the server of this answer has other CAs than those that were learned."""
        named = roots.headers.get("X-Caserver-Https-Ca")
        return bool(named and self.pems) and named != ",".join(map(fingerprint, self.pems))

    @property
    def _is_joining(self) -> bool:
        return bool(self._fingerprints) and not self.pems

    def _known(self, settings: ClientSettings) -> set[str]:
        if self._is_joining:
            return set(self._fingerprints)
        try:
            texts = read_authorities(settings.ca_file, settings.ca_path)
        except Unreadable:  # the next call reports it
            texts = []
        in_files = (each for text in texts for each in certificates(text) if is_of_a_cluster(each))
        return set(map(fingerprint, (*self.pems, *in_files)))
