"""Requests whose token is deleted while they wait, and tokens after a restore."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from typing import Any

import pytest
from msgspec import structs
from msgspec.structs import replace
from structlog.testing import capture_logs

from caserver.server.state.stored.acl import ANONYMOUS_ID, MANAGEMENT_ID
from caserver.server.state.stored.commands import BeginChange, DeleteToken
from caserver.server.state.stored.model import HOUR
from caserver.server.state.stored.sealed import Sealed
from tests.testkit.api.acl_world import MASTER, ON, bootstrap, get, guarded, made_token, put
from tests.testkit.api.backups import PATH, save, unchunked, until
from tests.testkit.api.world import Response, World, running
from tests.testkit.builders.states import restores

MANAGEMENT = [{"Name": "global-management"}]


def revoke(world: World, token: Mapping[str, Any]) -> None:
    """Delete a token without a request to the node under test."""
    world.log.commit(DeleteToken("revoked", int(world.clock.now().timestamp()), token["AccessorID"]))


async def configure(world: World, token: str, config: Mapping[str, object]) -> Response:
    return await put(world, "/v1/connect/ca/configuration", {"Provider": "consul", "Config": config}, token)


@pytest.mark.parametrize("path", ["/v1/acl/tokens", "/v1/connect/ca/configuration", PATH, "/v1/operator/keyring"])
async def test_a_follower_refuses_a_token_that_the_leader_has_deleted(path: str) -> None:
    async with guarded(dev=False, node="n2") as world:
        token = await made_token(world, Policies=MANAGEMENT)
        assert (await get(world, path, token["SecretID"])).status == 200
        world.hop.before = lambda: revoke(world, token)
        answer = await get(world, path, token["SecretID"])

    assert (answer.status, answer.text) == (403, "ACL not found")


async def test_without_a_leader_only_a_permitted_restore_waits() -> None:
    async with guarded(dev=False, node="n2") as world:
        saved = unchunked((await get(world, PATH)).body)
        world.log.step_down()
        idle = world.log.waiting
        refused = await world.fetch("PUT", PATH, body=saved)
        permitted = asyncio.ensure_future(world.fetch("PUT", PATH, {"X-Consul-Token": MASTER}, saved))
        await until(lambda: world.log.waiting > idle)
        world.log.views[0].become_leader()

        assert [refused.status, (await permitted).status] == [403, 200]


async def test_acls_stay_enabled_after_the_restore_of_a_state_without_acls() -> None:
    async with running() as before:
        saved = await save(before)
    async with guarded(replace(ON, initial_management=None)) as world:
        secret = json.loads((await bootstrap(world)).text)["SecretID"]
        assert (await world.fetch("PUT", PATH, {"X-Consul-Token": secret}, saved.body)).status == 200
        without_reset = await bootstrap(world)
        acl, reset = world.log.state.acl, world.reset
        reset.index = acl.bootstrap_index
        after_reset = await bootstrap(world)

        assert (ANONYMOUS_ID in acl.tokens, MANAGEMENT_ID in acl.policies) == (True, True)
        assert (without_reset.status, after_reset.status) == (403, 200), after_reset.text


async def test_the_configured_management_token_is_valid_after_a_restore() -> None:
    async with running() as before:
        saved = await save(before)
    async with guarded() as world:
        assert (await world.fetch("PUT", PATH, {"X-Consul-Token": MASTER}, saved.body)).status == 200
        assert (await get(world, "/v1/acl/tokens")).status == 200


async def test_routes_without_a_permission_work_while_tokens_cannot_be_checked() -> None:
    async with guarded() as world:
        for command in restores(structs.replace(world.log.state, sealed_hmac_key=Sealed(b"of another key" * 5))):
            world.log.commit(command)
        public = await get(world, "/v1/status/live")
        protected = await get(world, "/v1/connect/ca/configuration")

    assert public.status == 200
    assert (protected.status, "this server cannot check tokens" in protected.text) == (503, True)


async def test_a_leaf_without_acls_is_issued_while_tokens_cannot_be_checked() -> None:
    async with running() as world:
        for command in restores(structs.replace(world.log.state, sealed_hmac_key=Sealed(b"of another key" * 5))):
            world.log.commit(command)
        with_token = await get(world, "/v1/agent/connect/ca/leaf/web", "any")
        without = await world.fetch("GET", "/v1/agent/connect/ca/leaf/web")

    assert (with_token.status, without.status) == (200, 200), with_token.text


async def test_a_restore_logs_how_many_tokens_became_valid_and_invalid() -> None:
    async with guarded() as world:
        old = await made_token(world, Policies=MANAGEMENT)
        saved = unchunked((await get(world, PATH)).body)
        await world.fetch("DELETE", f"/v1/acl/token/{old['AccessorID']}", {"X-Consul-Token": MASTER})
        made = [await made_token(world) for _ in range(2)]
        with capture_logs() as logs:
            assert (await world.fetch("PUT", PATH, {"X-Consul-Token": MASTER}, saved)).status == 200
        own = [(await get(world, "/v1/acl/token/self", each["SecretID"])).status for each in (old, *made)]

    assert own == [200, 403, 403]
    (restored,) = [each for each in logs if each["event"] == "the cluster is restored"]
    assert (restored["tokens_back"], restored["tokens_gone"]) == (1, 2)


async def test_a_waiting_change_is_refused_if_its_token_was_deleted() -> None:
    with capture_logs() as logs:
        async with guarded() as world:
            token = await made_token(world, 'operator = "write"')
            world.log.hold(BeginChange)
            first = asyncio.ensure_future(configure(world, MASTER, {"PrivateKeyBits": 384}))
            await until(lambda: world.log.held > 0)
            second = asyncio.ensure_future(configure(world, token["SecretID"], {"LeafCertTTL": "24h"}))
            await until(lambda: sum(each["event"] == "CA configuration write" for each in logs) > 1)
            revoke(world, token)
            world.log.release()

            assert [(await first).status, (await second).status] == [200, 403]
            assert world.log.state.configuration is not None
            assert world.log.state.configuration.stored.effective.leaf_ttl == 72 * HOUR


async def test_a_waiting_restore_is_refused_if_its_token_was_deleted() -> None:
    async with guarded() as world:
        token = await made_token(world, Policies=MANAGEMENT)
        saved = unchunked((await get(world, PATH)).body)
        world.log.hold(BeginChange)
        first = asyncio.ensure_future(configure(world, MASTER, {"PrivateKeyBits": 384}))
        await until(lambda: world.log.held > 0)
        second = asyncio.ensure_future(world.fetch("PUT", PATH, {"X-Consul-Token": token["SecretID"]}, saved))
        await until(lambda: world.log.state.restoring is not None)
        revoke(world, token)
        world.log.release()

        assert [(await first).status, (await second).status] == [200, 403]
        assert world.log.state.restored_index == 0
