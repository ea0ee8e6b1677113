"""Checks of where a request comes from: browsers on foreign pages, blocked paths and networks, plain HTTP.

A page of another site can make an operator's browser call this server: as a cross-origin request, or, after DNS rebinding,
even as one of the same origin. The checks look for headers that only browsers send.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Mapping, MutableMapping
from functools import lru_cache

from msgspec import Struct

from caserver.common.net.ip_addresses import is_ip
from caserver.errors import Misdirected, PermissionDenied
from caserver.remedies import Remedy, hang_up, outside

_SAFE_METHODS = {"GET", "HEAD", "OPTIONS"}
_OWN_SITES = {"same-origin", "none"}  # values of Sec-Fetch-Site; none: typed by the user
# Browsers omit the others for same-origin reads over plain HTTP, but always send Accept-Language.
_OF_BROWSERS = frozenset(("origin", "sec-fetch-site", "sec-fetch-mode", "sec-fetch-dest", "accept-language"))
# Node's fetch. A page can set Accept-Language, too, but a browser never sends Sec-Fetch-Mode without Sec-Fetch-Site.
_OF_NODE = {"sec-fetch-mode": "cors", "accept-language": "*"}


class Hosts:
    """Names of this server that browsers may use; IP addresses and localhost are always allowed."""

    def __init__(self, names: Collection[str] = (), *, trusted: Collection[str] = ()) -> None:
        """``trusted`` are the operator's allowed hosts: their pages may send writes, too. ``*.`` stands for one label."""
        self._trusted = frozenset(map(_canonical, trusted))
        self._known = self._trusted | {"localhost", *map(_canonical, names)}

    def check(self, method: str, headers: Mapping[str, str]) -> None:
        """Raise Misdirected if a browser used an unknown name, PermissionDenied for a write from a foreign page."""
        if _OF_BROWSERS.isdisjoint(headers):
            return
        marks = {name: headers[name] for name in _OF_BROWSERS if name in headers}
        if marks == _OF_NODE:
            return
        host = headers.get("host", "")
        name = _name_of(host)
        # nginx sends the name of its upstream block. No public site has a name without a dot, and DNS rebinding needs
        # plain HTTP to another name than localhost, where browsers send no Sec-Fetch-Site.
        is_upstream = name and "." not in name and "sec-fetch-site" in marks
        if not (is_upstream or is_ip(name) or _among(name, self._known)):
            raise Misdirected(
                f'"{host[:253]}" is not a known name of this server; use its address, '
                "or add the name to http_config { allowed_hosts = [...] }; a proxy must pass on the browser's Host header"
            )
        if method not in _SAFE_METHODS and self._is_foreign(host, headers):
            raise PermissionDenied(
                "a page of another origin may not change anything here; if the page is yours, "
                "add its host to http_config { allowed_hosts = [...] }"
            )

    def _is_foreign(self, host: str, headers: Mapping[str, str]) -> bool:
        origin, site = headers.get("origin"), headers.get("sec-fetch-site", "none").lower()
        if origin is None or site == "same-origin":  # the browser knows the origin also if a proxy replaced the host
            return site not in _OWN_SITES
        authority = origin.partition("://")[2].lower()
        if _among(_name_of(authority), self._trusted):
            return False
        return authority != host.lower() or site not in _OWN_SITES


class Restricted(Struct, frozen=True):
    """Why a setting of ``http_config`` refuses a request."""

    heading: str  # Consul's text
    setting: str
    cause: str  # follows the name of the setting
    change: str  # the words before the name of the setting that would allow the request

    def reason(self, server: str) -> str:
        """Return the cause, with the setting and its server."""
        return f"{self.setting} of {server} {self.cause}"

    def remedy(self, server: str) -> Remedy:
        """Return how to allow the request. It needs a signal, because the setting may refuse `caserver reload`, too."""
        change = outside(f"{self.change} {self.setting} in the settings of {server}")
        restart = outside("change it there, and restart that server")  # a reload reads only the files
        change = change.then(hang_up()).given(f"if {server} should accept this request")
        return change.otherwise(restart, "if a flag or a variable has that setting")

    def error(self, server: str) -> PermissionDenied:
        """Return the error for the caller."""
        return PermissionDenied(f"{self.heading}\n{self.reason(server)}").with_remedy(self.remedy(server))


class Restrictions(Struct, frozen=True):
    """Blocked paths, networks that may write, and headers of every answer: Consul's ``http_config``."""

    blocked: tuple[str, ...] = ()  # prefixes of paths
    write_from: tuple[ipaddress.IPv4Network | ipaddress.IPv6Network, ...] = ()  # empty: all
    headers: tuple[tuple[str, str], ...] = ()

    def add_headers(self, headers: MutableMapping[str, str], *, secret: bool) -> None:
        """Add the operator's headers to an answer, and forbid caches to store a secret."""
        headers.update((_canonical_field(name), value) for name, value in self.headers)
        if secret:
            headers["Cache-Control"] = "no-store"

    def of_path(self, path: str) -> Restricted | None:
        """Return why a path is blocked; None if it is not."""
        if not path.startswith(self.blocked):
            return None
        prefix = next(filter(path.startswith, self.blocked))
        heading = "Endpoint is blocked by agent configuration"
        return Restricted(heading, "http_config.block_endpoints", f'blocks "{prefix}"', "remove that path from")

    def of_write(self, method: str, client: str) -> Restricted | None:
        """Return why a client may not write; None if it may. ``client`` is an IP address, or empty on a Unix socket."""
        if not self.write_from or method in _SAFE_METHODS:
            return None
        heading, setting = "Access is restricted", "http_config.allow_write_http_from"
        try:
            address = ipaddress.ip_address(client.partition("%")[0])
        except ValueError:
            return Restricted(heading, setting, "allows only reads on a Unix socket", "use a TCP address, or remove")
        address = getattr(address, "ipv4_mapped", None) or address
        if any(address in network for network in self.write_from):
            return None
        change = f"add a network with that address, such as {address}/{address.max_prefixlen}, to"
        return Restricted(heading, setting, f"allows only reads from {address}", change)


def refuse_exposed(path: str) -> PermissionDenied:
    """Return the error for a route with secrets or changes over plain HTTP that leaves the machine."""
    return PermissionDenied(
        f"{path} is not served over plain HTTP on an address that is not loopback, because it carries secrets or changes "
        "things; use HTTPS, which tls { auto = true } turns on, or accept the risk with "
        "http_config { allow_insecure_http = true }"
    )


def _among(name: str, names: frozenset[str]) -> bool:
    return name in names or "*." + name.partition(".")[2] in names


@lru_cache
def _canonical_field(name: str) -> str:
    """Write the name of a header as Go does, so that equal names replace each other."""
    return "-".join(map(str.capitalize, name.split("-")))


def _canonical(name: str) -> str:
    return name.lower().rstrip(".")


def _name_of(host: str) -> str:
    """The name in ``name``, ``name:port`` or ``[address]:port``."""
    if host.startswith("["):
        return host[1:].partition("]")[0]
    return _canonical(host.partition(":")[0])
