"""The servers of the cluster, and the secret that they share."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from msgspec import Struct

from caserver.common.net.host_port import PORT_MAX
from caserver.common.settings.sources import excess_mode
from caserver.common.text.fields import Fault, Fields, Secret
from caserver.common.text.quoting import last_argument
from caserver.common.text.text_files import Unreadable, path_setting, read_text
from caserver.common.text.values import host_name
from caserver.server.config.addresses import is_host, is_wildcard, read_address
from caserver.server.config.interfaces import Interface, expand, local_interfaces
from caserver.server.config.known_keys import DEFAULTS
from caserver.server.config.reader import ConfigReader
from caserver.server.keys.sealed_secret.lines import key_id

SERVER_PORT: int = DEFAULTS["ports.server"]
FORWARD_PORT: int = DEFAULTS["ports.forward"]
_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,62})")
_NAME_REMEDY = "use up to 63 letters, digits, dots, hyphens and underscores"


class Peer(Struct, frozen=True):
    """One server of the cluster, as the others connect to it."""

    name: str
    address: str  # IP address without brackets, or DNS name
    server_port: int = SERVER_PORT
    forward_port: int = FORWARD_PORT


def read_node_name(reader: ConfigReader, top: Fields, peers: Mapping[str, Peer]) -> str:
    """Return the name of this server. It must be one of ``peers`` if there are any."""
    name = top.text("node_name") or reader.hostname
    if not _NAME.fullmatch(name):
        top.fault("node_name", f'"{name}" is not a valid name', _NAME_REMEDY)
    elif peers and name not in peers:
        top.fault(
            "node_name",
            f'"{name}" has no peer block (there are {", ".join(sorted(peers))})',
            f'set node_name to one of them, or add peer "{name}" {{ address = "..." }}',
        )
    return name


def read_peers(reader: ConfigReader, given: Mapping[str, object], *, join_existing: bool) -> dict[str, Peer]:
    """Read the ``peer`` blocks by name: the servers of a new cluster, and later the first contacts."""
    peers: dict[str, Peer] = {}
    for name, body in given.items():
        where = f"peer.{name}"
        if not _NAME.fullmatch(name):
            reader.faults.append(Fault(where, "not a valid name of a server", _NAME_REMEDY))
        elif not isinstance(body, Mapping):
            reader.faults.append(Fault(where, "expected an object", f'write peer "{name}" {{ address = "..." }}'))
        else:
            peers[name] = _peer(reader, name, Fields(body, where=where, exact=True))
    if peers and reader.dev:
        reader.faults.append(Fault("peer", "-dev starts a single server", "remove the peer blocks or -dev"))
    _check_endpoints(reader, peers)
    if peers and len(peers) % 2 == 0 and not join_existing:
        reader.warnings.append(
            f"peer: {len(peers)} servers tolerate no more failures than {len(peers) - 1}; begin a cluster with 3 or 5, "
            "or set join_existing = true if it exists already"
        )
    return peers


def _peer(reader: ConfigReader, name: str, fields: Fields) -> Peer:
    address = read_address(fields, "address", "")
    if not address:
        fields.fault("address", "missing", "give the IP address or DNS name that the other servers connect to")
    elif is_wildcard(address):
        fields.fault("address", f'"{address}" means every address', "give the one that the other servers connect to")
    peer = Peer(
        name,
        address,
        fields.integer("server_port", SERVER_PORT, low=1, high=PORT_MAX),
        fields.integer("forward_port", FORWARD_PORT, low=1, high=PORT_MAX),
    )
    reader.done(fields)
    return peer


def name_fault(name: str) -> str:
    """Return why a server cannot have this name; empty if it can."""
    return "" if _NAME.fullmatch(name) else _NAME_REMEDY


def read_own_address(reader: ConfigReader, top: Fields, own: Peer | None, *, bind_addr: str) -> str:
    """Return the address of this server for clients, from its peer block, ``advertise_addr`` or ``bind_addr``."""
    if own is not None:
        if top.has("advertise_addr"):
            reader.ignored.append("advertise_addr")
        return own.address
    advertised = read_address(top, "advertise_addr", "")
    if is_wildcard(advertised):
        top.fault("advertise_addr", f'"{advertised}" means every address', "give the one that clients can connect to")
    if advertised or not is_wildcard(bind_addr):
        return advertised or bind_addr
    return machine_address()


def machine_address() -> str:
    """Return the address at which other machines most likely reach this one."""
    found = sorted(
        local_interfaces(), key=lambda each: (not each.private, each.address.is_loopback, each.address.version)
    )
    return str(found[0].address) if found else "127.0.0.1"


def _check_endpoints(reader: ConfigReader, peers: Mapping[str, Peer]) -> None:
    taken: dict[tuple[str, int], str] = {}
    for name, peer in peers.items():
        for key, port in (("server_port", peer.server_port), ("forward_port", peer.forward_port)):
            where = f"peer.{name}.{key}"
            first = taken.setdefault((host_name(peer.address).lower(), port), where)
            if first != where and peer.address:
                problem = f"{peer.address}:{port} is also {first}"
                reader.faults.append(Fault(where, problem, "give every peer its own address or ports"))


# Consul's join keys


def check_joins(reader: ConfigReader, joins: Mapping[str, object], peers: Mapping[str, Peer], node_name: str) -> None:
    """Refuse Consul's join keys (``retry_join`` and others) in a cluster without peer blocks; otherwise ignore them."""
    meant = {key: value for key, value in joins.items() if key != "bootstrap_expect" or _count(value) > 1}
    if peers or reader.dev or reader.incomplete or not meant or _is_single_server(reader, meant, node_name):
        reader.ignored.extend(joins)
        return
    reader.faults.append(
        Fault(
            next(iter(meant)),
            f"servers find each other by peer blocks, not by {', '.join(meant)}, and there are none",
            "for a new cluster, give every server these blocks, one for each server:\n\n"
            + _suggested_blocks(meant, node_name),
        )
    )


