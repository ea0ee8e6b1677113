"""A cluster destroys no key that a copy, the original or the newest backup needs."""

import contextlib
from asyncio import sleep
from functools import partial
from types import SimpleNamespace

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from caserver.health.cluster import check_cleanups
from caserver.server.acl.permissions import Caller
from caserver.server.authority.exclusive_tasks import ExclusiveTasks
from caserver.server.authority.upkeep.cleanups import Cleanups
from caserver.server.authority.upkeep.needed_keys import why_needed
from caserver.server.config.snapshot_settings import SnapshotSettings
from caserver.server.daemon.supervision import Supervisor
from caserver.server.internode.releases import Release
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node.snapshot_checks import verify
from caserver.server.operations.ca import (
    AbandonCleanup,
    DistrustRoot,
    MakeCSR,
    ReadCleanups,
    RenewIntermediate,
    RotateRoot,
    WithdrawRoot,
)
from caserver.server.operations.cluster import BackupsRead, NewestBackup, ReadBackups
from caserver.server.providers.pkcs11.device import Device
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.inheritance import is_inherited
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.commands import RaiseLevel
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from caserver.server.state.stored.model import CAState, PendingCleanup
from tests.testkit.builders.formats import parse_initial
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy, settle
from tests.testkit.doubles.token import MemoryModule, MemoryToken
from tests.testkit.judges.faults import degraded
from tests.testkit.rigs.assembled import assembled
from tests.testkit.rigs.backup_schedule import files, newest, started
from tests.testkit.rigs.hsm import Lab, server
from tests.testkit.rigs.nodes import CLUSTER_ID, DAY, KEYRING, WithoutHandshakes, active, running

VAULT = {"Address": "https://v", "Token": "s.t", "RootPKIPath": "root", "IntermediatePKIPath": "inter"}
OVERDUE = (("BackupOverdue", "the disk is full"),)


def log_with(state):
    log = FakeLog()
    log._shared.machine.state = state
    return log


@contextlib.asynccontextmanager
async def cluster(token, state=None, *, seed=1, vault=None, clock=None):
    module, log = MemoryModule(token), log_with(state or CAState())
    initial = parse_initial("pkcs11", {"cluster_id": CLUSTER_ID} if seed == 1 else {})
    async with running(server(log, module, clock or ManualClock(), initial=initial, seed=seed, vault=vault)) as node:
        yield Lab(node, module)


def begun_from(backup):
    return restored_state(CAState(raised_to=HIGHEST_LEVEL), backup, 0)


async def cleanups(lab):
    return (await lab.node.execute(Caller(), ReadCleanups())).cleanups


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("way", ["a new cluster", "an empty running cluster", "a newer backup into the copy"])
async def test_a_copy_destroys_its_own_keys_and_lists_those_of_the_original(way):
    token = MemoryToken()
    async with cluster(token) as original:
        early = original.node.state
        await original.node.change(RotateRoot())
        await original.csr()
        backup, theirs = original.node.state, set(token.made)
        first = {"a new cluster": begun_from(backup), "a newer backup into the copy": begun_from(early)}.get(way)
        async with cluster(token, first, seed=2) as copy:
            left = set(token.made) - theirs  # of the empty cluster
            if way != "a new cluster":
                await copy.restore(backup)
            plan = await copy.node.change(DistrustRoot(root_id=""))
            own = copy.label
            await copy.node.change(DistrustRoot(root_id=""))

            assert await copy.keys_after(30 * DAY) == {*theirs, *left, copy.label} != {*theirs, *left, own}
            listed = await cleanups(copy)
            assert {each.left for each in listed} == {(f"key {label}",) for label in theirs}
            assert all("never removes it" in each.reason for each in listed)
            assert degraded(copy.node.authority) == {}
            assert any(step.startswith(f"Stop using the key {original.label} ") for step in plan.steps)
            assert any(f"leaves {original.label} in the device" in each for each in plan.warnings)

            await copy.node.execute(Caller(request_id="forget"), AbandonCleanup(listed[0].id))
            assert await copy.keys_after() >= theirs
        assert await original.signs() == 2


async def test_a_copy_does_not_finish_a_cleanup_of_the_original():
    token = MemoryToken()
    async with cluster(token) as original:
        stolen = original.label
        await original.node.change(DistrustRoot(root_id=""))
        async with cluster(token, begun_from(original.node.state), seed=2) as copy:
            assert stolen in await copy.keys_after()
            # An attempt may have been decided on just before a restore.
            log, keys = copy.node.log, SimpleNamespace(device=lambda _: Device(copy.module))
            tasks, clock = ExclusiveTasks(log, copy.node.clock), copy.node.clock
            late = Cleanups(log, tasks=tasks, keys=keys, backups_of=lambda _: sleep(0, BackupsRead(())), clock=clock)
            assert not await late.attempt(next(each for each in log.state.cleanups if each.destroys))
        assert stolen not in await original.keys_after()


