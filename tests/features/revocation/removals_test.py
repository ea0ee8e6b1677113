"""Distrusted keys, withdrawn roots, deleted hosts and used join tokens stay away, and a restore names its effects."""

import json
import ssl

import pytest

from caserver.client.trust import fingerprint
from caserver.common.environment import epoch_seconds
from caserver.server.replication.log import commit, submit
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.machine.sealing import sealed_values
from caserver.server.state.stored.commands import PruneRoots, RaiseLevel
from caserver.server.state.stored.model import HOUR
from tests.testkit.api import restoring
from tests.testkit.api.acl_world import get, guarded, made_token, put
from tests.testkit.api.backups import unchunked
from tests.testkit.api.hosts import KEY, OTHER_KEY, hosts, join, made, proof
from tests.testkit.api.restoring import AS_MASTER, CA, LEAF, LEVEL_1, change, leaf, restore, save
from tests.testkit.judges.invariants import verifies
from tests.testkit.rigs.nodes import operator_root

world = restoring.world


async def replace_root(world):
    """Distrust and withdraw the active root; return its ID."""
    root_id = world.log.state.active_root.id
    await change(world, "distrust")
    await change(world, f"withdraw?root={root_id}")
    return root_id


async def effects(world, backup):
    answer = await restore(world, backup)
    assert answer.status == 200, answer.text
    return {each["ID"]: each["Effect"] for each in json.loads(answer.text)["Changes"]}


async def delete(world, path):
    assert (await world.fetch("DELETE", f"/v1/acl/{path}", AS_MASTER)).status == 200


def bundle(world):
    return {root.pem for root in world.log.state.roots}


def own_root(world, *members, **options):
    root = operator_root("ec-256", trust_domain=world.log.state.trust_domain, **options)
    return {"Provider": "consul", "Config": {name: root[name] for name in members}}


@pytest.mark.parametrize("rotations", [0, 1])
async def test_a_restore_keeps_the_present_ca_after_a_withdrawal(world, rotations):
    """With a rotation, the backup never held the key, but its root has cross-signed it."""
    first, token = world.log.state.active_root.id, await made_token(world)
    backup = await save(world)
    for _ in range(rotations):
        await change(world, "rotate")
    stolen = await leaf(world, "thief")
    await replace_root(world)
    await delete(world, f"token/{token['AccessorID']}")
    running = await leaf(world, "web")

    assert await effects(world, backup) == {first: "stays away", token["AccessorID"]: "returns"}
    assert await effects(world, backup) == {first: "stays away"}

    assert not verifies(stolen, bundle(world))
    assert verifies(running, bundle(world))
    assert verifies(await leaf(world, "db"), bundle(world))
    assert (await get(world, "/v1/acl/token/self", token["SecretID"])).status == 200


@pytest.mark.parametrize("rotations", [0, 1])
async def test_a_distrusted_root_can_still_be_withdrawn_after_a_restore(world, rotations):
    backup = await save(world)
    for _ in range(rotations):
        await change(world, "rotate")
    root, stolen = world.log.state.active_root, await leaf(world, "thief")
    await change(world, "distrust")

    await effects(world, backup)

    assert root.sealed_key not in sealed_values(world.log.state).values()
    await change(world, f"withdraw?root={root.id}")
    assert not verifies(stolen, bundle(world))


async def test_clients_learn_which_roots_are_withdrawn(world):
    name = fingerprint(ssl.PEM_cert_to_DER_cert(world.log.state.active_root.pem))
    assert (await get(world, f"{CA}/roots")).headers["X-Caserver-Withdrawn"] == ""

    await replace_root(world)

    assert (await get(world, f"{CA}/roots")).headers["X-Caserver-Withdrawn"] == name[:8]


async def test_clients_learn_which_roots_come_from_a_backup(world):
    assert (await get(world, f"{CA}/roots")).headers["X-Caserver-Restored"] == "0"
    await effects(world, await save(world))
    await change(world, "rotate")

    answer = await get(world, f"{CA}/roots")

    old, new = sorted(each["CreateIndex"] for each in json.loads(answer.text)["Roots"])
    assert old < int(answer.headers["X-Caserver-Restored"]) < new


async def test_a_cluster_that_forgets_withdrawals_names_no_restore():
    """Otherwise a client that was away could take a withdrawn root for a lost one."""
    async with guarded(**LEVEL_1) as world:
        assert "X-Caserver-Restored" not in (await get(world, f"{CA}/roots")).headers
        await submit(world.log, RaiseLevel(int(world.clock.now().timestamp()), 2))
        assert "X-Caserver-Restored" in (await get(world, f"{CA}/roots")).headers


