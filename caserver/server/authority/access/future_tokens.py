"""Ends tokens and join tokens that were created in the future, by the clock of the leader.

Either clock may be the wrong one: that of their creation, or the present one. So each of them gets its whole lifetime once
more, by the monotonic clock. It then ends neither early nor a year late.
"""

from __future__ import annotations

from math import inf

from msgspec.structs import replace

from caserver.common.environment import Clock, epoch_seconds
from caserver.server.authority.clock_guard import LIMIT
from caserver.server.replication.log import Log, submit
from caserver.server.state.stored.acl import Token
from caserver.server.state.stored.commands import DeleteToken, SetHost
from caserver.server.state.stored.login import Host


class FutureTokens:
    """The deadlines of such tokens on the leader."""

    def __init__(self, log: Log, clock: Clock) -> None:
        self._log = log
        self._clock = clock
        self._ends: list[tuple[float, Token | Host]] = []  # monotonic; the next one is last

    @property
    def remaining(self) -> float:
        """Seconds until the next one ends."""
        return self._ends[-1][0] - self._clock.monotonic() if self._ends else inf

    def search(self) -> None:
        """Find them. It reads all tokens, so call it only when a term begins or the clock was wrong."""
        acl, latest, now = self._log.state.acl, epoch_seconds(self._clock) + LIMIT, self._clock.monotonic()
        items: tuple[Token | Host, ...] = (*acl.tokens.values(), *acl.hosts.values())
        known = {item: end for end, item in self._ends}
        self._ends = [
            (known.get(each, now + each.expires_at - each.created_at), each)
            for each in items
            if each.expires_at is not None and each.created_at > latest
        ]
        self._ends.sort(key=lambda each: (each[0], each[1].create_index), reverse=True)

    async def step(self) -> bool:
        """End the next one; return False if none is due."""
        if self.remaining > 0:
            return False
        item, state, now = self._ends[-1][1], self._log.state, epoch_seconds(self._clock)
        request_id = f"end of lifetime {state.index}"
        if isinstance(item, Host):  # not a deletion: the state refuses this command if the host has joined meanwhile
            expired = replace(item, created_at=now, expires_at=now)
            await submit(self._log, SetHost(request_id, now, expired, item.credential, item.modify_index))
        elif (token := state.acl.tokens.get(item.accessor_id)) and token.create_index == item.create_index:
            await submit(self._log, DeleteToken(request_id, now, item.accessor_id))
        self._ends.pop()
        return True
