"""A server stops beside backups that contradict its data, and only then."""

import asyncio
import json
import shutil

import pytest
from msgspec.structs import replace

from caserver.common.environment import InlineWorkers
from caserver.common.text.fields import Secret
from caserver.errors import NotLeader
from caserver.server.acl.permissions import Caller
from caserver.server.config.snapshot_settings import SnapshotSettings
from caserver.server.daemon.backup_guard import READ_WITHIN, Contradicted, own_backups, since_beginning
from caserver.server.daemon.from_snapshot import begin_from_folder
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node.backup_files import Backup, BackupFiles, series_in
from caserver.server.operations.ca import RotateRoot
from caserver.server.raft.storage.file_names import FIRST_STATE, MARKER_FILE
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.model import CAState
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy, settle
from tests.testkit.rigs.assembled import agent_settings
from tests.testkit.rigs.backup_schedule import Disk, files, newest, started
from tests.testkit.rigs.nodes import DAY, KEYRING

SECRET = Secret("a2tra2tra2tra2tra2tra2tra2tra2tra2tra2tra2s=")  # of KEYRING


def settings(directory, **changes):
    given = {"data_dir": directory / "data", "snapshot": SnapshotSettings(directory / "backups"), "dev": False}
    return agent_settings(**{"node_name": "n1", "cluster_secrets": (SECRET,), **given, **changes})


def mark(directory, **fields):
    (directory / "data").mkdir(exist_ok=True)
    (directory / "data" / MARKER_FILE).write_text(json.dumps(fields))


async def read(directory, keyring=KEYRING, **changes):
    return await own_backups(
        settings(directory, **changes), SnapshotKeys(keyring), clock=ManualClock(), disk=InlineWorkers()
    )


def replayed(commands):
    log = FakeLog()
    for each in commands:
        log.commit(each)
    return log


@pytest.fixture
async def history(tmp_path):
    """The commands before and after a rotation. Both states are in backups."""
    async with started(tmp_path / "backups") as rig:
        early = rig.log.applied()
        await rig.change(RotateRoot())
    return early, rig.log.applied()[len(early) :]


@pytest.fixture
async def backups(tmp_path, history):
    mark(tmp_path, cluster_id="c", initialised=True)
    return since_beginning(tmp_path / "data", await read(tmp_path))


@pytest.mark.parametrize("marker", [None, {"initialised": False}, {"initialised": True, "cluster_id": None}])
async def test_a_server_without_a_ca_creates_no_second_one(tmp_path, history, marker):
    if marker:
        mark(tmp_path, **marker)

    with pytest.raises(Contradicted, match=r"second CA.*-rejoin.*help restore.*move the backups away"):
        await read(tmp_path)


async def test_a_server_that_has_lost_its_generated_secret_creates_no_second_ca(tmp_path, history):
    with pytest.raises(Contradicted):
        await read(tmp_path, Keyring([b"n" * 32]), cluster_secrets=())


@pytest.mark.parametrize(
    "changes",
    [
        {"rejoin": True},
        {"join_existing": True},
        {"node_name": "n"},
        {"keyring": Keyring([b"n" * 32])},
        {"data_dir": None},
    ],
    ids=["rejoins", "joins", "another server", "another cluster", "dev"],
)
async def test_an_empty_server_starts_if_it_joins_or_the_backups_are_not_its_own(tmp_path, history, changes):
    assert since_beginning(tmp_path / "data", await read(tmp_path, **changes)) == {}


async def test_a_hanging_disk_only_delays_the_start(tmp_path, history):
    clock, disk = ManualClock(), Disk()
    disk.hangs = True
    reading = asyncio.ensure_future(own_backups(settings(tmp_path), SnapshotKeys(KEYRING), clock=clock, disk=disk))
    await settle()
    await clock.advance(READ_WITHIN)

    assert await reading == {}


async def read_slowly(directory, slow):
    """Read the backups; each step whose result is of the type ``slow`` takes longer than the timeout."""
    clock = ManualClock()

    class Slow(InlineWorkers):
        async def run(self, function, *args):
            if isinstance(found := function(*args), slow):
                await clock.sleep(2 * READ_WITHIN)
            return found

    reading = asyncio.ensure_future(own_backups(settings(directory), SnapshotKeys(KEYRING), clock=clock, disk=Slow()))
    await settle()
    assert not reading.done()
    await clock.advance(2 * READ_WITHIN)
    return await reading


@pytest.mark.parametrize("slow", [bytes, Backup], ids=["to read", "to verify"])
async def test_no_second_ca_is_created_beside_backups_that_take_long(tmp_path, history, slow):
    with pytest.raises(Contradicted, match="second CA"):
        await read_slowly(tmp_path, slow)


async def test_a_server_with_a_ca_waits_for_the_verification_but_not_for_the_disk(tmp_path, backups):
    assert await read_slowly(tmp_path, Backup) == backups != {}
    assert await read_slowly(tmp_path, bytes) == {}


