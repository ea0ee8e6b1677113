"""Reads the state in a snapshot of any release. It needs no key, and does not check the seal."""

from __future__ import annotations

from caserver.errors import Corrupt, InvalidArchive
from caserver.server.node import archive
from caserver.server.state.machine.codec import Keep, decode_state
from caserver.server.state.stored.model import CAState


def decoded(encoded: bytes, keep: Keep = None) -> tuple[bytes, CAState]:
    """Return the state of a snapshot of any release, in today's encoding and as a value; InvalidArchive."""
    from caserver.server.imports.first_release.states import current_backup  # noqa: PLC0415 - few starts need it

    try:
        encoded = current_backup(encoded)
        return encoded, decode_state(encoded, keep)
    except Corrupt as exc:
        raise InvalidArchive(f"the state in the snapshot cannot be read: {exc}") from exc
    except MemoryError:
        raise archive.too_little_memory() from None
