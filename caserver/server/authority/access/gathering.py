"""Lets the routine logins of a large fleet wait for each other. A commit costs three servers more than several logins do."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from math import inf

from caserver.common.environment import Clock
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.commands import ACLCommand, SetHost

GATHER = 0.5  # seconds for which a login waits at most
GATHER_FROM = 2000  # hosts; fewer do not log in once a second


def host_that_can_wait(acl: ACLState, command: ACLCommand) -> str | None:
    """Return the ID of the host if a command is its routine login in a large fleet."""
    if len(acl.hosts) < GATHER_FROM or not isinstance(command, SetHost) or command.token is None:
        return None
    return command.host.id if command.former == command.host.credential else None


class Gathering:
    """The logins that wait for their commit, at most one for each host.

    The state shows a proof as used only after the commit. Until then, each copy of that proof would reach the log.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ends_at = -inf  # monotonic
        self._logins: dict[str, asyncio.Event] = {}

    def login_of(self, host: str | None) -> asyncio.Event | None:
        """Return the event that marks the end of a host's login; None if it has none under way."""
        return None if host is None else self._logins.get(host)

    @asynccontextmanager
    async def commit(self, host: str | None) -> AsyncIterator[None]:
        """Wait for other logins; the body then commits this one. Without a host, nothing waits."""
        if host is None:
            yield
            return
        self._logins[host], now = asyncio.Event(), self._clock.monotonic()
        if self._ends_at <= now:
            self._ends_at = now + GATHER
        try:
            await self._clock.sleep(self._ends_at - now)
            yield
        finally:
            self._logins.pop(host).set()
