"""Automatic backups on a manual clock, with real files."""

import io
import shutil

import pytest
from msgspec.structs import replace

from caserver.common.files import DRAFT
from caserver.errors import InvalidArchive, InvalidConfig
from caserver.server.acl.permissions import Caller
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.snapshot_settings import SnapshotSettings
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node import archive
from caserver.server.node.backup_files import BackupFiles
from caserver.server.node.snapshot_checks import verify
from caserver.server.operations.ca import ChangeDenial, DistrustRoot, MakeCSR, RotateRoot, SignLeaves, WithdrawRoot
from caserver.server.state.machine.codec import decode_state
from caserver.server.state.stored.acl import Token
from caserver.server.state.stored.commands import (
    AddPartner,
    BeginRevocation,
    DeleteHost,
    DeleteToken,
    RefreshPartner,
    SetHost,
    SetToken,
)
from caserver.server.state.stored.federation import Bundle, Endpoint, Partner
from caserver.server.state.stored.login import HOST_METHOD, Host
from caserver.server.state.stored.model import Stolen
from caserver.server.state.stored.results import Applied
from tests.testkit.doubles.partners import Domain
from tests.testkit.rigs.backup_schedule import INTERVAL, files, newest, started
from tests.testkit.rigs.nodes import DAY, KEYRING, csr_for


def kept(directory):
    return [path.read_bytes() for path in directory.glob("*-before-restore.snap")]


async def test_the_newest_files_are_kept_and_private(tmp_path):
    async with started(tmp_path / "new") as rig:
        await rig.clock.advance(3 * INTERVAL + 5)

        assert list(files(tmp_path / "new")) == [3, 4]
        assert newest(tmp_path / "new").stat().st_mode & 0o777 == 0o600
        assert (rig.problems, rig.age) == ({}, 5)


async def test_the_check_of_a_backup_builds_no_second_table_of_tokens(tmp_path):
    async with started(tmp_path, acl=ACLSettings(enabled=True)) as rig:
        await rig.server.tokens.initialize()
        await rig.clock.advance(INTERVAL + 1)
        saved = newest(tmp_path).read_bytes()

    assert verify(saved, SnapshotKeys(KEYRING), keep=None).state.acl.tokens
    assert not verify(saved, SnapshotKeys(KEYRING)).state.acl.tokens


async def test_a_server_without_a_ca_writes_nothing(tmp_path):
    async with started(tmp_path, connect=False) as rig:
        await rig.clock.advance(2 * INTERVAL)

        assert (files(tmp_path), rig.problems, rig.age) == ({}, {}, None)


async def test_each_change_of_the_roots_is_saved_at_once(tmp_path):
    async with started(tmp_path) as rig:
        root = rig.log.state.active_root.id
        for request in (RotateRoot(), DistrustRoot(root_id=root), WithdrawRoot(root_id=root)):
            before = rig.log.state.roots
            await rig.change(request)

            saved = decode_state(archive.read(io.BytesIO(newest(tmp_path).read_bytes()))[1])
            assert saved.roots == rig.log.state.roots != before


def saved_state(directory):
    return decode_state(archive.read(io.BytesIO(newest(directory).read_bytes()))[1])


def commit(log, kind, *members, **named):
    assert isinstance(log.commit(kind(f"request {log.state.index}", 0, *members, **named)), Applied)


def token(name, method=""):
    return Token(name, name.encode(), "", (), (), local=False, created_at=0, expires_at=None, auth_method=method)


HOST = Host("h", "", ("web",), b"key", created_at=0, expires_at=None)


async def test_each_decision_is_saved_soon(tmp_path):
    async with started(tmp_path) as rig:
        rig.server.backup_schedule.configure(SnapshotSettings(tmp_path))
        for request in (ChangeDenial("web", denied=True), MakeCSR()):
            await rig.change(request)
            assert saved_state(tmp_path).index == rig.log.state.index
        for kind, members in (
            (SetToken, {"token": token("t"), "expect": 0}),
            (SetHost, {"host": HOST, "former": b"", "expect": 0}),
            (DeleteToken, {"accessor_id": "t"}),
            (DeleteHost, {"host_id": "h"}),
        ):
            commit(rig.log, kind, **members)
            await rig.clock.advance(1)
            assert saved_state(tmp_path).index == rig.log.state.index


