"""Fetches the bundle of a partner from its endpoint (SPIFFE Federation 5)."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from urllib.parse import urlencode, urlsplit

from msgspec.structs import replace

from caserver.common.environment import Clock, Entropy, epoch_seconds
from caserver.common.text import forms, pem
from caserver.common.text.quoting import printable
from caserver.errors import InvalidConfig, InvalidRequest
from caserver.health.faults import Fault
from caserver.pki import tls
from caserver.pki.certificates import certificates_fault
from caserver.pki.keys import encode_pem
from caserver.pki.spiffe import domain_of
from caserver.pki.spiffe_bundle import Contents, Owner, other_domains, own_roots, read_bundle, require_keys, section_of
from caserver.pki.x509_svid import svid_id
from caserver.remedies import Remedy, outside
from caserver.server.acl.auth_methods import is_safe_url
from caserver.server.authority.download import SET_MAX, NoAnswer, NotVerified, WrongStatus, download
from caserver.server.authority.federation import offers
from caserver.server.authority.federation.offers import FetchResult, WrongAnswer
from caserver.server.state.stored.federation import Bundle, Endpoint, Partner
from caserver.server.state.stored.model import CAState

OFFER_EVERY = 5.0  # seconds between two questions to another caserver
FETCH_MIN, FETCH_MAX = 10, 300  # seconds between two fetches of another endpoint, whatever its hint
_FETCHES_PER_HINT = 4  # as SPIRE does; a partner may use a new root after one hint, also if one fetch has failed
_URL_MAX, _ERROR_MAX = 2048, 600  # characters
_ANSWER_MAX = 1 << 20  # bytes; the leader does nothing else while it reads them
TELL_PARTNER = outside("check the address of the endpoint, and tell the operator of the partner what it answers")

# Returns the document behind a URL, over TLS with this context; OSError or ValueError.
Download = Callable[[str, ssl.SSLContext], Awaitable[bytes]]


async def over_network(url: str, context: ssl.SSLContext) -> bytes:
    """Download a bundle. A verified endpoint may send more, because old JWT keys pile up in the bundles of SPIRE."""
    limit = SET_MAX if context.verify_mode == ssl.CERT_NONE else _ANSWER_MAX
    return await download(url, context, setting="the URL", limit=limit)


class FetchFailed(Exception):
    """There is no good bundle; the text says why."""

    def __init__(self, reason: str, remedy: Remedy | None = None) -> None:
        """``remedy`` is None if no endpoint has answered."""
        self.fault = Fault("PartnerBundleStale", reason, remedy)
        super().__init__(self.fault.text)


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
    if endpoint.ca_pem and not profile.startswith("https"):
        raise InvalidRequest("the CAs of the endpoint (-endpoint-ca) go with the profiles https_web and https_spiffe")


def normalized(endpoint: Endpoint) -> Endpoint:
    """Return a checked endpoint as it is stored, with its CAs as plain PEM; InvalidRequest."""
    check_endpoint(endpoint)
    domain = domain_of(endpoint.spiffe_id)
    try:
        ca_pem = endpoint.ca_pem and _authorities(endpoint.ca_pem, domain)
    except (ValueError, InvalidConfig) as exc:
        raise InvalidRequest(f"the CAs of the endpoint (-endpoint-ca) are not usable: {exc}") from None
    spiffe_id = f"spiffe://{domain}/{endpoint.spiffe_id.split('/', 3)[3]}" if domain else ""
    return replace(endpoint, spiffe_id=spiffe_id, ca_pem=ca_pem)


def _authorities(text: str, domain: str | None) -> str:
    """Return the CAs of an endpoint. With https_spiffe, they are roots of the trust domain in its ID, and of no other."""
    found = forms.certificates_of([section_of(text, domain)[0]]) if domain else forms.certificates(text)
    if fault := certificates_fault("".join(found)):
        raise ValueError(fault)
    if domain and (foreign := own_roots([*map(ssl.PEM_cert_to_DER_cert, found)], Owner(domain))[1]):
        raise ValueError(f"it {foreign[0]}")
    return "".join(found)


def interval(partner: Partner) -> float:
    """Return the seconds between two fetches."""
    if partner.remote is not None:
        return OFFER_EVERY
    hint = partner.bundle.refresh_hint
    return min(max(hint // _FETCHES_PER_HINT, FETCH_MIN), FETCH_MAX) if hint else FETCH_MAX


def stored(contents: Contents) -> Bundle:
    """Return a bundle as the state has it."""
    return Bundle(contents.roots, contents.jwt_keys, contents.sequence, contents.refresh_hint)


def owner_of(partner: Partner) -> Owner:
    """Return the rules for the next bundle of a partner: no further trust domain comes to speak for it."""
    domain = partner.trust_domain
    return Owner(domain, other_domains(partner.bundle.roots, domain), is_first=False, jwt_keys=partner.bundle.jwt_keys)


def left_out(found: Contents, *, with_ignored: bool = True) -> str:
    """Say which parts of a bundle do not count; empty if all do."""
    reasons = [*filter(None, [found.fault]), *(found.ignored if with_ignored else ())]
    part = "a part of the bundle is left out" if found.roots or found.jwt_keys else "nothing in the bundle is trusted"
    return f"{part}, because it {'; it '.join(reasons)}" if reasons else ""


def _remedy(endpoint: Endpoint, refusal: Exception, chain_pem: str) -> str:
    """Return what helps if the certificate of an endpoint is not accepted. The chain is not verified, so it is only a hint."""
    failure = getattr(refusal, "verify_message", "")  # the words of OpenSSL
    if "expired" in failure or "not yet valid" in failure:
        return "check the clock of the leader, and the dates of the endpoint's certificate and of its CAs"
    found = ""
    with suppress(ValueError):
        found = svid_id(ssl.PEM_cert_to_DER_cert(pem.certificates(chain_pem)[0]))
    if endpoint.profile == "https_web":
        return _web_remedy(failure, found)
    if isinstance(refusal, tls.ServerIsCA):
        return "the partner must serve its bundle with a leaf"
    if not found:
        return "it is no X509-SVID; for the certificate of a web server, use -profile=https_web, without -endpoint-id and -bundle"
    if found.lower() != endpoint.spiffe_id.lower() or isinstance(refusal, tls.OtherServer):
        return f"if the partner confirms that its endpoint is {found}, give that in -endpoint-id"
    if endpoint.ca_pem:
        return "give the present roots of that trust domain with `caserver partners add -replace -endpoint-ca`"
    return (
        "if the partner has replaced its roots, give its present bundle with `caserver partners add -replace -bundle`"
    )


def _web_remedy(failure: str, spiffe_id: str) -> str:
    private = "if it has a private CA, give that with `caserver partners add -endpoint-ca`"
    other = "give a -url with a name that its certificate has" if "mismatch" in failure else private
    if not spiffe_id:
        return other
    return (
        f"it shows the X509-SVID {spiffe_id}, so use -profile=https_spiffe with -endpoint-id and -bundle; or, {other}"
    )


class Fetcher:
    """Fetches the bundle of one partner, and remembers which of its servers has answered."""

    def __init__(self, download: Download, *, clock: Clock, entropy: Entropy) -> None:
        self._download, self._clock, self._entropy = download, clock, entropy
        self._preferred = ""

    async def fetch(self, partner: Partner, state: CAState, first: Owner | None = None) -> FetchResult:
        """Fetch the bundle of the partner; FetchFailed. ``first`` is for the fetch of an operator who adds it."""
        if partner.remote is None:
            (url,) = partner.endpoint.urls
            return await _explained(url, partial(self._standard, partner, state, first))
        urls = [*dict.fromkeys((*partner.endpoint.urls, *(f"https://{each}" for each in partner.remote.servers)))]
        ask = partial(self._offer, partner, state.trust_domain or "")
        if self._preferred in urls:
            try:
                return await _explained(self._preferred, ask)
            except FetchFailed:
                self._preferred = ""
        return await _first_good(urls, ask)

    async def _standard(self, partner: Partner, state: CAState, owner: Owner | None, url: str) -> FetchResult:
        refused = tls.refused_chains(context := _context(partner, state))
        try:
            answer = await self._download(url, context)
        except NotVerified as exc:
            raise WrongAnswer(
                str(exc), outside(printable(_remedy(partner.endpoint, exc.refusal, "".join(refused))))
            ) from None
        try:
            if forms.is_page(text := forms.text_of(answer)):  # a sign-in may show a certificate of its own
                raise forms.refusal(text, "bundle")
            found = read_bundle(text, owner or owner_of(partner))
            if owner and (found.faults or found.ignored):
                require_keys(found)
        except forms.WrongForm as exc:
            raise ValueError(f"the answer is not a SPIFFE bundle: {exc}") from None
        except ValueError as exc:
            raise ValueError(f"the answer {exc}") from None
        before = partner.bundle.sequence
        if before is not None and found.sequence is not None and found.sequence < before:
            again = outside("add it again with -replace")
            raise WrongAnswer(
                f"its sequence number has fallen from {before} to {found.sequence}",
                outside("a cache may have an old copy, so ask the partner").otherwise(
                    again, "only if it has begun anew"
                ),
            )
        # What is meant for others is no lasting problem, unless it is all that the bundle has.
        fault = left_out(found, with_ignored=bool(owner) or not (found.roots or found.jwt_keys))
        return FetchResult(stored(found), fault=fault, has_refused_root=bool(found.refused))

    async def _offer(self, partner: Partner, asker: str, url: str) -> FetchResult:
        nonce = self._entropy.bytes(16).hex()
        query = urlencode({"nonce": nonce, "partner": asker})
        try:
            answer = await self._download(f"{url}{offers.PATH}?{query}", tls.unverified_context())
        except WrongStatus as exc:
            if exc.status == HTTPStatus.CONFLICT:  # the body has no signature, so it is not shown
                raise WrongAnswer(
                    str(exc), outside("ask the partner whether `caserver partners export` reports a fault")
                ) from None
            raise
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
        raise FetchFailed(f"{address}: {printable(reason[:_ERROR_MAX])}", _remedy_of(exc)) from None


def _remedy_of(error: OSError | ValueError) -> Remedy | None:
    if isinstance(error, WrongAnswer):
        return error.remedy
    return None if isinstance(error, OSError | NoAnswer) else TELL_PARTNER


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
        faults = [error.fault for each in tasks if isinstance(error := each.exception(), FetchFailed)]
        remedies = sorted(filter(None, (each.remedy for each in faults)), key=TELL_PARTNER.__eq__)  # an exact one first
        raise FetchFailed("; ".join(each.reason for each in faults), next(iter(remedies), None))
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
