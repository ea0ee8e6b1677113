"""Keeps a server from signing if it has started with another datacenter than a majority of the servers.

Its leaves would have other SPIFFE IDs, and would stay in use for days after the repair. So it hands the leadership over.
A server that has once agreed with a majority is not guarded any more: servers that come later must not change the IDs.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import Any

import structlog

from caserver.common.awaiting import wait_at_most
from caserver.common.environment import Clock
from caserver.errors import NotLeader
from caserver.server.acl.permissions import Caller
from caserver.server.audit.audit import Execute
from caserver.server.operations.health import ReadCondition
from caserver.server.operations.request import Answer, Request
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log
from caserver.server.state.stored.model import CAState

ASK_AGAIN = 1.0  # seconds

_log = structlog.get_logger("caserver.node.datacenter")


def _occasion(state: CAState, leadership: Leadership) -> tuple[object, ...]:
    return state.level, leadership.is_leader


class DatacenterGuard:
    """Remembers the datacenters of the other servers, because an election usually follows the loss of one."""

    def __init__(
        self,
        log: Log,
        *,
        own: str,
        ask: Callable[[str], Awaitable[str | None]],
        transfer: Callable[[str], Awaitable[bool]],
        clock: Clock,
    ) -> None:
        """``ask`` returns the datacenter of a server; None without an answer, and empty if its release does not tell it."""
        self._log = log
        self._own = own
        self._ask = ask
        self._transfer = transfer
        self._clock = clock
        self._known: dict[str, str] = {}

    def of_leader(self, execute: Execute) -> Execute:
        """Return ``execute``, which refuses to sign against the majority. Followers then wait for the next leader."""

        async def guarded(caller: Caller, request: Request[Any]) -> Answer:
            if request.operation.signs and self._majority():
                raise NotLeader("this server signs nothing, because most servers have another datacenter")
            return await execute(caller, request)

        return guarded

    async def run(self) -> None:
        """Run until cancelled."""
        while not self._agrees_with_majority():
            leadership = self._log.leadership
            seen = _occasion(self._log.state, leadership)
            if self._log.state.level >= ReadCondition.operation.level:
                doubtful = (
                    name for name, is_up in leadership.peers.items() if is_up and self._known.get(name) != self._own
                )
                await asyncio.gather(*map(self._learn, doubtful))
                await self._hand_over()
            await wait_at_most(self._clock, ASK_AGAIN, self._log.changed(_occasion, seen))
        self._known.clear()
        await asyncio.Event().wait()

    def _agrees_with_majority(self) -> bool:
        leadership = self._log.leadership
        agreeing = 1 + sum(self._known.get(name) == self._own for name in leadership.peers)
        return leadership.is_listed and 2 * agreeing > len(leadership.peers) + 1

    async def _learn(self, server: str) -> None:
        if (datacenter := await self._ask(server)) is not None:
            self._known[server] = datacenter or self._own

    def _majority(self) -> list[str]:
        """Return the servers that agree on another datacenter, if they are a majority."""
        peers, others = self._log.leadership.peers, defaultdict[str, list[str]](list)
        for name, datacenter in self._known.items():
            if datacenter != self._own and name in peers and name not in self._log.leadership.learners:
                others[datacenter].append(name)
        return next((names for names in others.values() if 2 * len(names) > len(peers) + 1), [])

    async def _hand_over(self) -> None:
        """Begin with the next name, as the audit trail does, so that the leadership passes every server."""
        own = self._log.leadership.node
        for name in sorted(self._majority(), key=lambda name: (name < own, name)):
            if self._log.leadership.is_leader and self._log.leadership.peers.get(name):
                _log.warning("handing the leadership over, because most servers have another datacenter", to=name)
                if await self._transfer(name):
                    return
