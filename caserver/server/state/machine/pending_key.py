"""The end of the key of a CSR: it is discarded, or a certificate has it."""

from __future__ import annotations

import binascii
from collections.abc import Sequence
from contextlib import suppress

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.server.state.machine.removals import removals_of, with_removals
from caserver.server.state.stored.model import CAState, PendingKey


def without_pending_key(state: CAState) -> CAState:
    """Discard the key of the CSR, and remember that, so that no restore brings the key back."""
    if state.pending_key is UNSET:
        return state
    removals = removals_of(state)
    discarded = (*removals.discarded_keys, state.pending_key.public_key)
    return with_removals(replace(state, pending_key=UNSET), replace(removals, discarded_keys=discarded))


def pending_after(state: CAState, certificates: Sequence[str]) -> PendingKey | UnsetType:
    """Return the key of the CSR, unless one of the certificates has it.

    This searches the bytes of each certificate, because a parser could give another result in another release.
    """
    if state.pending_key is UNSET:
        return UNSET
    for pem in certificates:
        body = "".join(line for line in pem.splitlines() if "-" not in line)
        with suppress(ValueError):
            if state.pending_key.public_key in binascii.a2b_base64(body):
                return UNSET
    return state.pending_key
