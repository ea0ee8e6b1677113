"""The life of CA keys in a token, on one server: which keys exist after each command, and after a restore."""

import json
import random
import re

import pytest
import pytest_asyncio
from msgspec.structs import replace

from caserver.common.text.fields import Secret
from caserver.errors import Conflict, InvalidConfig, PermissionDenied, ProviderUnavailable
from caserver.pki.certificates import describe
from caserver.pki.keys import pkcs8_pem
from caserver.server.acl.permissions import Caller
from caserver.server.internode.releases import Release
from caserver.server.operations.ca import (
    ChangeConfiguration,
    DistrustRoot,
    Effect,
    InstallChain,
    ReadCleanups,
    RotateRoot,
    UndoRotation,
    WithdrawRoot,
)
from caserver.server.providers.pkcs11.jobs import Create
from caserver.server.replication.key_change import KeyHistory
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.machine.device_keys import DESTROY_AFTER, keys_in_use, with_released_keys
from caserver.server.state.machine.sealing import keys_in_state, sealed_values
from caserver.server.state.stored.acl import ACLMode
from caserver.server.state.stored.commands import ACLInitialize
from tests.testkit.builders.acl_states import MANAGEMENT
from tests.testkit.builders.company import Company
from tests.testkit.builders.formats import parse_initial, parse_update
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import FakeLog, ManualClock
from tests.testkit.doubles.token import MemoryModule, MemoryToken
from tests.testkit.judges.faults import degraded
from tests.testkit.judges.leaks import leaks
from tests.testkit.keys import key_pem, private_key
from tests.testkit.rigs.hsm import Lab, server
from tests.testkit.rigs.nodes import (
    CLUSTER_ID,
    DAY,
    KEYRING,
    active,
    initial_configuration,
    operator_root,
    running,
    split_chain,
)


@pytest_asyncio.fixture
async def builtin():
    module, clock = MemoryModule(MemoryToken()), ManualClock()
    async with running(server(FakeLog(), module, clock, vault=FakeVault(clock))) as node:
        yield Lab(node, module)


@pytest_asyncio.fixture
async def lab():
    module, initial = MemoryModule(MemoryToken()), parse_initial("pkcs11", {"cluster_id": CLUSTER_ID})
    async with running(server(FakeLog(), module, ManualClock(), initial=initial)) as node:
        yield Lab(node, module)


@pytest.fixture
def company():
    return Company.root(ManualClock().now())


async def test_no_key_of_the_ca_is_in_the_state(lab, company):
    await lab.node.change(RotateRoot())
    await lab.install(company)
    await lab.csr()

    assert await lab.signs() == 3
    assert list(sealed_values(lab.node.state)) == ["hmac"]
    assert keys_in_state(lab.node.state) == set(KEYRING.key_ids)
    assert set(keys_in_use(lab.node.state)) == set(lab.token.made)
    assert not leaks(
        b"".join(encode_state(lab.node.state)), *(pkcs8_pem(key).reveal() for key in lab.token.made.values())
    )


@pytest.mark.slow
async def test_a_change_of_the_provider_keeps_the_shared_settings_and_drops_the_others(builtin):
    shared = {"LeafCertTTL": "24h", "LeafDNSNames": "{service}.mesh.internal", "PrivateKeyBits": 384}
    await builtin.update(**operator_root("ec-384"), **shared)

    there = await builtin.update("pkcs11")
    assert (builtin.given.items() >= shared.items(), "RootCert" in builtin.given) == (True, False)
    assert (active(builtin.node).key_bits, await builtin.signs()) == (384, 3)
    back = await builtin.update("consul")

    assert "is replaced by a generated root" in there.warnings[0]
    assert back.warnings == (
        "the next CA key is not in the device: the disks and backups of the servers hold it, sealed",
    )
    assert (builtin.given.items() >= shared.items(), await builtin.signs()) == (True, 4)


