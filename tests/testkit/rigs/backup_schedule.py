"""Automatic backups on a manual clock, with real files."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass

from caserver.common.environment import InlineWorkers
from caserver.server.acl.permissions import Caller
from caserver.server.config.snapshot_settings import SnapshotSettings
from caserver.server.daemon.assembly import Server
from caserver.server.daemon.supervision import Supervisor
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy, settle
from tests.testkit.rigs.assembled import agent_settings, assembled
from tests.testkit.rigs.nodes import KEYRING, WithoutHandshakes, initial_configuration

INTERVAL = 20


class Disk(InlineWorkers):
    hangs = False

    async def run(self, function, *args):
        if self.hangs:
            await asyncio.Event().wait()
        return function(*args)


@dataclass
class Rig:
    server: Server
    log: FakeLog
    clock: ManualClock
    disk: Disk

    @property
    def problems(self):
        return {each.code: each.reason for each in self.server.node.ready().degraded if "Backup" in each.code}

    @property
    def age(self):
        return self.server.backup_schedule.age()

    async def change(self, request):
        await self.server.node.leader.execute(Caller(), request)
        await self.clock.advance(1)


@contextlib.asynccontextmanager
async def started(
    directory, *, log=None, clock=None, seed=1, keyring=KEYRING, connect=True, own_backups=None, **settings
):
    log, clock, disk = log or FakeLog(), clock or ManualClock(), Disk()
    server = assembled(
        log,
        config=agent_settings(**settings),
        keyring=keyring,
        clock=clock,
        entropy=SeededEntropy(seed),
        workers=WithoutHandshakes(),
        initial=initial_configuration() if connect else None,
        backup_disk=disk,
        own_backups=own_backups,
    )
    server.backup_schedule.configure(SnapshotSettings(directory, INTERVAL, retain=2))
    async with contextlib.AsyncExitStack() as stack:
        for name in ("authority", "backups"):
            await stack.enter_async_context(Supervisor().running(name, server.background[name]))
            await settle()
        yield Rig(server, log, clock, disk)


def files(directory):
    paths = (path for path in directory.iterdir() if not path.name.endswith("-before-restore.snap"))
    return dict(sorted((int(path.stem.rpartition("-")[2]), path) for path in paths))


def newest(directory):
    return [*files(directory).values()][-1]
