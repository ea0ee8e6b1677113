"""A write that is repeated with its ``Idempotency-Key`` changes nothing, whatever happened in between."""

import json

import pytest

from tests.testkit.api.acl_world import MASTER, get, guarded, made_token, put

CA = "/v1/connect/ca"


async def keyed(world, path, document=None, method="PUT"):
    body = b"" if document is None else json.dumps(document).encode()
    return await world.fetch(method, path, {"X-Consul-Token": MASTER, "Idempotency-Key": "k"}, body)


@pytest.mark.parametrize(
    ("before", "repeated", "status"),
    [
        ("csr", "csr?discard", 200),
        ("csr?discard", "csr", 404),
        ("deny?service=web", "allow?service=web", 200),
        ("allow?service=web", "deny?service=web", 200),
    ],
)
async def test_a_repetition_does_not_undo_a_later_change(before, repeated, status):
    async with guarded() as world:
        await put(world, f"{CA}/{before}")
        assert (await keyed(world, f"{CA}/{repeated}")).status == 200
        assert (await put(world, f"{CA}/{before}")).status == 200
        state = world.log.state

        assert (await keyed(world, f"{CA}/{repeated}")).status == status
        assert world.log.state == state


async def test_a_repeated_update_does_not_give_permissions_back():
    async with guarded() as world:
        path = f"/v1/acl/token/{(await made_token(world))['AccessorID']}"
        granted = {"ServiceIdentities": [{"ServiceName": "web"}]}
        assert (await keyed(world, path, granted)).status == 200
        assert (await put(world, path, {})).status == 200

        assert (await keyed(world, path, granted)).status == 200
        assert "web" not in (await get(world, path)).text


async def test_one_key_does_not_confuse_different_requests():
    async with guarded() as world:
        for token in (await made_token(world), await made_token(world)):
            await keyed(world, f"/v1/acl/token/{token['AccessorID']}", method="DELETE")
            assert token["AccessorID"] not in world.log.state.acl.tokens
        await keyed(world, f"{CA}/deny?service=web")
        await keyed(world, f"{CA}/allow?service=web")
        assert not world.log.state.denied


async def test_the_key_of_another_caller_does_not_swallow_a_write():
    async with guarded() as world:
        other = (await made_token(world, 'operator = "write"'))["SecretID"]
        await world.fetch("PUT", f"{CA}/deny?service=web", {"X-Consul-Token": other, "Idempotency-Key": "k"}, b"")
        assert world.log.state.denied
        await put(world, f"{CA}/allow?service=web")

        await keyed(world, f"{CA}/deny?service=web")
        assert world.log.state.denied


async def test_each_new_token_has_a_secret_that_works():
    async with guarded() as world:
        for _ in range(2):
            secret = json.loads((await keyed(world, "/v1/acl/token", {})).text)["SecretID"]
            assert (await get(world, "/v1/acl/token/self", secret)).status == 200


async def test_a_repeated_rotation_never_names_the_roots_of_a_later_one():
    async with guarded() as world:
        first, again = [json.loads((await keyed(world, f"{CA}/rotate")).text) for _ in range(2)]
        assert again["Rotation"]["ToRootID"] == first["Rotation"]["ToRootID"]
        later = await put(world, f"{CA}/configuration", {"Provider": "consul", "Config": {"PrivateKeyBits": 384}})

        last = json.loads((await keyed(world, f"{CA}/rotate")).text)

    assert (last["Effect"], last.get("Rotation")) == ("rotate", None)
    assert last["ModifyIndex"] < json.loads(later.text)["ModifyIndex"]