async def test_a_revocation_is_saved_once_before_any_root_changes(tmp_path):
    async with started(tmp_path) as rig:
        await rig.server.node.leader.execute(Caller(), SignLeaves((csr_for("web"),)))
        state = rig.log.state
        commit(rig.log, BeginRevocation, state.roots_index, Stolen("service", "web"), (state.active_root.id,))
        await rig.clock.advance(5)

    assert saved_state(tmp_path).revocation.stolen == (Stolen("service", "web"),)
    assert list(files(tmp_path)) == [1, 2]


async def test_leaves_proofs_logins_and_a_restart_cause_no_backup(tmp_path):
    async with started(tmp_path) as rig:
        commit(rig.log, SetToken, token=token("t"), expect=0)
        commit(rig.log, SetHost, host=HOST, former=b"", expect=0)
        await rig.clock.advance(1)
        before = files(tmp_path)

        await rig.server.node.leader.execute(Caller(), SignLeaves((csr_for("web"),)))
        known, login = rig.log.state.acl.host("h"), token("login", HOST_METHOD)
        commit(rig.log, SetHost, host=replace(HOST, proved_at=9), former=b"key", expect=known.modify_index, token=login)
        await rig.clock.advance(1)
        commit(rig.log, DeleteToken, accessor_id="login")
        await rig.clock.advance(1)
    async with started(tmp_path, log=rig.log, clock=rig.clock):
        await rig.clock.advance(1)

    assert (rig.log.state.ledger.leaf_count, files(tmp_path)) == (1, before)


@pytest.mark.slow
async def test_a_loop_of_changes_causes_few_backups_and_pushes_out_no_history(tmp_path):
    async with started(tmp_path) as rig:
        rig.server.backup_schedule.configure(SnapshotSettings(tmp_path, interval=100, retain=4))
        for number in range(125):
            commit(rig.log, SetToken, token=token(f"t{number}"), expect=0)
            await rig.clock.advance(2)
        await rig.clock.advance(45)

        *history, last = files(tmp_path).items()
        assert [path.name[9:15] for _, path in history] == ["120000", "120140", "120320"]
        assert last[0] <= 3 + 6 + 295 // 60
        await rig.clock.advance(15)
        assert saved_state(tmp_path).index == rig.log.state.index


async def test_an_empty_cluster_with_the_same_id_removes_nothing_and_a_restored_one_continues(tmp_path):
    async with started(tmp_path) as lost:
        saved = newest(tmp_path).read_bytes()
    async with started(tmp_path, seed=2, clock=lost.clock) as rig:
        await rig.clock.advance(4 * INTERVAL)
        assert rig.log.state.trust_domain == lost.log.state.trust_domain

        await rig.server.node.backups.restore(Caller(), saved)
        await rig.clock.advance(1)

        assert (list(files(tmp_path)), kept(tmp_path)) == ([2, 4, 5], [saved])


async def test_the_last_backup_from_before_a_restore_is_kept(tmp_path):
    """The restored file may be the wrong one."""
    async with started(tmp_path) as rig:
        old = newest(tmp_path).read_bytes()
        await rig.change(RotateRoot())
        last = newest(tmp_path).read_bytes()

        await rig.server.node.backups.restore(Caller(), old)
        await rig.clock.advance(4 * INTERVAL)

    assert (kept(tmp_path), len(files(tmp_path))) == ([last], 2)


@pytest.mark.slow
async def test_a_second_cluster_from_the_same_file_keeps_the_last_backup_of_the_first(tmp_path):
    async with started(tmp_path / "old") as rig:
        old = newest(tmp_path / "old").read_bytes()
    newest_files = []
    for rotations in (1, 0):
        async with started(None, clock=rig.clock) as rig:
            await rig.server.node.backups.restore(Caller(), old)
            for _ in range(rotations):
                await rig.change(RotateRoot())
            rig.server.backup_schedule.configure(SnapshotSettings(tmp_path / "new", INTERVAL, retain=1))
            await rig.clock.advance(2 * INTERVAL)
        newest_files.append(newest(tmp_path / "new").read_bytes())

    assert kept(tmp_path / "new") == newest_files[:1]


