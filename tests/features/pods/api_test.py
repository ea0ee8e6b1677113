"""Each pod is a holder until it is gone, and plans say when pods renew and what to restart."""

import json
import re
from datetime import datetime

import pytest
import pytest_asyncio
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from msgspec.structs import replace

from caserver.common.pod_times import PROJECTION
from caserver.common.text.fields import Secret
from caserver.pki.certificates import load_certificate, public_key_der, uri_sans
from caserver.pki.keys import public_key_der as der_of
from caserver.server.api.call import Call
from caserver.server.api.handlers import pods as handlers
from caserver.server.api.options import Options
from caserver.server.holders.pod_table import SIGNERS_MAX
from caserver.server.internode.releases import Release
from caserver.server.node.pod_chains import PodChains
from caserver.server.operations.ca import IssuedLeaf
from caserver.server.state.stored.model import HOUR
from tests.testkit.api.acl_world import MASTER, get, made_token, put, secret_of
from tests.testkit.api.pods import PODS, RENEWAL, RESTART, ask, behind, change, pod, restart, sign, signer_of, tell
from tests.testkit.api.revoking import Fleet, fleet_of, new_key, read
from tests.testkit.api.world import running
from tests.testkit.builders import mesh
from tests.testkit.builders.pods import proven, stub_csr
from tests.testkit.builders.states import issue
from tests.testkit.judges.paths import verify_whole_chain
from tests.testkit.rigs.nodes import split_chain


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of() as found:
        yield found


def with_proof(wanted, key, uid=""):
    return wanted | dict(zip(("PublicKey", "Proof"), proven(key, uid or wanted["UID"]), strict=True))


async def later(fleet, seconds):
    fleet.world.clock.jump(seconds)
    await fleet.world.clock.advance(0)


@pytest.mark.quick(cases=4)
@pytest.mark.parametrize("leader", ["n1", "n2"])
@pytest.mark.parametrize("kind", ["csr", "ec", "rsa"])
async def test_a_leaf_has_the_key_of_the_pod_and_its_lifetime(kind, leader):
    key = rsa.generate_private_key(65537, 2048) if kind == "rsa" else new_key()
    wanted = pod(TTL="24h", CSR=stub_csr(key)) if kind == "csr" else with_proof(pod(TTL="24h"), key)
    async with fleet_of(dev=False, leader=leader) as fleet:
        result = await sign(fleet, wanted, RefreshAfter="20m")

    leaf = load_certificate(result["CertPEM"])
    assert (public_key_der(leaf), uri_sans(leaf)[0].rpartition("/")[2]) == (der_of(key.public_key()), "web")
    assert (leaf.not_valid_after_utc - leaf.not_valid_before_utc).total_seconds() == 24 * HOUR
    assert (datetime.fromisoformat(result["RefreshAt"]) - leaf.not_valid_before_utc).total_seconds() == 1200


async def test_each_pod_is_refused_on_its_own(fleet):
    token = await secret_of(fleet.world, 'service "web" { policy = "write" } service "old" { policy = "write" }')
    await change(fleet, "deny?service=old")
    cases = [
        (with_proof(pod(), new_key(), uid="ff"), 400, "no signature of the pod's UID"),
        (with_proof(pod(), new_key()) | {"PublicKey": proven(new_key(), "")[0]}, 400, "no signature"),
        (with_proof(pod(), ed25519.Ed25519PrivateKey.generate()), 400, "unsupported key type"),
        (with_proof(pod(), ec.generate_private_key(ec.SECP224R1())), 400, "its curve is secp224r1"),
        (pod(PublicKey="AAAA"), 400, "PublicKey is no SubjectPublicKeyInfo"),
        *((each(pod(Service="db")), 403, "service:write") for each in (dict, lambda one: with_proof(one, new_key()))),
        (with_proof(pod(Service="old"), new_key()), 403, "denied"),
    ]

    *refused, signed = read(await ask(fleet, *(each for each, _, _ in cases), pod(), token=token))

    assert [(each["Status"], text in each["Error"]) for each, (_, _, text) in zip(refused, cases, strict=True)] == [
        (status, True) for _, status, _ in cases
    ]
    assert ("CertPEM" in signed, fleet.state.active_root.live_leaves) == (True, 1)


