"""Operators grant names and lifetimes, and leaves have exactly those. All requests go through a follower."""

import asyncio
from ipaddress import ip_address

import pytest
import pytest_asyncio
from cryptography import x509

from caserver.server.internode.releases import Release
from tests.testkit.api.acl_world import get, guarded, put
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
from tests.testkit.api.hosts import made
from tests.testkit.api.revoking import read
from tests.testkit.rigs.nodes import csr_for, operator_root


@pytest_asyncio.fixture
async def world():
    async with guarded(dev=False, node="n2") as found:
        yield found


async def test_without_grants_leaves_and_answers_have_nothing_new(world):
    await host(world, "db")
    leaf = await signed(world)

    assert content(leaf) == content(await cached(world)) == (set(), "", 72 * HOUR)
    assert ("Revision" in leaf, await announced(world)) == (False, None)


async def test_every_way_to_a_leaf_gives_the_grant_of_its_service(world):
    read(await update(world, **MESH))
    read(
        await grant(
            world, DNSNames=[" DB.Example.org."], IPAddresses=["::ffff:192.0.2.1", "[2001:DB8:0::1]"], TTL="15m"
        )
    )
    db = {"db.mesh.internal", DB, "192.0.2.1", "2001:db8::1"}, "CN=db.mesh.internal", 900
    proxy = {"db-sidecar-proxy.mesh.internal"}, "CN=db-sidecar-proxy.mesh.internal", 72 * HOUR
    csrs = [csr_for(each, trust_domain=world.log.state.trust_domain) for each in ("db", "db-sidecar-proxy") * 2]

    assert content(await signed(world)) == content(await cached(world)) == db
    assert [*map(content, read(await put(world, f"{CA}/sign", {"CSRs": csrs})))] == [db, proxy, db, proxy]
    singly = await asyncio.gather(*(put(world, f"{CA}/sign", {"CSR": each}) for each in csrs))
    assert [content(read(each)) for each in singly] == [db, proxy, db, proxy]


async def test_a_common_name_is_never_bare_or_shortened(world):
    lacking = ["api.mesh.internal", "pay_api", "x" * 51]
    for each in (*lacking, "x" * 50):
        await signed(world, each)

    (warning,) = read(await update(world, **MESH))["Warnings"]

    assert f"no common name: {', '.join(lacking)}; " in warning
    assert [content(await signed(world, each))[1] for each in lacking] == ["", "", ""]
    assert content(await signed(world, "x" * 50))[1] == f"CN={'x' * 50}.mesh.internal"


async def test_another_common_name_alone_replaces_cached_leaves(world):
    read(await update(world, **MESH))
    await cached(world)

    plan = read(await update(world, LeafCommonName=None))
    await world.clock.advance(30)

    assert "refuse the new leaves" in plan["Warnings"][0]
    assert content(await cached(world))[:2] == ({"db.mesh.internal"}, "")


async def test_a_csr_may_repeat_its_grant_but_adds_nothing(world):
    await grant(world, DNSNames=[DB], IPAddresses=["192.0.2.1"])
    own, other = (x509.IPAddress(ip_address(each)) for each in ("192.0.2.1", "192.0.2.2"))

    assert content(await signed(world, CSR=nameless(own, x509.DNSName(DB.upper()))))[:2] == ({DB, "192.0.2.1"}, "")
    for name in (other, x509.DNSName(f"a.{DB}"), x509.DNSName("192.0.2.1")):
        request = put(world, f"{CA}/sign", {"CSR": nameless(own, name), "Service": "db"})
        assert f"only its URI and {DB}, 192.0.2.1 are allowed" in await refusal(world, request)


async def test_a_service_beside_the_csr_needs_its_permission(world):
    (_, token), web = await host(world, "web"), csr_for("web", trust_domain=world.log.state.trust_domain)
    for body, text in (
        ({"CSR": nameless(), "Service": "db"}, "403 Permission denied"),
        ({"CSR": web, "Service": "db"}, 'is for the service "web", the request for "db"'),
        ({"CSR": nameless()}, "or -service (Service) beside the CSR"),
        ({"CSR": nameless(), "Service": "web/../db"}, "not in the expected format"),
        ({"CSR": web, "TTL": "9m"}, "at least 10m"),
    ):
        assert text in await refusal(world, put(world, f"{CA}/sign", body, token))


