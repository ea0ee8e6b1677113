"""Grants beside other changes: rotations, templates, restores, and leaves that are under way."""

import asyncio
from ipaddress import ip_network

import pytest
from cryptography import x509
from msgspec.structs import replace

from caserver.common.text.fields import Secret
from caserver.errors import Conflict
from caserver.server.acl.permissions import Caller
from caserver.server.authority.grants.claims import service_claims
from caserver.server.node.leaf_requests import SHARED_MAX
from caserver.server.operations.ca import SignLeaves, Terms
from caserver.server.operations.grants import Names
from caserver.server.state.stored.commands import IssueLeaves
from caserver.server.state.stored.model import Ledger
from caserver.server.state.views.leaf_contents import OUTDATED
from tests.sim.mesh.verifiers import from_pem
from tests.testkit.api import granting
from tests.testkit.api.acl_world import MASTER, get, guarded, put
from tests.testkit.api.granting import (
    AUTH,
    CA,
    DB,
    HOUR,
    MESH,
    announced,
    backup,
    cached,
    content,
    grant,
    host,
    invite,
    nameless,
    names,
    refusal,
    restore,
    signed,
    update,
)
from tests.testkit.api.hosts import join, made, proof
from tests.testkit.api.revoking import read
from tests.testkit.builders.company import Company
from tests.testkit.doubles.fakes import settle
from tests.testkit.rigs.nodes import csr_for, operator_root

world = granting.world


async def test_a_short_leaf_does_not_hide_the_long_one_of_its_holder(world):
    _, token = await host(world, "db")
    await signed(world, token=token)
    await signed(world, token=token, TTL="10m")
    read(await put(world, f"{CA}/rotate"))
    await world.clock.advance(700)

    assert read(await get(world, f"{CA}/status"))["Rotation"]["HoldersBehind"] == 1


async def test_the_plan_of_a_restore_has_the_names_that_return_or_vanish(world):
    await grant(world, "intruder", DNSNames=[DB], TTL="10m")
    snapshot = await backup(world)
    await world.fetch("DELETE", f"{CA}/service/intruder", AUTH)
    await host(world, "etcd", DNSNames=["n1"])

    plan = read(await world.fetch("PUT", "/v1/snapshot/plan", AUTH, snapshot))

    assert any(each.startswith("the grants of these services return: intruder;") for each in plan["Warnings"])
    assert [(each["Kind"], each["Description"], each["Effect"]) for each in plan["Changes"]] == [
        ("grant", f"{DB}, 10m", "returns"),
        ("host", "(etcd, etcd=n1)", "vanishes"),
    ]


async def test_a_restore_does_not_undo_a_renewal(world):
    snapshot = await backup(world)
    await put(world, f"{CA}/renew?service=db")
    revision = (await signed(world))["Revision"]

    await restore(world, snapshot)

    assert (await signed(world))["Revision"] == revision


async def test_grants_do_not_pass_to_another_ca_with_the_same_trust_domain():
    namesake = {"cluster_id": None, "config": {"trust_domain": "example.org"}}
    async with guarded(seed=2, **namesake) as other:
        read(await grant(other, "web", DNSNames=[DB]))
        snapshot = await backup(other)
    async with guarded(**namesake) as world:
        read(await grant(world, DNSNames=[DB]))

        await restore(world, snapshot)

        assert (await names(world), await names(world, "web")) == (set(), {DB})


async def test_a_new_template_warns_of_leaves_that_have_its_names(world):
    await grant(world, "pg", DNSNames=["web.mesh.internal", "pg.mesh.internal"])
    await signed(world, "pg")
    await grant(world, "pg", DNSNames=[])

    (warning,) = read(await update(world, **MESH))["Warnings"]

    assert warning.startswith("leaves of the service pg may have web.mesh.internal until")


async def test_the_names_of_a_removed_template_wait_for_their_last_leaves(world):
    read(await update(world, **MESH))
    await signed(world, "api", TTL="10m")
    read(await update(world, **dict.fromkeys(MESH)))

    assert "service api may have api.mesh.internal" in await refusal(
        world, grant(world, DNSNames=["api.mesh.internal"])
    )
    read(await grant(world, DNSNames=["unused.mesh.internal"]))
    read(await grant(world, "api", DNSNames=["api.mesh.internal"]))


async def test_a_freed_name_waits_although_the_ledger_has_dropped_its_leaf(world):
    await grant(world, DNSNames=[DB])
    await signed(world)
    await grant(world, DNSNames=[])

    with pytest.raises(Conflict, match="may have"):
        service_claims(replace(world.log.state, ledger=Ledger()), "web", (), Names((DB,)), 0)