async def test_keys_with_a_proof_count_for_the_signing_limit(fleet):
    read(
        await put(fleet.world, "/v1/connect/ca/configuration", {"Provider": "consul", "Config": {"CSRMaxPerSecond": 2}})
    )

    results = read(await ask(fleet, *(with_proof(pod(f"web-{number}"), new_key()) for number in range(3))))

    assert [each.get("Status") for each in results] == [None, None, 429]


async def test_a_revoked_key_gets_no_leaf(fleet):
    await sign(fleet, wanted := with_proof(pod(), new_key()))
    read(await fleet.ask({"service": "web"}))

    assert "may be stolen" in read(await ask(fleet, wanted))[0]["Error"]


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(
    "members",
    [
        {"Name": "web; rm -r /"},
        {"Name": "web\n"},
        {"Namespace": "-n"},
        {"Workload": "deployment/$(id)"},
        {"UID": "GET / HTTP/1.1"},
        {"Service": "a/b"},
        {"Leaves": 0},
        {"TTL": "1s"},
        {"CSR": "x", "PublicKey": "AAAA"},
    ],
)
async def test_names_that_would_end_up_in_a_command_are_checked(fleet, members):
    assert (await ask(fleet, pod(**members))).status == 400
    assert fleet.state.active_root.live_leaves == 0


async def test_a_mixed_cluster_names_the_upgrade():
    releases = dict.fromkeys(("n1", "n2", "n3"), Release("0.2.0", 2))
    async with fleet_of(dev=False, releases=releases) as fleet:
        answers = [await ask(fleet, pod()), await get(fleet.world, f"{PODS}?cluster=one")]
        answers.append(await put(fleet.world, "/v1/connect/ca/release?holder=a"))

    assert [(each.status, "needs cluster level 3" in each.text) for each in answers] == [(409, True)] * 3


async def test_plans_give_the_time_of_the_last_pod_and_the_workloads(fleet):
    await sign(fleet, pod("job-1", Workload="job/backup"), ClusterName="prod")
    await later(fleet, 600)
    await sign(fleet, pod())
    await sign(fleet, pod("db-0", Workload="statefulset/db", Service="db"))
    advice = [
        "Pods get new leaves only when their kubelet asks: 3 within 68 min. To be faster, restart them:",
        f"  # replace by hand: shop/job-1  # in prod; {await signer_of(fleet)}",
        f"{RESTART} statefulset/db  # {await signer_of(fleet)}",
    ]
    old = fleet.state.active_root.id

    for plan in (await change(fleet, "rotate?plan"), await change(fleet, "rotate")):
        assert (plan["Rotation"]["Leaves"], plan["Rotation"]["ReissueSeconds"]) == (3, RENEWAL)
        assert plan["Effects"][-3:] == advice
        assert f"Reissue all leaves within {RENEWAL} s." in plan["Steps"]
    assert "\n".join(advice) in "\n".join((await change(fleet, f"withdraw?plan&root={old}"))["Warnings"])
    assert (await change(fleet, "renew?plan&service=db"))["Effects"][
        -1
    ] == f"  kubectl -n shop rollout restart statefulset/db  # {await signer_of(fleet)}"
    status = read(await get(fleet.world, "/v1/connect/ca/status"))["Rotation"]
    assert (datetime.fromisoformat(status["MovedAt"]) - fleet.world.clock.now()).total_seconds() == RENEWAL
    assert (await get(fleet.world, "/v1/connect/ca/roots")).headers["X-Caserver-Reissue-Window"] == "30"
    await later(fleet, RENEWAL - 300)
    assert "2 within 5 min; 1 overdue" in " ".join((await change(fleet, f"withdraw?plan&root={old}"))["Warnings"])


async def test_plans_know_the_pods_while_acls_are_off():
    async with running() as world:
        await sign(Fleet(world), pod(), token="")

        assert RESTART in (await change(Fleet(world), "rotate?plan"))["Effects"]