async def test_the_shortest_of_wish_grant_and_setting_is_the_lifetime(world):
    plan = read(await grant(world, TTL="2h"))

    assert "outage of the CA of 54m with an agent or Identity, and of 12m with" in plan["Effects"][-1]
    assert [content(await signed(world, TTL=each))[2] for each in ("10m", "3h")] == [600, 2 * HOUR]
    read(await update(world, LeafCertTTL="1h"))
    assert content(await signed(world))[2] == HOUR


@pytest.mark.quick(cases=5)
@pytest.mark.parametrize(
    ("members", "text"),
    [
        *(
            ({"DNSNames": [DB, each]}, "use letters")
            for each in ("", "a..b", "-a.b", "a_b.c", "a\nb", "a" * 64, "a." * 128)
        ),
        *(({"DNSNames": [each]}, "with -ip") for each in ("192.0.2.1", "::1", "db:5432", "https://db")),
        ({"DNSNames": ["*.example.org"]}, "wildcard"),
        ({"DNSNames": ["\N{KELVIN SIGN}afka.org"]}, "xn--"),
        *(({"DNSNames": [each]}, "Punycode") for each in ("xn--" + "9" * 20, "xn---tda.org")),
        ({"DNSNames": [f"n{each}" for each in range(32)], "IPAddresses": ["::1"]}, "at most 32"),
        *(
            ({"IPAddresses": [each]}, f'"{each}" is not valid')
            for each in (DB, "10.0.0.0/8", "::", "224.0.0.1", "fe80::1%e")
        ),
        *(({"TTL": each}, "at least 10m") for each in ("599s", "-1h", "1ms")),
        ({"TTL": "73h"}, "at most 72h"),
        ({"TTL": "15"}, "such as 15m"),
    ],
)
async def test_an_invalid_grant_is_refused_with_the_reason(world, members, text):
    assert text in await refusal(world, grant(world, **members))


async def test_a_name_has_one_owner_unless_it_is_shared(world):
    await grant(world, DNSNames=[DB])
    first, _ = await host(world, "etcd", HostName="n1", IPAddresses=["192.0.2.1"])
    await made(world, "etcd", HostName="n2", DNSNames=["n2"])

    for request, owner in (
        (grant(world, "web", DNSNames=[f"{DB.upper()}."]), "the service db"),
        (put(world, first, {"DNSNames": [DB]}), "the service db"),
        (grant(world, IPAddresses=["::ffff:192.0.2.1"]), "etcd on the host n1"),
        (invite(world, "etcd", DNSNames=["n2"]), "etcd on the join token n2"),
        (invite(world, "a", "b", DNSNames=["a=n3", "b=n3"]), "the service a"),
    ):
        assert f"belongs to {owner};" in await refusal(world, request)
    read(await grant(world, "web", DNSNames=[DB], Shared=True))
    read(await grant(world, DNSNames=[DB, "other"]))  # a name that stays needs no new consent
    assert (await names(world, "web"), await names(world)) == ({DB}, {DB, "other"})


async def test_another_service_gets_a_freed_name_after_its_last_leaf(world):
    await grant(world, DNSNames=[DB], TTL="10m")
    await signed(world)
    assert f"clients that connect to {DB} refuse" in (await world.fetch("DELETE", f"{CA}/service/db", AUTH)).text
    assert await names(world) == set()

    assert f"leaves of the service db may have {DB} until" in await refusal(world, grant(world, "web", DNSNames=[DB]))
    await world.clock.advance(600)
    read(await grant(world, "web", DNSNames=[DB]))


async def test_a_name_that_the_template_still_gives_is_not_called_lost(world):
    read(await update(world, **MESH))
    read(await grant(world, DNSNames=["db.mesh.internal", DB]))
    await signed(world)

    assert f"clients that connect to {DB} refuse" in (await grant(world, DNSNames=[])).text
    assert await names(world) == {"db.mesh.internal"}