def _is_single_server(reader: ConfigReader, joins: Mapping[str, object], node_name: str) -> bool:
    """Return whether the file expects one server and joins only itself."""
    given = reader.settings.values
    expects_one = _count(given.get("bootstrap_expect")) == 1 or given.get("bootstrap") is True
    if not expects_one or "bootstrap_expect" in joins:
        return False
    interfaces = local_interfaces()
    names = {node_name.lower(), reader.hostname.lower()}
    own = {str(each.address) for each in interfaces} | {"localhost"} | names
    for key in ("bind_addr", "advertise_addr", "advertise_addr_wan"):
        own.add(_expanded(given.get(key), interfaces).lower())
    return all(
        "provider=" in item or host in own or host.partition(".")[0] in names
        for item in _items(joins)
        if (host := _host_of(_expanded(item, interfaces)).lower())
    )


def _expanded(value: object, interfaces: Sequence[Interface]) -> str:
    try:
        return expand(value, interfaces) if isinstance(value, str) else ""
    except ValueError:
        return ""


def _items(joins: Mapping[str, object]) -> list[str]:
    """Return the addresses in all join keys."""
    lists = [value if isinstance(value, list) else [value] for key, value in joins.items() if key != "bootstrap_expect"]
    return [item for items in lists for item in items if isinstance(item, str)]


def _suggested_blocks(joins: Mapping[str, object], node_name: str) -> str:
    """Return peer blocks for the servers that the join keys name, with placeholders for the operator to fill in."""
    hosts = dict.fromkeys(map(_host_of, _items(joins)))
    blocks = [(f"<node_name of {host}>", host) for host in hosts if is_host(host)]
    if not blocks:
        servers = max(_count(joins.get("bootstrap_expect")), 3)
        blocks = [(node_name, "<address of this server>")]
        blocks += [(f"<node_name of server {each}>", "<its address>") for each in range(2, servers + 1)]
    return "\n".join(f'peer "{name}" {{\n  address = "{address}"\n}}' for name, address in blocks)


def _count(value: object) -> int:
    text = str(value)
    return int(text) if re.fullmatch(r"[0-9]{1,9}", text) else 0


def _host_of(item: str) -> str:
    """Return the host of ``host``, ``host:port`` or ``[host]:port``."""
    if item.startswith("["):
        return item[1:].partition("]")[0]
    return item.partition(":")[0] if item.count(":") == 1 else item


# The cluster secret


def read_secrets(reader: ConfigReader, top: Fields, peers: Mapping[str, Peer]) -> tuple[Secret, ...]:
    """Return ``cluster_secret`` or the lines of ``cluster_secret_file``. The first one seals and issues.

    A sealed line stays sealed: reading the settings runs no command.
    """
    texts, file = top.texts("cluster_secret"), top.text("cluster_secret_file")
    if file:
        if texts:
            top.fault("cluster_secret_file", "is given beside cluster_secret", "keep one of them")
        path = path_setting(top, "cluster_secret_file")
        return _checked(top, "cluster_secret_file", _lines(reader, top, path) if path else ())
    if not texts and peers and not reader.incomplete:
        remedy = (
            "name the file with the secret of this cluster in cluster_secret_file or CASERVER_CLUSTER_SECRET_FILE, such "
            "as /etc/caserver/cluster_secret; only a new cluster gets a new secret, from `caserver init`"
        )
        top.fault("cluster_secret", "missing", remedy)
    if not texts and not peers and not reader.dev:
        reader.warnings.append(
            "cluster_secret: not set, so the server keeps a generated one in data_dir, beside the keys that it protects; "
            "set it to store them apart"
        )
    return _checked(top, "cluster_secret", texts)


def _lines(reader: ConfigReader, top: Fields, file: Path) -> tuple[str, ...]:
    try:
        lines = tuple(read_text(file, may_be_empty=True).split())
    except Unreadable as exc:
        top.fault("cluster_secret_file", f"{file} cannot be read ({exc.strerror})", exc.remedy)
        return ()
    if not lines:
        top.fault(
            "cluster_secret_file",
            f"{file} is empty",
            "copy the secret of this cluster into it; for a new one, use `caserver keygen`",
        )
    if excess_mode(file.stat()):
        reader.warnings.append(f"cluster_secret_file: other users can read {file}; run chmod 600 {last_argument(file)}")
    return lines


def _checked(top: Fields, key: str, texts: Sequence[str]) -> tuple[Secret, ...]:
    key_ids = []
    for index, text in enumerate(texts):
        try:
            key_ids.append(key_id(Secret(text)))
        except ValueError as exc:
            top.fault(key, str(exc), name=f"{key}[{index}]" if len(texts) > 1 else key)
    if len(set(texts)) < len(texts) or len(set(key_ids)) < len(key_ids):
        top.fault(key, "the same secret is listed twice", "keep one of them")
    return tuple(map(Secret, texts))