async def test_other_names_need_the_time_of_the_pods_and_other_settings_do_not(fleet):
    await sign(fleet, pod())

    async def effects(**config):
        return read(await put(fleet.world, "/v1/connect/ca/plan?patch", {"Config": config}))["Effects"]

    assert await restart(fleet) in await effects(LeafDNSNames="{service}.mesh")
    assert await restart(fleet) not in await effects(CSRMaxPerSecond=9)


async def test_a_pod_is_behind_until_its_kubelet_has_written_its_own_new_leaf(fleet):
    await sign(fleet, pod("web-1"))
    await change(fleet, "rotate")
    await sign(fleet, pod("web-2"))
    await later(fleet, HOUR)
    assert await behind(fleet) == ["pod shop/web-1 of deployment/web"]

    await sign(fleet, pod("web-1"))
    await later(fleet, PROJECTION - 1)
    assert len(await behind(fleet)) == 1
    await later(fleet, 1)
    assert await behind(fleet) == []


async def test_a_late_pod_is_not_overdue_once_it_has_its_next_leaf(fleet):
    await sign(fleet, pod())
    await later(fleet, 2 * HOUR)
    assert ": 1 overdue" in (await change(fleet, "rotate?plan"))["Effects"][-2]

    await sign(fleet, pod())

    assert ": 1 within 68 min. " in (await change(fleet, "rotate?plan"))["Effects"][-2]


async def test_a_pod_with_two_leaves_is_behind_until_it_has_two_new_ones(fleet):
    for _ in range(2):
        await sign(fleet, pod(Leaves=2))
    await change(fleet, "rotate")
    await later(fleet, RENEWAL)

    for expected in (1, 0):
        await sign(fleet, pod(Leaves=2))
        await later(fleet, PROJECTION)
        assert len(await behind(fleet)) == expected


@pytest.mark.slow
@pytest.mark.parametrize("is_delivered", [True, False])
async def test_a_short_leaf_of_a_pod_does_not_hide_its_long_one(fleet, is_delivered):
    for ttl in ("24h", "1h"):
        await sign(fleet, pod(Leaves=2, TTL=ttl), is_delivered=is_delivered, RefreshAfter="6h")
    await change(fleet, "rotate")

    for _ in range(15):  # until the long one is overdue
        await later(fleet, 1800)
        await sign(fleet, pod(Leaves=2, TTL="1h"), RefreshAfter="6h")
    assert len(await behind(fleet)) == 1

    await sign(fleet, pod(Leaves=2, TTL="24h"), RefreshAfter="6h")
    await later(fleet, PROJECTION)
    assert await behind(fleet) == []


async def test_a_long_leaf_stays_until_it_is_due_although_a_short_one_outlives_it(fleet):
    await sign(fleet, pod(Leaves=2, TTL="90m"))
    await change(fleet, "rotate")

    for seconds in (31 * 60, PROJECTION):
        await sign(fleet, pod(Leaves=2, TTL="1h"))
        await later(fleet, seconds)

    assert len(await behind(fleet)) == 1


async def test_no_restart_is_advised_once_the_token_of_the_signer_has_expired(fleet):
    token = await made_token(fleet.world, 'service "web" { policy = "write" }', ExpirationTTL="2m")
    await sign(fleet, pod(), token=token["SecretID"], is_delivered=False)
    await later(fleet, 130)

    assert "1 without a signer" in (await change(fleet, "rotate?plan"))["Effects"][-1]


async def test_only_the_signer_can_say_that_a_leaf_has_reached_its_pod(fleet):
    other = await secret_of(fleet.world, 'service "db" { policy = "write" }')
    await sign(fleet, pod())
    await change(fleet, "rotate")
    first, _ = [await sign(fleet, pod(), is_delivered=False) for _ in range(2)]
    delivered = [{"UID": pod()["UID"], "SerialNumber": first["SerialNumber"]}]

    for options, expected in (({"token": other}, 1), ({"Cluster": "two"}, 1), ({}, 0)):
        await tell(fleet, Delivered=delivered, **options)
        await later(fleet, PROJECTION)
        assert len(await behind(fleet)) == expected


