"""Fetches the bundle of a partner from its endpoint (SPIFFE Federation 5)."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from urllib.parse import urlencode, urlsplit

from caserver.common.environment import Clock, Entropy, epoch_seconds
from caserver.common.text.quoting import printable
from caserver.errors import InvalidRequest
from caserver.pki import tls
from caserver.pki.certificates import holds_certificates
from caserver.pki.keys import encode_pem
from caserver.pki.spiffe import domain_of
from caserver.pki.spiffe_bundle import Contents, read_bundle
from caserver.server.acl.auth_methods import is_safe_url
from caserver.server.authority.download import NotVerified, download
from caserver.server.authority.federation import offers
from caserver.server.authority.federation.offers import FetchResult
from caserver.server.state.stored.federation import Bundle, Endpoint, Partner
from caserver.server.state.stored.model import CAState

OFFER_EVERY = 5.0  # seconds between two questions to another caserver
FETCH_MIN, FETCH_MAX = 10, 300  # seconds between two fetches of another endpoint, whatever its hint
_URL_MAX, _ERROR_MAX = 2048, 300  # characters
_TO_VERIFY = {
    "https_web": "if it has a private CA, give that with `partner add -endpoint-ca`",
    "https_spiffe": "if the partner has replaced its roots, give its present bundle with `partner add -replace -bundle`",
}

# Returns the document behind a URL, over TLS with this context; OSError or ValueError.
Download = Callable[[str, ssl.SSLContext], Awaitable[bytes]]

over_network: Download = partial(download, setting="the URL")


class FetchFailed(Exception):
    """There is no good bundle; the text says why."""


def check_endpoint(endpoint: Endpoint) -> None:
    """Raise InvalidRequest unless the parameters fit the profile."""
    profile, urls = endpoint.profile, endpoint.urls
    if bool(urls) == (profile == "file") or len(urls) > offers.SERVERS_MAX:
        raise InvalidRequest(f"the profile {profile} {'takes no' if urls else 'needs a'} URL")
    if not all(is_safe_url(each) and urlsplit(each).scheme == "https" and len(each) <= _URL_MAX for each in urls):
        raise InvalidRequest(
            "the URL of the endpoint is not valid; it begins with https:// and has no user or password"
        )
    if bool(endpoint.spiffe_id) != (profile == "https_spiffe"):
        raise InvalidRequest(
            "the SPIFFE ID of the endpoint (-endpoint-id) goes with the profile https_spiffe, and with no other"
        )
    if endpoint.spiffe_id and domain_of(endpoint.spiffe_id) is None:
        raise InvalidRequest("the ID of the endpoint's server is not a SPIFFE ID, such as spiffe://example.org/server")
    if endpoint.ca_pem and not (profile.startswith("https") and holds_certificates(endpoint.ca_pem)):
        raise InvalidRequest("the CAs of the endpoint must be certificates in PEM, for https_web or https_spiffe")


def interval(partner: Partner) -> float:
    """Return the seconds between two fetches."""
    if partner.remote is not None:
        return OFFER_EVERY
    return min(max(partner.bundle.refresh_hint or FETCH_MAX, FETCH_MIN), FETCH_MAX)


def stored(contents: Contents) -> Bundle:
    """Return a bundle as the state has it."""
    return Bundle(contents.roots, contents.jwt_keys, contents.sequence, contents.refresh_hint)


class Fetcher:
    """Fetches the bundle of one partner, and remembers which of its servers has answered."""

    def __init__(self, download: Download, *, clock: Clock, entropy: Entropy) -> None:
        self._download, self._clock, self._entropy = download, clock, entropy
        self._preferred = ""

    async def fetch(self, partner: Partner, state: CAState) -> FetchResult:
        """Fetch the bundle of the partner; FetchFailed."""
        if partner.remote is None:
            (url,) = partner.endpoint.urls
            return await _explained(url, partial(self._standard, partner, state))
        urls = [*dict.fromkeys((*partner.endpoint.urls, *(f"https://{each}" for each in partner.remote.servers)))]
        ask = partial(self._offer, partner, state.trust_domain or "")
        if self._preferred in urls:
            try:
                return await _explained(self._preferred, ask)
            except FetchFailed:
                self._preferred = ""
        return await _first_good(urls, ask)

    async def _standard(self, partner: Partner, state: CAState, url: str) -> FetchResult:
        try:
            answer = await self._download(url, _context(partner, state))
        except NotVerified as exc:
            raise ValueError(f"{exc}; {_TO_VERIFY[partner.endpoint.profile]}") from None
        try:
            found = read_bundle(answer.decode("utf-8-sig", "replace"))
        except ValueError as exc:
            raise ValueError(f"the answer {exc}") from None
        before = partner.bundle.sequence
        if before is not None and found.sequence is not None and found.sequence < before:
            raise ValueError(
                f"its sequence number has fallen from {before} to {found.sequence}; if the partner has begun anew, "
                "add it again with -replace"
            )
        return FetchResult(stored(found), fault=found.fault and f"the answer {found.fault}")

    async def _offer(self, partner: Partner, asker: str, url: str) -> FetchResult:
        nonce = self._entropy.bytes(16).hex()
        query = urlencode({"nonce": nonce, "partner": asker})
        answer = await self._download(f"{url}{offers.PATH}?{query}", tls.unverified_context())
        result = offers.read_offer(partner, answer, nonce=nonce, asker=asker, now=epoch_seconds(self._clock))
        self._preferred = url
        return result


def _context(partner: Partner, state: CAState) -> ssl.SSLContext:
    """Return the context that verifies a standard endpoint. With https_spiffe, the latest bundle of its domain counts."""
    endpoint = partner.endpoint
    if endpoint.profile == "https_web":
        return tls.backend_context(ca_pems=[endpoint.ca_pem])
    domain = domain_of(endpoint.spiffe_id) or ""
    known = {**(state.federation.partners if state.federation else {}), partner.trust_domain: partner}
    roots = [encode_pem("CERTIFICATE", each) for each in known[domain].bundle.roots] if domain in known else []
    roots = [each.pem for each in state.roots] if domain == state.trust_domain else roots
    if not (endpoint.ca_pem or roots):
        raise ValueError(f"there is no root of {domain} to verify the endpoint with; give its bundle, or its CAs")
    return tls.endpoint_context([endpoint.ca_pem] if endpoint.ca_pem else roots, endpoint.spiffe_id)


async def _explained(url: str, fetch: Callable[[str], Awaitable[FetchResult]]) -> FetchResult:
    try:
        return await fetch(url)
    except (OSError, ValueError) as exc:
        reason = "no answer in time" if isinstance(exc, TimeoutError) else str(exc) or type(exc).__name__
        address = url.partition("?")[0]  # a query may be secret
        raise FetchFailed(f"{address}: {printable(reason[:_ERROR_MAX])}") from None


async def _first_good(urls: Sequence[str], fetch: Callable[[str], Awaitable[FetchResult]]) -> FetchResult:
    """Ask all servers at once, so that those that hang cost no time."""
    tasks = [asyncio.ensure_future(_explained(each, fetch)) for each in urls]
    try:
        pending = set(tasks)
        while pending:
            _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                if task.done() and not isinstance(task.exception(), FetchFailed):
                    return task.result()
        raise FetchFailed("; ".join(str(each.exception()) for each in tasks))
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
