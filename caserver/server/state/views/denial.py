"""Services that get no new leaf: pure functions of the state."""

from __future__ import annotations

from msgspec import Struct

from caserver.common.text.quoting import last_argument
from caserver.errors import PermissionDenied
from caserver.server.state.machine.expiry import unexpired
from caserver.server.state.stored.model import CAState, Ledger


def denial(state: CAState, service: str) -> PermissionDenied | None:
    """Return the refusal of a leaf for a denied service; None if the service may have leaves."""
    if service not in state.denied:
        return None
    return PermissionDenied(
        f'Permission denied: an operator has denied the service "{service}" new leaves; '
        f"to allow them again, run: caserver connect ca allow {last_argument(service)}"
    )


class Remaining(Struct, frozen=True):
    """The leaves of a service that are still valid."""

    leaves: int
    last_expires_at: int | None  # epoch seconds; None if there is no leaf


def remaining(ledger: Ledger, service: str, now: int) -> Remaining:
    """Return the known leaves of a service that have not expired. Reads the whole ledger."""
    count, last = 0, None
    for batch in unexpired(ledger, now):
        if found := batch.services.count(service):
            count, last = count + found, max(last or 0, batch.not_after)
    return Remaining(count, last)
