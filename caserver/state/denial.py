"""Services that get no new leaf: pure functions of the state."""

from __future__ import annotations

from msgspec import Struct

from caserver.errors import PermissionDenied
from caserver.state.expiry import unexpired
from caserver.state.model import CAState, Ledger
from caserver.text.quoting import last_argument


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
