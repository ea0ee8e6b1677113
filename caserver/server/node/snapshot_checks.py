"""Checks that a snapshot is whole, and that this cluster secret has sealed it. It needs no running server."""

from __future__ import annotations

import io
from collections.abc import Sequence

from msgspec import Struct

from caserver.errors import Corrupt, InvalidArchive
from caserver.remedies import outside
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node import archive
from caserver.server.node.snapshot_state import decoded
from caserver.server.state.machine.codec import Keep
from caserver.server.state.machine.sealing import keys_in_state, sealed_values
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.sealed import Sealed, sealed_key_id

_LIST_AND_RELOAD = outside(
    "check that this is the right file, because the backup of another cluster replaces this CA; then list the secret of the "
    "cluster that saved it after the current one on every server, reload them, and restore again, first with -dry-run"
)


class SecretMissing(InvalidArchive):
    """The snapshot needs other cluster secrets. The remedy is that for a running cluster; other callers replace it."""

    def __init__(self, missing: Sequence[str], held: Sequence[str]) -> None:
        super().__init__(
            f"the snapshot is sealed with key {', '.join(missing)}, but cluster_secret has only {', '.join(held)}"
        )
        self.missing, self.held = missing, held  # key IDs
        self.with_remedy(_LIST_AND_RELOAD)


class Verified(Struct, frozen=True):
    """A snapshot that this server can restore."""

    meta: archive.Meta
    encoded: bytes
    state: CAState
    key_ids: tuple[str, ...]  # of the cluster secrets that it needs
    datacenter: str = ""  # of the server that saved it; unknown before release 0.6.0


def verify(data: bytes, keys: SnapshotKeys, keep: Keep = lambda _: False) -> Verified:
    """Check a snapshot completely; InvalidArchive. ``keep`` little: to free many tokens stops all threads."""
    return verified(*archive.read(io.BytesIO(data)), keys, keep)


def verified(meta: archive.Meta, encoded: bytes, keys: SnapshotKeys, keep: Keep = None) -> Verified:
    """Check the seal and the state of an unpacked snapshot; InvalidArchive."""
    _check_seal(meta.seal, encoded, keys)
    encoded, state = decoded(encoded, keep)
    if state.active_root is None:
        raise InvalidArchive("the snapshot contains no CA, because it was saved before there was one; use another one")
    key_ids = keys_in_state(state)
    unknown = sorted(key_ids - set(keys.key_ids))
    if unknown:
        raise SecretMissing(unknown, keys.key_ids)
    for name, value in sealed_values(state).items():
        try:
            keys.verify(name, value)
        except Corrupt as exc:
            raise InvalidArchive(f"the secret {name} in the snapshot cannot be opened: {exc}") from exc
    return Verified(meta, encoded, state, tuple(sorted(key_ids)), _datacenter(meta, keys))


def _datacenter(meta: archive.Meta, keys: SnapshotKeys) -> str:
    try:
        return keys.open_datacenter(meta.sealed_datacenter) if meta.sealed_datacenter else ""
    except Corrupt as exc:
        raise InvalidArchive("the datacenter of the snapshot was altered after it was saved; use another one") from exc


def _check_seal(seal: Sealed, encoded: bytes, keys: SnapshotKeys) -> None:
    if not seal:
        raise InvalidArchive("the snapshot has no seal: caserver did not save it, or it was altered")
    if sealed_key_id(seal) not in keys.key_ids:
        raise SecretMissing([sealed_key_id(seal)], keys.key_ids)
    if not keys.is_seal_of(seal, encoded):
        raise InvalidArchive("the seal does not match the snapshot: it was altered after it was saved; use another one")
