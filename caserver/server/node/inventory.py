"""Keeps the services with live leaves at hand while somebody asks for them."""

from __future__ import annotations

import asyncio

from caserver.common.environment import Clock, epoch_seconds
from caserver.common.long_work import in_turns
from caserver.server.replication.log import Log
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.live_services import LiveServices

KEPT = 60.0  # seconds after the last question; a server that nobody asks keeps nothing


class Inventory:
    """Services with live leaves in this server's state."""

    def __init__(self, log: Log, clock: Clock) -> None:
        self._log = log
        self._clock = clock
        self._services: LiveServices | None = None
        self._lock = asyncio.Lock()
        self._timer: asyncio.TimerHandle | None = None

    async def read(self) -> tuple[CAState, LiveServices]:
        """Return the present state and its services, which are valid until the caller awaits something."""
        async with self._lock:
            # A caller that is cancelled leaves half of the work behind: then the next one begins anew.
            services, self._services = self._services or LiveServices(), None
            state = self._log.state
            await in_turns(self._clock, services.follow(state, epoch_seconds(self._clock)))
            self._services = services
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(KEPT, self._forget)
        return state, services

    def _forget(self) -> None:
        self._services = None
