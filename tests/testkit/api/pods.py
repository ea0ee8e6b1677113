"""Signs leaves for pods over HTTP, and reports the pods as a signer does."""

from __future__ import annotations

import uuid

from caserver.common.pod_times import PROJECTION, REFRESH_DELAY
from caserver.server.state.stored.model import HOUR
from tests.testkit.api.acl_world import MASTER, get, put
from tests.testkit.api.revoking import new_key, read
from tests.testkit.builders.pods import stub_csr

PODS = "/v1/connect/ca/pods"
RESTART = "  kubectl -n shop rollout restart deployment/web"
RENEWAL = HOUR - 60 + REFRESH_DELAY + PROJECTION  # seconds after the signature; a leaf begins a minute before it


def pod(name="web-1", **members):
    uid = str(uuid.uuid5(uuid.NAMESPACE_DNS, name))
    return {"Namespace": "shop", "Name": name, "UID": uid, "Workload": "deployment/web", "Service": "web", **members}


async def ask(fleet, *pods, token=MASTER, **members):
    pods = [each if {"CSR", "PublicKey"} & each.keys() else {**each, "CSR": stub_csr(new_key())} for each in pods]
    return await put(fleet.world, f"{PODS}/sign", {"Cluster": "one", "Pods": pods, **members}, token)


async def sign(fleet, wanted, *, is_delivered=True, **options):
    (result,) = read(await ask(fleet, wanted, **options))
    assert "Error" not in result, result
    if is_delivered:
        await tell(fleet, Delivered=[{"UID": wanted["UID"], "SerialNumber": result["SerialNumber"]}])
    return result


async def tell(fleet, token=MASTER, **members):
    assert (await put(fleet.world, f"{PODS}/report", {"Cluster": "one", **members}, token)).status == 200


async def change(fleet, verb):
    return read(await put(fleet.world, f"/v1/connect/ca/{verb}"))


async def signer_of(fleet, token=MASTER):
    return f"signer: token/{read(await get(fleet.world, '/v1/acl/token/self', token))['AccessorID']}"


async def restart(fleet, token=MASTER):
    return f"{RESTART}  # {await signer_of(fleet, token)}"


async def behind(fleet):
    found = read(await get(fleet.world, "/v1/connect/ca/leaves?root=former"))
    assert found["Unknown"] == ""
    return [each["Holder"] for service in found["Leaves"] for each in service["Behind"]]
