"""Checks an issuer URL, and names the clouds that would refuse the issuer. Pure functions."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from urllib.parse import urlsplit

from caserver.common.net.ip_addresses import is_ip
from caserver.common.note_codes import NoteCode
from caserver.common.notes import NO_NOTE, Note
from caserver.errors import InvalidRequest
from caserver.health.issuer import lost_url
from caserver.pki.cloud_limits import AWS, ENTRA, GOOGLE_SUBJECT_MAX, google
from caserver.pki.spiffe import ServiceID
from caserver.remedies import outside, run
from caserver.server.state.machine.ledger import leaves
from caserver.server.state.stored.jwt_issuer import JWTSettings
from caserver.server.state.stored.model import CAState

_DOCUMENT = re.compile(r"/+\.well-known(/+(openid-configuration|jwks\.json|spiffe-bundle))?/*$", re.IGNORECASE)
_WEB_PORTS = (None, 80, 443)


def refuse_document(url: str) -> None:
    """Raise InvalidRequest for the URL of a document of the issuer. Verifiers would append its path a second time."""
    if (issuer := _DOCUMENT.sub("", url)) != url:
        raise InvalidRequest(f"URL: {url} is the address of a document, whose path verifiers add; give {issuer}")


def cloud_warnings(state: CAState, datacenter: str, settings: JWTSettings) -> Iterator[Note]:
    """Yield the limits of clouds that the settings exceed. A later correction of the URL concerns every verifier."""
    url = urlsplit(settings.url)
    if url.scheme != "https":
        return
    if url.port:
        yield Note(NoteCode.AWS_REFUSES_PORT, AWS, port=url.port)
    if settings.algorithm != "RS256":
        yield Note(NoteCode.ENTRA_REFUSES_ALGORITHM, ENTRA, algorithm=settings.algorithm)
    services = {each.service for each in leaves(state.ledger)}
    subjects = (ServiceID(state.trust_domain or "", datacenter, each).uri for each in services)
    if len(longest := max(subjects, key=len, default="")) > GOOGLE_SUBJECT_MAX:
        yield Note(NoteCode.GOOGLE_REFUSES_SUBJECT, google(longest), subject=longest)


def wrong_port(
    url: str, *, servers: Collection[str], aliases: Collection[str], http: int | None, https: int | None
) -> Note:
    """Return a warning if the URL names a server, with a port at which it does not speak that scheme; otherwise an empty text.

    ``aliases`` are further names. One may be that of a load balancer with its own ports, so only swapped ports count there.
    """
    parts = urlsplit(url)
    host, port = (parts.hostname or "").removesuffix("."), parts.port or (443 if parts.scheme == "https" else 80)
    right, other = (https, http) if parts.scheme == "https" else (http, https)
    names = (*servers, *aliases) if port == other else servers
    if port == right or parts.path.strip("/") or host not in {each.lower().removesuffix(".") for each in names}:
        return NO_NOTE
    address = f"[{host}]" if ":" in host else host
    remedy = run("jwt-issuer enable", f"-url=https://{address}:{https}") if https else outside("set ports.https")
    return Note(
        NoteCode.ISSUER_PORT_WRONG,
        f"the servers do not answer {parts.scheme.upper()} at port {port}, so verifiers get no keys from {url}",
        url=url,
        port=port,
    ).with_remedy(remedy.given("unless a proxy answers there"))


def lost_server(url: str, *, names: Collection[str], ports: Collection[int], has_all_names: bool, servers: int) -> Note:
    """Return a warning if the URL seems to name a server that the cluster no longer has; otherwise an empty text.

    ``names`` are those of the servers, and ``ports`` those of this one. Only ``tls.auto`` knows all names, also that of a load
    balancer. A URL with a path, or with the port of a web server, is that of a proxy, whose target is unknown.
    """
    parts = urlsplit(url)
    host = (parts.hostname or "").removesuffix(".")
    if parts.port in _WEB_PORTS or parts.path.strip("/"):
        return NO_NOTE
    if host in {each.lower().removesuffix(".") for each in names}:
        is_lost = servers == 1 and parts.port not in ports
    else:
        is_lost = is_ip(host) or (has_all_names and parts.port in ports)
    if not is_lost:
        return NO_NOTE
    return Note(NoteCode.ISSUER_URL_LOST, lost_url(url).text, url=url)