async def test_a_leader_without_a_quorum_is_overdue_also_after_a_restart(tmp_path):
    async with started(tmp_path) as rig:
        rig.log.unproven = True
        await rig.clock.advance(2 * INTERVAL)
        assert "its last good one is from 2026-03-01T12:00:00Z" in rig.problems["BackupOverdue"]
    async with started(tmp_path, log=rig.log, clock=rig.clock) as rig:
        await rig.clock.advance(10)
        assert (list(rig.problems), rig.age, list(files(tmp_path))) == (["BackupOverdue"], 2 * INTERVAL + 10, [1])

        rig.log.unproven = False
        await rig.clock.advance(INTERVAL)
        assert not rig.problems


async def test_a_long_wait_for_a_leader_is_not_blamed_on_the_disk(tmp_path):
    async with started(tmp_path, rpc_hold_timeout=60) as rig:
        rig.log.step_down()
        await rig.clock.advance(2 * INTERVAL + 1)

        assert "s for a majority to confirm the state, and for its snapshot;" in rig.problems["BackupOverdue"]


@pytest.mark.parametrize("event", ["nothing", "damage", "clock set back", "new secret"])
async def test_a_restart_writes_only_if_the_last_file_does_not_count(tmp_path, event):
    async with started(tmp_path) as rig:
        await rig.clock.advance(1)
    if event == "damage":
        newest(tmp_path).write_bytes(newest(tmp_path).read_bytes()[:-40])
    if event == "clock set back":
        rig.clock.set_wall(-DAY)
    keyring = Keyring([b"n" * 32, b"k" * 32]) if event == "new secret" else KEYRING
    async with started(tmp_path, log=rig.log, clock=rig.clock, keyring=keyring):
        assert list(files(tmp_path)) == ([1] if event == "nothing" else [1, 2])


async def test_a_clock_that_is_set_back_neither_delays_nor_removes_new_backups(tmp_path):
    async with started(tmp_path) as rig:
        rig.clock.set_wall(-DAY)
        await rig.clock.advance(2 * INTERVAL + 1)

        assert (list(files(tmp_path)), rig.age) == ([2, 3], 1)


async def test_a_hanging_disk_is_reported_and_left_by_a_reload(tmp_path):
    async with started(tmp_path / "a") as rig:
        rig.disk.hangs = True
        await rig.clock.advance(2 * INTERVAL + 1)
        assert "may hang" in rig.problems["BackupOverdue"]

        rig.disk.hangs = False
        rig.server.backup_schedule.configure(SnapshotSettings(tmp_path / "b"))
        await rig.clock.advance(1)

        assert (rig.problems, list(files(tmp_path / "b"))) == ({}, [1])


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("fault", ["cut short", "no CA", "accepts only"])
async def test_a_file_that_a_restore_refuses_replaces_nothing(tmp_path, fault):
    async with started(None) as rig:
        save, now, series = (
            rig.server.node.backups.save,
            rig.clock.now(),
            BackupFiles(tmp_path, "n1-ca", SnapshotKeys(KEYRING)),
        )
        pieces = await save(rig.log.state)
        good = series.add(pieces, now, 1)
        good.path.with_suffix(f".snap{DRAFT}").write_text("left by a crash")
        bad = {
            "cut short": pieces[:-1],
            "no CA": await save(replace(rig.log.state, roots=())),
            "accepts only": [*pieces, bytes(archive.ARCHIVE_MAX)],
        }

        with pytest.raises(InvalidArchive, match=fault):
            series.add(bad[fault], now, 1)

        assert list(tmp_path.iterdir()) == [good.path]


def load(block):
    return AgentConfig.load([], flags={"dev": True, "hcl": [f"snapshot {{ {block} }}"]}, environ={}, hostname="n1")


@pytest.mark.parametrize(
    ("block", "key"),
    [("", "dir"), ("retain = 3", "dir"), ('dir = "b", retain = 0', "retain"), ('dir = "b", interval = 60', "interval")],
)
def test_invalid_settings_are_named(block, key):
    with pytest.raises(InvalidConfig, match=f"snapshot.{key}"):
        load(block)


def test_a_generated_secret_causes_a_warning():
    assert any("backups are useless without the secret" in each for each in load('dir = "b"').warnings)


