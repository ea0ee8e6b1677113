"""Backups with an ML-DSA root, and the keys and providers that cannot have ML-DSA."""

from datetime import timedelta

import pytest
import pytest_asyncio
from cryptography import x509

from caserver.common.environment import InlineWorkers
from caserver.common.key_types import MLDSA_KEYS
from caserver.pki.certificates import load_certificate, make_root, to_pem
from caserver.pki.keys import pkcs8_pem
from caserver.server.internode.releases import Release
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.providers.registry import config_formats
from caserver.server.state.stored.commands import SetTrial
from tests.features.post_quantum.rig import CA, EC, MLDSA, OLD, able_fleet, configure, key_of, to_mldsa, with_trial
from tests.testkit.api.acl_world import MASTER, get
from tests.testkit.api.bundle_endpoints import EU, document
from tests.testkit.api.partners import Side
from tests.testkit.api.revoking import read
from tests.testkit.api.world import START
from tests.testkit.cli import at_leader
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy

FILE = {"TrustDomain": "eu.example", "Profile": "file", "Bundle": document(EU)}
OTHER_ID = "99999999-1111-4222-8333-444455556666"
run = at_leader.run


@pytest_asyncio.fixture
async def side():
    async with able_fleet() as found:
        yield Side(found.world)


@pytest.fixture
def world(side):
    return side.world


async def planned(side, backup):
    return await side.world.fetch("PUT", "/v1/snapshot/plan", {"X-Consul-Token": MASTER}, backup)


async def warnings(side, backup):
    return "\n".join(read(await planned(side, backup))["Warnings"])


async def grant(side, service, key_type):
    read(await with_trial(side, "PUT", f"{CA}/service/{service}?allow-unchecked", {"KeyType": key_type}))


@pytest.mark.slow
async def test_a_restored_mldsa_root_signs_and_a_revocation_needs_no_trial(side):
    await to_mldsa(side, LeafKeyType="mldsa-44")
    backup, saved = await side.backup(), side.state.active_root.id
    async with able_fleet(seed=2, cluster_id=OTHER_ID, tls_library=lambda: OLD) as fleet:
        new = Side(fleet.world)
        assert "gets an mldsa-65 root and mldsa-44 leaves without a trial" in await warnings(new, backup)

        await new.restore(backup)
        leaf = read(await get(new.world, "/v1/agent/connect/ca/leaf/web"))["CertPEM"]
        assert (new.state.active_root.id, key_of(leaf), await new.accepts(leaf)) == (saved, ("mldsa", 44), True)

        thief = await new.host("thief", "db")
        thief.is_running = False
        await new.revoke({"host": thief.id}, force=True)

        assert ([each.key_type for each in new.state.roots], await new.accepts(thief.chain)) == (["mldsa"], False)
        assert not any(isinstance(each, SetTrial) for each, _ in new.world.leader_log.entries)


async def test_a_cluster_below_level_4_refuses_the_backup(side):
    await to_mldsa(side)
    backup = await side.backup()
    releases = {"n1": Release("0.4.0", 4), "n2": Release("0.3.0", 3), "n3": Release("0.4.0", 4)}
    async with able_fleet(dev=False, releases=releases) as old:
        answer = await old.world.fetch("PUT", "/v1/snapshot", {"X-Consul-Token": MASTER}, backup)

        assert (answer.status, old.state.active_root.key_type) == (409, "ec")
        assert f"this snapshot needs cluster level {side.state.level}" in answer.text


async def test_the_plan_says_when_the_algorithms_change_and_only_then(side):
    classical = await side.backup()
    await to_mldsa(side)
    root_only = await side.backup()
    assert "a classical root replaces the mldsa-65 root" in await warnings(side, classical)
    assert await warnings(side, root_only) == ""

    read(await configure(side, {"LeafKeyType": "mldsa-65"}, "allow-unchecked"))
    assert "get classical keys again: (all without a key type of their own)" in await warnings(side, root_only)

    read(await configure(side, EC))
    way_back = await side.backup()
    await side.restore(classical)
    assert "gets a former ML-DSA root without a trial" in await warnings(side, way_back)


