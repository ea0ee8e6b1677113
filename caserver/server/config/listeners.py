"""Listeners of the HTTP API: addresses, ports, Unix sockets, limits and ``http_config``."""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path

from msgspec import Struct

from caserver.common.net.host_port import PORT_MAX
from caserver.common.net.unix_socket import PATH_MAX, SCHEME, UnixSocket
from caserver.common.settings.ownership import read_group, read_mode, read_user
from caserver.common.text.fields import Fields
from caserver.server.config.addresses import ANY_IPV4, ANY_IPV6, has_ipv6, is_loopback, read_hosts
from caserver.server.config.known_keys import DEFAULTS
from caserver.server.config.reader import ConfigReader
from caserver.server.config.servers import FORWARD_PORT, SERVER_PORT, Peer

HTTP_PORT: int = DEFAULTS["ports.http"]
HTTPS_PORT: int = DEFAULTS["ports.https"]
BLOCKED_QUERIES: int = DEFAULTS["limits.http_max_blocked_queries"]
DISABLED = -1  # port number that turns a listener off

_HEADER = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]{1,128}")
_HEADER_VALUE = re.compile(r"[\x20-\x7e\t]{0,4096}")
_OWN_HEADERS = {"content-length", "content-type", "content-encoding", "transfer-encoding", "connection", "date"}

HTTPAddress = str | UnixSocket  # an address or a socket
Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class Ports(Struct, frozen=True):
    """Ports of this server; None: the listener is off."""

    http: int | None
    https: int | None  # off unless TLS is configured
    server: int
    forward: int


class ListenOn(Struct, frozen=True):
    """Addresses and sockets of the HTTP API."""

    http: tuple[HTTPAddress, ...] = ("127.0.0.1",)
    https: tuple[HTTPAddress, ...] = ("127.0.0.1",)

    @property
    def hosts(self) -> tuple[str, ...]:
        """The addresses, without the sockets."""
        return tuple(dict.fromkeys(each for each in (*self.http, *self.https) if isinstance(each, str)))


class Limits(Struct, frozen=True):
    """Limits on clients."""

    http_max_conns_per_client: int  # 0: only the limit of the process, as in Consul
    http_max_blocked_queries: int
    http_unauthenticated_per_second: int  # requests without a valid token while ACLs are enabled; 0: no limit
    leaf_cache_max: int  # leaves in this server's cache


class HTTPSettings(Struct, frozen=True):
    """The tables ``http_config`` and ``ui_config``."""

    allow_insecure_http: bool
    allowed_hosts: tuple[str, ...]
    block_endpoints: tuple[str, ...] = ()  # prefixes of paths that are answered with 403
    write_from: tuple[Network, ...] = ()  # networks that may send write requests; empty: all
    response_headers: tuple[tuple[str, str], ...] = ()  # added to every answer
    allow_unauthenticated_https: bool = False
    has_ui: bool = True  # ui_config.enabled: serve the page for browsers

    def exposes(self, address: HTTPAddress) -> bool:
        """Return whether plain HTTP at ``address`` can be read on the network, unless the operator accepted that."""
        return isinstance(address, str) and not (self.allow_insecure_http or is_loopback(address))


def read_listen_on(reader: ConfigReader, top: Fields) -> ListenOn:
    """Read ``addresses`` with ``client_addr`` as the default; sockets get the owner and mode in ``unix_sockets``."""
    make_socket = _sockets(reader, top.mapping("unix_sockets"))
    default = _http_addresses(top, "client_addr", (DEFAULTS["client_addr"],), make_socket)
    fields = reader.section("addresses", top.mapping("addresses"))
    http, https = (
        _http_addresses(fields, "http", default, make_socket),
        _http_addresses(fields, "https", default, make_socket),
    )
    shared = [each for each in http if isinstance(each, UnixSocket) and each in https]
    if shared and fields.has("https"):
        fields.fault("https", f"{shared[0]} is already the socket of http", "give each listener its own socket")
    reader.done(fields)
    # A socket in client_addr can serve only one of the two protocols: http.
    return ListenOn(http, tuple(each for each in https if each not in shared))


def _http_addresses(
    fields: Fields, key: str, default: tuple[HTTPAddress, ...], make_socket: Callable[[Path], UnixSocket]
) -> tuple[HTTPAddress, ...]:
    """Return the addresses and sockets under ``key``, which spaces separate."""
    found: list[HTTPAddress] = []
    given = read_hosts(fields, key, for_list="write all addresses in one pair of quotes, with spaces between them")
    for each in given:
        if each == ANY_IPV6 and ANY_IPV4 in given and not has_ipv6():
            continue
        if not each.startswith(SCHEME):
            found.append(each)
            continue
        path = each.removeprefix(SCHEME)
        if not path or len(os.fsencode(path)) > PATH_MAX:
            fields.fault(key, f'"{each}" is not the path of a socket', f"use 1 to {PATH_MAX} bytes")
        else:
            found.append(make_socket(Path(path)))
    return tuple(found) or default


