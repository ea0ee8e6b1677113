"""Coordinates servers that may share a device: logins, wrong PINs, and the making of a key.

A token counts the wrong PINs of all servers together, and locks after a few. So servers log in one at a time, and each one
first learns which PINs the others have found wrong. This needs no leader, because the leader's PIN may be the wrong one.

A server announces its login, and then reads the announcements of the others. Of two servers, at least one therefore sees
the other. The one with the later name steps back.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager

from caserver.common.awaiting import within
from caserver.common.environment import Clock
from caserver.errors import CaserverError
from caserver.server.acl.permissions import Caller
from caserver.server.operations.cluster import DeviceUse, ReadDeviceUse
from caserver.server.operations.request import PEER_TIMEOUT
from caserver.server.providers.ports import SharedDevice
from caserver.server.replication.log import Log

_PAUSE = 0.1  # seconds between two questions while another server logs in
_LEADER_WAIT = 2.0  # seconds for which the leader waits with a PIN that has worked; leaves may be waiting
_STAGGER = 3.0  # seconds between the first logins of servers that cannot ask each other


class DeviceSharing:
    """Implements ``Sharers``, and answers the other servers."""

    def __init__(
        self,
        log: Log,
        device: SharedDevice | None,
        *,
        ask: Callable[[str, ReadDeviceUse], Awaitable[DeviceUse]],
        clock: Clock,
    ) -> None:
        """``device`` is None on a server without one."""
        self._log, self._device, self._ask, self._clock = log, device, ask, clock
        self._logs_in = False
        self._has_staggered = False
        if device is not None:
            device.sharers = self

    @property
    def key_made_ago(self) -> float:
        """Seconds since this server was last making a key; 0 while it does."""
        return math.inf if self._device is None else self._device.key_made_ago

    async def answer(self, _caller: Caller, _request: ReadDeviceUse) -> DeviceUse:
        """Return what this server does with its device."""
        logs_in = self._logs_in  # first: a login ends only after its refusal is stored
        refusal = b"" if self._device is None else await self._device.refusal()
        return DeviceUse(logs_in, refusal, None if math.isinf(self.key_made_ago) else self.key_made_ago)

    @asynccontextmanager
    async def login_turn(self, wait: float, *, is_new_pin: bool) -> AsyncIterator[Mapping[str, bytes]]:
        """Wait until no other server logs in, and yield their refusals. Prevents that each server spends a try on a PIN."""
        try:
            yield await self._await_turn(wait, is_new_pin=is_new_pin)
        finally:
            self._logs_in = False

    async def made_key_within(self, seconds: float) -> bool:
        """Return whether another server was making a key within the last seconds."""
        if not self._can_ask:
            change = self._log.state.change
            return change is not None and bool(change.configuration.key_name)
        uses = await self._uses(is_thorough=False)
        return any(each.key_made_ago is not None and each.key_made_ago < seconds for each in uses.values())

    @property
    def _can_ask(self) -> bool:
        return self._log.state.level >= ReadDeviceUse.operation.level

    async def _await_turn(self, wait: float, *, is_new_pin: bool) -> dict[str, bytes]:
        if not self._can_ask:
            await self._stagger()
            return {}
        self._logs_in, began = True, self._clock.monotonic()
        while True:
            uses = await self._uses(is_thorough=is_new_pin)
            others = [name for name, each in uses.items() if each.logs_in]
            limit = min(wait, _LEADER_WAIT) if self._log.leadership.is_leader and not is_new_pin else wait
            if (self._logs_in and not others) or self._clock.monotonic() >= began + limit:
                self._logs_in = True
                return {name: each.refusal for name, each in uses.items() if each.refusal}
            self._logs_in = all(self._log.leadership.node < name for name in others)
            if others:
                await self._clock.sleep(_PAUSE)

    async def _stagger(self) -> None:
        """Delay the first login by the rank of this server, so that the last one sees that only one try is left."""
        leadership = self._log.leadership
        ranked = sorted({leadership.node, *leadership.peers}, key=lambda name: (name != leadership.leader, name))
        if not self._has_staggered:
            self._has_staggered = True
            await self._clock.sleep(_STAGGER * ranked.index(leadership.node))

    async def _uses(self, *, is_thorough: bool) -> dict[str, DeviceUse]:
        """Return the answers of those servers that give one. One that has just started may not count as connected yet."""
        peers = self._log.leadership.peers
        names = sorted(name for name, is_connected in peers.items() if is_connected or is_thorough)
        seconds = ReadDeviceUse.operation.timeout if is_thorough else PEER_TIMEOUT
        answers = await asyncio.gather(*(self._use(name, seconds if peers[name] else PEER_TIMEOUT) for name in names))
        return {name: each for name, each in zip(names, answers, strict=True) if each is not None}

    async def _use(self, name: str, seconds: float) -> DeviceUse | None:
        try:
            return await within(self._clock, seconds, self._ask(name, ReadDeviceUse()))
        except CaserverError, TimeoutError:
            return None