async def test_a_pod_may_have_a_leaf_whose_delivery_nobody_has_reported(fleet):
    await sign(fleet, pod(), is_delivered=False)
    await change(fleet, "rotate")

    assert len(await behind(fleet)) == 1


async def test_a_late_report_of_a_leaf_does_not_bring_its_pod_back_but_a_new_leaf_does(fleet):
    await sign(fleet, pod())
    last = await sign(fleet, pod(), is_delivered=False)
    await tell(fleet, Gone=[pod()["UID"]], Delivered=[{"UID": pod()["UID"], "SerialNumber": last["SerialNumber"]}])
    assert read(await get(fleet.world, f"{PODS}?cluster=one"))["Pods"] == {}

    await sign(fleet, pod())

    assert read(await get(fleet.world, f"{PODS}?cluster=one"))["Pods"] == {"shop": [pod()["UID"]]}


async def test_a_lifetime_that_kubernetes_refuses_costs_no_leaf(fleet):
    read(await put(fleet.world, "/v1/connect/ca/service/web", {"TTL": "59m"}))

    (result,) = read(await ask(fleet, pod()))

    assert ("less than an hour" in result["Error"], fleet.state.active_root.live_leaves) == (True, 0)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", ["made up", "one"])
async def test_a_revocation_neither_waits_for_the_pods_of_the_thief_nor_restarts_them(fleet, cluster):
    thief, signer = await fleet.token("db"), await secret_of(fleet.world, 'service "web" { policy = "write" }')
    forged = pod("coredns", Workload="deployment/coredns", Service="db")
    await sign(fleet, forged, token=thief.token, Cluster=cluster, RefreshAfter="30h", is_delivered=False)
    await sign(fleet, pod(), token=signer)
    for number in range(SIGNERS_MAX):
        read(await get(fleet.world, f"{PODS}?cluster={number or 'one'}&refresh-after=10m", thief.token))

    for query in ({"accessor-id": thief.id, "plan": "true"}, {"accessor-id": thief.id}):
        found = read(await fleet.ask(query))
        assert (found["PodSeconds"], found["PodAdvice"][1:]) == (RENEWAL, [await restart(fleet, signer)])
        assert "1 without a signer" in found["PodAdvice"][0]


async def test_pods_whose_signer_has_lost_its_token_stay_in_all_warnings():
    async with fleet_of(dev=False, node="n1", leader="n2") as fleet:
        old, stolen, other = fleet.state.active_root.id, await fleet.token(), await fleet.token()
        await change(fleet, "rotate")
        await sign(fleet, pod(), token=stolen.token)
        await behind(fleet)
        assert (
            await fleet.world.fetch("DELETE", f"/v1/acl/token/{stolen.id}", {"X-Consul-Token": MASTER})
        ).status == 200

        assert any("java-spiffe" in each for each in (await change(fleet, f"withdraw?plan&root={old}"))["Warnings"])
        found = read(await fleet.ask({"accessor-id": stolen.id}))
        assert found["PodAdvice"] == [
            "Pods get new leaves only when their kubelet asks: 1 without a signer whose token allows their service."
        ]
        assert any("pods accept the stolen leaves" in each for each in found["Warnings"])

        read(await get(fleet.world, f"{PODS}?cluster=one&refresh-after=1h", other.token))
        assert read(await fleet.ask({}))["PodAdvice"][1:] == [await restart(fleet, other.token)]


async def test_a_server_knows_the_pods_of_another_one_and_only_leaves_that_were_sent():
    async with fleet_of(dev=False, node="n1", leader="n2") as fleet:
        for name, is_sent in (("gone", True), ("running", True), ("unsent", False)):
            body = json.dumps({"Cluster": "one", "Pods": [pod(name, CSR=stub_csr(new_key()))]}).encode()
            call = Call(Options(token=Secret(MASTER)), "127.0.0.1:1", body=body)
            (await handlers.sign(fleet.world.hop.servers["n2"].node, call)).on_end(is_sent)

        await tell(fleet, Gone=[pod("gone")["UID"]])

        await change(fleet, "rotate")
        assert await behind(fleet) == ["pod shop/running of deployment/web"]