def _sockets(reader: ConfigReader, given: Mapping[str, object]) -> Callable[[Path], UnixSocket]:
    """Return a function that describes a socket with the owner and mode in ``unix_sockets``."""
    fields = reader.section("unix_sockets", given)
    mode, user, group = read_mode(fields, "mode"), read_user(fields, "user"), read_group(fields, "group")
    reader.done(fields)
    return lambda path: UnixSocket(path, mode, user, group)


def read_ports(reader: ConfigReader, given: Mapping[str, object], own: Peer | None, *, has_tls: bool) -> Ports:
    """Read the ``ports`` table. In a cluster, ``own``, the peer block of this server, sets the ports for other servers."""
    fields = reader.section("ports", given)
    http = _port(fields, "http", HTTP_PORT)
    https = _port(fields, "https", HTTPS_PORT if has_tls else DISABLED)
    server = _port(fields, "server", own.server_port if own else SERVER_PORT)
    forward = _port(fields, "forward", own.forward_port if own else FORWARD_PORT)
    if https is not None and not has_tls:
        reader.warnings.append("ports.https: HTTPS is off, it needs cert_file and key_file, or tls { auto = true }")
        https = None
    if own:
        _check_peer_port(reader, fields, "server", server, own.name, own.server_port)
        _check_peer_port(reader, fields, "forward", forward, own.name, own.forward_port)
    _check_ports(fields, {"http": http, "https": https, "server": server, "forward": forward})
    reader.done(fields)
    return Ports(http, https, server or SERVER_PORT, forward or FORWARD_PORT)


def _port(fields: Fields, key: str, default: int) -> int | None:
    port = fields.integer(key, default, low=DISABLED, high=PORT_MAX)
    if port == 0:
        fields.fault(key, "0 is not a port", f"give a port number, or {DISABLED} to turn the listener off")
    return None if port == DISABLED else port


def _check_peer_port(
    reader: ConfigReader, fields: Fields, key: str, port: int | None, name: str, published: int
) -> None:
    if port is None:
        fields.fault(key, "cannot be off because the peers connect to it", "give a port number")
    elif port != published:
        reader.warnings.append(
            f'ports.{key}: {port} differs from {key}_port = {published} in peer "{name}", to which the other servers '
            f"connect; this works only if that port is forwarded to {port}"
        )


def _check_ports(fields: Fields, ports: Mapping[str, int | None]) -> None:
    taken: dict[int, str] = {}
    for key, port in ports.items():
        if port and taken.setdefault(port, key) != key:
            fields.fault(key, f"{port} is also ports.{taken[port]}", "give each listener its own port")


def read_limits(reader: ConfigReader, given: Mapping[str, object]) -> Limits:
    """Read the ``limits`` table."""
    fields = reader.section("limits", given)
    limits = Limits(
        http_max_conns_per_client=fields.integer(
            "http_max_conns_per_client", DEFAULTS["limits.http_max_conns_per_client"], low=0
        ),
        http_max_blocked_queries=fields.integer("http_max_blocked_queries", BLOCKED_QUERIES, low=1),
        http_unauthenticated_per_second=fields.integer(
            "http_unauthenticated_per_second", DEFAULTS["limits.http_unauthenticated_per_second"], low=0
        ),
        leaf_cache_max=fields.integer("leaf_cache_max", DEFAULTS["limits.leaf_cache_max"], low=1),
    )
    reader.done(fields)
    return limits


def read_http(reader: ConfigReader, top: Fields) -> HTTPSettings:
    """Read the tables ``http_config`` and ``ui_config``."""
    fields = reader.section("http_config", top.mapping("http_config"))
    ui = reader.section("ui_config", top.mapping("ui_config"))
    http = HTTPSettings(
        fields.flag("allow_insecure_http"),
        fields.texts("allowed_hosts"),
        fields.texts("block_endpoints"),
        _networks(fields, "allow_write_http_from"),
        _headers(fields, "response_headers"),
        fields.flag("allow_unauthenticated_https"),
        ui.flag("enabled", default=DEFAULTS["ui_config.enabled"]),
    )
    reader.done(fields)
    reader.done(ui, strict=False)  # the first release ignored this table
    return http


def _networks(fields: Fields, key: str) -> tuple[Network, ...]:
    found = []
    for each in fields.texts(key):
        try:
            found.append(ipaddress.ip_network(each, strict=False))
        except ValueError:
            fields.fault(key, f'"{each}" is not a network', 'write it as "10.0.0.0/8"')
    return tuple(found)


def _headers(fields: Fields, key: str) -> tuple[tuple[str, str], ...]:
    found = []
    for name, value in fields.mapping(key).items():
        if not _HEADER.fullmatch(name) or not isinstance(value, str) or not _HEADER_VALUE.fullmatch(value):
            fields.fault(key, f'"{name}" is not a valid header', "give a name and one line of text")
        elif name.lower() in _OWN_HEADERS:
            fields.fault(key, f"{name} is set by the server itself", "remove it")
        else:
            found.append((name, value))
    return tuple(found)
