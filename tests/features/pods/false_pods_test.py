"""A caller that makes up pods cannot choose the time or the advice of a plan without being named."""

import pytest

from caserver.server.holders.pod_table import SIGNERS_MAX, PodTable
from caserver.server.holders.pods import Signer
from caserver.server.state.stored.model import HOUR
from tests.testkit.api.acl_world import get, put
from tests.testkit.api.pods import PODS, RENEWAL, ask, behind, change, pod, restart, sign, signer_of
from tests.testkit.api.revoking import fleet_of, read

COREDNS = pod("coredns", Namespace="kube-system", Workload="deployment/coredns", Service="db")


@pytest.mark.parametrize("leader", ["n1", "n2"])
async def test_a_host_can_neither_add_nor_see_nor_remove_pods(leader):
    async with fleet_of(dev=False, leader=leader) as fleet:
        await sign(fleet, pod())
        host = await fleet.host("web-1")

        answers = [
            await ask(fleet, pod("made-up"), token=host.token, RefreshAfter="36h"),
            await get(fleet.world, f"{PODS}?cluster=one&refresh-after=36h", host.token),
            await put(fleet.world, f"{PODS}/report", {"Cluster": "one", "Gone": [pod()["UID"]]}, host.token),
        ]

        assert [(each.status, "belongs to a joined host" in each.text) for each in answers] == [(403, True)] * 3
        plan = await change(fleet, "rotate")
        assert (plan["Rotation"]["ReissueSeconds"], plan["Effects"][-1]) == (RENEWAL, await restart(fleet))
        assert "pod shop/web-1 of deployment/web" in await behind(fleet)


async def test_a_host_that_an_older_server_has_taken_for_a_signer_does_not_count():
    async with fleet_of() as fleet:
        host, table = await fleet.host("web-1"), PodTable(lambda *_: True)
        of_host = read(await get(fleet.world, "/v1/acl/token/self", host.token))["AccessorID"]
        honest = (await fleet.token()).id

        table.add_signer(Signer("one", f"host {host.id}", of_host, 36 * HOUR, 0), 0)
        table.add_signer(Signer("one", f"token {honest}", honest, HOUR, 0), 0)

        assert (table.renewal(fleet.state.acl, 0), table.renewers(fleet.state.acl, 0)) == (HOUR, (f"token/{honest}",))


@pytest.mark.parametrize("cluster", ["made-up", "one"])
async def test_a_revocation_names_the_token_that_has_made_up_a_pod(cluster):
    async with fleet_of() as fleet:
        signer, liar = await fleet.token("web"), await fleet.token("db")
        await fleet.host("stolen")
        await sign(fleet, pod(), token=signer.token)
        await sign(fleet, COREDNS, token=liar.token, Cluster=cluster, RefreshAfter="36h", is_delivered=False)
        made_up = f"  kubectl -n kube-system rollout restart deployment/coredns  # {await signer_of(fleet, liar.token)}"

        report = read(await fleet.ask({"host": "stolen"}))
        assert set(report["PodAdvice"][1:]) == {await restart(fleet, signer.token), made_up}

        report = read(await fleet.ask({"accessor-id": liar.id}))
        assert (report["PodSeconds"], report["PodAdvice"][1:]) == (RENEWAL, [await restart(fleet, signer.token)])


async def test_the_token_that_decides_the_time_is_named_however_many_workloads_there_are():
    async with fleet_of() as fleet:
        signer, liar = await fleet.token("web"), await fleet.token("db")
        read(await ask(fleet, *(pod(f"a{n}", Workload=f"deployment/a{n}") for n in range(30)), token=signer.token))
        await sign(fleet, COREDNS, token=liar.token, ClusterName="zzz", RefreshAfter="36h", is_delivered=False)

        effects = "\n".join((await change(fleet, "rotate?plan"))["Effects"])

        assert f"deployment/coredns  # in zzz; {await signer_of(fleet, liar.token)}" in effects
        assert "and 11 more" in effects


@pytest.mark.slow
async def test_a_token_cannot_leave_its_pods_to_the_real_signer_by_making_up_clusters():
    async with fleet_of() as fleet:
        liar = await fleet.token("db")
        await sign(fleet, pod())
        await sign(fleet, COREDNS, token=liar.token, is_delivered=False)
        for number in range(SIGNERS_MAX):
            read(await get(fleet.world, f"{PODS}?cluster={number}&refresh-after=10m", liar.token))

        (line,) = (each for each in (await change(fleet, "rotate?plan"))["Effects"] if "coredns" in each)

        assert f"token/{liar.id}" in line
