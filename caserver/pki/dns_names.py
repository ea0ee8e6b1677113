"""DNS names of leaves, for clients that compare the host name.

An operator sets templates such as ``{service}.service.consul``. The name of the service is the whole first label, and only a
service whose name is a DNS label in lower case gets DNS names. So no two services share one.
"""

from __future__ import annotations

import re

DOMAINS_MAX = 8  # every handshake carries the names
COMMON_NAME_MAX = 64  # characters (RFC 5280)

_SERVICE = "{service}."
_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"  # RFC 1123
_DOMAIN = re.compile(rf"(?:{_LABEL}\.)*(?![0-9]+$){_LABEL}")  # a name that ends with a number looks like an IP address
_NAME_MAX = 253  # characters
_DOMAIN_MAX = _NAME_MAX - 64  # with the longest label and a dot before it
_SERVICE_LABEL = re.compile(rf"(?!xn--){_LABEL}")  # such a label stands for another text; Vault refuses invalid ones


def is_dns_name(name: str) -> bool:
    """Return whether a text is a host name in lower case."""
    return len(name) <= _NAME_MAX and _DOMAIN.fullmatch(name) is not None


def domain_of(template: str) -> str | None:
    """Return the domain of a template, or None if the template is invalid."""
    domain = template.removeprefix(_SERVICE)
    is_valid = domain != template and len(domain) <= _DOMAIN_MAX and _DOMAIN.fullmatch(domain) is not None
    return domain if is_valid else None


def template_of(domain: str) -> str:
    """Return the template of a domain."""
    return f"{_SERVICE}{domain}"


def is_label(service: str) -> bool:
    """Return whether templates give names to a service."""
    return _SERVICE_LABEL.fullmatch(service) is not None


def dns_names(service: str, domains: tuple[str, ...]) -> tuple[str, ...]:
    """Return the DNS names of a service; none if its name is not a DNS label in lower case."""
    if not domains or not is_label(service):
        return ()
    return tuple([f"{service}.{domain}" for domain in domains])


def common_name(service: str, domain: str) -> str:
    """Return the DNS name of a service below a domain if it fits into a subject, otherwise nothing.

    Some TLS clients take a common name for a host name. So a bare or shortened name could be that of another service.
    """
    found = dns_names(service, (domain,)) if domain else ()
    return found[0] if found and len(found[0]) <= COMMON_NAME_MAX else ""
