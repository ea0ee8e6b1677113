"""Name constraints (RFC 5280 4.2.1.10). Where Go and OpenSSL read one differently, the stricter reading applies."""

from __future__ import annotations

import re

from cryptography import x509

_ADDRESS = re.compile(r"[0-9.]+|[0-9a-f]*:[0-9a-f:]*")
_HOST = re.compile(r"[!-\-/-~]+(\.[!-\-/-~]+)*")  # Go cannot read a name with a space or an empty label
_HOST_OF_URI = re.compile(r"[^:/]+://([^:/?#]+)")


def permits(limits: x509.NameConstraints, uri: str) -> bool:
    """Return whether a CA with these name constraints may issue a leaf for ``uri``."""
    return permits_name(limits, x509.UniformResourceIdentifier(uri))


def permits_name(limits: x509.NameConstraints, name: x509.GeneralName) -> bool:
    """Return whether a certificate with this alternative name verifies below a CA with these name constraints."""
    if not is_readable(limits):
        return False
    permitted, excluded = limits.permitted_subtrees or [], limits.excluded_subtrees or []
    within, outside = ([each.value for each in given if type(each) is type(name)] for given in (permitted, excluded))
    if isinstance(name, x509.IPAddress):
        return not any(name.value in each for each in outside) and (not within or any(name.value in n for n in within))
    host, is_dns = _host(name), isinstance(name, x509.DNSName)
    if host is None:
        return not isinstance(name.value, str)  # Go refuses these below any constraints
    # For a URI or a mail address, OpenSSL reads a constraint without a leading dot as one host. Go includes its subdomains.
    if any(_covers(each.rpartition("@")[2], host, subdomains=True) for each in outside):
        return False
    return not within or any(each == name.value or _covers(each, host, subdomains=is_dns) for each in within)


def permits_domain(limits: x509.NameConstraints, domain: str) -> bool:
    """Return whether a CA with these name constraints may issue leaves with any DNS name one label below ``domain``."""
    excluded = (each.value.lower() for each in limits.excluded_subtrees or () if isinstance(each, x509.DNSName))
    return not any(each.endswith(f".{domain}") for each in excluded) and permits_name(
        limits, x509.DNSName(f"*.{domain}")
    )


def is_readable(limits: x509.NameConstraints) -> bool:
    """Return whether Go and webpki can read the constraints; otherwise they reject the certificate."""
    return all(map(_is_readable, _subtrees(limits)))


def has_unknown_types(limits: x509.NameConstraints) -> bool:
    """Return whether some constraints are of a type that Go ignores, unless they are critical."""
    return any(isinstance(each, x509.OtherName | x509.RegisteredID) for each in _subtrees(limits))


def _subtrees(limits: x509.NameConstraints) -> tuple[x509.GeneralName, ...]:
    return *(limits.permitted_subtrees or ()), *(limits.excluded_subtrees or ())


def _is_readable(constraint: x509.GeneralName) -> bool:
    if not isinstance(value := constraint.value, str):
        return not isinstance(constraint, x509.DirectoryName)
    if value.startswith("@") or (isinstance(constraint, x509.UniformResourceIdentifier) and _ADDRESS.fullmatch(value)):
        return False
    return not value or _HOST.fullmatch(value.removeprefix(".")) is not None


def _host(name: x509.GeneralName) -> str | None:
    """Return the host of a DNS name, mail address or URI; None if it has no valid one."""
    host = name.value.rpartition("@")[2] if isinstance(name.value, str) else ""
    if isinstance(name, x509.UniformResourceIdentifier):
        host = found[1] if (found := _HOST_OF_URI.match(name.value)) and not _ADDRESS.fullmatch(found[1]) else ""
    return host.lower() if _HOST.fullmatch(host) else None


def _covers(constraint: str, host: str, *, subdomains: bool) -> bool:
    constraint = constraint.lower()
    if constraint.startswith("."):
        return host.endswith(constraint)
    return host == constraint or (subdomains and (not constraint or host.endswith(f".{constraint}")))
