"""The addresses of this machine, and Consul's templates for them.

``{{ GetInterfaceIP "eth0" }}``, ``{{ GetPrivateIP }}`` and ``{{ GetPublicIP }}`` are supported, with their plurals, and
chains such as ``{{ GetPrivateInterfaces | include "network" "10.0.0.0/8" | attr "address" }}``.
"""

from __future__ import annotations

import ipaddress
import re
import shlex
import socket
import struct
from collections.abc import Callable, Sequence
from functools import reduce
from pathlib import Path

from msgspec import Struct

from caserver.commands import System
from caserver.common.systems import runs_on

IPAddress = ipaddress.IPv4Address | ipaddress.IPv6Address
_SIOCGIFADDR = 0x8915
_NAME_BYTES = 15
_TEMPLATE = re.compile(r"\{\{\s*(.*?)\s*\}\}", re.DOTALL)
_SUPPORTED = "only the templates in `caserver help configuration` are"


class Interface(Struct, frozen=True):
    """One address of the machine."""

    name: str
    address: IPAddress
    default: bool = False  # whether the default route uses this interface

    @property
    def private(self) -> bool:
        """Whether the address belongs to a private network, such as 10.0.0.0/8."""
        return self.address.is_private and not (self.address.is_loopback or self.address.is_link_local)


_SOURCES: dict[str, Callable[[Interface], bool]] = {
    "GetAllInterfaces": lambda _: True,
    "GetDefaultInterfaces": lambda each: each.default,
    "GetPrivateInterfaces": lambda each: each.default and each.private,
    "GetPublicInterfaces": lambda each: each.default and each.address.is_global,
}


def expand(text: str, interfaces: Sequence[Interface]) -> str:
    """Return ``text`` with an address in place of each template; ValueError if a template is unknown or has no address."""
    return _TEMPLATE.sub(lambda found: _address(found[1], interfaces), text)


def _address(template: str, interfaces: Sequence[Interface]) -> str:
    try:
        found = _evaluated([shlex.split(step) for step in template.split("|")], interfaces)
    except (ValueError, re.error) as exc:
        raise ValueError(f"{{{{ {template} }}}} is not supported, {exc}") from exc
    if not found:
        raise ValueError(f"{{{{ {template} }}}} matches no address of this machine")
    return found


def _evaluated(steps: list[list[str]], interfaces: Sequence[Interface]) -> str:
    """Return the addresses that the steps of one template select; empty if there is none."""
    match steps:
        case [[function, *arguments]]:
            found = _selected(function, arguments, interfaces)
            return _addresses(found, only_first=not function.endswith("IPs"))
        case [[source], *filters, ["attr", "address"]]:
            return _addresses(reduce(_filtered, filters, _source(source, interfaces)), only_first=True)
        case [[source], *filters, ["join", "address", separator]]:
            return separator.join(str(each.address) for each in reduce(_filtered, filters, _source(source, interfaces)))
    raise ValueError(_SUPPORTED)


def _selected(function: str, arguments: list[str], interfaces: Sequence[Interface]) -> list[Interface]:
    """Return the addresses among which a template of a single step chooses."""
    match function, arguments:
        case "GetInterfaceIP" | "GetInterfaceIPs", [name]:
            return [each for each in interfaces if each.name == name]
        case "GetPrivateIP" | "GetPublicIP", []:
            return _source(function.replace("IP", "Interfaces"), interfaces)
        case "GetPrivateIPs", []:
            return [each for each in interfaces if each.private]
        case "GetPublicIPs", []:
            return [each for each in interfaces if each.address.is_global]
    raise ValueError(_SUPPORTED)


def _source(name: str, interfaces: Sequence[Interface]) -> list[Interface]:
    """Return the addresses with which a chain of steps begins."""
    if name not in _SOURCES:
        raise ValueError(_SUPPORTED)
    return [each for each in interfaces if _SOURCES[name](each)]


def _addresses(found: list[Interface], *, only_first: bool) -> str:
    ordered = sorted(found, key=lambda each: each.address.version)  # IPv4 first, as in Consul
    return " ".join(str(each.address) for each in (ordered[:1] if only_first else ordered))


def _filtered(found: list[Interface], step: list[str]) -> list[Interface]:
    match step:
        case ["include" | "exclude" as verb, "network" | "type" | "name" | "address" as kind, pattern]:
            return [each for each in found if _matches(each, kind, pattern) == (verb == "include")]
        case ["limit", count] if count.isdigit():
            return found[: int(count)]
        case ["sort", _]:
            return sorted(found, key=lambda each: (each.address.version, int(each.address)))
    raise ValueError(_SUPPORTED)


def _matches(interface: Interface, kind: str, pattern: str) -> bool:
    if kind == "network":
        return interface.address in ipaddress.ip_network(pattern, strict=False)
    if kind == "type":
        return pattern.lower() in {"ip", f"ipv{interface.address.version}"}
    return re.search(pattern, interface.name if kind == "name" else str(interface.address)) is not None


def local_interfaces() -> list[Interface]:
    """Return the addresses of this machine: the first IPv4 address of each interface, and all IPv6 addresses."""
    if not runs_on(System.LINUX):  # no server runs here
        return []
    import fcntl  # noqa: PLC0415 - Windows lacks it, and the help loads this module

    defaults = _default_interfaces()
    found = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            try:
                raw = fcntl.ioctl(probe, _SIOCGIFADDR, struct.pack("256s", name.encode()[:_NAME_BYTES]))
            except OSError:  # no IPv4 address
                continue
            found.append(Interface(name, ipaddress.IPv4Address(raw[20:24]), name in defaults))
    for line in _lines("/proc/self/net/if_inet6"):
        digits, *_, name = line.split()
        found.append(Interface(name, ipaddress.IPv6Address(bytes.fromhex(digits)), name in defaults))
    return found


def _default_interfaces() -> set[str]:
    routes = [line.split() for line in _lines("/proc/self/net/route")[1:]]
    return {name for name, destination, *_ in routes if destination == "00000000"}


def _lines(path: str) -> list[str]:
    try:
        return Path(path).read_text().splitlines()
    except OSError:  # the kernel lacks that protocol
        return []
