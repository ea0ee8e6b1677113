"""The summaries in ``/v1/operator/audit``: who may read them, and that they cannot mislead."""

from tests.testkit.api.acl_world import MASTER, get, guarded, made_token, put, secret_of
from tests.testkit.api.hosts import made
from tests.testkit.api.revoking import REVOKE, read


async def entries(world, token=MASTER):
    return read(await get(world, "/v1/operator/audit?limit=200", token))["Entries"]


async def test_names_of_tokens_policies_and_hosts_need_the_permission_to_list_them():
    async with guarded() as world:
        operator = await secret_of(world, 'operator = "read"')
        reviewer = await secret_of(world, 'operator = "read"\nacl = "read"')
        read(await put(world, "/v1/acl/policy", {"Name": "hidden-policy"}))
        token = await made_token(world, Description="hidden token")
        await made(world, "web", HostName="hidden-host")
        read(await put(world, "/v1/connect/ca/rotate"))
        read(await put(world, f"{REVOKE}?accessor-id={token['AccessorID']}"))

        few, some, every = [await entries(world, each) for each in (operator, reviewer, MASTER)]

    assert "hidden" not in str(few)
    assert [each["Summary"] for each in some if "hidden" in str(each)] == ["created a join string for host hidden-host"]
    assert [each["Action"] for each in few] == [each["Action"] for each in every]
    assert "rotated the root" in [each["Summary"] for each in few if each["Token"]]
    assert [each["Summary"] for each in every if "hidden" in each["Summary"]] == [
        'revoked token "hidden token"',
        "created a join string for host hidden-host",
        'created token "hidden token"',
        "created policy hidden-policy",
    ]


async def test_a_description_stays_one_short_quotation():
    async with guarded() as world:
        token = await made_token(world, Description='a" and deleted\n"b\u202e {it}')
        read(await put(world, f"/v1/acl/token/{token['AccessorID']}", {"Description": "x" * 200}))
        assert (
            await world.fetch("DELETE", f"/v1/acl/token/{token['AccessorID']}", {"X-Consul-Token": MASTER})
        ).status == 200

        assert [each["Summary"] for each in (await entries(world))[:3]] == [
            f'deleted token "{"x" * 64}..."',
            f'changed token "{"x" * 64}..."',
            r'created token "a\" and deleted\n\"b\u202e {it}"',
        ]


async def test_a_rotation_by_hand_during_a_revocation_keeps_its_caller():
    async with guarded() as world:
        read(await get(world, "/v1/agent/connect/ca/leaf/web"))
        read(await put(world, f"{REVOKE}?all"))
        read(await put(world, "/v1/connect/ca/rotate"))

        by_hand = [each["Summary"] for each in await entries(world) if each["Token"]]

    assert by_hand == ["rotated the root", "revoked all roots"]


async def test_commands_with_two_effects_say_which_effect_they_had():
    async with guarded() as world:
        for path in ("deny?service=web", "allow?service=web", "jwt-issuer"):
            read(await put(world, f"/v1/connect/ca/{path}", {}))
        read(await world.fetch("DELETE", "/v1/connect/ca/jwt-issuer", {"X-Consul-Token": MASTER}))

        assert [each["Summary"] for each in await entries(world) if each["Token"]] == [
            "turned JWT-SVIDs off",
            "turned JWT-SVIDs on",
            "allowed service web again",
            "denied new leaves to service web",
        ]
