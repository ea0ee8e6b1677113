"""The first management token can be given as its SHA-256, so that no server holds its secret."""

import hashlib
import json

import pytest
from msgspec.structs import replace

from caserver.server.acl.permissions import Caller
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.internode.releases import Release
from caserver.server.operations.acl import OfferACLMode
from caserver.server.replication.log import submit
from caserver.server.state.stored.commands import RaiseLevel
from tests.testkit.api.acl_world import MASTER, ON, bootstrap, get, guarded, made_token, put
from tests.testkit.api.world import KEYRING
from tests.testkit.doubles.fakes import SeededEntropy
from tests.testkit.rigs.assembled import agent_settings, assembled

SHA256 = hashlib.sha256(MASTER.encode()).digest()
HASHED = replace(ON, initial_management=None, initial_management_sha256=SHA256)
TOKENS = "/v1/acl/tokens"


async def lead_with(world, settings):
    """Do what a new leader with these settings does."""
    config = agent_settings(acl=settings)
    await assembled(
        world.log, keyring=KEYRING, clock=world.clock, entropy=SeededEntropy(7), config=config
    ).tokens.initialize()


async def test_the_token_works_and_its_hash_does_not():
    async with guarded(HASHED) as world:
        await lead_with(world, HASHED)
        await lead_with(world, ON)

        assert len(json.loads((await get(world, TOKENS)).text)) == 2  # with the anonymous one
        assert (await get(world, TOKENS, SHA256.hex())).status == 403
        assert "already in use" in (await put(world, "/v1/acl/token", {"SecretID": MASTER})).text


@pytest.mark.parametrize("first", [ON, HASHED], ids=["secret", "hash"])
@pytest.mark.parametrize("later", [ON, HASHED], ids=["secret", "hash"])
async def test_a_deleted_token_stays_deleted_under_either_setting(first, later):
    async with guarded(first) as world:
        initial = json.loads((await get(world, "/v1/acl/token/self")).text)["AccessorID"]
        second = await made_token(world, Policies=[{"Name": "global-management"}])
        await world.fetch("DELETE", f"/v1/acl/token/{initial}", {"X-Consul-Token": second["SecretID"]})

        await lead_with(world, later)

        assert (await get(world, TOKENS)).status == 403


async def test_the_token_waits_until_every_server_can_find_it():
    async with guarded(HASHED, dev=False, releases={"n3": Release("0.2.0", 2)}) as world:
        assert (world.log.state.level, len(world.log.state.acl.by_hash)) == (2, 0)
        assert (await bootstrap(world)).status == 200

        await submit(world.log, RaiseLevel(0, 3))
        await lead_with(world, HASHED)

        assert (await get(world, TOKENS)).status == 200


async def test_a_follower_offers_the_hash_with_its_mode():
    async with guarded(ACLSettings()) as world:
        await world.node.leader.execute(Caller(source="n2"), OfferACLMode(False, None, SHA256))

        assert [(await get(world, TOKENS, each)).status for each in (MASTER, "")] == [200, 403]
