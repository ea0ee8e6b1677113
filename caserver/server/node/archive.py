"""Snapshot files in Consul's format: a gzipped tar of ``meta.json``, ``state.bin`` and ``SHA256SUMS``.

A stock Consul client can save, inspect and restore them. ``state.bin`` holds our encoded state in records of a type that
Consul does not have. ``meta.json`` has two more keys than Consul's, both sealed with the cluster secret: ``Seal`` is the
hash of the state, and ``SealedDatacenter`` the setting of the server. A reader checks every size before it reads; ``unpacking`` finds the files for it.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import re
import struct
import tarfile
import zlib
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from functools import partial
from typing import BinaryIO

import msgspec

from caserver.common.text.text_files import decode
from caserver.errors import InvalidArchive
from caserver.server.node.unpacking import BLOCK, META, SMALL_MAX, STATE, SUMS, Tar, damaged
from caserver.server.state.stored.sealed import Sealed

VERSION = 1  # of Consul's meta.json
STATE_MAX = 256 << 20  # bytes of state.bin
ARCHIVE_MAX = STATE_MAX  # bytes, compressed; random descriptions shrink only a little
CONSUL_STATE_MAX = 8 << 30  # bytes of Consul's state.bin, which is never in memory as a whole
_PIECE = 1 << 20
_LIMITS = {META: SMALL_MAX, STATE: CONSUL_STATE_MAX, SUMS: SMALL_MAX}
_GZIP = 31  # wbits of zlib for a gzip member
_GZIP_HEAD = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\xff"  # Go's; `snapshot save` of the first release accepts no other
# state.bin begins with the msgpack map {"LastIndex": uint64}. Records follow: one byte for the type, and a msgpack value.
_LAST_INDEX = b"\x81\xa9LastIndex\xcf"
_RECORD = b"\x64\xdb"  # our type, and a string with a length of 32 bits
_RECORD_HEAD = len(_RECORD) + 4
_SUM = re.compile(r"([0-9a-fA-F]{64}) [ *](?:\./)?(.*)")  # as the kinds of sha256sum write it
_HEAD = len(_LAST_INDEX) + 9  # bytes of state.bin that tell who wrote it

Consumer = Callable[[Callable[[int], bytes]], None]  # gets the function that reads Consul's state.bin
_Reader = Callable[[Callable[[int], bytes]], Iterator[bytes]]  # yields what is kept of a file


def _go_name(field: str) -> str:
    return "ID" if field == "id" else field.title().replace("_", "")


class Server(msgspec.Struct, frozen=True, rename=_go_name):
    """One server of the cluster that was saved."""

    id: str
    address: str  # host:port of Raft
    suffrage: int = 0  # a voter


class Configuration(msgspec.Struct, frozen=True, rename=_go_name):
    """The servers of the cluster that was saved."""

    servers: tuple[Server, ...]


class Meta(msgspec.Struct, frozen=True, kw_only=True, rename=_go_name):
    """Content of ``meta.json``, in Consul's order."""

    version: int
    id: str
    index: int
    term: int
    peers: bytes | None
    configuration: Configuration
    configuration_index: int
    size: int  # bytes of state.bin
    seal: Sealed = Sealed(b"")  # Consul's snapshots have none
    sealed_datacenter: Sealed | msgspec.UnsetType = msgspec.UNSET  # since release 0.6.0

    @property
    def saved_at(self) -> int | None:
        """Epoch seconds from the ID, which is term, index and milliseconds; None for another form."""
        found = re.fullmatch(r"[0-9]+-[0-9]+-([0-9]{1,14})", self.id)
        return None if found is None else int(found[1]) // 1000


