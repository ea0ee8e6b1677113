"""The ACL mode: only a management token changes it, for all servers at once."""

from __future__ import annotations

import asyncio
import json

import pytest

from caserver.common.text.fields import Secret
from caserver.server.acl.permissions import Caller
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.operations.acl import ModeStored, OfferACLMode
from caserver.server.state.stored.acl import ACLMode
from tests.testkit.api.acl_world import MASTER, UNKNOWN, bootstrap, get, guarded, made_token, put
from tests.testkit.api.backups import until
from tests.testkit.api.world import World, running

MODE = "/v1/acl/mode"
TOKENS = "/v1/acl/tokens"
LEAF = "/v1/agent/connect/ca/leaf/web"
SILENT = ACLSettings()


async def set_mode(world: World, token: str = MASTER, **mode: object) -> int:
    return (await put(world, MODE, mode, token)).status


@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_acls_are_turned_off_and_on_again_with_the_same_tokens(node: str) -> None:
    async with guarded(dev=False, node=node) as world:
        made = await made_token(world, 'service "web" { policy = "write" }')
        assert (await get(world, LEAF, "")).status == 403

        off = await put(world, MODE, {"Enabled": False})
        assert json.loads(off.text) == {"Enabled": False, "DefaultPolicy": "deny"}
        assert (await get(world, LEAF, "")).status == 200
        assert (await get(world, TOKENS)).text == "ACL support disabled"
        assert [await set_mode(world, token, Enabled=True) for token in ("", UNKNOWN, made["SecretID"])] == [403] * 3

        assert await set_mode(world, Enabled=True) == 200
        assert (await get(world, LEAF, "")).status == 403
        assert (await get(world, LEAF, made["SecretID"])).status == 200
        assert (await get(world, TOKENS)).status == 200


async def test_the_default_policy_stays_unless_another_is_given() -> None:
    async with guarded() as world:
        answers = [
            json.loads((await put(world, MODE, {"Enabled": True, **more})).text)["DefaultPolicy"]
            for more in ({}, {"DefaultPolicy": "allow"}, {})
        ]
        operator = (await get(world, "/v1/operator/raft/configuration", "")).status
        management = (await get(world, TOKENS, "")).status

    assert answers == ["deny", "allow", "allow"]
    assert (operator, management) == (200, 403)


@pytest.mark.parametrize(
    ("body", "fault"),
    [
        ({}, "missing required field `Enabled`"),
        ({"Enabled": "yes"}, "Expected `bool`, got `str`"),
        ({"Enabled": True, "DefaultPolicy": "maybe"}, 'DefaultPolicy: "maybe" is not valid; use deny or allow'),
        ({"Enabled": True, "Default": "deny"}, "unknown field `Default`"),
    ],
)
async def test_an_invalid_mode_is_refused(body: dict[str, object], fault: str) -> None:
    async with guarded() as world:
        answer = await put(world, MODE, body)

    assert (answer.status, fault in answer.text) == (400, True), answer.text


async def test_a_blocking_query_is_refused_when_acls_are_turned_on() -> None:
    async with guarded() as world:
        await set_mode(world, Enabled=False)
        paths = (LEAF, "/v1/catalog/nodes")
        seen = [(await get(world, path, "")).headers["X-Consul-Index"] for path in paths]
        waiting = [
            asyncio.ensure_future(get(world, f"{path}?index={index}&wait=2s", ""))
            for path, index in zip(paths, seen, strict=True)
        ]
        await until(lambda: world.node.blocked.count == len(waiting))
        assert await set_mode(world, Enabled=True) == 200
        while not all(each.done() for each in waiting):
            await world.clock.advance(0.5)
            await asyncio.sleep(0.001)

        leaf, nodes = (each.result() for each in waiting)
        assert (leaf.status, nodes.status, nodes.text.strip()) == (403, 200, "[]")


async def test_a_server_without_an_acl_block_uses_the_stored_mode() -> None:
    async with running(acl=SILENT) as world:
        assert (await bootstrap(world, "")).text == "ACL support disabled"
        assert (await bootstrap(world, UNKNOWN)).status == 403
        secret = json.loads((await bootstrap(world)).text)["SecretID"]
        assert (await get(world, LEAF, "")).status == 200
        assert await set_mode(world, secret, Enabled=True) == 200
        own = json.loads((await get(world, "/v1/agent/self", secret)).text)
        refused = [
            (await get(world, path, "")).status
            for path in (LEAF, "/v1/agent/metrics", "/v1/agent/self", "/v1/connect/ca/configuration", TOKENS)
        ]

    assert refused == [403] * 5
    assert (own["DebugConfig"]["ACLsEnabled"], own["DebugConfig"]["ACLDefaultPolicy"]) == (True, "deny")


async def test_the_first_mode_that_a_server_offers_is_stored_with_its_token() -> None:
    async with running(acl=SILENT) as world:
        first = await world.node.leader.execute(Caller(source="n2"), OfferACLMode(False, Secret(MASTER)))
        second = await world.node.leader.execute(Caller(source="n3"), OfferACLMode(True, Secret(UNKNOWN)))

        assert isinstance(first, ModeStored)
        assert first.mode == ACLMode(enabled=True, default_allow=False)
        assert second == first
        assert [(await get(world, TOKENS, each)).status for each in (MASTER, UNKNOWN, "")] == [200, 403, 403]


async def test_the_audit_does_not_take_the_offer_of_a_server_for_an_anonymous_change():
    async with running(acl=SILENT) as world:
        await world.node.leader.execute(Caller(source="n2"), OfferACLMode(False, Secret(MASTER)))

        entries = json.loads((await get(world, "/v1/operator/audit")).text)["Entries"]

    assert [(each["Token"], each["Source"]) for each in entries if each["Summary"] == "initialized ACLs"] == [("", "")]
