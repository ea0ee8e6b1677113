"""Reads the records of the CA and of access control from Consul's ``state.bin``, and skips all others.

The file is a MessagePack map, followed by records: one byte for the type, and one MessagePack value. Consul only adds
types and members. Values with a format of their own, such as config entries and resources, are MessagePack strings.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct, field

from caserver.errors import InvalidArchive
from caserver.server.node.archive import Undecodable

VALUE_MAX = 64 << 20  # bytes of one skipped value
RECORD_MAX = 1 << 20  # bytes of one decoded record
KEPT_MAX = 64 << 20  # bytes of all records that are kept; a token has about 400
RECORDS_MAX = 20_000_000
_READ = 64 << 10  # bytes; also the most members of an array or a map
_NODE, _ENTERPRISE = 0, 64  # types; those from 64 on belong to Consul Enterprise
_GO_EPOCH = 62_135_596_800  # seconds from the year 1 to 1970
_TIMES = {b"RotatedOutAt", b"CreateTime", b"ExpirationTime"}
_WITHOUT_EFFECT = {"Hash", "CreateIndex", "ModifyIndex", "ExpirationTTL", "Type", "Name"}

_Instant = Annotated[int, Meta(ge=-_GO_EPOCH, lt=253_402_300_800)]  # before the year 10000


def _go_name(name: str) -> str:
    return "".join("ID" if part == "id" else part.title() for part in name.split("_"))


class _Record(Struct, frozen=True, rename=_go_name):
    __repr__ = object.__repr__  # hides the secrets


class Root(_Record, frozen=True):
    """One root of the trust bundle."""

    id: str
    name: str
    root_cert: str
    active: bool
    intermediate_certs: tuple[str, ...] = ()
    rotated_out_at: _Instant | None = None


class ProviderState(_Record, frozen=True):
    """A key of the built-in provider."""

    private_key: str
    root_cert: str = ""
    intermediate_cert: str = ""  # only in a secondary datacenter


class Configuration(_Record, frozen=True):
    """The CA configuration, with its secrets."""

    cluster_id: str
    provider: str
    config: dict[str, Any] = field(default_factory=dict)


class Link(_Record, frozen=True):
    """A reference to a policy or a role, which may have been deleted."""

    id: str


class Identity(_Record, frozen=True):
    """A service identity, a node identity, or a templated policy."""

    service_name: str = ""
    node_name: str = ""
    datacenter: str = ""  # of a node identity
    datacenters: tuple[str, ...] = ()
    template_name: str = ""
    template_variables: dict[str, str] = field(default_factory=dict)


class Policy(_Record, frozen=True):
    """An ACL policy."""

    id: str
    name: str
    rules: str
    description: str = ""
    datacenters: tuple[str, ...] = ()
    unknown: tuple[str, ...] = ()  # members with a value that we do not know; any of them may limit the permissions


class Role(_Record, frozen=True):
    """An ACL role."""

    id: str = ""
    description: str = ""
    policies: tuple[Link, ...] = ()
    service_identities: tuple[Identity, ...] = ()
    node_identities: tuple[Identity, ...] = ()
    templated_policies: tuple[Identity, ...] = ()
    unknown: tuple[str, ...] = ()


class Token(Role, frozen=True):
    """An ACL token. It has permissions of its own, like a role."""

    accessor_id: str = ""
    secret_id: str = ""
    roles: tuple[Link, ...] = ()
    rules: str = ""  # of a legacy token
    local: bool = False
    auth_method: str = ""
    create_time: _Instant = 0
    expiration_time: _Instant | None = None


_KEPT: dict[int, type[_Record]] = {13: Root, 14: ProviderState, 15: Configuration, 17: Token, 19: Policy, 23: Role}


class Records:
    """The content of one ``state.bin``."""

    def __init__(self) -> None:
        self.datacenter = self.version = ""  # of a server in the catalog
        self.counts = Counter[int]()  # by type
        self._kept: list[_Record] = []
        self._kept_bytes = self._read_bytes = 0
        self._limit: int | None = None  # of ``_read_bytes``, while a record is decoded

    def of[T](self, kind: type[T]) -> list[T]:
        """Return the records of one class, in the order of the file."""
        return [each for each in self._kept if type(each) is kind]

    def load(self, read: Callable[[int], bytes]) -> None:
        """Read all records with ``read``; InvalidArchive."""
        import msgpack  # noqa: PLC0415 - few starts need it

        self._source = read
        unpacker = msgpack.Unpacker(
            self,
            raw=True,  # times and hashes are strings, but not UTF-8
            read_size=_READ,
            max_buffer_size=VALUE_MAX,
            max_array_len=_READ,
            max_map_len=_READ,
            object_hook=_members,
            list_hook=lambda items: [_plain(each) for each in items],
        )
        try:
            unpacker.skip()
            for _ in range(RECORDS_MAX + 1):
                if not (kind := unpacker.read_bytes(1)):
                    return
                self._record(kind[0], unpacker)
        except msgpack.BufferFull:
            raise _unreadable(f"a value has more than {VALUE_MAX >> 20} MiB", "delete it, and save again") from None
        except msgpack.UnpackException, ValueError, OverflowError:  # no cause: it may quote a secret
            raise _unreadable(f"record {self.counts.total()} is not valid MessagePack") from None
        raise _unreadable(f"it has more than {RECORDS_MAX} records", "delete unused keys, and save again")

    def read(self, count: int) -> bytes:
        """Give the unpacker its next bytes."""
        if self._limit is not None and self._read_bytes > self._limit:
            reason = f"record {self.counts.total()} has more than {RECORD_MAX >> 20} MiB"
            raise _unreadable(reason, "shorten or delete the largest token, policy or node, and save again")
        data = self._source(count)
        self._read_bytes += len(data)
        return data

    def _record(self, kind: int, unpacker: Any) -> None:
        self.counts[kind] += 1
        if kind >= _ENTERPRISE:
            raise Undecodable(
                f"the snapshot has a record of type {kind}, which belongs to Consul Enterprise and may limit tokens; "
                "start a new cluster with Consul's root in ca_config instead: caserver help consul-compatibility"
            )
        if kind not in _KEPT and (kind != _NODE or self.datacenter):
            unpacker.skip()
            return
        start = unpacker.tell()
        self._limit = start + RECORD_MAX
        value = unpacker.unpack()
        self._limit = None
        match value:
            case dict() if kind in _KEPT:
                self._kept.append(_typed(value, _KEPT[kind]))
                self._kept_bytes += unpacker.tell() - start
            # Only servers register this service. Other nodes may be those of a peer, or name any datacenter.
            case {"Datacenter": str(name), "Service": {"ID": "consul", **service}} if not value.get("PeerName"):
                meta = service.get("Meta")
                self.datacenter, self.version = name, str(meta.get("version", "")) if isinstance(meta, dict) else ""
            case _ if not isinstance(value, dict):
                raise _unreadable(f"a record of type {kind} is not a map")
        if self._kept_bytes > KEPT_MAX:
            raise _unreadable(
                f"its tokens and policies have more than {KEPT_MAX >> 20} MiB", "delete some, and save again"
            )


def _typed(value: dict[str, Any], kind: type[_Record]) -> _Record:
    known = _WITHOUT_EFFECT.union(kind.__struct_encode_fields__)
    unknown = sorted(name for name, member in value.items() if member and name not in known)
    try:
        return msgspec.convert({**value, "Unknown": unknown}, kind)
    except msgspec.ValidationError as exc:  # names types and members, no values
        raise _unreadable(f"a record {kind.__name__} has an unknown layout ({exc})") from None


def _members(found: dict[bytes, object]) -> dict[str, object]:
    """Return a map with texts and epoch seconds, and without Go's nil and zero time."""
    members = {key: _instant(value) if key in _TIMES else _plain(value) for key, value in found.items()}
    return {key.decode(errors="replace"): value for key, value in members.items() if value is not None}


def _plain(value: object) -> object:
    if isinstance(value, float) and value.is_integer():  # numbers that came as JSON
        return int(value)
    return value.decode(errors="replace") if isinstance(value, bytes) else value


def _instant(value: object) -> object:
    """Decode Go's binary time: a version, 8 bytes of seconds, nanoseconds and the zone. Other forms stay, to be refused."""
    if isinstance(value, bytes) and (value[:1], len(value)) in {(b"\1", 15), (b"\2", 16)}:
        seconds = int.from_bytes(value[1:9], signed=True)
        return seconds - _GO_EPOCH if seconds else None
    return None if value is None else str(type(value))


def _unreadable(reason: str, remedy: str = "") -> InvalidArchive:
    """Return the error for a limit, which has a remedy, or for an unknown layout."""
    kind = InvalidArchive if remedy else Undecodable
    return kind(f"Consul's snapshot cannot be read: {reason}; {remedy or 'upgrade caserver'}")
