"""Addresses in a configuration: IP addresses and DNS names, without a port."""

from __future__ import annotations

import ipaddress
import re
import socket

from caserver.commands import System
from caserver.common.net.ip_addresses import is_ip
from caserver.common.net.unix_socket import SCHEME
from caserver.common.systems import require
from caserver.common.text.fields import Fields
from caserver.common.text.values import items
from caserver.server.config.interfaces import expand, local_interfaces

ANY_IPV4, ANY_IPV6 = "0.0.0.0", "::"  # noqa: S104
_HOST = re.compile(r"(?=.{1,253}$)[A-Za-z0-9_]([A-Za-z0-9_-]{0,62})(\.[A-Za-z0-9_-]{1,63})*\.?")


def read_address(fields: Fields, key: str, default: str) -> str:
    """Return the one address under ``key``; an IPv6 address without brackets."""
    found = read_hosts(fields, key)
    if len(found) > 1 or (found and found[0].startswith(SCHEME)):
        fields.fault(key, f'"{" ".join(found)}" is not one address', "give one IP address or DNS name, without a port")
    return found[0] if found else default


def read_hosts(fields: Fields, key: str, *, for_list: str = "") -> tuple[str, ...]:
    """Return the addresses and ``unix://`` paths under ``key``, which spaces or commas separate."""
    text = fields.text(key, for_list=for_list)
    if not text:
        return ()
    if "{{" in text:
        try:
            require(System.LINUX, "a template for an address", ValueError)
            text = expand(text, local_interfaces())
        except ValueError as exc:
            fields.fault(key, str(exc), "write the address itself")
            return ()
    found: list[str] = []
    for each in filter(None, (item for word in text.split() for item in items(word))):
        host = each if each.startswith(SCHEME) else each.removeprefix("[").removesuffix("]")
        if not (each.startswith(SCHEME) or is_host(host)):
            fields.fault(key, f'"{each}" is not an address', "give IP addresses or DNS names, without a port")
        found.append(host)
    return tuple(dict.fromkeys(found))


def is_host(text: str) -> bool:
    """Return whether ``text`` is an IP address or a DNS name."""
    # Digits and dots alone are a mistyped IP address, not a name.
    return is_ip(text.partition("%")[0]) or (bool(_HOST.fullmatch(text)) and not re.fullmatch(r"[0-9.]+", text))


def has_ipv6() -> bool:
    """Return whether the kernel has IPv6. Without it, no socket opens on ``ANY_IPV6``."""
    try:
        socket.socket(socket.AF_INET6).close()
    except OSError:
        return False
    return True


def is_wildcard(address: str) -> bool:
    """Return whether ``address`` means every address of the machine, such as 0.0.0.0."""
    try:
        return ipaddress.ip_address(address).is_unspecified
    except ValueError:
        return False


def is_loopback(address: str) -> bool:
    """Return whether only this machine can reach ``address``."""
    try:
        return ipaddress.ip_address(address).is_loopback
    except ValueError:
        return address.lower() == "localhost"
