"""Adds the serial numbers that an external provider chose to the ledger, many in one command.

The caller gets its leaf before that. If the command fails several times, the ledger entry stays without a serial number.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque

import structlog

from caserver.common.environment import Clock, epoch_seconds
from caserver.errors import CommitFailed, CommitUnknown
from caserver.server.replication.log import Log, submit
from caserver.server.state.machine.ledger import Place
from caserver.server.state.stored.commands import RecordSerials
from caserver.server.state.stored.model import Index
from caserver.server.state.stored.results import Applied

GATHER = 0.1  # seconds for which serials are collected before they are proposed
BATCH_MAX = 500  # serials in one command
WAITING_MAX = 10_000  # serials; the oldest ones are dropped
ATTEMPTS = 5  # for one batch
RETRY = 1.0  # seconds between two attempts

_Serial = tuple[Place, int]

_log = structlog.get_logger("caserver.authority.serials")


class SerialRecorder:
    """Proposes serials in the background, while this server leads."""

    def __init__(self, log: Log, clock: Clock) -> None:
        self._log = log
        self._clock = clock
        # Each with the index of the latest restore before it.
        self._waiting: deque[tuple[Index, _Serial]] = deque(maxlen=WAITING_MAX)
        self._task: asyncio.Task[None] | None = None

    def add(self, place: Place, serial: int) -> None:
        """Add the serial of a leaf in the present ledger."""
        self._waiting.append((self._log.state.restored_index, (place, serial)))
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._run())

    async def close(self) -> None:
        """Drop all serials that wait."""
        self._waiting.clear()
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task

    async def _run(self) -> None:
        while self._waiting:
            await self._clock.sleep(GATHER)
            restored_index, batch = self._waiting[0][0], list[_Serial]()
            while self._waiting and self._waiting[0][0] == restored_index and len(batch) < BATCH_MAX:
                batch.append(self._waiting.popleft()[1])
            if not await self._record(restored_index, tuple(batch)):
                _log.warning("serial numbers were not recorded in the ledger", leaves=len(batch))

    async def _record(self, restored_index: Index, batch: tuple[_Serial, ...]) -> bool:
        for attempt in range(ATTEMPTS):
            if attempt:
                await self._clock.sleep(RETRY)
            command = RecordSerials(epoch_seconds(self._clock), batch, restored_index)
            with contextlib.suppress(CommitFailed, CommitUnknown):
                return isinstance(await submit(self._log, command), Applied)
        return False