@pytest.mark.slow
async def test_a_former_root_keeps_its_key_for_undo_until_it_is_removed(lab):
    first = lab.label
    await lab.node.change(RotateRoot())
    second = lab.label
    assert await lab.keys_after() == {first, second}

    await lab.node.change(UndoRotation())

    assert (lab.label, await lab.signs()) == (first, 2)
    assert await lab.keys_after(11 * DAY) == {first}
    assert (lab.node.state.cleanups, await lab.signs()) == ((), 1)


async def test_undo_crosses_the_providers(builtin):
    await builtin.update("pkcs11")
    label = builtin.label

    await builtin.node.change(UndoRotation())
    assert (builtin.node.state.configuration.stored.provider, await builtin.keys_after()) == ("consul", {label})
    await builtin.node.change(UndoRotation())

    assert (builtin.node.state.configuration.stored.provider, builtin.label) == ("pkcs11", label)
    assert (await builtin.update(LeafCertTTL="24h")).effect is Effect.STORE
    assert (builtin.label, await builtin.signs()) == (label, 2)


@pytest.mark.slow
async def test_auto_rotate_replaces_a_generated_root(lab):
    first = lab.label
    await lab.update(AutoRotate=True, RotationPeriod="240h")

    assert len(await lab.keys_after(11 * DAY)) == 2
    assert lab.label != first


async def test_distrust_destroys_the_key_and_that_of_a_csr(lab):
    await lab.csr()
    stolen = lab.label

    plan = await lab.node.change(DistrustRoot(root_id=""))

    assert any(step.startswith(f"Destroy the key {stolen} ") for step in plan.steps)
    pending = (await lab.node.execute(Caller(), ReadCleanups())).cleanups
    assert len({each.id for each in pending}) == 2
    assert (f"key {stolen}",) in [each.left for each in pending]
    assert await lab.keys_after() == {lab.label} != {stolen}
    with pytest.raises(InvalidConfig, match="distrusted"):
        await lab.node.change(UndoRotation())


async def test_a_cleanup_waits_for_the_device(lab):
    first = active(lab.node)
    await lab.node.change(RotateRoot())
    await lab.node.change(WithdrawRoot(root_id=first.id))
    lab.module.problem = "unplugged"

    assert len(await lab.keys_after()) == 2
    assert "unplugged" in degraded(lab.node.authority)["CleanupOwed"]
    lab.module.problem = ""
    assert await lab.keys_after(700) == {lab.label}


async def test_a_token_that_is_busy_for_a_moment_delays_a_cleanup_by_seconds(lab):
    first = active(lab.node)
    await lab.keys_after()
    await lab.node.change(RotateRoot())
    await lab.node.change(WithdrawRoot(root_id=first.id))
    lab.module.problem = "database is locked"

    assert len(await lab.keys_after(DESTROY_AFTER + 5)) == 2
    (pending,) = (await lab.node.execute(Caller(), ReadCleanups())).cleanups
    assert "database is locked" in pending.reason
    assert "database is locked" in degraded(lab.node.authority)["CleanupOwed"]

    lab.module.problem = ""
    assert await lab.keys_after(10) == {lab.label}


async def test_a_renewal_destroys_the_former_key_unless_it_is_signed_again(lab, company):
    csr = await lab.csr()
    await lab.install(company, csr)
    first, before = lab.label, await lab.keys_after()

    assert (await lab.install(company, csr)).effect is Effect.RENEW
    assert (lab.label, await lab.keys_after()) == (first, before)
    await lab.install(company)

    assert await lab.keys_after() == before - {first} | {lab.label} != before
    assert (active(lab.node).own, await lab.signs()) == (True, 2)


async def test_the_key_of_a_csr_stays_with_another_subject_and_goes_when_it_is_discarded(lab):
    await lab.csr()
    keys = set(lab.token.made)

    named = await lab.csr(subject="/O=Example/CN=Mesh CA")
    assert (await lab.csr(subject="/O=Example/CN=Mesh CA"), set(lab.token.made)) == (named, keys)
    await lab.csr(discard=True)

    assert await lab.keys_after() == {lab.label} < keys


