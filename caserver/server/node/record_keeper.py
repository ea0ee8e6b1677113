"""Keeps the records of holders on the disk of this server, so that they outlast a stop of all servers. Level 5.

The log names neither the readers of a cached leaf, nor pods, nor the holders from after a restored backup. The disk is like a
further peer: it gets all records soon after they arrive, and no client waits for it. Without the file, a server gets the records
from its peers; if they have none either, the census falls back on the state.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

import structlog

from caserver.common.awaiting import first
from caserver.common.environment import Clock, Workers
from caserver.common.file_remedies import write_remedy
from caserver.health.faults import Fault
from caserver.remedies import wait
from caserver.server.node.receipts import Receipts
from caserver.server.node.record_file import RecordFile
from caserver.server.raft.ports import Leadership
from caserver.server.raft.storage.file_names import HOLDERS_FILE
from caserver.server.replication.log import Log
from caserver.server.state.stored.level_numbers import PRESENCE_LEVEL
from caserver.server.state.stored.model import CAState

PAUSE = 1.0  # seconds between two writes; a crash can lose the records of this time
RETRY = 30.0  # seconds after a failed write

_log = structlog.get_logger("caserver.holders")


class RecordKeeper:
    """Call ``load`` before the server answers anybody, ``run`` while it does, and ``save`` afterwards."""

    def __init__(self, log: Log, receipts: Receipts, file: RecordFile, *, clock: Clock, workers: Workers) -> None:
        self._log = log
        self._receipts = receipts
        self._file = file
        self._clock = clock
        self._workers = workers
        self._turn = asyncio.Lock()
        self._saved = receipts.since(receipts.number)  # the next page, if nothing changes after the last write
        self._has_loaded = False
        self._is_quiet = False

    async def load(self) -> None:
        """Take the records of the last run. A file that cannot be trusted is ignored."""
        try:
            pages = await self._workers.run(self._file.read)
        except (OSError, ValueError) as exc:
            _log.warning("ignoring the stored records of holders", file=HOLDERS_FILE, error=str(exc))
            return
        self._has_loaded = bool(pages)
        self._receipts.resume(pages)

    async def run(self) -> None:
        """Call ``save`` after each change, until cancelled."""
        while True:
            seen = self._occasion(self._log.state, self._log.leadership)
            self._receipts.has_news.clear()
            await self.save()
            await self._clock.sleep(RETRY if self._receipts.storage_fault else PAUSE)
            if not self._receipts.storage_fault:
                await first(self._receipts.has_news.wait(), self._log.changed(self._occasion, seen))

    async def save(self) -> None:
        """Write the records that the file lacks. After a failure, remove the file: it would be outdated at the next start."""
        if self._log.state.level < PRESENCE_LEVEL and not self._has_loaded:  # the log may not be applied yet
            return
        async with self._turn:
            try:
                await self._write()
            except (OSError, ValueError) as exc:
                if not (self._receipts.storage_fault or self._is_quiet):
                    _log.warning("the records of holders cannot be stored", file=HOLDERS_FILE, error=str(exc))
                self._receipts.storage_fault = self._fault_of(exc)
                with suppress(OSError):
                    await self._workers.run(self._file.remove)
            else:
                self._receipts.storage_fault = None

    def keep_quiet(self) -> None:
        """Log no further failure: the server stops for a worse one, whose remedy must stay its last line."""
        self._is_quiet = True

    def _fault_of(self, error: Exception) -> Fault:
        fault = Fault.of("HoldersNotStored", error, f"{HOLDERS_FILE} in data_dir cannot be written")
        if not isinstance(error, OSError):
            return fault
        repair = write_remedy(error, "data_dir").on(self._log.leadership.node)
        return fault._replace(remedy=repair.then(wait(RETRY + 1, until="that server has tried again")))

    async def _write(self) -> None:
        saved = self._receipts.since(self._receipts.number)
        if not self._file.takes_more:
            await self._workers.run(self._file.replace, self._receipts.since(0))
        elif saved != self._saved:
            await self._workers.run(self._file.append, self._receipts.since(self._saved.until))
        self._saved = saved

    def _occasion(self, state: CAState, _leadership: Leadership) -> object:
        """Select what makes a write necessary, apart from new records."""
        return state.level, state.restored_index, self._file.key_id
