"""A running server loses a file, or cannot write one. The advice must fit the error of the system."""

import errno
import os
import shutil
from contextlib import asynccontextmanager

import pytest

from caserver.common.environment import InlineWorkers
from caserver.server.audit.trail import Trail
from caserver.server.config.snapshot_settings import SnapshotSettings
from caserver.server.daemon.supervision import Supervisor
from caserver.server.keys.audit_keys import AuditKeys
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.operator.obeying import Hand, Operator, wrong
from tests.testkit.operator.simulated import recent_clock, simulated
from tests.testkit.rigs.audit_trail import FailingFile
from tests.testkit.rigs.nodes import KEYRING
from tests.testkit.rigs.record_disk import record_keeper

REPAIRS = {
    errno.ENOSPC: "make room",
    errno.EDQUOT: "raise the quota",
    errno.EACCES: "permission to write",
    errno.EROFS: "mount .* for writing",
    errno.EIO: "repair the disk",
}
each_error = pytest.mark.parametrize("number", REPAIRS, ids=errno.errorcode.get)


class FailingDisk(InlineWorkers):
    """Fails like a disk while ``error`` is set. Real permissions do not bind root, who may run the tests."""

    error = None

    async def run(self, function, *args):
        self.check()
        return function(*args)

    def check(self, *_):
        if self.error is not None:
            raise self.error


def fail(part, number):
    """Let a part fail, and return the hands. Only one of them repairs this error."""
    part.error = OSError(number, os.strerror(number))
    right = Hand(f"on n2, .*{REPAIRS[number]}", lambda: setattr(part, "error", None))
    return right, *(wrong(words) for other, words in REPAIRS.items() if other != number)


@asynccontextmanager
async def audited(directory):
    clock, path = recent_clock(), directory / "audit" / "audit.log"
    path.parent.mkdir()
    file = FailingFile(str(path), server="n2", keys=AuditKeys(KEYRING), clock=clock)
    trail = Trail(file, workers=InlineWorkers(), clock=clock)
    async with (
        Supervisor().running("audit trail", trail.run),
        simulated(directory, clock=clock, parts_of=lambda name: {"trail": trail} if name == "n2" else {}) as place,
    ):
        yield place, file, path
    await trail.close()


async def obey(place, *hands):
    operator = Operator(place, *hands)
    await operator.repair()
    assert any(line.startswith("* does") for line in operator.diary)


@pytest.mark.quick(cases=1)
@each_error
async def test_backups_that_cannot_be_written(tmp_path, number):
    disk = FailingDisk()
    async with simulated(tmp_path, parts_of=lambda _: {"backup_disk": disk}) as place:
        hands = fail(disk, number)
        place.world.hop.servers["n2"].backup_schedule.configure(SnapshotSettings(tmp_path / "backups"))
        await place.start("backups", "n2")
        await place.wait(1)

        await obey(place, *hands)


@pytest.mark.parametrize("below", ["", "ca"])
async def test_backups_behind_a_link_to_a_disk_that_is_not_mounted(place, tmp_path, below):
    share = tmp_path / "mnt" / "share"
    (tmp_path / "link").symlink_to(share)
    place.world.hop.servers["n2"].backup_schedule.configure(SnapshotSettings(tmp_path / "link" / below))
    await place.start("backups", "n2")
    await place.wait(1)

    await obey(place, Hand(f"on n2, mount the disk of {share}", lambda: share.mkdir(parents=True)), wrong("move away"))

    assert any((share / below).iterdir())


@pytest.mark.quick(cases=1)
@each_error
async def test_an_audit_trail_that_cannot_be_written(tmp_path, number):
    async with audited(tmp_path) as (place, file, _):
        hands = fail(file, number)
        await place.wait(10)

        await obey(place, *hands)


@pytest.mark.quick(cases=1)
@each_error
async def test_records_of_holders_that_cannot_be_written(place, number):
    disk = FailingDisk()
    hands = fail(disk, number)
    keeper = record_keeper(place.world.hop.servers["n2"].node, MemoryDisk(before_change=disk.check))

    async with Supervisor().running("records of holders", keeper.run):
        await place.wait(1)
        await obey(place, *hands)


async def test_the_directory_of_an_idle_audit_trail_is_deleted(tmp_path):
    async with audited(tmp_path) as (place, _, path):
        shutil.rmtree(path.parent)
        await place.wait(10)

        await obey(place, Hand(f"on n2, create the directory {path.parent} ", path.parent.mkdir), wrong("make room"))

        assert "trail opened" in path.read_text()


@pytest.mark.parametrize("event", ["deleted", "rotated"])
async def test_an_idle_audit_trail_gets_its_file_back(tmp_path, event):
    async with audited(tmp_path) as (place, _, path):
        path.unlink() if event == "deleted" else path.rename(f"{path}.1")
        await place.wait(10)

        assert "trail opened" in path.read_text()
        await Operator(place).repair()
