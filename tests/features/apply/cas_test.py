"""The parameter ``cas``, and the plan of the JWT issuer, through the API."""

import asyncio
import json

import pytest

from caserver.server.state.stored.commands import SetPolicy
from tests.testkit.api import granting
from tests.testkit.api.acl_world import MASTER, get, guarded, put
from tests.testkit.api.granting import refusal
from tests.testkit.api.revoking import read
from tests.testkit.cli.applying import FORMER_LEADER
from tests.testkit.doubles.fakes import settle
from tests.testkit.waiting import until

world = granting.world

AUTH = {"X-Consul-Token": MASTER}
ISSUER = "/v1/connect/ca/jwt-issuer"
SERVICE = "/v1/connect/ca/service/db"


async def test_a_deletion_does_not_overtake_a_change_that_is_on_its_way(world):
    policy = read(await put(world, "/v1/acl/policy", {"Name": "p"}))
    path = f"/v1/acl/policy/{policy['ID']}"
    world.log.hold(SetPolicy)
    change = asyncio.create_task(put(world, path, {"Name": "p", "Description": "new"}))
    await until(lambda: world.log.held)
    deletion = asyncio.create_task(world.fetch("DELETE", f"{path}?cas={policy['ModifyIndex']}", AUTH))
    await get(world, path)  # a whole request later, the deletion has arrived
    await settle()
    world.log.release()

    assert [answer.status for answer in await asyncio.gather(change, deletion)] == [200, 409]


async def test_a_checksum_changes_with_the_settings_but_not_with_the_keys(world):
    assert read(await get(world, ISSUER))["Checksum"] == 0
    first = read(await put(world, f"{ISSUER}?cas=0", {}))["Checksum"]
    await put(world, f"{ISSUER}/rotate?force")

    second = read(await put(world, f"{ISSUER}?cas={first}", {"TTL": "1m"}))["Checksum"]

    assert "409 the JWT issuer was changed" in await refusal(
        world, world.fetch("DELETE", f"{ISSUER}?cas={first}", AUTH)
    )
    assert read(await world.fetch("DELETE", f"{ISSUER}?cas={second}", AUTH))["Checksum"] == 0
    assert "was deleted meanwhile" in await refusal(world, put(world, f"{ISSUER}?cas={second}", {}))


async def test_the_checksum_of_a_grant_covers_its_key_type(world):
    first = read(await put(world, f"{SERVICE}?cas=0", {"KeyType": "ec"}))["Grant"]["Checksum"]

    assert "was created meanwhile" in await refusal(world, world.fetch("DELETE", f"{SERVICE}?cas=0", AUTH))
    assert read(await world.fetch("DELETE", f"{SERVICE}?cas={first}", AUTH))["Grant"]["Checksum"] == 0


async def test_a_repeated_write_gets_its_first_result_although_the_version_has_moved(world):
    headers = {**AUTH, "Idempotency-Key": "k" * 16}
    for _ in range(2):
        assert (await world.fetch("PUT", f"{SERVICE}?cas=0", headers, json.dumps({"TTL": "1h"}).encode())).status == 200


async def test_the_plan_of_the_issuer_changes_nothing(world):
    await put(world, ISSUER, {"URL": "https://a.example"})
    before = world.log.state

    moved = read(await put(world, f"{ISSUER}?plan", {"URL": "https://b.example"}))
    erased = read(await world.fetch("DELETE", f"{ISSUER}?plan", AUTH))
    same = read(await put(world, f"{ISSUER}?plan", {}))

    assert world.log.state is before
    assert (moved["URL"], moved["WarningCodes"][0]["Code"]) == ("https://b.example", "IssuerURLChanges")
    assert (erased["Enabled"], erased["Keys"], erased["WarningCodes"][0]["Code"]) == (False, [], "JWTKeysErased")
    assert same["Warnings"] == []


@pytest.mark.parametrize("given", ["", "-1", "x", "1" * 20])
async def test_an_invalid_condition_is_never_ignored(world, given):
    assert "400 Invalid cas value" in await refusal(world, put(world, f"{SERVICE}?cas={given}", {"TTL": "1h"}))


async def test_a_condition_that_the_leader_could_not_check_is_refused():
    async with guarded(**FORMER_LEADER) as world:
        assert "cas needs cluster level 5" in await refusal(world, put(world, f"{SERVICE}?cas=0", {"TTL": "1h"}))
