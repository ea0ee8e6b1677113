"""The delivery of a workload agent, with a disk in memory and a manual clock."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from caserver.common.environment import InlineWorkers
from caserver.host.workload.commands import Command, Commands
from caserver.host.workload.delivery import Delivery
from caserver.host.workload.settings import Workload
from tests.testkit.doubles.fakes import ManualClock, settle
from tests.testkit.doubles.identities import Host

RELOAD = ("nginx", "-s", "reload")


class Disk(InlineWorkers):
    """Calls for the services in ``hanging`` wait for their event."""

    def __init__(self):
        self.hanging = {}

    async def run(self, function, workload, *args):
        if workload.service in self.hanging:
            await self.hanging[workload.service].wait()
        return function(workload, *args)


class Rig:
    """A delivery whose commands succeed at once."""

    def __init__(self, host: Host, *workloads: Workload) -> None:
        self.clock = ManualClock()
        self.clock.set_wall(time.time() - self.clock.now().timestamp())
        self.ran: list[Command] = []
        self.commands = Commands(self.clock, self._execute)
        self.disk = Disk()
        self.delivery = Delivery(host, self.commands, clock=self.clock, workers=self.disk)
        self.delivery.workloads = workloads

    async def _execute(self, command: Command) -> str:
        self.ran.append(command)
        return ""


@asynccontextmanager
async def delivering(host: Host, *workloads: Workload) -> AsyncIterator[Rig]:
    rig = Rig(host, *workloads)
    tasks = [asyncio.create_task(rig.delivery.run()), asyncio.create_task(rig.commands.run())]
    await settle()
    try:
        yield rig
    finally:
        for each in tasks:
            each.cancel()


def web(tmp_path: Path) -> Workload:
    return Workload("web", directory=tmp_path / "web", command=RELOAD)