async def test_constraints_end_with_their_root(world):
    read(
        await update(
            world, **operator_root("ec-384", trust_domain=world.log.state.trust_domain, permitted="example.org")
        )
    )
    limited = world.log.state.active_root.id
    read(await put(world, f"{CA}/rotate"))
    read(await put(world, f"{CA}/withdraw?root={limited}"))

    read(await grant(world, DNSNames=["db.example.com"]))
    read(await update(world, **MESH))
    assert await names(world) == {"db.example.com", "db.mesh.internal"}


async def test_the_constraints_of_a_company_s_intermediate_limit_names_and_addresses(world):
    company, csr = Company.root(world.clock.now()), read(await put(world, f"{CA}/csr"))["CSR"]
    limits = x509.NameConstraints([x509.DNSName("example.org"), x509.IPAddress(ip_network("10.0.0.0/8"))], None)
    chain = company.sign(csr, extensions=[(limits, True)]) + company.pem
    read(await world.fetch("PUT", f"{CA}/install-chain", AUTH, chain.encode()))

    for members in ({"DNSNames": ["example.com"]}, {"IPAddresses": ["192.0.2.1"]}, {"IPAddresses": ["::1"]}):
        assert "Name Constraints" in await refusal(world, grant(world, **members))
    read(await grant(world, DNSNames=[DB], IPAddresses=["10.0.0.1"]))
    assert await names(world) == {DB, "10.0.0.1"}


async def test_a_csr_that_a_server_may_have_made_gets_no_name_of_the_host(world):
    """The cache sends such a one for a provider that signs only CSRs."""
    _, token = await host(world, "db", DNSNames=["n1"])
    request = SignLeaves((csr_for("db", trust_domain=world.log.state.trust_domain),))

    (leaf,) = (await world.node.leader.execute(Caller(Secret(token)), request)).results

    assert from_pem(leaf.chain_pem)[0].names == set()


async def test_a_long_csr_keeps_its_terms(world):
    _, token = await host(world, "db", DNSNames=["n1"])

    assert content(await signed(world, token=token, CSR="\n" * SHARED_MAX + nameless(), TTL="1h")) == ({"n1"}, "", HOUR)


@pytest.mark.parametrize("rotates", [False, True])
async def test_a_leaf_that_is_under_way_loses_a_name_that_goes_to_another_service(world, rotates):
    await grant(world, DNSNames=[DB])
    _, token = await host(world, "db", DNSNames=["n1"])
    world.log.hold(IssueLeaves)
    request = SignLeaves((nameless(),), Terms("db"))
    signing = asyncio.ensure_future(world.node.leader.execute(Caller(Secret(token)), request))
    await settle()
    assert world.log.held
    read(await grant(world, DNSNames=[]))
    read(await grant(world, "web", DNSNames=[DB]))
    if rotates:
        read(await put(world, f"{CA}/rotate"))
    world.log.release()

    (leaf,) = (await signing).results
    assert from_pem(leaf.chain_pem)[0].names == {"n1"}
    read(await grant(world, DNSNames=[DB], Shared=True))
    assert leaf.revision != (await signed(world, token=token))["Revision"]


@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_restore_returns_no_name_that_a_template_has_given_to_another_service(world, is_removed):
    await grant(world, DNSNames=["web.mesh.internal", "db.mesh.internal"])
    snapshot = await backup(world)
    await grant(world, DNSNames=[])
    read(await update(world, **MESH))
    await signed(world, "web")
    if is_removed:
        read(await update(world, **dict.fromkeys(MESH)))

    await restore(world, snapshot)

    assert await names(world) == {"db.mesh.internal"}


async def omitted_by_a_former_root(world):
    """Grant a name that leaves lack until the returned root is gone."""
    free = await backup(world)
    read(await update(world, **operator_root("ec-384", trust_domain=world.log.state.trust_domain, permitted="other")))
    root, limited = world.log.state.active_root.id, await backup(world)
    await restore(world, free)
    read(await grant(world, DNSNames=[DB]))
    await restore(world, limited)
    read(await put(world, f"{CA}/rotate"))
    return root


@pytest.mark.slow
async def test_a_leaf_that_is_under_way_when_the_obstacle_goes_is_outdated(world):
    root = await omitted_by_a_former_root(world)
    world.log.hold(IssueLeaves)
    signing = asyncio.ensure_future(
        world.node.leader.execute(Caller(Secret(MASTER)), SignLeaves((nameless(),), Terms("db")))
    )
    await settle()
    assert world.log.held

    read(await put(world, f"{CA}/withdraw?root={root}"))
    world.log.release()

    assert (await signing).results[0].revision == OUTDATED