async def test_the_configuration_is_restored_if_the_active_root_is_the_same(world):
    first = world.log.state.active_root.id
    await change(world, "rotate")
    backup = await save(world)
    await change(world, f"withdraw?root={first}")
    await change(world, "configuration", {"Provider": "consul", "Config": {"LeafCertTTL": "2h"}})

    assert await effects(world, backup) == {first: "stays away", "LeafCertTTL": "changes"}
    assert world.log.state.configuration.stored.effective.leaf_ttl == 72 * 3600


async def test_a_backup_from_after_the_withdrawal_restores_its_roots(world):
    await replace_root(world)
    saved, backup = world.log.state.active_root.id, await save(world)
    await change(world, "rotate")
    newer = world.log.state.active_root.id

    assert await effects(world, backup) == {saved: "becomes active", newer: "vanishes"}


@pytest.mark.parametrize("rotations", [0, 1])
async def test_the_way_through_another_trust_domain_brings_no_root_back(world, rotations):
    async with guarded(cluster_id="99999999-2222-3333-4444-555555555555", config={"PrivateKeyBits": 384}) as other:
        foreign = await save(other)
    backup = await save(world)
    for _ in range(rotations):
        await change(world, "rotate")
    stolen = world.log.state.active_root.id
    await change(world, "distrust")
    assert "trust domain changes" in (await restore(world, foreign)).text

    refused = await restore(world, backup)

    assert (refused.status, stolen in refused.text) == (400, True)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("members", [("PrivateKey", "RootCert"), ("PrivateKey",)], ids="+".join)
@pytest.mark.parametrize("step", ["distrust", "rotate"])
async def test_a_repeated_configuration_does_not_bring_a_withdrawn_root_back(world, members, step):
    backup, configuration = await save(world), own_root(world, *members)
    await change(world, "configuration", configuration)
    root_id = world.log.state.active_root.id
    await change(world, step)
    await change(world, f"withdraw?root={root_id}")
    await effects(world, backup)

    refused = await put(world, f"{CA}/configuration?force", configuration)

    assert (refused.status, root_id in refused.text) == (400, True)


async def test_a_root_that_cross_signed_a_compromised_key_does_not_become_active_again(world):
    configuration = own_root(world, "PrivateKey", "RootCert")
    await change(world, "configuration", configuration)
    await change(world, "rotate")
    await change(world, "distrust")

    refused = await put(world, f"{CA}/configuration", configuration)

    assert (refused.status, "has cross-signed" in refused.text) == (400, True)


async def test_level_1_refuses_a_restore_that_would_activate_a_distrusted_root():
    async with guarded(**LEVEL_1) as world:
        backup = await save(world)
        await change(world, "distrust")

        refused = await restore(world, backup)

        assert (refused.status, "upgrade finish" in refused.text) == (409, True)
        await replace_root(world)
        assert b"removals" not in b"".join(encode_state(world.log.state))


async def test_a_deleted_host_stays_deleted_with_its_tokens(world):
    host, unused = await made(world, "web"), await made(world, "db")
    token = json.loads((await join(world, proof(world), host["JoinToken"])).text)["SecretID"]
    backup = await save(world)
    for each in (host, unused):
        await delete(world, f"host/{each['ID']}")

    assert await effects(world, backup) == {host["ID"]: "stays away", unused["ID"]: "stays away"}

    assert (await get(world, LEAF + "web", token)).status == 403
    assert (await join(world, proof(world, later=1), unused["JoinToken"])).status == 403


async def test_a_used_join_token_stays_used_and_its_host_stays(world):
    host = await made(world, "web")
    backup, shown = await save(world), proof(world)
    await join(world, shown, host["JoinToken"])

    assert await effects(world, backup) == {}

    assert (await join(world, proof(world, OTHER_KEY), host["JoinToken"])).status == 403
    assert (await join(world, shown)).status == 403
    assert (await join(world, proof(world, KEY, later=1))).status == 200


async def test_a_host_that_vanished_returns_with_a_newer_backup_but_not_its_join_token(world):
    oldest, host = await save(world), await made(world, "web")
    waiting = await save(world)
    await join(world, proof(world), host["JoinToken"])
    joined = await save(world)

    assert await effects(world, oldest) == {host["ID"]: "vanishes"}
    assert await effects(world, waiting) == {host["ID"]: "stays away"}
    assert await effects(world, joined) == {host["ID"]: "returns"}


async def test_a_key_that_joined_again_does_not_get_its_former_host_back(world):
    former, later = await made(world, "web"), await made(world, "web")
    await join(world, proof(world), former["JoinToken"])
    backup = await save(world)
    await join(world, proof(world, later=1), later["JoinToken"])

    await effects(world, backup)

    assert [each["ID"] for each in await hosts(world)] == [later["ID"]]


