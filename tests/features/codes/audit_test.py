"""Entries of the audit say in typed members what they are about."""

import pytest

from caserver.server.acl.refusals import NEEDS_MAX
from tests.features.health.site import FORMER, site_of
from tests.testkit.api import machines
from tests.testkit.api.acl_world import get, put, secret_of
from tests.testkit.api.revoking import read

pytestmark = pytest.mark.slow
KINDS = {("Other", ""), ("Revocation", ""), ("HostLogin", ""), ("JWTLogin", "cloud")}


async def entries(world):
    return read(await get(world, "/v1/operator/audit?limit=100"))["Entries"]


@pytest.mark.parametrize(("options", "kinds"), [({}, KINDS), ({"releases": FORMER}, {("", "")})])
async def test_entries_have_their_kind_when_all_servers_can_read_it(options, kinds):
    async with site_of("n2", **options) as site:
        await machines.set_up(site.world)
        await site.fleet.host("web-1")
        read(await site.fleet.ask({"service": "web"}))
        await machines.post(site.world, machines.JOIN, {"Proof": "a.b.c"})
        await machines.post(site.world, "/v1/acl/login", {"AuthMethod": "cloud", "BearerToken": "a.b.c"})

        assert {(entry["Kind"], entry["AuthMethod"]) for entry in await entries(site.world)} == kinds


async def test_a_long_name_of_an_auth_method_is_cut():
    async with site_of("n1") as site:
        await machines.post(site.world, "/v1/acl/login", {"AuthMethod": "x" * 2 * NEEDS_MAX, "BearerToken": "a.b.c"})

        assert {entry["AuthMethod"] for entry in await entries(site.world)} == {"", "x" * NEEDS_MAX}


async def test_refusals_are_counted_by_their_permission_whatever_its_name():
    async with site_of("n1") as site:
        token = await secret_of(site.world, "")
        for service in ("web", "db"):
            await get(site.world, f"/v1/agent/connect/ca/leaf/{service}", token=token)
        await put(site.world, "/v1/acl/policy", {"Name": "p"}, token=token)

        refused = [entry["Permission"] for entry in await entries(site.world) if not entry["Allowed"]]
        assert sorted(refused) == ["acl:write", "service:write on web"]