@pytest.mark.slow
async def test_holders_get_an_omitted_name_when_its_obstacle_goes(world):
    root = await omitted_by_a_former_root(world)
    before = await announced(world)
    assert content(await cached(world))[0] == set()

    read(await put(world, f"{CA}/withdraw?root={root}"))
    await world.clock.advance(30)

    assert content(await cached(world))[0] == {DB}
    assert await announced(world) != before


async def test_a_restore_says_which_grants_it_does_not_undo(world):
    for service in ("db", "web"):
        await grant(world, service, TTL="1h")
    path, _ = await host(world, "etcd", HostName="n1")
    snapshot = await backup(world)
    await grant(world, DNSNames=[DB])
    await put(world, path, {"DNSNames": ["n1"]})

    (warning,) = read(await world.fetch("PUT", "/v1/snapshot/plan", AUTH, snapshot))["Warnings"]

    assert warning.endswith("differ from the snapshot: host n1, service db")


@pytest.mark.parametrize("addresses", [[], ["10.0.0.12"]])
async def test_a_copied_key_neither_gains_nor_loses_a_name(world, addresses):
    """Agents of release 0.2.0 keep their key when they get another join token."""
    first, second = [(await made(world, "etcd", IPAddresses=each))["JoinToken"] for each in (["10.0.0.11"], addresses)]
    await join(world, proof(world), first)

    told, as_before = [await join(world, proof(world, later=each), second) for each in (1, 2)]

    assert (told.status, "other services or names" in told.text) == (403, True)
    assert await names(world, "etcd", read(as_before)["SecretID"]) == {"10.0.0.11"}


async def test_a_key_joins_again_with_its_own_names(world):
    for later in (0, 1):
        token = (await made(world, "etcd", IPAddresses=["10.0.0.11"], Shared=bool(later)))["JoinToken"]
        joined = read(await join(world, proof(world, later=later), token))

    assert await names(world, "etcd", joined["SecretID"]) == {"10.0.0.11"}


async def test_a_wrong_clock_frees_no_name(world):
    path, _ = await host(world, "intruder")
    await grant(world, DNSNames=[DB], IPAddresses=["192.0.2.1"])
    await signed(world)
    await grant(world, DNSNames=[])
    world.clock.set_wall(96 * HOUR)

    answers = [
        await grant(world, "intruder", DNSNames=[DB]),
        await invite(world, "intruder", DNSNames=[DB]),
        await put(world, path, {"DNSNames": [DB]}),
    ]

    assert [(each.status // 100, "the wall clock" in each.text) for each in answers] == [(5, True)] * 3
    read(await grant(world, IPAddresses=[]))  # taking a name back needs no clock


async def test_an_intermediate_that_excludes_a_granted_name_is_refused(world):
    company = Company.root(world.clock.now())

    async def install(domain):
        csr, limits = read(await put(world, f"{CA}/csr"))["CSR"], x509.NameConstraints([x509.DNSName(domain)], None)
        chain = company.sign(csr, extensions=[(limits, True)]) + company.pem
        return await world.fetch("PUT", f"{CA}/install-chain", AUTH, chain.encode())

    read(await install("example.org"))
    read(await grant(world, DNSNames=[DB]))

    assert f"exclude {DB}" in (await install("example.com")).text
    assert await names(world) == {DB}


async def test_a_name_for_all_services_of_a_host_is_reported_as_shared(world):
    (warning,) = read(await invite(world, "db", "intruder", HostName="h", DNSNames=["n1"], Shared=True))["Warnings"]

    assert warning == "n1 is shared by several services of the host: db, intruder"


async def test_a_restore_says_which_names_of_a_returning_grant_have_another_owner(world):
    await grant(world, DNSNames=[DB, "moved"])
    snapshot = await backup(world)
    await grant(world, DNSNames=[])
    await grant(world, "web", DNSNames=["moved"])

    kept, _, taken = read(await world.fetch("PUT", "/v1/snapshot/plan", AUTH, snapshot))["Warnings"]

    assert kept.endswith("differ from the snapshot: service web")
    assert taken == "these names do not return, because another service or host has or had them: db=moved"


async def test_a_template_that_goes_warns_of_the_clients_that_verify_its_names(world):
    read(await update(world, LeafDNSNames=["{service}.a", "{service}.b"]))

    (warning,) = read(await update(world, LeafDNSNames=["{service}.b", "{service}.c"]))["Warnings"]

    assert warning == "clients that connect to {service}.a refuse the new leaves, unless you grant that name"
