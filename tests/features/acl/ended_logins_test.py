"""``acl token delete-logins``: no token outlives the binding rule or the key that a thief has added."""

from tests.testkit.api import logging_in
from tests.testkit.api.acl_world import get, made_token, put
from tests.testkit.api.hosts import KEY, join, proof
from tests.testkit.api.logging_in import LEAF, RULE, token_of
from tests.testkit.api.revoking import joined, read
from tests.testkit.cli import at_leader
from tests.testkit.manual import blocks

world, run = logging_in.world, at_leader.run

END = "acl token delete-logins"


async def statuses(world, *tokens):
    return [(await get(world, f"{LEAF}shop", each["SecretID"])).status for each in tokens]


async def test_a_token_does_not_outlive_the_rule_of_the_thief(world, run):
    rule = read(await put(world, RULE, {"AuthMethod": "m1", "BindType": "service", "BindName": "shop"}))
    thief, static = await token_of(world), await made_token(world, ServiceIdentities=[{"ServiceName": "shop"}])
    await run(f"acl binding-rule delete -id={rule['ID']}")
    assert await statuses(world, thief) == [200]

    printed = await run(END)

    assert await statuses(world, thief, await token_of(world), static) == [403, 403, 200]
    assert all(each in printed for each in ("1 of the auth method m1", "`caserver login`"))


async def test_a_host_loses_its_widened_token_and_logs_in_again(world, run):
    _, token = await joined(world, "web-1")
    widened = {"Local": True, "ServiceIdentities": [{"ServiceName": "shop"}]}
    read(await put(world, f"/v1/acl/token/{token['AccessorID']}", widened))
    assert await statuses(world, token) == [200]

    assert "1 of hosts" in await run(END)

    await world.clock.advance(2)
    again = read(await join(world, proof(world, KEY)))
    assert await statuses(world, token, again) == [403, 403]
    assert (await get(world, f"{LEAF}web", again["SecretID"])).status == 200


def test_the_runbooks_end_the_logins_right_before_the_leaves():
    for name in ("token", "server"):
        typed = [each for block in blocks(f"runbooks/stolen-{name}.md#steps") for each in block]

        assert typed[typed.index("caserver revoke -all") - 1] == "caserver tokens delete-logins"