@pytest.mark.parametrize("update", [{"services": ("db",)}, {"name": "web-1"}])
async def test_an_update_of_a_host_is_saved_soon(tmp_path, update):
    async with started(tmp_path) as rig:
        commit(rig.log, SetHost, host=HOST, former=b"", expect=0)
        await rig.clock.advance(1)
        known = rig.log.state.acl.host("h")

        commit(rig.log, SetHost, host=replace(known, **update), former=b"key", expect=known.modify_index)
        await rig.clock.advance(1)

        assert saved_state(tmp_path).acl.host("h") == rig.log.state.acl.host("h") != known


@pytest.mark.slow
async def test_changes_at_a_partner_push_out_no_backup(tmp_path):
    roots = [Domain("eu.example", key).root for key in ("ec-256", "ec-384")]
    async with started(tmp_path) as rig:
        rig.server.backup_schedule.configure(SnapshotSettings(tmp_path, 3600, retain=8))
        commit(rig.log, AddPartner, 0, Partner("eu.example", (), Endpoint("file"), Bundle()))
        await rig.clock.advance(3600)
        before = set(files(tmp_path))

        for root in roots * 8:
            assert isinstance(rig.log.commit(RefreshPartner(6, "eu.example", 1, Bundle((root,)), None)), Applied)
            await rig.clock.advance(5)

        assert before < set(files(tmp_path))


@pytest.mark.parametrize("event", ["file deleted", "directory deleted", "file emptied"])
async def test_a_lost_backup_is_written_again_with_the_next_number(tmp_path, event):
    directory = tmp_path / "backups"
    async with started(directory) as rig:
        await rig.clock.advance(1)
        match event:
            case "file deleted":
                newest(directory).unlink()
            case "directory deleted":
                shutil.rmtree(directory)
            case _:
                newest(directory).write_bytes(b"")
        await rig.clock.advance(INTERVAL / 2)

        assert verify(files(directory)[2].read_bytes(), SnapshotKeys(KEYRING))
        assert not rig.problems


async def test_a_lost_backup_that_cannot_be_written_again_has_no_age(tmp_path):
    directory = tmp_path / "backups"
    async with started(directory) as rig:
        await rig.clock.advance(1)
        shutil.rmtree(directory)
        directory.touch()
        await rig.clock.advance(INTERVAL / 2)

        assert rig.age is None
        assert "it knows no good one" in rig.problems["BackupOverdue"]


async def test_a_program_that_moves_each_backup_away_causes_no_flood(tmp_path):
    async with started(tmp_path) as rig:
        rig.server.backup_schedule.configure(SnapshotSettings(tmp_path, 3600))
        moved = 0
        for _ in range(150):
            await rig.clock.advance(2)
            for path in files(tmp_path).values():
                path.unlink()
                moved += 1

        assert 2 < moved < 10


@pytest.mark.parametrize("keeps_first", [False, True])
async def test_a_job_that_moves_backups_away_each_minute_causes_ever_fewer(tmp_path, keeps_first):
    async with started(tmp_path) as rig:
        await rig.clock.advance(1)
        kept = set(files(tmp_path).values()) if keeps_first else set()
        rig.server.backup_schedule.configure(SnapshotSettings(tmp_path, 600))
        moved = []
        for minute in range(40):
            await rig.clock.advance(60)
            for path in set(files(tmp_path).values()) - kept:
                path.unlink()
                moved.append(minute)

        assert 1 <= len([minute for minute in moved if minute >= 25]) <= 3, moved


async def test_a_loss_is_noticed_within_seconds_again_after_a_file_has_lasted_an_interval(tmp_path):
    async with started(tmp_path) as rig:
        rig.server.backup_schedule.configure(SnapshotSettings(tmp_path, 300))
        for _ in range(20):
            await rig.clock.advance(10)
            for path in files(tmp_path).values():
                path.unlink()
        await rig.clock.advance(500)

        for _ in range(2):
            (lost := newest(tmp_path)).unlink()
            await rig.clock.advance(11)
            assert newest(tmp_path).name > lost.name


async def test_a_look_that_fails_is_no_problem_until_a_backup_is_due(tmp_path):
    directory = tmp_path / "backups"
    async with started(directory) as rig:
        await rig.clock.advance(1)
        directory.rename(tmp_path / "aside")
        directory.symlink_to(directory)  # each access fails, as on a stale mount

        await rig.clock.advance(INTERVAL / 2)
        assert (rig.problems, rig.age is None) == ({}, False)

        await rig.clock.advance(INTERVAL)
        assert "its last good one is from" in rig.problems["BackupOverdue"]