async def test_a_csr_from_before_the_move_is_not_handed_out_as_one_of_the_device(builtin, company):
    csr = await builtin.csr()

    assert "waiting CSR is not in the device" in (await builtin.update("pkcs11")).warnings[0]
    with pytest.raises(Conflict, match="csr -discard"):
        await builtin.csr()
    assert "not in the device" in (await builtin.install(company, csr, dry_run=True)).warnings[0]


async def test_a_rotation_that_fails_leaves_no_key(lab):
    def unplug(job):
        if isinstance(job, Create):
            lab.module.problem = "unplugged"

    lab.module._after = unplug
    with pytest.raises(ProviderUnavailable, match="unplugged"):
        await lab.node.change(RotateRoot())
    lab.module.problem = ""

    assert len(lab.token.made) == 2
    assert await lab.keys_after() == {lab.label}


async def test_a_key_that_is_missing_for_a_while_needs_no_override(lab):
    keys = lab.token.made.copy()
    lab.token.made.clear()
    (fault,) = (await lab.node.change(RotateRoot(dry_run=True))).faults
    with pytest.raises(ProviderUnavailable) as caught:
        await lab.node.change(RotateRoot())
    lab.token.made.update(keys)

    repeat, override = caught.value.remedy.steps
    assert (repeat.text, override.condition) == ("repeat the command", "only if the present key is lost for good")
    assert fault == caught.value.detail
    assert (await lab.node.change(RotateRoot())).rotated


async def test_a_lost_key_is_left_only_without_cross_signing(lab):
    lab.token.made.clear()

    (fault,) = (await lab.node.change(RotateRoot(dry_run=True))).faults
    assert "cannot cross-sign the new one: the token has no key" in fault
    await lab.node.change(RotateRoot(without_cross_signing=True))
    assert await lab.signs() == 1


async def test_a_lost_intermediate_is_replaced_below_the_same_root_with_the_same_subject(lab, company):
    await lab.install(company, await lab.csr(subject="/C=DE/O=Example/CN=Mesh CA"))
    root = active(lab.node)
    del lab.token.made[lab.label]

    (fault,) = (await lab.install(company, dry_run=True)).faults
    assert "-force-without-cross-signing" in fault
    await lab.install(company, without_cross_signing=True)

    assert (active(lab.node).id, await lab.signs()) == (root.id, 2)
    assert re.fullmatch(r"CN=pri-\w+ mesh CA \w+,O=Example,C=DE", describe(active(lab.node).intermediates[0]).subject)


@pytest.mark.slow
@pytest.mark.parametrize("with_root", [False, True])
async def test_an_adopted_key_is_never_destroyed(lab, with_root):
    lab.token.foreign["2026"] = private_key("ec-384")
    root = {"RootCert": operator_root("ec-384")["RootCert"]} if with_root else {}
    await lab.update(KeyLabel="2026", **root)
    adopted = active(lab.node)

    assert (adopted.own, adopted.key_bits, await lab.signs()) == (True, 384, 2)
    assert (await lab.node.configure({"LeafCertTTL": "24h"}, provider="pkcs11")).effect is Effect.STORE
    assert (lab.given["KeyLabel"], active(lab.node).id) == ("2026", adopted.id)
    await lab.node.change(RotateRoot())
    assert "KeyLabel" not in lab.given
    await lab.node.change(UndoRotation())
    plan = await lab.node.change(DistrustRoot(root_id=""))

    assert "caserver has not made the key 2026, and leaves it: destroy it in the device" in plan.warnings
    assert not [each for each in lab.node.state.cleanups if each.destroys]
    with pytest.raises(InvalidConfig, match="distrusted"):
        await lab.update(KeyLabel="2026")


@pytest.mark.slow
async def test_a_made_key_that_an_operator_adopts_stays(lab):
    await lab.csr()
    label = lab.node.state.pending_key.key_name.label

    await lab.update(KeyLabel=label)

    assert label in await lab.keys_after(11 * DAY)
    assert await lab.signs() == 1