async def test_no_second_ca_is_created_beside_backups_that_cannot_be_opened(tmp_path, history):
    for each in files(tmp_path / "backups").values():
        each.unlink()
        each.mkdir()  # root could open a file without permissions

    with pytest.raises(Contradicted, match="second CA"):
        await read(tmp_path)


@pytest.mark.parametrize("opens", [True, False])
async def test_a_damaged_backup_does_not_hide_the_one_before(tmp_path, backups, opens):
    before, last = (files(tmp_path / "backups")[number] for number in (1, 2))
    last.write_bytes(last.read_bytes()[:-100])
    if not opens:
        last.unlink()
        last.mkdir()

    assert [each.path for each in (await read(tmp_path)).values()] == [before]


@pytest.mark.parametrize("days", [-9, 0, 9])
async def test_a_leader_with_an_older_state_changes_and_signs_nothing(tmp_path, history, backups, days):
    log, before, clock = replayed(history[0]), files(tmp_path / "backups"), ManualClock()
    clock.set_wall(days * DAY)
    async with started(tmp_path / "backups", log=log, clock=clock, own_backups=backups) as rig:
        with pytest.raises(NotLeader, match="backups are ahead"):
            await rig.server.execute(Caller(), RotateRoot())
        with pytest.raises(Contradicted, match=f"{newest(tmp_path / 'backups')} has index .* older copy"):
            await rig.server.backup_guard.watch()
        await clock.advance(60)

    assert (log.applied(), files(tmp_path / "backups")) == (history[0], before)


async def test_a_server_that_is_behind_waits_for_a_leader_and_catches_up(tmp_path, history, backups):
    log = replayed(history[0])
    log.step_down()
    async with started(None, log=log, own_backups=backups) as rig:
        verdict = asyncio.ensure_future(rig.server.backup_guard.verdict())
        await rig.clock.advance(30)
        assert not verdict.done()

        for each in history[1]:
            log.commit(each)
        log.become_leader()
        await rig.clock.advance(1)
        await verdict
        await rig.change(RotateRoot())

    assert len(log.state.roots) == 3


async def test_the_backups_of_another_ca_stop_no_server_that_has_one(backups):
    async with started(None, seed=2) as other:
        pass
    async with started(None, log=other.log, own_backups=backups) as rig:
        await rig.server.backup_guard.verdict()

    assert [each.index > rig.log.state.index for each in backups.values()] == [True]


async def test_a_later_restore_explains_a_backup_that_is_ahead(history, backups):
    (backup,), state = backups.values(), replayed(history[0]).state
    restored = restored_state(state, state, 0)

    assert backup.index > restored.index
    assert (backup.is_ahead_of(state), backup.is_ahead_of(restored)) == (True, False)
    assert replace(backup, restored_index=restored.index + 1).is_ahead_of(restored)  # a copy from before a restore


async def test_a_backup_of_another_log_of_the_same_ca_is_not_ahead(history, backups):
    (backup,), state = backups.values(), replayed(history[0]).state

    assert not backup.is_ahead_of(replace(state, first_cluster_id="of a cluster that began with another CA"))


async def test_backups_from_before_a_restore_or_import_do_not_count_but_later_ones_do(tmp_path, history):
    for has_vote in (False, True):
        mark(tmp_path, cluster_id="c", initialised=has_vote)
        assert since_beginning(tmp_path / "data", await read(tmp_path)) == {}

    async with started(tmp_path / "backups", log=replayed(history[0])):
        pass

    counted = since_beginning(tmp_path / "data", await read(tmp_path))
    assert [each.path for each in counted.values()] == [newest(tmp_path / "backups")]


async def test_a_restored_folder_starts_beside_newer_backups_but_not_beside_its_own(tmp_path, history):
    saved = files(tmp_path / "backups")[1].read_bytes()

    async def begin():
        shutil.rmtree(tmp_path / "data", ignore_errors=True)
        (tmp_path / "data").mkdir(0o700)
        (tmp_path / "data" / FIRST_STATE).write_bytes(saved)
        return begin_from_folder(settings(tmp_path), await read(tmp_path), SeededEntropy())

    assert await begin()
    assert not (tmp_path / "data" / FIRST_STATE).exists()
    async with started(None, log=replayed(history[0])) as rig:
        restored = restored_state(CAState(), rig.log.state, 0)
        pieces = await rig.server.node.backups.save(replace(restored, index=restored.index + 1))
    (ca,) = series_in(tmp_path / "backups", "n1")
    BackupFiles(tmp_path / "backups", f"n1-{ca}", SnapshotKeys(KEYRING)).add(pieces, rig.clock.now(), 9)

    with pytest.raises(Contradicted, match="was restored before"):
        await begin()