async def test_the_name_of_a_host_goes_at_once_only_to_the_same_service(world):
    path, token = await host(world, "db", "web", DNSNames=["db=n1"])
    await signed(world, token=token)
    assert "may have n1" in await refusal(world, put(world, path, {"DNSNames": ["web=n1"]}))
    await world.fetch("DELETE", path, AUTH)

    assert "may have n1" in await refusal(world, invite(world, "web", DNSNames=["n1"]))
    read(await invite(world, "db", DNSNames=["n1"]))


async def test_names_of_a_host_are_only_for_its_own_keys(world):
    await grant(world, DNSNames=[DB])
    path, token = await host(world, "db", "web", DNSNames=["db=n1"], IPAddresses=["db=192.0.2.1"])
    _, other = await host(world, "db")
    listed = read(await put(world, f"{CA}/sign", {"CSRs": [nameless(), nameless()], "Service": "db"}, token))

    assert await names(world, token=token) == content(listed[1])[0] == {DB, "n1", "192.0.2.1"}
    assert await names(world, token=other) == content(await cached(world, token=token))[0] == {DB}
    assert await names(world, "web", token) == await names(world, "db-sidecar-proxy", token) == set()
    assert read(await put(world, path, {"DNSNames": []}))["IPAddresses"] == ["db=192.0.2.1"]
    assert "IPAddresses" not in read(await put(world, path, {"Services": ["web"]}))


async def test_a_name_of_a_host_needs_one_service_and_one_machine(world):
    assert "as in db=n1" in await refusal(world, invite(world, "db", "web", DNSNames=["n1"]))
    assert "no such service" in await refusal(world, invite(world, "db", DNSNames=["web=n1"]))
    assert "several hosts has no names" in await refusal(world, invite(world, "db", DNSNames=["n1"], Uses=2))
    assert read(await invite(world, "db", "web", DNSNames=["n1"], Shared=True))["DNSNames"] == ["db=n1", "web=n1"]


async def test_templates_and_grants_never_give_one_name_to_two_services(world):
    read(await update(world, **MESH))
    await host(world, "pg", HostName="n1", DNSNames=[DB])

    assert "the service web, by" in await refusal(world, grant(world, DNSNames=["web.mesh.internal"], Shared=True))
    change = update(world, LeafDNSNames="{service}.example.org", LeafCommonName=None)
    assert f"pg on the host n1: {DB} belongs to the service db" in await refusal(world, change)
    read(await grant(world, DNSNames=["db.mesh.internal", "n1.hosts.mesh.internal"]))


async def test_names_stay_within_the_constraints_of_every_listed_root(world):
    limited = operator_root("ec-384", trust_domain=world.log.state.trust_domain, permitted="example.org")
    await grant(world, DNSNames=["db.example.com"])
    assert "exclude db.example.com" in await refusal(world, update(world, **limited))
    await grant(world, DNSNames=[DB])
    read(await update(world, **limited))
    read(await put(world, f"{CA}/rotate"))

    for request in (grant(world, DNSNames=["db.example.com"]), invite(world, "db", DNSNames=["db.example.com"])):
        assert "Name Constraints" in await refusal(world, request)
    assert await names(world) == {DB}


async def test_renew_and_a_new_grant_replace_the_cached_key_of_one_service_once(world):
    db, web = await cached(world), await cached(world, "web")
    for change in (put(world, f"{CA}/renew?service=db"), put(world, f"{CA}/renew?service=db"), grant(world, TTL="1h")):
        read(await change)
        await world.clock.advance(30)
        before, db = db, await cached(world)
        await world.clock.advance(60)

        assert db["PrivateKeyPEM"] != before["PrivateKeyPEM"]
        assert (await cached(world), await cached(world, "web")) == (db, web)