async def test_an_adopted_key_is_followed_to_its_new_label(lab):
    lab.token.foreign["old"] = private_key("ec-384")
    await lab.update(KeyLabel="old", RootCert=operator_root("ec-384")["RootCert"])
    root = active(lab.node)
    lab.token.foreign["new"] = lab.token.foreign.pop("old")

    assert (await lab.update(KeyLabel="new")).effect is Effect.RENEW

    assert (active(lab.node).id, lab.label, await lab.signs()) == (root.id, "new", 2)


async def test_signatures_that_have_begun_get_ten_seconds(lab):
    await lab.keys_after()
    await lab.node.change(DistrustRoot(root_id=""))

    assert [len(await lab.keys_after(seconds)) for seconds in (9, 2)] == [2, 1]


async def test_a_caller_that_loses_its_permission_while_the_device_makes_a_key_leaves_no_key():
    log, initial = FakeLog(), parse_initial("pkcs11", {"cluster_id": CLUSTER_ID})

    def turn_acls_on(job):
        if isinstance(job, Create) and log.state.active_root is not None:
            log.commit(ACLInitialize(0, ACLMode(enabled=True, default_allow=False), MANAGEMENT, None))

    module = MemoryModule(MemoryToken(), after=turn_acls_on)
    async with running(server(log, module, ManualClock(), initial=initial)) as node:
        lab = Lab(node, module)
        with pytest.raises(PermissionDenied):
            await lab.csr()

        assert (await lab.keys_after(), bool(node.state.pending_key)) == ({lab.label}, False)


async def test_the_cleanup_in_a_backup_destroys_no_key_in_use(lab):
    state = lab.node.state
    released = with_released_keys(state, replace(state, roots=()), 0)

    await lab.restore(replace(state, cleanups=released.cleanups))

    assert (await lab.keys_after(), lab.node.state.cleanups, await lab.signs()) == ({lab.label}, (), 1)


async def test_a_return_without_room_stores_no_flag_of_the_operator(lab, company):
    await lab.node.change(InstallChain(company.pem + company.sign(await lab.csr(), pathlen=0)))

    plan = await lab.node.change(UndoRotation())

    assert "leaves no room to cross-sign" in plan.warnings[-1]
    assert (plan.rotation.cross_signed, lab.node.state.configuration.stored.force_without_cross_signing) == (
        False,
        False,
    )


async def test_naming_the_generated_key_changes_nothing(lab):
    assert (await lab.update(KeyLabel=lab.label)).effect is Effect.NOTHING


@pytest.mark.parametrize(
    ("config", "fault"),
    [
        ({"KeyLabel": "absent"}, 'KeyLabel: "absent" names no private key'),
        ({"KeyLabel": "ours", "RootCert": operator_root("ec-256")["RootCert"]}, "does not belong to RootCert"),
        ({"KeyLabel": "ours", "RootCert": "nonsense"}, "RootCert: is not a readable certificate"),
        ({"KeyLabel": "ours", "RootCert": operator_root("ec-384", trust_domain="a.b")["RootCert"]}, "another trust"),
    ],
)
async def test_a_key_that_does_not_fit_is_refused_without_advice_for_files(lab, config, fault):
    lab.token.foreign["ours"] = private_key("ec-384")

    found = "\n".join((await lab.update(dry_run=True, **config)).faults)

    assert fault in found
    assert "PrivateKey" not in found


@pytest.mark.parametrize("key", ["Module", "PIN", "pin_file", "Token", "PrivateKey", "KeyLabel"])
def test_the_api_takes_no_module_pin_or_key(key):
    body = json.dumps({"Provider": "pkcs11", "Config": {key: key_pem("ec-256")}})

    with pytest.raises(InvalidConfig, match=r"file of each server|with KeyLabel|is no label") as caught:
        parse_update(body, stored=initial_configuration())

    assert not leaks(caught.value.detail, key_pem("ec-256"))