@pytest.mark.parametrize("option", ["plan", "dry-run"])
async def test_a_mistaken_dry_run_restores_nothing(world, option):
    refused = await world.fetch("PUT", f"/v1/snapshot?{option}", AS_MASTER, await save(world))

    assert (refused.status, "/v1/snapshot/plan" in refused.text, world.log.state.restored_index) == (400, True, 0)


@pytest.mark.parametrize("options", [{}, LEVEL_1], ids=["highest level", "level 1"])
async def test_a_deleted_initial_management_token_stays_deleted_under_the_next_leader(options):
    async with guarded(**options) as world:
        initial = json.loads((await get(world, "/v1/acl/token/self")).text)["AccessorID"]
        second = await made_token(world, Policies=[{"Name": "global-management"}])
        await world.fetch("DELETE", f"/v1/acl/token/{initial}", {"X-Consul-Token": second["SecretID"]})

        await world.hop.servers["n1"].tokens.initialize()

        assert (await get(world, "/v1/acl/tokens")).status == 403


async def test_a_withdrawal_finds_a_cross_signer_from_before_a_restore(world):
    backup, configuration = await save(world), own_root(world, "PrivateKey", "RootCert")
    await change(world, "configuration", configuration)
    root_id, stolen = world.log.state.active_root.id, await leaf(world, "thief")
    await effects(world, backup)
    assert "if a restore removed it" in (await put(world, f"{CA}/distrust?root={root_id}")).text
    await change(world, "configuration", {**configuration, "ForceWithoutCrossSigning": True})

    await replace_root(world)

    assert not verifies(stolen, bundle(world))


@pytest.mark.parametrize("distrusted", [0, 1])
async def test_a_withdrawal_removes_every_certificate_of_the_compromised_key(world, distrusted):
    roots, stolen = [], []
    for name in ("Company Root", "Company Root 2"):
        configuration = own_root(world, "PrivateKey", "RootCert", name=name, serial=len(name))
        await change(world, "configuration", {**configuration, "ForceWithoutCrossSigning": bool(roots)})
        roots.append(world.log.state.active_root.id)
        stolen.append(await leaf(world, f"thief{len(roots)}"))
    await change(world, "rotate")
    await change(world, f"distrust?root={roots[distrusted]}")

    await change(world, f"withdraw?root={roots[distrusted]}")

    assert [verifies(each, bundle(world)) for each in stolen] == [False, False]


async def test_a_root_that_cross_signed_a_withdrawn_one_does_not_become_active_again(world):
    configuration = own_root(world, "PrivateKey", "RootCert")
    await change(world, "configuration", configuration)
    await change(world, "rotate")
    withdrawn = world.log.state.active_root.id
    world.clock.jump(145 * HOUR)  # the health checks of all this time would take too long
    former = tuple(root.id for root in world.log.state.roots if not root.active)
    # A leader of release 0.2.0 prunes the own root now, before its cross-signature ends.
    await commit(world.leader_log, PruneRoots(epoch_seconds(world.clock), world.log.state.ca_epoch, former))
    assert len(world.log.state.roots) == 1
    await change(world, "rotate")
    await change(world, f"withdraw?root={withdrawn}")

    refused = await put(world, f"{CA}/configuration", configuration)

    assert (refused.status, withdrawn in refused.text) == (400, True)
    world.clock.jump(96 * HOUR)
    await world.clock.advance(HOUR)
    await change(world, "configuration", configuration)


async def test_level_1_warns_that_it_forgets_a_withdrawn_key():
    async with guarded(**LEVEL_1) as world:
        root_id = world.log.state.active_root.id
        await change(world, "distrust")

        (warning,) = json.loads((await put(world, f"{CA}/withdraw?root={root_id}")).text)["Warnings"]

        assert "a configuration with that key" in warning


async def test_an_initial_token_that_was_deleted_before_a_backup_of_level_1_stays_deleted(world):
    async with guarded(**LEVEL_1) as old:
        initial = json.loads((await get(old, "/v1/acl/token/self")).text)["AccessorID"]
        second = {"X-Consul-Token": (await made_token(old, Policies=[{"Name": "global-management"}]))["SecretID"]}
        await old.fetch("DELETE", f"/v1/acl/token/{initial}", second)
        backup = unchunked((await old.fetch("GET", "/v1/snapshot", second)).body)
    await effects(world, backup)

    await world.hop.servers["n1"].tokens.initialize()

    assert (await get(world, "/v1/acl/tokens")).status == 403


async def test_another_ca_with_the_same_trust_domain_says_that_it_cannot_know_the_past(world):
    backup = await save(world)
    assert "cannot know" not in (await restore(world, backup)).text
    async with guarded(dev=False, seed=2) as other:
        await leaf(other, "web")
        assert other.log.state.trust_domain == world.log.state.trust_domain

        assert "cannot know" in (await restore(other, backup)).text
