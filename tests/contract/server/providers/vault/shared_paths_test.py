"""A new cluster on paths in Vault that a real Consul, or another cluster, already uses."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest

from caserver.common.environment import SystemEntropy
from caserver.server.acl.permissions import Caller
from caserver.server.ca_settings.configuration import parse_initial
from caserver.server.operations.ca import RenewIntermediate, SignLeaves
from caserver.server.providers.vault.factory import VaultFactory
from caserver.server.providers.vault.settings import VaultLocal
from tests.testkit.doubles.fakes import FakeLog
from tests.testkit.judges.faults import degraded
from tests.testkit.processes.cluster import CONFIGURATION, MANAGEMENT, wait_for
from tests.testkit.processes.snapshots import successor
from tests.testkit.programs import openssl
from tests.testkit.programs.consul import ConsulCluster, find_program
from tests.testkit.programs.openbao import unique
from tests.testkit.programs.vault import THREADS
from tests.testkit.programs.vault_programs import both_programs
from tests.testkit.rigs.assembled import assembled
from tests.testkit.rigs.in_process import SteppedClock
from tests.testkit.rigs.nodes import CLUSTER_ID, KEYRING, csr_for
from tests.testkit.rigs.vault_leader import Leader

pytestmark = pytest.mark.slow


@asynccontextmanager
async def started(lab, config):
    """Start a new cluster with ``config`` in its file, and wait until it has a root or a reason for none."""
    clock, entropy, log = SteppedClock(), SystemEntropy(), FakeLog()
    providers = {
        "vault": VaultFactory(VaultLocal(), clock=clock, entropy=entropy, workers=lab.workers, pool_size=THREADS)
    }
    initial = parse_initial("vault", config, providers)
    built = assembled(log, keyring=KEYRING, clock=clock, entropy=entropy, providers=providers, initial=initial)
    authority = built.authority
    tasks = [
        asyncio.ensure_future(authority.run()),
        asyncio.ensure_future(authority.clock_guard.watch(lambda: asyncio.sleep(0, result=False))),
    ]

    def settled():
        return log.state.active_root or "correct ca_config" in str(degraded(authority)) or None

    try:
        await asyncio.to_thread(wait_for, "a root or a refusal", settled)
        yield Leader(log, authority, clock, built.dispatcher)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def new_paths(server):
    paths = {"RootPKIPath": unique("root"), "IntermediatePKIPath": unique("intermediate")}
    return {"Address": server.address, "Token": server.token, **paths}


def contents(server, config):
    """Return issuers, keys and roles at both paths; the issuers say which one is the default."""
    found = {}
    for path in (config["RootPKIPath"], config["IntermediatePKIPath"]):
        status, roles = server.call("LIST", f"{path}/roles")
        names = roles["data"]["keys"] if status == 200 else ()
        found |= {(path, name): server.ask("GET", f"{path}/roles/{name}") for name in names}
        found |= {(path, name): facts for name, facts in (server.issuers(path) | server.keys_of(path)).items()}
    return found


async def leaf_of(leader):
    csr = csr_for("web", trust_domain=leader.log.state.trust_domain)
    (leaf,) = (await leader.authority.handlers[SignLeaves](Caller(), SignLeaves((csr,)))).results
    return leaf


@pytest.fixture(scope="module")
def consul(tmp_path_factory):
    program = find_program()
    if program is None:
        pytest.skip("Consul 1.8 is not installed; scripts/consul downloads it")
    with ConsulCluster(tmp_path_factory.mktemp("consul"), program, names=("c1",)) as cluster:
        yield cluster.start_ready().nodes[0]


@both_programs
async def test_a_new_cluster_takes_the_trust_domain_and_leaves_consuls_issuers_alone(vault, consul, tmp_path):
    server, config = vault.server, new_paths(vault.server)
    assert consul.put(CONFIGURATION, {"Provider": "vault", "Config": config}, token=MANAGEMENT).status == 200
    roots = consul.get("/v1/connect/ca/roots").json()
    (root,) = [each for each in roots["Roots"] if each["Active"]]
    of_consul = contents(server, config)

    async def assert_both_sign():
        assert of_consul.items() <= contents(server, config).items()
        theirs = consul.get(f"/v1/agent/connect/ca/leaf/{unique('web')}", token=MANAGEMENT).json()["CertPEM"]
        for chain in (theirs, (await leaf_of(leader)).chain_pem):
            assert openssl.accepts(tmp_path, chain, root["RootCert"])

    async with started(vault, config) as leader:
        assert (leader.log.state.trust_domain, leader.active.id) == (roots["TrustDomain"], root["ID"])
        await assert_both_sign()
        await leader.dispatcher.execute(Caller(request_id="renew"), RenewIntermediate())
        for change in ({"RootPKIPath": unique("root")}, new_paths(server)):
            await leader.clean_up()
            await assert_both_sign()
            assert (await leader.put(config | change)).rotated
        await leader.clean_up()
        await assert_both_sign()
        assert contents(server, config) == of_consul


async def test_clusters_that_share_a_root_of_caserver_keep_their_identities_apart(vault):
    config = new_paths(vault.server)
    async with started(vault, config) as first, started(vault, config) as second:
        assert second.active.id == first.active.id
        assert second.log.state.cluster_id != first.log.state.cluster_id


@pytest.mark.parametrize("is_known", [False, True])
async def test_a_given_cluster_id_counts(vault, is_known):
    """As for a server with -dev that starts again."""
    config = new_paths(vault.server)
    async with started(vault, config | ({"ClusterID": CLUSTER_ID} if is_known else {})):
        pass
    async with started(vault, config | {"ClusterID": CLUSTER_ID}) as again:
        await again.sign()


async def test_a_root_without_a_uri_takes_any_cluster_id(vault):
    config = new_paths(vault.server)
    path = vault.server.mount(config["RootPKIPath"])
    vault.server.ask(
        "POST", f"{path}/root/generate/internal", {"common_name": "Ours", "key_type": "ec", "ttl": "50000h"}
    )
    async with started(vault, config | {"ClusterID": CLUSTER_ID}) as leader:
        assert leader.log.state.cluster_id == CLUSTER_ID
        await leader.sign()


async def test_a_second_cluster_needs_an_intermediate_path_of_its_own(vault):
    config = new_paths(vault.server)
    root = {"common_name": "Of Consul", "key_type": "ec", "ttl": "50000h", "uri_sans": f"spiffe://{CLUSTER_ID}.consul"}
    vault.server.ask("POST", f"{vault.server.mount(config['RootPKIPath'])}/root/generate/internal", root)
    async with started(vault, config) as first:
        before = contents(vault.server, config)
        async with started(vault, config) as second:
            assert second.log.state.cluster_id is None
            assert f"has the key caserver-{first.log.state.cluster_id}-1 of another" in str(degraded(second.authority))
            await second.put(config | {"IntermediatePKIPath": unique("intermediate")})
            await second.dispatcher.execute(Caller(request_id="renew"), RenewIntermediate())
            await second.clean_up()
            assert (second.log.state.cluster_id, second.active.id) == (first.log.state.cluster_id, first.active.id)
        assert contents(vault.server, config) == before
        assert (await leaf_of(first)).chain_pem


def test_a_second_cluster_from_a_snapshot_of_consul_needs_a_path_of_its_own(openbao, consul, tmp_path):
    config = new_paths(openbao)
    assert consul.put(CONFIGURATION, {"Provider": "vault", "Config": config}, token=MANAGEMENT).status == 200
    assert consul.get("/v1/catalog/service/consul", token=MANAGEMENT).json()
    (tmp_path / "trial").mkdir()
    with successor(tmp_path / "trial", consul).start_ready(), successor(tmp_path, consul) as second:
        before = contents(openbao, config)
        second.start()
        node = second.wait_for_log("of another cluster with this trust domain")
        own = config | {"IntermediatePKIPath": unique("intermediate")}
        assert node.put(CONFIGURATION, {"Provider": "vault", "Config": own}, token=MANAGEMENT).status == 200
        second.wait_ready()
        assert contents(openbao, config) == before


async def test_a_new_intermediate_follows_when_a_rotation_of_consul_unmounts_the_shared_path(vault, consul):
    config = new_paths(vault.server)
    assert consul.put(CONFIGURATION, {"Provider": "vault", "Config": config}, token=MANAGEMENT).status == 200
    async with started(vault, config) as leader:
        root = leader.active
        other = {"Provider": "vault", "Config": new_paths(vault.server)}
        assert consul.put(CONFIGURATION, other, token=MANAGEMENT).status == 200
        assert config["IntermediatePKIPath"] not in vault.server.mounts()
        leader.clock.step(timedelta(minutes=10))
        await asyncio.to_thread(wait_for, "a new intermediate", lambda: leader.active.epoch > root.epoch or None)
        assert (await leaf_of(leader)).root_id == root.id
