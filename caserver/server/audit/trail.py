"""Collects audit records on the event loop and writes them in a thread, so that a slow disk delays nothing.

While the file cannot be written, a limited number of records wait. The number of lost records is written later.

With ``required``, a server that cannot write delivers no new leaf, and a leader hands its leadership over. Changes go on,
because the repair may need them.
"""

from __future__ import annotations

import asyncio
import contextlib

import structlog

from caserver.common.awaiting import shielded, wait_at_most, within
from caserver.common.environment import Clock, Workers
from caserver.errors import Unavailable
from caserver.health.faults import Fault
from caserver.remedies import Remedy, outside
from caserver.server.audit.chain import record
from caserver.server.audit.file import AuditFile

HELD_MAX = 20_000  # waiting records
HELD_BYTES_MAX = 16 << 20  # the same in bytes
GATHERED = 0.05  # seconds for which records are collected, unless lines are required
RETRY = 1.0  # seconds after a failed write
LOOK = 5.0  # seconds without a record after which the trail checks that it still has its file
STALLED = 5.0  # seconds after which a write counts as failed

_REPAIR_DISK = outside("repair the disk of audit.file")

_log = structlog.get_logger("caserver.audit")


class Trail:
    """The audit trail of this server. Create it on the event loop that uses it."""

    def __init__(self, file: AuditFile, *, workers: Workers, clock: Clock, required: bool = False) -> None:
        """``workers`` must be a separate thread. ``required``: callers wait for ``written``."""
        self.required = required
        self.seq = 0  # sequence number of the last line written
        self.fault: Fault | None = None  # why lines cannot be written now
        self._file = file
        self._workers = workers
        self._clock = clock
        self._records: list[bytes] = []
        self._bytes = 0  # of ``_records``
        self._lost = 0
        self._given = asyncio.Event()
        self._written = asyncio.Future[str | None]()
        self._latest: asyncio.Future[str | None] | None = None  # ``_written`` when the last record was added
        self._writing: asyncio.Future[None] | None = None
        self._batch: list[bytes] = []  # being written; the thread removes the written records

    @property
    def blocks(self) -> bool:
        """Whether lines are required and cannot be written."""
        return self.required and self.fault is not None

    def write(self, event: str, **fields: object) -> None:
        """Add a line. ``fields`` must not hold a secret."""
        if len(self._records) >= HELD_MAX or self._bytes >= HELD_BYTES_MAX:
            self._lost += 1
            return
        self._records.append(added := record(self._clock.now(), event, fields))
        self._bytes += len(added)
        self._latest = self._written
        self._given.set()

    async def written(self) -> None:
        """Wait until all lines are in the file; Unavailable if they cannot be written."""
        if self.fault is not None:
            raise Unavailable(self.fault.reason)
        fault = "the audit trail is not written: too many lines are waiting" if self._lost else None
        if fault is None and self._latest is not None and not self._latest.done():
            fault = await shielded(self._latest)
        if fault is not None:
            raise Unavailable(fault)

    async def run(self) -> None:
        """Write lines until cancelled. ``close`` writes the rest."""
        while True:
            await self._flush()
            if self.fault is not None:
                await self._clock.sleep(RETRY)
                continue
            await wait_at_most(self._clock, LOOK, self._given.wait())
            if not self.required:
                await self._clock.sleep(GATHERED)

    async def close(self) -> bool:
        """Write the last lines and close the file, after ``run`` has ended; return False if the disk hangs."""
        try:
            async with asyncio.timeout(STALLED):
                if self._writing is not None:
                    await asyncio.gather(self._writing, return_exceptions=True)
                self._records[:0] = self._batch
                await self._workers.run(self._file.write, self._records)
        except TimeoutError:
            return False
        except OSError as exc:
            _log.error("the last lines of the audit trail were lost", lines=len(self._records), reason=str(exc))
        await self._workers.run(self._file.close)
        return True

    async def _flush(self) -> None:
        """Write all records. After a failure they come first in the next attempt."""
        self._given.clear()
        self._batch, self._records, self._bytes = self._records, [], 0
        written, self._written = self._written, asyncio.Future[str | None]()
        writing = self._writing = asyncio.ensure_future(self._workers.run(self._file.write, self._batch))
        with contextlib.suppress(OSError):  # TimeoutError is one, too
            await within(self._clock, STALLED, shielded(writing))
        if not writing.done():
            self._fail(written, f"no line was written for {STALLED:g} s: the disk hangs", _REPAIR_DISK)
            await asyncio.wait((writing,))
        try:
            writing.result()
        except OSError as exc:
            self._records[:0], self._batch = self._batch, []
            self._bytes = sum(map(len, self._records))
            self._fail(written, *self._file.explained(exc))
            return
        self.seq = self._file.seq
        if not written.done():
            written.set_result(None)
        self._recover()

    def _fail(self, written: asyncio.Future[str | None], reason: str, remedy: Remedy) -> None:
        if self.fault is None:
            _log.error("the audit trail is not written", reason=reason, remedy=str(remedy))
        self.fault = Fault("AuditFailed", f"the audit trail is not written: {reason}", remedy.on(self._file.server))
        if not written.done():
            written.set_result(self.fault.reason)

    def _recover(self) -> None:
        if self._lost:
            self._records.append(record(self._clock.now(), "records lost", {"count": self._lost}))
            self._given.set()
            self._lost = 0
        if self.fault is not None:
            self.fault = None
            _log.info("the audit trail is written again")