@pytest.mark.parametrize(("days", "length", "anchor"), [(7, 2, "old"), (1, 1, "new")])
async def test_a_pod_gets_no_cross_signed_certificate_that_ends_before_its_leaf(fleet, days, length, anchor):
    old, new, root = mesh.root("ec-256"), mesh.root("ec-384"), fleet.state.active_root
    roots = replace(root, id="old", pem=old, active=False), replace(root, id="new", pem=new)
    chain = mesh.leaf(new, "ec-384") + mesh.crossed(new, old=old, old_key="ec-256", days=days)

    found = PodChains(replace(fleet.state, roots=roots), int(mesh.NOW.timestamp())).of(
        IssuedLeaf(1, chain, "web", "", 0, 0, "new", 0, 0)
    )

    assert (len(split_chain(found[0])), found[1]) == (length, anchor)


async def test_only_a_signer_of_its_cluster_and_service_sees_and_releases_a_pod(fleet):
    web, db = [await secret_of(fleet.world, f'service "{each}" {{ policy = "write" }}') for each in ("web", "db")]
    await sign(fleet, pod())

    async def held(cluster, token):
        return read(await get(fleet.world, f"{PODS}?cluster={cluster}", token))

    assert await held("one", web) == {"Pods": {"shop": [pod()["UID"]]}, "Behind": False}
    await change(fleet, "rotate")
    assert (await held("one", web))["Behind"]
    assert await held("one", db) == await held("two", web) == {"Pods": {}, "Behind": False}
    await tell(fleet, db, Gone=[pod()["UID"]])
    await tell(fleet, web, Gone=[pod()["UID"]], Cluster="two")
    assert len(await behind(fleet)) == 1

    await tell(fleet, web, Gone=[pod()["UID"]])

    assert (await behind(fleet), (await held("one", web))["Pods"]) == ([], {})


async def test_the_leader_knows_the_pods_of_a_follower_and_their_end():
    async with fleet_of(dev=False, node="n1", leader="n2") as fleet:
        old = fleet.state.active_root.id
        await sign(fleet, pod())
        await change(fleet, "rotate")
        assert await restart(fleet) in (await change(fleet, f"withdraw?plan&root={old}"))["Warnings"]

        await tell(fleet, Gone=[pod()["UID"]])

        assert (await change(fleet, f"withdraw?plan&root={old}"))["Warnings"] == []


async def test_pods_are_named_among_unknown_holders_while_a_signer_calls():
    async with fleet_of(dev=False, node="n1", leader="n2") as fleet:
        old = fleet.state.active_root.id
        fleet.world.leader_log.commit(
            issue(fleet.state, "web", at=int(fleet.world.clock.now().timestamp()))
        )  # no receipt
        await change(fleet, "rotate")

        async def doubt():
            return (await change(fleet, f"withdraw?plan&root={old}"))["Warnings"][-1]

        assert "restart all pods" not in await doubt()
        for cluster, wish in (("one", "9000h"), ("one", "2h"), ("two", "10m")):
            await later(fleet, 1)
            read(await get(fleet.world, f"{PODS}?cluster={cluster}&refresh-after={wish}"))
            assert re.search(r" (2169|129) min", await doubt())  # at most half of LeafCertTTL
        assert (await doubt()).endswith(
            f"restart all pods from before the rotation, or wait until 129 min after it; {await signer_of(fleet)}"
        )
        await later(fleet, 24 * HOUR)
        assert "restart all pods" not in await doubt()


