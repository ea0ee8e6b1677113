"""An audit trail that runs, and the files that it writes."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from caserver.common.environment import InlineWorkers
from caserver.server.acl.permissions import Caller
from caserver.server.audit.audit import Audit
from caserver.server.audit.chain import record
from caserver.server.audit.file import AuditFile
from caserver.server.audit.recent import RecentEvents
from caserver.server.audit.trail import GATHERED, RETRY, Trail
from caserver.server.keys.audit_keys import AuditKeys
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.sealed_values import SecretComparer
from caserver.server.operations.ca import IssuedLeaf
from caserver.server.operations.request import Answer, Request
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.rigs.nodes import KEYRING

LEAF = IssuedLeaf(0x1234, "", "web", "spiffe://x/web", 0, 3600, "r", 1, 5)
CALLER = Caller(source="ca2 10.0.0.5:4711", request_id="r-1")
CLOCK = ManualClock()


class FailingFile(AuditFile):
    """A file whose writes fail while ``error`` is set."""

    error: OSError | None = None

    def write(self, records: list[bytes]) -> None:
        if self.error is not None:
            raise self.error
        super().write(records)


@dataclass
class RunningTrail:
    """A running trail."""

    path: Path
    file: FailingFile
    trail: Trail
    audit: Audit
    clock: ManualClock

    async def lines(self) -> list[dict[str, Any]]:
        """Wait until everything is written and return the lines behind the first one."""
        await self.clock.advance(RETRY + GATHERED)
        return [json.loads(line) for line in self.path.read_text().splitlines()[1:]]


@asynccontextmanager
async def running_trail(tmp_path: Path, *, required: bool = False) -> AsyncIterator[RunningTrail]:
    path = tmp_path / "audit.log"
    clock = ManualClock()
    file = FailingFile(str(path), server="ca1", keys=AuditKeys(KEYRING), clock=clock)
    trail = Trail(file, workers=InlineWorkers(), clock=clock, required=required)
    recent = RecentEvents(clock, server="ca1")
    audit = Audit(
        trail,
        recent=recent,
        accessor=lambda caller: "" if caller.token is None else "a-1",
        comparer=SecretComparer(KEYRING),
    )
    task = asyncio.get_running_loop().create_task(trail.run())
    try:
        yield RunningTrail(path, file, trail, audit, clock)
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await trail.close()


def answering(answer: Answer) -> Callable[[Caller, Request[Any]], Any]:
    async def execute(caller: Caller, request: Request[Any]) -> Answer:
        return answer

    return execute


def opened(path: Path, keyring: Keyring = KEYRING) -> AuditFile:
    return AuditFile(str(path), server="ca1", keys=AuditKeys(keyring), clock=CLOCK)


def write(file: AuditFile, *services: str) -> None:
    file.write([record(CLOCK.now(), "leaf issued", {"service": each}) for each in services])


def written(path: Path, *services: str) -> None:
    """Write as a server that starts and is killed."""
    file = opened(path)
    write(file, *services)
    file.close()