class Making:
    """A snapshot that is being made: call ``advance`` until it returns False, then ``finish``.

    The state is compressed piece by piece and kept in memory, because its size is written before it.
    """

    def __init__(self, slices: Iterable[bytes], *, index: int) -> None:
        """``slices`` are the encoded state, each a few milliseconds of work."""
        self._slices = iter(slices)
        self._state_hash = hashlib.sha256()
        self._file_hash = hashlib.sha256()
        self._gzip = zlib.compressobj(wbits=_GZIP)
        self._compressed: list[bytes] = []
        self._size = 0
        self._index = index
        self._add(_LAST_INDEX + struct.pack(">Q", index))

    def advance(self) -> bool:
        """Add one slice; False when there are no more."""
        piece = next(self._slices, None)
        if piece:
            self._state_hash.update(piece)
            self._add(_RECORD + struct.pack(">I", len(piece)) + piece)
        return piece is not None

    @property
    def state_hash(self) -> bytes:
        """SHA-256 of the encoded state, for the seal."""
        return self._state_hash.digest()

    def finish(
        self, *, term: int, servers: Iterable[Server], seal: Sealed, now: datetime, datacenter: Sealed | None = None
    ) -> list[bytes]:
        """Return the archive in pieces."""
        servers, at = tuple(servers), int(now.timestamp())
        meta = Meta(
            version=VERSION,
            id=f"{term}-{self._index}-{int(now.timestamp() * 1000)}",
            index=self._index,
            term=term,
            peers=_peers(servers),
            configuration=Configuration(servers),
            configuration_index=1,
            size=self._size,
            seal=seal,
            sealed_datacenter=datacenter or msgspec.UNSET,
        )
        described = msgspec.json.encode(meta) + b"\n"
        sums = _sums({META: hashlib.sha256(described).hexdigest(), STATE: self._file_hash.hexdigest()})
        before = _tar_file(META, described, at) + _tar_head(STATE, self._size, at)
        after = _padding(self._size) + _tar_file(SUMS, b"".join(sums), at) + bytes(2 * BLOCK)
        # Three gzip members in a row are one gzip file.
        members = (
            [gzip.compress(before, mtime=0)],
            [*self._compressed, self._gzip.flush()],
            [gzip.compress(after, mtime=0)],
        )
        return [piece for first, *rest in members for piece in (_GZIP_HEAD + first[len(_GZIP_HEAD) :], *rest)]

    def _add(self, piece: bytes) -> None:
        self._size += len(piece)
        self._file_hash.update(piece)
        if compressed := self._gzip.compress(piece):
            self._compressed.append(compressed)


def read_meta(source: BinaryIO) -> Meta:
    """Verify a snapshot of caserver or Consul, but not its state; InvalidArchive."""
    return _unpack(source, lambda _: None, lambda _: iter(()))[0]


def read(source: BinaryIO, of_consul: Consumer | None = None) -> tuple[Meta, bytes]:
    """Like ``unpack``, but return the encoded state, which is in memory only once. The seal is left to the caller.

    Without ``of_consul``, a snapshot of Consul is refused.
    """
    return _unpack(source, of_consul or _refuse_consul, _records)


def encoded_state(file: bytes) -> bytes:
    """Return the encoded state in ``state.bin``; InvalidArchive unless caserver wrote it."""
    return _joined(_records(io.BytesIO(file).read))


def too_little_memory() -> InvalidArchive:
    """Return the error for a MemoryError while a state is read."""
    return InvalidArchive(
        "the state in the snapshot needs more memory than this process has; see `caserver help sizing`"
    )


class Undecodable(InvalidArchive):
    """A fault in the state that may come from damage; ``unpack`` raises it only if the checksums are right."""


class _Member:
    """One file of the archive, which is hashed while it is read."""

    def __init__(self, tar: Tar, size: int) -> None:
        self.size = size
        self.head = tar.take(min(size, _HEAD))
        self.hash = hashlib.sha256(self.head)
        self._tar, self._unread, self._left = tar, self.head, size - len(self.head)

    def read(self, count: int) -> bytes:
        first, self._unread = self._unread[:count], self._unread[count:]
        rest = self._tar.take(min(count - len(first), self._left))
        self._left -= len(rest)
        self.hash.update(rest)
        return b"".join((first, rest))  # unlike ``+``, it lets other threads run


def unpack(source: BinaryIO, of_consul: Consumer | None = None) -> tuple[Meta, bytes]:
    """Verify a snapshot of caserver or Consul; return its description and ``state.bin``.

    With ``of_consul``, Consul's state goes there instead, and is returned empty. It is verified only when this call returns.
    """
    return _unpack(source, of_consul, _pieces)


def _unpack(source: BinaryIO, of_consul: Consumer | None, of_state: _Reader) -> tuple[Meta, bytes]:
    files: dict[str, bytes] = {}
    members: dict[str, _Member] = {}
    tar, refusal, is_consuls = Tar(source), None, False
    for name, size in tar.files():
        _require_room(name, size, files)
        member = members[name] = _Member(tar, size)
        files[name], is_sealed = b"", b'"Seal"' in files.get(META, b"")
        try:
            if of_consul and name == STATE and not is_sealed and _is_consuls(member.head):
                is_consuls = True
                of_consul(member.read)
            elif size > STATE_MAX:
                raise InvalidArchive(f"{name} has {size} bytes; at most {STATE_MAX} are allowed")
            else:
                files[name] = _joined((of_state if name == STATE else _pieces)(member.read))
        except Undecodable as exc:
            refusal = exc
        while member.read(_PIECE):
            pass
    _require_whole(files, members)
    tar.require_end()
    if refusal is not None:
        raise refusal
    meta = _decode_meta(files[META], members[STATE].size)
    if is_consuls and meta.seal:  # meta.json came after the state
        raise InvalidArchive(f"{META} is caserver's, but {STATE} is Consul's; pack the files of one snapshot")
    return meta, files[STATE]


