"""The snapshot beside the log: the whole state after one entry.

    file = magic (8) | ID of the key (8) | MAC (32) | Snapshot as MessagePack

The MAC covers the owner and the SHA-256 of the Snapshot, which needs no copy of it in memory.

The Snapshot without the head of the file is also sent to followers that are too far behind, and stored in exports.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable

import msgspec

from caserver.errors import Corrupt
from caserver.server.keys.file_keys import MAC_BYTES
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft.entries import Entry
from caserver.server.raft.ports import Disk
from caserver.server.raft.storage.file_names import SNAPSHOT_FILE
from caserver.server.raft.storage.journal import Damaged, Owner, require_magic
from caserver.server.state.stored.sealed import KEY_ID_BYTES

SNAPSHOT_MAGIC = b"CASNAP04"
HEAD_BYTES = len(SNAPSHOT_MAGIC) + KEY_ID_BYTES + MAC_BYTES
_NO_BYTES, _BYTES = b"\xc4\x00", b"\xc6"  # of MessagePack; the second is followed by a length of 32 bits


class Snapshot(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The state after ``last``. The shortened log begins with ``previous`` and ``last``."""

    previous: Entry
    last: Entry
    state_hash: str  # SHA-256 of ``state``, hex; the servers compare it
    state: bytes

    def __repr__(self) -> str:
        return f"Snapshot(last={self.last[1:]}, state_hash={self.state_hash!r})"


_DECODER = msgspec.msgpack.Decoder(Snapshot)


def encode(*, previous: Entry, last: Entry, slices: Iterable[bytes]) -> bytes:
    """Return the bytes of a snapshot."""
    pieces, digest = list(slices), hashlib.sha256()
    for piece in pieces:
        digest.update(piece)
    # The state is appended by ``join``, which lets other threads run while it copies. The encoder and ``+`` do not.
    head = msgspec.msgpack.encode(Snapshot(previous, last, digest.hexdigest(), b"")).removesuffix(_NO_BYTES)
    return b"".join((head, _BYTES, sum(map(len, pieces)).to_bytes(4), *pieces))


def decode(content: bytes) -> Snapshot:
    """Read the bytes of a snapshot; Corrupt if they are invalid."""
    try:
        snapshot = _DECODER.decode(content)
    except ValueError as exc:
        raise Corrupt(f"the snapshot cannot be read: {exc}") from exc
    if snapshot.last[1] != snapshot.previous[1] + 1:
        raise Corrupt("the snapshot is invalid: its last two entries do not follow each other")
    if hashlib.sha256(snapshot.state).hexdigest() != snapshot.state_hash:
        raise Corrupt("the snapshot is invalid: its state does not have the stated hash")
    return snapshot


class SnapshotFile:
    """The file in the data directory, authenticated with the cluster secret."""

    def __init__(self, disk: Disk, keys: StorageKeys, owner: Callable[[], Owner]) -> None:
        """The MAC also covers the ``owner``: the snapshot of another server may hold uncommitted entries."""
        self._disk = disk
        self._keys = keys.for_file(SNAPSHOT_FILE)
        self._owner = owner

    def write(self, content: bytes) -> None:
        """Store the bytes from ``encode``, durable on return. OSError leaves the former file unchanged."""
        self._disk.replace(SNAPSHOT_FILE, b"".join((SNAPSHOT_MAGIC, self._keys.tag(self._covered(content)), content)))

    def rekey(self, keys: StorageKeys) -> None:
        """Use other keys, and store the file again if the current one changes. No other thread may write meanwhile."""
        file_keys = keys.for_file(SNAPSHOT_FILE)
        content = None if file_keys.current == self._keys.current else self.content()
        self._keys = file_keys
        if content is not None:
            self.write(content)

    def content(self) -> bytes | None:
        """Return the stored bytes, None if there is no file; Damaged if it was altered, Unreadable if its key is not held."""
        return self._read()[0]

    def load(self, *, renew: bool = False) -> Snapshot | None:
        """Read it; with ``renew`` a file under a former key is stored under the current one."""
        content, key_id = self._read()
        if content is None:
            return None
        if renew and key_id != self._keys.current.key_id:
            self.write(content)
        return decode(content)

    def _read(self) -> tuple[bytes | None, bytes]:
        """Return the content, and the ID of the key that authenticated it."""
        stored = self._disk.read(SNAPSHOT_FILE)
        if stored is None:
            return None, b""
        require_magic(stored, SNAPSHOT_MAGIC, SNAPSHOT_FILE)
        tag, content = stored[len(SNAPSHOT_MAGIC) : HEAD_BYTES], stored[HEAD_BYTES:]
        if not self._keys.is_authentic(self._covered(content), tag):
            raise Damaged(
                "the snapshot is damaged, of another server, from before an import, or was edited without the cluster secret"
            )
        return content, tag[:KEY_ID_BYTES]

    def _covered(self, content: bytes) -> bytes:
        owner = self._owner()
        return f"{owner.node} {owner.generation}\n".encode() + hashlib.sha256(content).digest()