async def test_a_caller_learns_of_each_change_of_its_grant(world):
    path, token = await host(world, "db")
    seen = [None, ""]
    for change in (
        grant(world, TTL="1h"),
        put(world, path, {"DNSNames": ["n1"]}),
        put(world, f"{CA}/renew?service=db"),
    ):
        read(await change)
        body = b'{"Services": ["web", "db"]}'
        (found,) = read(await world.fetch("POST", f"{CA}/grants", {"X-Consul-Token": token}, body))
        leaf = await signed(world, token=token)

        assert ({*found["DNSNames"]}, found["Revision"], found["TTL"]) == (content(leaf)[0], leaf["Revision"], "1h")
        seen += [await announced(world), found["Revision"]]
    assert len({*seen}) == len(seen)


async def test_a_retry_renews_once(world):
    for _ in range(2):
        before = world.log.state
        read(await world.fetch("PUT", f"{CA}/renew?service=db", AUTH | {"Idempotency-Key": "k" * 16}))

    assert world.log.state is before


async def test_a_restore_keeps_present_grants_and_gives_no_name_a_second_owner(world):
    for service, granted in (("db", [DB, "kept", "passed-on"]), ("web", ["old"])):
        await grant(world, service, DNSNames=granted)
    path, token = await host(world, "etcd", DNSNames=["n1"])
    snapshot = await backup(world)
    for service, granted in (("db", []), ("web", ["passed-on"]), ("web", [DB])):
        read(await grant(world, service, DNSNames=granted))
    read(await put(world, path, {"DNSNames": ["n2"]}))
    _, later = await host(world, "mail", DNSNames=["n3"])
    await signed(world, "mail", later)
    before = await announced(world)

    await restore(world, snapshot)

    assert [await names(world), await names(world, "web"), await names(world, "etcd", token)] == [
        {"kept"},
        {DB},
        {"n2"},
    ]
    assert await announced(world) != before
    assert "may have n3" in await refusal(world, grant(world, DNSNames=["n3"]))


async def test_a_name_that_a_restored_template_covers_leaves_the_grant_and_is_reported(world):
    read(await update(world, **MESH))
    snapshot = await backup(world)
    read(await update(world, **dict.fromkeys(MESH)))
    read(await grant(world, DNSNames=["web.mesh.internal", DB]))

    await restore(world, snapshot)

    assert await names(world) == {"db.mesh.internal", DB}
    assert "web.mesh.internal belongs to" in read(await get(world, f"{CA}/services"))["Omitted"][0]
    read(await update(world, LeafDNSNames="{service}.mesh.internal,{service}.other"))
    assert "NamesOmitted" in (await get(world, "/v1/status/ready")).text
    read(await grant(world, DNSNames=[DB]))
    assert "NamesOmitted" not in (await get(world, "/v1/status/ready")).text


async def test_grants_do_not_pass_to_another_ca(world):
    async with guarded(cluster_id="99999999-1111-4222-8333-444455556666", seed=2) as other:
        await grant(other, "web", DNSNames=[DB])
        snapshot = await backup(other)
    await grant(world, DNSNames=[DB])

    await restore(world, snapshot)

    assert (await names(world), await names(world, "web")) == (set(), {DB})


async def test_an_older_leader_gets_no_request_that_it_cannot_read():
    async with guarded(dev=False, node="n2", releases={"n1": Release("0.2.0", 2)}) as world:
        csr, sent = csr_for("db", trust_domain=world.log.state.trust_domain), []
        world.hop.alter_request = world.hop.alter_answer = lambda frame: sent.append(frame) or frame
        for request in (
            grant(world, TTL="1h"),
            put(world, f"{CA}/renew?service=db"),
            invite(world, "db", DNSNames=["n1"]),
            put(world, f"{CA}/sign", {"CSR": csr, "TTL": "1h"}),
            put(world, f"{CA}/sign", {"CSR": csr, "Service": "db"}),
        ):
            assert "needs cluster level 3" in await refusal(world, request)
        read(await put(world, f"{CA}/sign", {"CSR": csr}))
        read(await invite(world, "db"))

    assert [word for word in (b"ClientCSR", b"terms", b"revision", b"names", b"claims") if word in b"".join(sent)] == [
        b"ClientCSR"
    ]