async def test_it_needs_level_3():
    log, module = FakeLog(), MemoryModule(MemoryToken())
    log.releases["n1"] = Release("0.2.0", 2)
    async with running(server(log, module, ManualClock())) as node:
        with pytest.raises(Conflict, match="pkcs11 needs cluster level 3"):
            await node.configure({}, provider="pkcs11")

    assert not module.token.made


@pytest.mark.slow
async def test_a_restore_destroys_no_key_so_that_a_later_backup_works(lab):
    older, first = lab.node.state, lab.label
    await lab.node.change(RotateRoot())
    newer, second = lab.node.state, lab.label

    assert f"no longer destroys them: {second}" in await lab.restore(older)
    assert (lab.label, await lab.keys_after(11 * DAY)) == (first, {first, second})
    assert f"no backup holds the key {second}" in await lab.restore(newer)
    assert (lab.label, await lab.signs() > 0) == (second, True)


@pytest.mark.slow
@pytest.mark.parametrize("restores", [1, 2])
async def test_a_backup_whose_key_is_destroyed_leaves_the_present_ca(lab, restores):
    backup = lab.node.state
    await lab.node.change(RotateRoot())
    await lab.keys_after(11 * DAY)
    present = lab.label

    for _ in range(restores):
        assert "root is destroyed, so the cluster keeps its present roots" in await lab.restore(backup)

    assert (lab.label, await lab.keys_after(), await lab.signs()) == (present, {present}, 1)


@pytest.mark.slow
async def test_a_restore_brings_back_no_destroyed_key_of_a_former_root_or_a_csr(lab, company):
    await lab.node.change(RotateRoot())
    await lab.csr()
    backup, kept = lab.node.state, lab.label
    await lab.install(company)
    await lab.node.change(UndoRotation())
    assert await lab.keys_after(30 * DAY) == {kept}

    await lab.restore(backup)

    assert list(keys_in_use(lab.node.state)) == [kept]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
async def test_a_dry_run_agrees_with_the_change(builtin, seed):
    chance, lab = random.Random(seed), builtin
    companies = [Company.root(lab.node.clock.now(), f"Root {number}") for number in range(2)]
    vault = {"Address": "https://v", "Token": "s.t", "RootPKIPath": "root", "IntermediatePKIPath": "inter"}

    async def chain():
        if lab.node.state.pending_key:
            await lab.csr(discard=True)
        company = chance.choice(companies)
        return InstallChain(company.pem + company.sign(await lab.csr(), pathlen=chance.choice([0, 1, 2, None])))

    def move(provider, config):
        return ChangeConfiguration(body=Secret(json.dumps({"Provider": provider, "Config": config})), patch=True)

    simple = [RotateRoot(), UndoRotation(), move("consul", {}), move("pkcs11", {}), move("vault", vault)]
    rotations = 0
    for _ in range(14):
        request = await chain() if chance.random() < 0.3 else chance.choice(simple)
        plan = await lab.node.change(replace(request, dry_run=True))
        if plan.faults:
            with pytest.raises(InvalidConfig):
                await lab.node.change(request)
            continue
        done = await lab.node.change(request)
        assert (done.effect, set(plan.warnings) <= set(done.warnings)) == (plan.effect, True)
        if done.rotation:
            rotations += 1
            (leaf,) = await lab.node.sign("web")
            assert done.rotation.cross_signed == plan.rotation.cross_signed
            assert len(split_chain(leaf.chain_pem)) == plan.rotation.chain_certificates
        lab.node.clock.jump(chance.choice([0, 4 * DAY]))
        await lab.node.clock.advance(70)
    assert rotations >= 2


async def test_a_former_cluster_secret_is_no_danger_to_a_key_in_the_device(builtin):
    sealed = active(builtin.node)
    await builtin.update("pkcs11")
    history = KeyHistory(older_roots=tuple(root.id for root in builtin.node.state.roots))

    assert [root.id for root in history.exposed(builtin.node.state)] == [sealed.id]
