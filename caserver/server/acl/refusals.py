"""Counts refused requests, so that a flood of them cannot fill the log.

The first refusal of a kind is reported at once, further ones as one count each minute. A kind consists of the caller, the
permission and the reason. Service names, source ports and unknown tokens do not matter, because a caller can vary them at will.
"""

from __future__ import annotations

from collections.abc import Callable

import structlog
from msgspec import Struct
from msgspec.structs import replace

from caserver.common.environment import Clock
from caserver.common.net.open_connections import client_address

INTERVAL = 60.0  # seconds
KINDS_MAX = 100  # counted separately; further ones are counted together
NEEDS_MAX = 200  # characters; a caller may send a name of any length
A_HOST = "a host"  # in the place of the auth method, if a host sends a proof

_log = structlog.get_logger("caserver.acl.refusals")


class Refusal(Struct, frozen=True):
    """One request that was refused."""

    accessor: str  # id of the caller's token
    address: str  # of the caller: "server address:port"
    operation: str
    needs: str  # the permission, such as "service:write on web"
    reason: str
    permission: str = ""  # the same without a name, such as "service:write"
    auth_method: str | None = None  # of a login


class Refusals:
    """Reports the first refusal of each kind at once, and the number of further ones each minute."""

    def __init__(self, clock: Clock, report: Callable[[Refusal, int], None]) -> None:
        """``report`` gets an example and how many refusals it stands for."""
        self._clock = clock
        self._report = report
        self._kinds: dict[tuple[str, ...], tuple[Refusal, int]] = {}  # the latest one, and how many to report

    def record(self, refusal: Refusal) -> None:
        """Count one refusal."""
        if len(refusal.needs) > NEEDS_MAX:
            refusal = replace(refusal, needs=f"{refusal.needs[:NEEDS_MAX]}...")
        kind = _kind(refusal)
        if kind not in self._kinds and len(self._kinds) >= KINDS_MAX:
            kind = ()
            refusal = replace(refusal, reason=f"{refusal.reason} (counted together with refusals of other kinds)")
        if kind in self._kinds:
            self._kinds[kind] = refusal, self._kinds[kind][1] + 1
        else:
            self._kinds[kind] = refusal, 0
            self._report(refusal, 1)

    async def run(self) -> None:
        """Report the counts each minute until cancelled, then the last ones."""
        try:
            while True:
                await self._clock.sleep(INTERVAL)
                self._report_counts()
        finally:
            self._report_counts()

    def _report_counts(self) -> None:
        """Report the counts; forget kinds without new refusals, so that the next one is reported at once."""
        counted = {kind: each for kind, each in self._kinds.items() if each[1]}
        self._kinds = {kind: (latest, 0) for kind, (latest, _) in counted.items()}
        for latest, more in counted.values():
            self._report(latest, more)


def _kind(refusal: Refusal) -> tuple[str, ...]:
    server, _, remote = refusal.address.rpartition(" ")
    host = remote.rpartition(":")[0] or remote  # a user of a Unix socket has no port
    return refusal.accessor, server, client_address(host), refusal.permission, refusal.reason


def log_refusal(refusal: Refusal, count: int) -> None:
    """Log one refusal, or several of one kind."""
    _log.warning(
        "access denied",
        accessor=refusal.accessor,
        source=refusal.address,
        operation=refusal.operation,
        needs=refusal.needs,
        reason=refusal.reason,
        **({} if count == 1 else {"count": count}),
    )
