"""Moves a backup to another cluster secret, without a server."""

from __future__ import annotations

from datetime import UTC, datetime

from caserver.common.environment import Entropy
from caserver.server.keys.sealed_values import Resealer, SnapshotKeys
from caserver.server.node.archive import Making
from caserver.server.node.snapshot_checks import Verified
from caserver.server.state.machine.codec import decode_state, encode_state
from caserver.server.state.machine.sealing import sealed_values, with_sealed_values
from caserver.server.state.stored.sealed import NONCE_BYTES


def resealed(snapshot: Verified, resealer: Resealer, keys: SnapshotKeys, entropy: Entropy) -> bytes:
    """Return a backup with the same content and time, which needs only the first secret of the keys.

    This prevents that restored servers must hold a former secret, which would admit its thief as a server.
    """
    state = decode_state(snapshot.encoded)  # ``snapshot.state`` may lack the large members
    values = {
        name: resealer.reseal(name, value, nonce=entropy.bytes(NONCE_BYTES))
        for name, value in sealed_values(state).items()
    }
    making = Making(encode_state(with_sealed_values(state, values), short_lines=True), index=snapshot.meta.index)
    while making.advance():
        pass
    pieces = making.finish(
        term=snapshot.meta.term,
        servers=snapshot.meta.configuration.servers or (),
        seal=keys.seal_hash(making.state_hash, nonce=entropy.bytes(NONCE_BYTES)),
        now=datetime.fromtimestamp(snapshot.meta.saved_at or 0, UTC),
        datacenter=keys.seal_datacenter(snapshot.datacenter, nonce=entropy.bytes(NONCE_BYTES)),
    )
    return b"".join(pieces)
