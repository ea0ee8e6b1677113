"""A thief with a copied leaf, who always keeps the newest TLS session that a server has given."""

from __future__ import annotations

import ssl
from enum import StrEnum
from pathlib import Path

from tests.testkit.traffic.callers import context_of
from tests.testkit.trials.examples.requests import Request, answered, is_refusal


class Way(StrEnum):
    """How a client gets a connection."""

    FULL_12 = "full handshake of TLS 1.2"
    FULL_13 = "full handshake of TLS 1.3"
    ID_12 = "session ID of TLS 1.2"
    TICKET_12 = "session ticket of TLS 1.2"
    SESSION_13 = "session of TLS 1.3"


FULL = frozenset({Way.FULL_12, Way.FULL_13})
RESUMED = frozenset(Way) - FULL


class Thief:
    """Calls one server, and verifies nothing, so that only the server can refuse."""

    def __init__(self, address: tuple[str, int], request: Request, files: Path) -> None:
        self._address = address
        self._request = request
        self._contexts = {way: _context(files, way) for way in Way}
        self._sessions = dict[Way, ssl.SSLSession | None]()

    def ways_in(self, tried: frozenset[Way] = frozenset(Way)) -> set[Way]:
        """Return the ways on which the application answers. A server that is down or silent raises OSError."""
        return {found for way in sorted(tried) if (found := self._try(way))}

    def refresh(self, ways: frozenset[Way] = RESUMED) -> str:
        """Replace each session by a newer one, as long as the server gives any."""
        return ", ".join(sorted(self.ways_in(ways)))

    def _try(self, way: Way) -> Way | None:
        session = self._sessions.get(way)
        try:
            with answered(self._address, self._request, self._contexts[way], session) as connection:
                if way in RESUMED:
                    self._sessions[way] = connection.session
                if not (session and connection.session_reused):
                    return Way.FULL_13 if connection.version() == "TLSv1.3" else Way.FULL_12
                return way if session.has_ticket else Way.ID_12
        except OSError as error:
            if not is_refusal(error):
                raise
            return None


def _context(files: Path, way: Way) -> ssl.SSLContext:
    context = context_of(files)
    context.verify_mode = ssl.CERT_NONE
    version = ssl.TLSVersion.TLSv1_3 if way in {Way.FULL_13, Way.SESSION_13} else ssl.TLSVersion.TLSv1_2
    context.minimum_version = version
    context.maximum_version = version
    if way is Way.ID_12:
        context.options |= ssl.OP_NO_TICKET
    return context