def _require_room(name: str, size: int, files: dict[str, bytes]) -> None:
    if name in files:
        raise InvalidArchive(f"the file contains {name} twice; unpack it, and pack the files of one snapshot")
    if size > _LIMITS[name]:
        raise InvalidArchive(f"{name} has {size} bytes; at most {_LIMITS[name]} are allowed")


def _require_whole(files: dict[str, bytes], members: dict[str, _Member]) -> None:
    if missing := [name for name in _LIMITS if name not in files]:
        raise InvalidArchive(f"the file contains no {', no '.join(missing)}: it is not a complete snapshot")
    expected = [(members[name].hash.hexdigest(), name) for name in (META, STATE)]
    lines = (_SUM.fullmatch(each) for each in decode(files[SUMS]).splitlines())
    if sorted((each[1].lower(), each[2]) if each else ("", "") for each in lines) != sorted(expected):
        raise damaged(f"its files do not match {SUMS}")


def _is_consuls(state: bytes) -> bool:
    is_ours = state.startswith(_LAST_INDEX) and state[_HEAD - 1 : _HEAD] == _RECORD[:1]
    return state.startswith(_LAST_INDEX[:-1]) and not is_ours


def _refuse_consul(_: object) -> None:
    raise InvalidArchive(
        "this is a snapshot of Consul itself, which a running cluster cannot restore; to take over its CA, start a new "
        "cluster, and give this file to `caserver server -restore`"
    )


def _decode_meta(text: bytes, size: int) -> Meta:
    try:
        meta = msgspec.json.decode(text, type=Meta)
    except (msgspec.DecodeError, RecursionError) as exc:
        raise damaged(f"{META} is invalid ({exc})") from exc
    if meta.version != VERSION:
        raise InvalidArchive(
            f"the snapshot has version {meta.version}, this release reads {VERSION}; use the release that saved it"
        )
    if meta.size != size:
        raise damaged(f"{META} says that {STATE} has {meta.size} bytes, but it has {size}")
    return meta


def _pieces(read_next: Callable[[int], bytes]) -> Iterator[bytes]:
    return iter(partial(read_next, _PIECE), b"")


def _records(read_next: Callable[[int], bytes]) -> Iterator[bytes]:
    """Yield the values of our records in ``state.bin``, in pieces."""
    start, head = read_next(_HEAD - 1), read_next(_RECORD_HEAD)
    if not start.startswith(_LAST_INDEX[:-1]):
        raise Undecodable(
            "the state in the snapshot is neither caserver's nor Consul's; use a file that caserver saved"
        )
    if _is_consuls(start + head):
        _refuse_consul(start)
    while head:
        if not head.startswith(_RECORD) or len(head) < _RECORD_HEAD:
            raise damaged(f"{STATE} contains a record of an unknown type", Undecodable)
        left = int.from_bytes(head[len(_RECORD) :], "big")
        while left:
            if not (piece := read_next(min(left, _PIECE))):
                raise damaged(f"{STATE} ends within a record", Undecodable)
            left -= len(piece)
            yield piece
        head = read_next(_RECORD_HEAD)


def _joined(pieces: Iterable[bytes]) -> bytes:
    """Return the pieces as one. Unlike ``join``, this does not need their memory twice."""
    whole = io.BytesIO()
    try:
        whole.writelines(pieces)
        return whole.getvalue()
    except MemoryError:
        raise too_little_memory() from None


def _peers(servers: Iterable[Server]) -> bytes:
    """Return the addresses in the format of old Consul servers: a msgpack list of strings."""
    addresses = [each.address.encode() for each in servers]
    texts = (b"\xda" + struct.pack(">H", len(each)) + each for each in addresses)
    return b"\xdc" + struct.pack(">H", len(addresses)) + b"".join(texts)


def _sums(digests: dict[str, str]) -> list[bytes]:
    """Return the lines of ``SHA256SUMS``."""
    return [f"{digest}  {name}\n".encode() for name, digest in digests.items()]


def _tar_head(name: str, size: int, at: int) -> bytes:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode, entry.mtime = size, 0o600, at
    return entry.tobuf(tarfile.USTAR_FORMAT)


def _tar_file(name: str, content: bytes, at: int) -> bytes:
    return _tar_head(name, len(content), at) + content + _padding(len(content))


def _padding(size: int) -> bytes:
    return bytes(-size % BLOCK)