async def test_a_pod_gets_no_chain_to_a_root_that_will_go(fleet):
    old = fleet.state.active_root.id
    await change(fleet, "rotate")
    before = await sign(fleet, pod("web-1", Workload="deployment/early"))
    (warning,) = (await change(fleet, f"withdraw?plan&root={old}"))["Warnings"]
    assert warning.endswith(
        f"first, to give them other chains, run: caserver roots distrust {old}"
    )  # a restart would not help yet
    await change(fleet, f"distrust?root={old}")
    after = await sign(fleet, pod("web-2"))

    warnings = (await change(fleet, f"withdraw?root={old}"))["Warnings"]

    roots, now = [each.pem for each in fleet.state.roots], fleet.world.clock.now()
    assert [verify_whole_chain(split_chain(each["CertPEM"]), roots, now) is None for each in (before, after)] == [
        False,
        True,
    ]
    assert "java-spiffe" in warnings[0]
    assert warnings[1] == f"  kubectl -n shop rollout restart deployment/early  # {await signer_of(fleet)}"
    assert warnings[2].startswith("pods accept the stolen leaves for up to 100 s")


@pytest.mark.slow
async def test_a_revocation_waits_until_the_operator_has_restarted_the_pods(fleet):
    await fleet.host("thief")
    await sign(fleet, pod())
    plan = read(await fleet.ask({"host": "thief", "plan": "true"}))
    assert (plan["PodSeconds"], plan["PodAdvice"][-1]) == (RENEWAL, await restart(fleet))
    began, chains = fleet.world.clock.monotonic(), []

    async def restart_late():
        if not chains and fleet.world.clock.monotonic() > began + 200:
            chains.append((await sign(fleet, pod("web-2")))["CertPEM"])
            await tell(fleet, Gone=[pod()["UID"]])

    fleet.each_second.append(restart_late)
    report = await fleet.revoke({"host": "thief"})

    assert (report["RootIDs"], report["Behind"]) == ([], [])
    assert verify_whole_chain(split_chain(chains[0]), [fleet.state.active_root.pem], fleet.world.clock.now()) is None
    assert sum(RESTART in each for each in fleet.told) == 1
    assert sum(each.startswith("Waiting for new leaves") for each in fleet.told) < 12
    assert any("pods accept the stolen leaves for up to 100 s" in each for each in report["Warnings"])


@pytest.mark.slow
async def test_a_revocation_names_the_workloads_once_their_signer_has_a_new_token(fleet):
    stolen, other = await fleet.token(), await fleet.token()
    await sign(fleet, pod(), token=stolen.token)

    async def signer_and_operator():
        if any(RESTART in each for each in fleet.told):
            await tell(fleet, Gone=[pod()["UID"]])
        await get(fleet.world, f"{PODS}?cluster=one&refresh-after=1h", other.token)

    fleet.each_second.append(signer_and_operator)

    assert (await fleet.revoke({"accessor-id": stolen.id}))["RootIDs"] == []
    assert sum(RESTART in each for each in fleet.told) == 1


@pytest.mark.slow
async def test_force_does_not_wait_for_pods_and_names_them(fleet):
    await fleet.host("thief")
    await sign(fleet, pod())
    began = fleet.world.clock.monotonic()

    report = await fleet.revoke({"host": "thief"}, force=True)

    assert (report["RootIDs"], report["PodAdvice"][-1]) == ([], await restart(fleet))
    assert fleet.world.clock.monotonic() - began < 120


async def test_a_caller_can_name_itself_and_leave(fleet):
    token = await secret_of(fleet.world, 'service "web" { policy = "write" }')
    other = await secret_of(fleet.world, 'service_prefix "w" { policy = "write" }')
    for name in ("node-1", "node-1", "node-2"):
        body = {"CSR": stub_csr(new_key()), "Service": "web"}
        read(await put(fleet.world, f"/v1/connect/ca/sign?holder={name}", body, token))
    await change(fleet, "rotate")
    assert [each.split(" ", 2)[2] for each in await behind(fleet)] == ["on node-1", "on node-2"]

    for caller, name in ((token, "node-1"), (other, "node-2")):
        assert (await put(fleet.world, f"/v1/connect/ca/release?holder={name}", token=caller)).status == 200

    assert [each.split(" ", 2)[2] for each in await behind(fleet)] == ["on node-2"]
    for query in ("", "?holder=a%20b"):
        assert (await put(fleet.world, f"/v1/connect/ca/release{query}", token=token)).status == 400
    assert json.loads((await get(fleet.world, "/v1/connect/ca/status")).text)["Leaves"] == 3
