"""An issuer whose JWTs name machines, and the requests of such machines."""

import json

from tests.testkit.api.acl_world import MASTER, get, put
from tests.testkit.api.backups import unchunked
from tests.testkit.api.hosts import JOIN, proof
from tests.testkit.api.logging_in import METHOD, RULE, fresh, post
from tests.testkit.api.revoking import new_key, read
from tests.testkit.builders import jwts
from tests.testkit.builders.cloud_jwts import signed
from tests.testkit.doubles.fakes import settle

HEADERS = {"X-Consul-Token": MASTER}
CLAIM = "/platform/machine"


async def put_method(world, name="cloud", **changes):
    config = jwts.config(**{"MachineClaim": CLAIM} | changes)
    return await put(world, METHOD, {"Name": name, "Type": "jwt", "Config": config})


async def put_rule(world, method="cloud", selector="", service="${value.service}"):
    return await put(
        world, RULE, {"AuthMethod": method, "BindType": "service", "BindName": service, "Selector": selector}
    )


async def set_up(world, name="cloud", **changes):
    read(await put_method(world, name, **changes))
    read(await put_rule(world, name))


def jwt_of(world, machine="vm-1", **changes):
    return jwts.sign(fresh(world, **{"platform": {"machine": machine}} | changes))


async def join(world, jwt, key=None, *, method="cloud", later=0):
    shown = proof(world, key or new_key(), later=later)
    return await post(world, JOIN, {"Proof": shown, "AuthMethod": method, "BearerToken": jwt})


async def prove(world, key):
    """Log in with the key alone, a second after the last proof."""
    await world.clock.advance(1)
    return await post(world, JOIN, {"Proof": proof(world, key)})


async def log_in(world, jwt, method="cloud"):
    return await post(world, "/v1/acl/login", {"AuthMethod": method, "BearerToken": jwt})


async def joined(world, machine="vm-1"):
    """Return the key, the token and the host of a new machine."""
    token = read(await join(world, jwt_of(world, machine), key := new_key()))
    acl = world.leader_log.state.acl
    return key, token["SecretID"], acl.host(acl.tokens[token["AccessorID"]].subject)


async def delete(world, path):
    return await world.fetch("DELETE", f"/v1/acl/{path}", HEADERS)


async def bars(world):
    return read(await get(world, "/v1/acl/bars"))


async def readmit(world):
    (bar,) = await bars(world)
    read(await delete(world, f"bar/{bar['ID']}"))


async def save(world):
    return unchunked((await get(world, "/v1/snapshot")).body)


async def restore(world, backup):
    answer = await world.fetch("PUT", "/v1/snapshot", HEADERS, backup)
    assert answer.status == 200, answer.text
    await settle()


async def restore_plan(world, backup):
    return json.loads((await world.fetch("PUT", "/v1/snapshot/plan", HEADERS, backup)).text)


async def attempt(world, claims, send=join):
    return await send(world, signed(claims, world.clock.now().timestamp()))
