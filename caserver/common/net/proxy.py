"""Reads ``HTTPS_PROXY`` and ``NO_PROXY``, as Go does. Servers, hosts and commands all use this reader."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit


@dataclass(frozen=True, slots=True)
class Proxy:
    """An HTTP proxy, and the hosts that are reached without it. ``Proxy()`` is no proxy."""

    url: str = field(default="", repr=False)  # may have a password
    no_proxy: str = ""

    @classmethod
    def from_environ(cls, environ: Mapping[str, str]) -> Proxy:
        """Read both variables, in upper or lower case. A wrong value is an error only when it is needed."""
        names = ("HTTPS_PROXY", "NO_PROXY")
        return cls(*((environ.get(name) or environ.get(name.lower(), "")).strip() for name in names))

    def url_for(self, host: str, port: int) -> str | None:
        """Return the URL of the proxy, or None if the host has none; ValueError if the URL is not usable."""
        if not self.url or is_local(host):
            return None
        if any(
            _covers(each, host.removesuffix(".").lower(), port)
            for each in self.no_proxy.lower().replace(",", " ").split()
        ):
            return None
        url = self.url if "://" in self.url else f"http://{self.url}"
        with suppress(ValueError):
            parts = urlsplit(url)
            # After a "/" in the password, the user would count as the host, and messages would show it.
            is_whole = url.count("@") == parts.netloc.count("@")
            if parts.scheme in {"http", "https"} and parts.hostname and parts.port != 0 and is_whole:
                return url
        remedy = ", and percent-encode the user and the password" if "@" in url and url.startswith("http") else ""
        raise ValueError(f"HTTPS_PROXY is not the address of an HTTP proxy; write http://HOST:PORT{remedy}")


def is_local(host: str) -> bool:
    """Return whether a host is this machine. A proxy would connect to its own machine instead."""
    try:
        return (address := ip_address(host)).is_loopback or address.is_unspecified
    except ValueError:
        return host.removesuffix(".").lower() == "localhost"


def _covers(entry: str, host: str, port: int) -> bool:
    """Return whether an entry of `NO_PROXY` names a host. The standard library knows neither networks nor `*.`."""
    name = entry.removesuffix(f":{port}").strip("[]").removesuffix(".")
    with suppress(ValueError):
        return ip_address(host) in ip_network(name, strict=False)
    if name.startswith((".", "*.")):
        return host.endswith(name.removeprefix("*"))
    return name == "*" or (bool(name) and f".{host}".endswith(f".{name}"))