@pytest.mark.slow
async def test_a_restore_of_an_own_backup_changes_no_owner():
    token = MemoryToken()
    async with cluster(token) as original, cluster(token, begun_from(original.node.state), seed=2) as copy:
        await copy.node.change(RotateRoot())
        await copy.restore(copy.node.state)
        await copy.node.change(RotateRoot())

        assert await copy.keys_after(30 * DAY) == {original.label, copy.label}


@pytest.mark.parametrize("has_rotated", [True, False])
async def test_a_copy_keeps_the_keys_of_another_copy_of_the_same_backup(has_rotated):
    token = MemoryToken()
    async with cluster(token) as lost:
        first = begun_from(lost.node.state)
    async with cluster(token, first, seed=2) as successor, cluster(token, first, seed=3) as drill:
        await (successor.node.change(RotateRoot(), request_id="other") if has_rotated else successor.csr())
        theirs = set(token.made)
        for _ in range(2):  # its index passes that of the backup
            await drill.node.change(RotateRoot())

        await drill.restore(successor.node.state)
        await drill.node.change(DistrustRoot(root_id=""))

        assert await drill.keys_after() >= theirs


@pytest.mark.parametrize("ids", ["ab", "ba"])  # they decide which copy has the later epochs
async def test_a_copy_keeps_the_intermediate_of_another_copy_of_the_same_backup(ids):
    clock, token = ManualClock(), MemoryToken()
    vault = FakeVault(clock)
    async with cluster(token, vault=vault, clock=clock) as lost:
        await lost.update("vault", **VAULT)
        await clock.advance(120)
        first = begun_from(lost.node.state)
    copy = partial(cluster, token, first, vault=vault, clock=clock)
    async with copy(seed=2) as successor, copy(seed=3) as drill:
        for lab, request_id in zip((successor, drill), ids, strict=True):
            await lab.node.change(RenewIntermediate(), request_id=request_id)

        theirs = active(successor.node).epoch
        await drill.restore(successor.node.state)
        await drill.node.change(RenewIntermediate(), request_id="later")
        await clock.advance(120)

        assert ("inter", theirs) in vault.issuers


async def test_a_cluster_that_a_former_release_has_restored_keeps_its_keys_also_after_the_upgrade():
    token = MemoryToken()
    async with cluster(token) as original:
        former = restored_state(CAState(raised_to=3), replace(original.node.state, raised_to=3), 0)
        assert former.inheritance is UNSET
        upgraded, _ = apply(former, RaiseLevel(0, HIGHEST_LEVEL))
        for seed, state in enumerate((former, upgraded), 2):
            async with cluster(token, state, seed=seed) as copy:
                await copy.node.change(DistrustRoot(root_id=""))
                own = copy.label
                await copy.node.change(DistrustRoot(root_id=""))

                kept = await copy.keys_after()
                assert (original.label in kept, own in kept) == (True, state is former)


async def test_the_latest_intermediate_is_inherited_after_an_upgrade_and_after_a_backup_from_the_future():
    async with cluster(MemoryToken()) as lab:
        early = lab.node.state
        await lab.node.change(RotateRoot())
        state = lab.node.state
    upgraded, _ = apply(replace(state, raised_to=3, restored_index=1), RaiseLevel(0, HIGHEST_LEVEL))
    cleanup = PendingCleanup(state.configuration.stored, state.active_root.id, 0, state.active_root.epoch)

    found = [is_inherited(each, cleanup) for each in (state, upgraded, restored_state(early, state, 0))]

    assert found == [False, True, True]


@pytest.mark.slow
async def test_two_copies_and_the_original_keep_their_intermediates_in_one_vault():
    clock, token = ManualClock(), MemoryToken()
    vault = FakeVault(clock)
    async with contextlib.AsyncExitStack() as stack:
        original = await stack.enter_async_context(cluster(token, vault=vault, clock=clock))
        await original.update("vault", **VAULT)
        state = begun_from(original.node.state)
        copies = [
            await stack.enter_async_context(cluster(token, state, seed=seed, vault=vault, clock=clock))
            for seed in (2, 3)
        ]
        for lab in (*copies, *copies, original, original, *copies):
            await lab.node.change(RenewIntermediate(), request_id=lab.node.entropy.bytes(8).hex())
            await clock.advance(120)
            in_use = {active(each.node).epoch for each in (original, *copies) if each.node.state.index > state.index}
            assert {epoch for _, epoch in vault.issuers} >= {*in_use, active(original.node).epoch}

        assert len(vault.issuers) == 3
        assert [len(await cleanups(each)) for each in (original, *copies)] == [0, 1, 1]