async def test_the_plan_names_partners_that_an_mldsa_root_cuts_off_and_doctor_does_afterwards(side, run):
    classical = await side.backup()
    await to_mldsa(side)
    backup = await side.backup()
    await side.restore(classical)
    read(await side.add(**FILE))
    problem = "eu.example cannot learn of new or withdrawn roots"

    assert problem in await warnings(side, backup)
    await side.restore(backup, "&allow-unchecked")
    assert problem in await run("doctor", None)
    read(await side.add(**FILE, Replace=True))  # as after an impostor


async def test_a_backup_brings_mldsa_back_only_with_the_flag(side, run, tmp_path):
    await to_mldsa(side)
    (file := tmp_path / "backup.snap").write_bytes(await side.backup())
    await side.do("undo")

    refusal = await run(f"restore {file}", 1)
    assert "the mesh gets an mldsa-65 root without a trial" in refusal
    assert ("add -allow-unchecked" in refusal, side.state.active_root.key_type) == (True, "ec")

    await run(f"restore -allow-unchecked {file}")
    assert side.state.active_root.key_type == "mldsa"


async def test_the_plan_knows_the_key_types_of_grants(side):
    await to_mldsa(side)
    without = await side.backup()
    await grant(side, "db", "mldsa-44")
    backup = await side.backup()
    assert "key types of services, so these differ from the snapshot: db" in await warnings(side, without)

    async with able_fleet(seed=2) as new:
        changes = read(await planned(new, backup))["Changes"]

    assert {"Kind": "grant", "ID": "db", "Description": "mldsa-44", "Effect": "returns"} in changes


@pytest.mark.parametrize(
    ("provider", "settings"),
    [
        ("vault", {"Address": "https://127.0.0.1:1", "Token": "t", "RootPKIPath": "a", "IntermediatePKIPath": "b"}),
        ("pkcs11", {}),
    ],
)
@pytest.mark.parametrize("is_in_force", [False, True])
async def test_other_providers_refuse_with_the_reason(provider, settings, is_in_force):
    clock = ManualClock(START)
    providers = {**config_formats({}, None), "consul": BuiltinFactory(clock, SeededEntropy(), InlineWorkers())}
    wanted = {"Provider": provider, "Config": settings | ({} if is_in_force else MLDSA)}
    async with able_fleet(clock=clock, providers=providers) as fleet:
        if is_in_force:
            await to_mldsa(fleet)

        answer = await with_trial(fleet, "PATCH", f"{CA}/configuration", wanted)

    assert (answer.status, f"the provider {provider} has no ML-DSA" in answer.text) == (400, True), answer.text


@pytest.mark.parametrize(
    ("given", "named"), [("key", {}), ("key", MLDSA), ("root", {}), ("root", MLDSA), ("chain", {})]
)
async def test_an_mldsa_key_root_or_chain_of_an_operator_is_refused(side, given, named):
    key, now, before = MLDSA_KEYS[65].generate(), side.world.clock.now(), side.state.roots
    ends = now + timedelta(days=3650)
    root = make_root(key, trust_domain=side.domain, common_name="own", serial=1, not_before=now, not_after=ends)
    if given == "chain":
        request = x509.load_pem_x509_csr((await side.do("csr"))["CSR"].encode())
        builder = x509.CertificateBuilder(load_certificate(root).subject, request.subject, request.public_key(), 2)
        builder = builder.not_valid_before(now).not_valid_after(ends)
        chain = (
            to_pem(
                builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True).sign(key, None)
            )
            + root
        )
        answer = await side.world.fetch("PUT", f"{CA}/install-chain", {"X-Consul-Token": MASTER}, chain.encode())
    else:
        settings = {"PrivateKey": pkcs8_pem(key).reveal(), **({"RootCert": root} if given == "root" else {})}
        answer = await configure(side, settings | named, "allow-unchecked")

    assert (answer.status, side.state.roots) == (400, before)
    assert ("neither EC nor RSA" if given == "chain" else "ML-DSA") in answer.text
