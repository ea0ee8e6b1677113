"""Services that get no new leaf, and the leaves that a service still has."""

from __future__ import annotations

from msgspec import Struct

from caserver.common.text.quoting import last_argument
from caserver.errors import PermissionDenied
from caserver.remedies import run
from caserver.server.state.machine.expiry import unexpired
from caserver.server.state.stored.model import CAState, Ledger


def denial(state: CAState, service: str) -> PermissionDenied | None:
    """Return the refusal of a leaf for a denied service; None if the service may have leaves."""
    if service not in state.denied:
        return None
    remedy = run(f"services allow {last_argument(service)}", to="allow them again")
    return PermissionDenied(
        f'Permission denied: an operator has denied the service "{service}" new leaves'
    ).with_remedy(remedy)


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


class LastExpiries:
    """Knows when the last leaf of each service expires. It reads only the batches that are new since the former question."""

    def __init__(self) -> None:
        self._occasion: object = None
        self._next: dict[int, int] = {}  # by hour of the ledger: number of the first batch that was not read
        self._last: dict[str, int] = {}

    def of(self, state: CAState, service: str, now: int) -> int | None:
        """Return that instant; None if the service has no valid leaf. A leaf that a full ledger has evicted may count."""
        ledger, occasion = state.ledger, (state.restored_index, state.roots_index)  # only these end leaves early
        if occasion != self._occasion or len(self._last) > 2 * ledger.leaves_max:
            self._occasion, self._next, self._last = occasion, {}, {}
        for hour, within in ledger.hours.items():
            numbers = range(max(within.first, self._next.get(hour, 0)), within.next)
            for batch in filter(None, map(within.batches.get, numbers)):
                self._last.update((each, max(self._last.get(each, 0), batch.not_after)) for each in batch.services)
        self._next = {hour: within.next for hour, within in ledger.hours.items()}
        last = self._last.get(service, 0)
        return last if last > now else None
