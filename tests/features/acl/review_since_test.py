"""``operator review -since`` names every edit, and calls nothing unchanged without a record."""

import json
import re
from datetime import timedelta, timezone

import pytest

from caserver.server.internode.releases import Release
from tests.testkit.api.acl_world import get, made_token, put
from tests.testkit.api.hosts import OTHER_KEY, join, proof
from tests.testkit.api.logging_in import set_up, token_of
from tests.testkit.api.revoking import joined, read
from tests.testkit.builders import jwts
from tests.testkit.cli import at_leader, with_partners
from tests.testkit.doubles.partners import Domain

net, world, run = with_partners.net, with_partners.world, at_leader.run

MINUTE = 60


async def changes(run, since="2m"):
    found = json.loads(await run(f"operator review -since={since} -format=json"))
    return {(each["Kind"], each["ID"]): each["Change"] for each in found["Objects"]}


@pytest.mark.slow
async def test_every_edit_is_named_and_no_login(net, world, run):
    us, eu = net.hosts["us.test"], await net.cluster("eu")
    read(await us.add(eu))
    (edited, _), (quiet, _) = await joined(world, "edited"), await joined(world, "quiet", OTHER_KEY)
    token, other = await made_token(world, 'operator = "read"'), await made_token(world)
    policy = token["Policies"][0]
    method = {"Name": "Pods", "Type": "jwt", "Config": jwts.config()}
    read(await put(world, "/v1/acl/auth-method", method))
    rule = {"AuthMethod": "Pods", "BindType": "service", "BindName": "web"}
    rule = read(await put(world, "/v1/acl/binding-rule", rule))
    for path, document in (("deny?service=old", None), ("service/db", {"TTL": "1h"}), ("service/api", {"TTL": "1h"})):
        await us.do(path, document)
    await net.clock.advance(5 * MINUTE)
    assert {*(await changes(run)).values()} == {"unchanged", "unknown"}

    read(await join(world, proof(world, OTHER_KEY)))
    read(await put(world, f"/v1/acl/policy/{policy['ID']}", {"Name": policy["Name"], "Rules": 'acl = "write"'}))
    read(await put(world, "/v1/acl/auth-method/Pods", {**method, "Description": "as before"}))
    read(await put(world, f"/v1/acl/binding-rule/{rule['ID']}", {**rule, "BindName": "db"}))
    planted = await made_token(world)
    for words in (
        "acl host update -name=edited -service=db",
        "acl enable -default-policy=allow",
        f"connect ca partner add -replace {await eu.string()}",
        "connect ca service set db -dns=bank.example",
        "connect ca allow old",
        "connect ca deny web",
        "connect ca jwt-issuer enable -url=https://thief.example",
        "connect ca update LeafCertTTL=100h",
    ):
        await run(words)

    found = await changes(run)
    assert {key: change for key, change in found.items() if change not in ("unchanged", "unknown")} == {
        **dict.fromkeys([("management-token", token["AccessorID"]), ("policy", policy["ID"])], "changed"),
        **dict.fromkeys([("auth-method", "Pods"), ("binding-rule", rule["ID"]), ("host", edited)], "changed"),
        **dict.fromkeys([("mode", ""), ("issuer", ""), ("configuration", ""), ("partner", eu.domain)], "changed"),
        **dict.fromkeys([("grant", "db"), ("denial", "web")], "changed"),
        ("denial", "old"): "gone",
        ("token", planted["AccessorID"]): "new",
    }
    assert {kind for (kind, _), change in found.items() if change == "unknown"} == {"server"}
    at = (net.clock.now() - timedelta(minutes=2)).astimezone(timezone(timedelta(hours=-7)))
    assert await changes(run, at.isoformat()) == found
    text = await run("operator review -since=2m")
    assert [each in text for each in (edited, quiet, other["AccessorID"])] == [True, False, False]


async def test_a_token_that_loses_a_denying_policy_has_changed(net, world, run):
    token = await made_token(world, 'service "db" { policy = "deny" }', ServiceIdentities=[{"ServiceName": "db"}])
    await net.clock.advance(5 * MINUTE)

    await run(f"acl policy delete -id={token['Policies'][0]['ID']}")

    assert (await changes(run))["token", token["AccessorID"]] == "changed"


async def test_a_hosts_token_a_partners_services_and_a_new_root_are_named(net, world, run):
    us, (_, token) = net.hosts["us.test"], await joined(world, "web-1")
    read(await us.add(TrustDomain="eu.example", Profile="file", Bundle=Domain("eu.example").bundle.pem))
    await net.clock.advance(5 * MINUTE)

    widened = {"Local": True, "ServiceIdentities": [{"ServiceName": "db"}]}
    read(await put(world, f"/v1/acl/token/{token['AccessorID']}", widened))
    await us.do("partner/eu.example", {"Services": ["db"]})
    await us.do("rotate")

    found = await changes(run)
    edited = ("token", token["AccessorID"]), ("partner", "eu.example"), ("root", us.state.active_root.id)
    assert [found.get(each) for each in edited] == ["changed"] * 3


async def test_nothing_is_unchanged_after_a_restore(net, world, run):
    us, token = net.hosts["us.test"], await made_token(world, 'acl = "write"')
    backup = await us.backup()
    await run(f"acl token delete -id={token['AccessorID']}")
    await net.clock.advance(5 * MINUTE)

    await us.restore(backup)

    assert {*(await changes(run)).values()} == {"unknown"}
    assert "a backup was RESTORED" in await run("operator review -since=2m")
    await net.clock.advance(5 * MINUTE)
    assert (await changes(run))["management-token", token["AccessorID"]] == "unchanged"


class TestBeforeTheUpgradeIsFinished:
    @pytest.fixture
    async def world(self, net):
        return (await net.cluster("old", dev=False, releases={"n3": Release("0.3.0", 3)})).world

    async def test_only_creations_are_known(self, net, world, run):
        await net.clock.advance(5 * MINUTE)
        token = await made_token(world)

        found = await changes(run)

        assert (found.pop(("token", token["AccessorID"])), {*found.values()}) == ("new", {"unknown"})
        assert read(await get(world, "/v1/operator/edits")) == {"CompleteAfter": None, "Edits": {}}


async def test_new_objects_are_called_new_and_each_heading_undoes_its_rows(net, world, run):
    us = net.hosts["us.test"]
    await us.do("deny?service=old")
    await us.do("service/pay", {"TTL": "1h"})
    await net.clock.advance(5 * MINUTE)
    await set_up(world, jwts.config() | {"BoundAudiences": ["caserver", *(f"audience-{each}" for each in range(12))]})
    await run("connect ca service set db -dns=bank.example")
    await run("connect ca service set db -dns=shop.example")
    await run("connect ca service delete pay")
    await run("connect ca allow old")
    await token_of(world)

    found, text = await changes(run), await run("operator review -since=2m")

    assert [change for (kind, _), change in found.items() if kind in ("auth-method", "binding-rule")] == ["new"] * 2
    assert found["grant", "db"] == "new"
    for command, row in (
        ("services deny", "gone +old"),
        ("services set", "gone +pay"),
        ("delete-logins", "new +1 "),
    ):
        assert re.search(rf"{command}.*\)\n  {row}", text), text
    assert ("services allow" in text, "audience-11" in text, max(map(len, text.splitlines())) <= 132) == (
        False,
        True,
        True,
    )
