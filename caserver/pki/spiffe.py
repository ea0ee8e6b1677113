"""Cluster IDs, trust domains and SPIFFE IDs of services.

A trust domain is ``<cluster ID>.consul``, or a name that an operator chose. Only the cluster ID tells two CAs apart.

A service is ``spiffe://<trust domain>/ns/default/dc/<dc>/svc/<service>``, with the service percent-encoded as Go's
``url.URL`` writes a path: Consul's agents put that into their CSRs. URIs are decoded only here;
all other code compares decoded names.

As in Consul, a service name such as ``a:b`` gets a leaf, although strict SPIFFE libraries accept only letters, digits,
``.``, ``-`` and ``_``.
"""

from __future__ import annotations

import re
import uuid
from urllib.parse import quote, unquote_to_bytes

from msgspec import Struct

from caserver.common.text.values import is_spiffe_id
from caserver.errors import InvalidCSR, InvalidRequest
from caserver.pki.dns_names import is_dns_name

NAMESPACE = "default"
MAX_URI_BYTES = 2048  # SPIFFE-ID 2.3: the longest ID that implementations may create
MAX_SERVICE_BYTES = 1024  # percent-encoded; leaves room for trust domain and datacenter within MAX_URI_BYTES

_CLUSTER_ID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
_SERVICE_PATH = re.compile(r"/ns/([^/]+)/dc/([^/]+)/svc/([^/]+)")
_UNRESERVED = re.compile(r"[A-Za-z0-9._~-]*")
_BAD_PERCENT = re.compile(r"%(?![0-9A-Fa-f]{2})")
_TRUST_DOMAIN = re.compile(r"[a-z0-9._-]{1,255}")
_WORKLOAD_ID = re.compile(r"spiffe://([a-z0-9._-]{1,255})(?:/(?!\.\.?(?:/|$))[^/]+)+", re.IGNORECASE | re.ASCII)
_FOREIGN_DOMAIN = re.compile(r"[a-z0-9_-]+(?:\.[a-z0-9_-]+)*")
_FOREIGN_DOMAIN_MAX = 251  # characters; with ".pem", the longest name of a file
_PATH_SAFE = "$&+,:;=@~"  # not encoded by Go's url.URL, like letters, digits and "-._"


def cluster_id_from(raw16: bytes) -> str:
    """Return a UUID (version 4) made of 16 random bytes."""
    return str(uuid.UUID(bytes=raw16, version=4))


def normalise_cluster_id(text: str) -> str:
    """Return a UUID in lower case; ValueError with Consul's text if it is not one."""
    lowered = text.lower()
    if _CLUSTER_ID.fullmatch(lowered) is None:
        raise ValueError("cluster_id was supplied but was not a valid UUID")
    return lowered


def is_chosen(trust_domain: str) -> bool:
    """Return whether a trust domain lacks a cluster ID, so that unrelated CAs may have it, too."""
    return re.fullmatch(rf"{_CLUSTER_ID.pattern}\.consul", trust_domain) is None


def choice_problem(trust_domain: str) -> str | None:
    """Return why a new CA cannot have this trust domain.

    SPIFFE-ID 2.1 allows more. But Go rejects a URI with an empty label, and Java finds only an RFC 2396 host name in one.
    """
    if trust_domain.rpartition(".")[2][:1].isdigit():
        return "has a last label that begins with a digit, like an IP address"
    if not is_dns_name(trust_domain):
        return "is not a DNS name of lower-case letters, digits and hyphens"
    return None if is_chosen(trust_domain) else "has the form that only ClusterID gives"


def foreign_domain_problem(trust_domain: str) -> str | None:
    """Return why a partner cannot have this trust domain. It becomes the name of a file on hosts."""
    if len(trust_domain) > _FOREIGN_DOMAIN_MAX:
        return f"has more than {_FOREIGN_DOMAIN_MAX} characters"
    if _FOREIGN_DOMAIN.fullmatch(trust_domain) is None:
        return "is not a name of lower-case letters, digits, hyphens and underscores, with single dots between them"
    return None


def domain_of(uri: str) -> str | None:
    """Return the trust domain in the SPIFFE ID of any workload, in lower case; None if it is no such ID."""
    found = _WORKLOAD_ID.fullmatch(uri) if len(uri) <= MAX_URI_BYTES and _is_plain(uri) else None
    return found[1].lower() if found else None


class ServiceID(Struct, frozen=True):
    """The decoded parts of a service's SPIFFE ID."""

    trust_domain: str
    datacenter: str
    service: str
    namespace: str = NAMESPACE

    @property
    def uri(self) -> str:
        """The canonical SPIFFE ID, in ASCII."""
        path = f"/ns/{_escape(self.namespace)}/dc/{_escape(self.datacenter)}/svc/{_escape(self.service)}"
        return f"spiffe://{self.trust_domain}{path}"


def _escape(segment: str) -> str:
    return segment if _UNRESERVED.fullmatch(segment) else quote(segment, safe=_PATH_SAFE)