@contextlib.asynccontextmanager
async def backed_up(directory, log):
    module, clock = MemoryModule(MemoryToken()), ManualClock()
    built = assembled(
        log,
        keyring=KEYRING,
        clock=clock,
        entropy=SeededEntropy(1),
        workers=WithoutHandshakes(),
        providers={"pkcs11": module.factory(clock)},
        initial=parse_initial("pkcs11", {}),
    )
    built.backup_schedule.configure(SnapshotSettings(directory, 3600, retain=3))
    async with contextlib.AsyncExitStack() as stack:
        for name in ("authority", "backups"):
            await stack.enter_async_context(Supervisor().running(name, built.background[name]))
            await settle()
        await clock.advance(1)
        yield lambda request: built.node.leader.execute(Caller(), request), clock, module.token


@pytest.mark.slow
@pytest.mark.parametrize("level", [3, HIGHEST_LEVEL])
async def test_a_key_stays_until_a_backup_names_its_successor(tmp_path, level):
    directory, log = tmp_path / "backups", log_with(CAState(raised_to=level))
    log.releases["n1"] = Release("0.3.0", level)
    async with backed_up(directory, log) as (execute, clock, token):
        stolen = log.state.active_root
        await execute(MakeCSR())
        await clock.advance(1)
        keys = set(token.made)
        directory.rename(tmp_path / "away")
        directory.touch()  # no backup can be written

        plan = await execute(DistrustRoot(root_id=""))
        await execute(WithdrawRoot(root_id=stolen.id))
        await clock.advance(300)

        assert any(f"destroys {stolen.key_name.label} after the next automatic backup" in w for w in plan.warnings)
        assert (log.state.root(stolen.id), keys < set(token.made)) == (None, True)
        reasons = {each.reason for each in (await execute(ReadCleanups())).cleanups}
        assert reasons == {"n1 must first write a backup that names its successor"}
        assert ((await execute(ReadBackups())).newest is UNSET) == (level == 3)  # a former release cannot read it

        directory.unlink()
        await clock.advance(70)

        saved = verify(newest(directory).read_bytes(), SnapshotKeys(KEYRING)).state
        assert set(token.made) == {saved.active_root.key_name.label}


async def test_the_key_of_a_discarded_csr_stays_while_the_newest_backup_has_it(tmp_path):
    async with backed_up(directory := tmp_path / "backups", FakeLog()) as (execute, clock, token):
        await execute(MakeCSR())
        await clock.advance(1)
        directory.rename(tmp_path / "away")
        directory.touch()

        await execute(MakeCSR(discard=True))
        await clock.advance(80)

        assert len(token.made) == 2


@pytest.mark.parametrize(
    ("answers", "reason"),
    [
        (("off", "off"), ""),
        (("new", "new"), ""),
        (("off", "new", "silent"), ""),
        (("new", "has the key"), "n2 must first write"),
        (("earlier", "new", "none yet"), "n1, n3 must first write"),
        (("new", "former release fails"), "n2 must first write"),
        (("off", "off", "silent"), "n3 must first answer"),
    ],
)
async def test_which_answers_of_the_servers_let_a_key_go(answers, reason):
    async with cluster(MemoryToken()) as lab:
        await lab.node.change(RotateRoot())
        state = lab.node.state
    kinds = {
        "off": BackupsRead(()),
        "new": BackupsRead(OVERDUE, NewestBackup(state.ca_epoch, ("successor",))),
        "has the key": BackupsRead((), NewestBackup(state.ca_epoch, ("key", "successor"))),
        "earlier": BackupsRead((), NewestBackup(state.ca_epoch - 1, ("predecessor",))),
        "none yet": BackupsRead((), NewestBackup()),
        "former release fails": BackupsRead(OVERDUE),
        "silent": None,
    }

    found = why_needed(state, "key", {f"n{number}": kinds[each] for number, each in enumerate(answers, 1)})

    assert (found.startswith(reason), bool(found)) == (True, bool(reason))


def test_doctor_names_a_key_that_is_held_back_but_not_twice_one_that_fails():
    listed = [
        {"ID": name, "Provider": "pkcs11", "Left": [f"key {name}"], "Reason": reason}
        for name, reason in (("1", "it waits"), ("12", "the device is away"), ("3", ""))
    ]

    (check,) = check_cleanups(listed, [{"Code": "CleanupOwed", "Reason": "cleanup 12 failed and will be retried"}])

    assert (check.result, check.is_warning) == ("key 1 may remain at the provider pkcs11: it waits", True)
    assert check.remedy.endswith("cleanups forget 1")


async def test_a_copy_removes_no_backup_of_the_original(tmp_path):
    async with started(tmp_path) as original:
        await original.clock.advance(30)
        theirs = {path.read_bytes() for path in files(tmp_path).values()}
    async with started(tmp_path, log=log_with(begun_from(original.log.state)), clock=original.clock) as copy:
        await copy.clock.advance(100)

    kept = {path.read_bytes() for path in tmp_path.iterdir()}
    assert (len(theirs), theirs < kept, len(kept)) == (2, True, 4)