def _is_utf8(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:  # a lone surrogate, made of path bytes that are not UTF-8
        return False
    return True


def _service_fault(service: str) -> str | None:
    if not _is_utf8(service):
        return "is not UTF-8"
    if not service.isprintable():  # control characters, and invisible ones that reorder text
        return "contains a character that is not printable"
    if service in {".", ".."}:
        return f"is {service!r}, which has a special meaning in paths"
    if len(_escape(service)) > MAX_SERVICE_BYTES:
        return f"is longer than {MAX_SERVICE_BYTES} bytes when percent-encoded"
    return None


def check_service_name(name: str, *, trust_domain: str = "<trust domain>", datacenter: str = "<dc>") -> None:
    """Raise InvalidRequest if a decoded service name cannot be part of a SPIFFE ID.

    ``trust_domain`` and ``datacenter`` only complete Consul's text for a name with a slash.
    """
    if not name:
        raise InvalidRequest("URI must be either service or agent")
    if is_spiffe_id(name):
        raise InvalidRequest(f"{_shown(name[:MAX_URI_BYTES])} is a SPIFFE ID; here, give the name of the service")
    if "/" in name:
        uri = f"spiffe://{trust_domain}/ns/{NAMESPACE}/dc/{datacenter}/svc/{quote(name, safe=_PATH_SAFE + '/', errors='replace')}"
        raise InvalidRequest(f"SPIFFE ID is not in the expected format: {uri}")
    fault = _service_fault(name)
    if fault is not None:
        raise InvalidRequest(f"service name {fault}; choose another name")


def parse_service_uri(uri: str) -> ServiceID:
    """Parse the SPIFFE ID of a service; InvalidCSR with Consul's text if it is not one.

    Scheme and trust domain are case-insensitive and returned in lower case. Each path segment is percent-decoded once.
    """
    if len(uri) > MAX_URI_BYTES:
        raise InvalidCSR(f"SPIFFE ID has {len(uri)} bytes; the limit is {MAX_URI_BYTES}")
    scheme, separator, rest = uri.partition("://")
    if not separator or scheme.lower() != "spiffe":
        raise InvalidCSR("SPIFFE ID must have 'spiffe' scheme")
    trust_domain, slash, path = rest.partition("/")
    matched = _SERVICE_PATH.fullmatch(slash + path)
    if matched is None or not _is_plain(uri) or _TRUST_DOMAIN.fullmatch(trust_domain.lower()) is None:
        raise InvalidCSR(f"SPIFFE ID is not in the expected format: {_shown(uri)}")
    namespace, datacenter, service = (_decode(segment, uri) for segment in matched.groups())
    fault = _service_fault(service)
    if fault is not None:
        raise InvalidCSR(f"Invalid service: the name in {_shown(uri)} {fault}")
    return ServiceID(trust_domain.lower(), datacenter, service, namespace)


def named_service(uri: str) -> ServiceID:
    """Parse a SPIFFE ID that a person gives in place of a name; InvalidRequest unless it is the ID of a service."""
    try:
        found = parse_service_uri(uri)
    except InvalidCSR:
        found = None
    if found is None or found.namespace != NAMESPACE:
        raise InvalidRequest(
            f"{_shown(uri[:MAX_URI_BYTES])} is not the SPIFFE ID of a service; "
            f"give the name, or spiffe://TRUST-DOMAIN/ns/{NAMESPACE}/dc/DATACENTER/svc/NAME"
        )
    return found


def service_name(given: str) -> str:
    """Return the name in a name or a SPIFFE ID; InvalidRequest. The caller must still check an ID with ``service_in``."""
    return named_service(given).service if is_spiffe_id(given) else given


def service_in(uri: str, trust_domain: str, datacenter: str) -> str:
    """Return the name of the service with this SPIFFE ID; InvalidRequest unless it is a service of this cluster.

    The name alone would select our own service of that name, and so revoke or grant for the wrong one.
    """
    found = named_service(uri)
    parts = (("trust domain", found.trust_domain, trust_domain), ("datacenter", found.datacenter, datacenter))
    for part, given, ours in parts:
        if given != ours:
            problem = f'{found.uri} belongs to another {part}: this cluster has "{ours}"'
            raise InvalidRequest(f"{problem}; check the ID, and the address of the servers")
    return found.service


def _is_plain(uri: str) -> bool:
    return uri.isascii() and uri.isprintable() and not set(uri) & set(' ?#"<>\\^`{|}') and not _BAD_PERCENT.search(uri)


def _shown(uri: str) -> str:
    """Escape the URI for messages and logs."""
    return quote(uri, safe=_PATH_SAFE + "/%?#", errors="replace")


def _decode(segment: str, uri: str) -> str:
    try:
        decoded = unquote_to_bytes(segment).decode("utf-8")
    except UnicodeDecodeError as exc:
        raise InvalidCSR(f"SPIFFE ID is not in the expected format: {_shown(uri)}") from exc
    if "/" in decoded:
        raise InvalidCSR(f"SPIFFE ID is not in the expected format: {_shown(uri)}")
    return decoded


def is_other_identity(uri: str) -> bool:
    """Return whether ``uri`` is the SPIFFE ID of a Consul agent or of a CA."""
    scheme, _, rest = uri.partition("://")
    trust_domain, _, path = rest.partition("/")
    known = not path or re.fullmatch(r"agent/client/dc/[^/]+/id/[^/]+", path) is not None
    return scheme.lower() == "spiffe" and known and _TRUST_DOMAIN.fullmatch(trust_domain.lower()) is not None


def signing_uri(trust_domain: str) -> str:
    """Return the SPIFFE ID of the trust domain, which its root certificates carry."""
    return f"spiffe://{trust_domain}"
