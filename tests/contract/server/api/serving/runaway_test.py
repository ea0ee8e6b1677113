"""One caller in a loop takes no leaf from the others, does not delay a rotation, and is named."""

import asyncio
from itertools import count, cycle

import pytest

from caserver.cli import main
from caserver.common.text.fields import Secret
from caserver.errors import RateLimited
from caserver.server.api.call import Call
from caserver.server.api.handlers.connect_ca import put_sign
from caserver.server.api.options import Options
from caserver.server.authority.leaves.runaways import LASTS, PAUSE
from tests.testkit.api.acl_world import MASTER, get, guarded, put, secret_of
from tests.testkit.api.ca_status import read
from tests.testkit.api.hosts import join, made, proof
from tests.testkit.api.logging_in import set_up, token_of
from tests.testkit.api.signing import csr, rules

RATE = 4  # leaves per second
LIMITED = {"CSRMaxPerSecond": RATE}


async def is_signed(world, token, pem):
    try:
        reply = await put_sign(world.node, Call(Options(token=Secret(token)), "192.0.2.1:9", pem.encode()))
    except RateLimited:
        return False
    reply.on_end(True)
    return True


async def host_tokens(world, tokens):
    """Return a function that gives the tokens of one host in turn."""
    host, secrets = await made(world, "web", HostName="web-7"), []
    for _ in range(tokens):
        secrets.append(read(await join(world, proof(world), host["JoinToken"]))["SecretID"])
        await world.clock.advance(1)
    turns = cycle(secrets)

    async def token():
        return next(turns)

    return token


async def logins(world, **claims):
    await set_up(world)
    numbers = count()

    async def token():
        return (await token_of(world, jti=str(next(numbers)), **claims))["SecretID"]

    return token


LOOPS = {
    "a host with one token": lambda world: host_tokens(world, 1),
    "a host with many tokens": lambda world: host_tokens(world, 20),
    "a login for each CSR": logins,
    "logins without a subject": lambda world: logins(world, sub=""),
}


async def run_loop(world, token, seconds, rate=RATE):
    """Ask for twice the limit. Return whether another service got the leaf that it wants each second."""
    other, got = await secret_of(world, rules("db")), []
    pems = {service: csr(world, service) for service in ("web", "db")}
    for _ in range(seconds):
        for _ in range(2 * rate):
            world.clock.jump(0.5 / rate)
            await is_signed(world, await token(), pems["web"])
        got.append(await is_signed(world, other, pems["db"]))
    return got


async def window(world):
    return int((await get(world, "/v1/connect/ca/roots")).headers["X-Caserver-Reissue-Window"])


async def degraded(world, path):
    return {each["Code"]: each["Reason"] for each in read(await get(world, path))["Degraded"]}


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("loop", LOOPS)
async def test_a_loop_has_one_share_of_the_limit_however_many_tokens_it_makes(loop):
    async with guarded(config=LIMITED) as world:
        assert await run_loop(world, await LOOPS[loop](world), 6) == [True] * 6


@pytest.mark.slow
async def test_a_loop_is_named_to_operators_and_does_not_delay_a_rotation(capsys):
    async with guarded(config=LIMITED) as world:
        token = await host_tokens(world, 2)
        await run_loop(world, token, 5)
        assert await degraded(world, "/v1/status/ready") == {}
        await run_loop(world, token, int(LASTS))

        assert "web-7" not in (await degraded(world, "/v1/status/ready"))["CallerAtLimit"]
        flags = ["-http-addr={}:{}".format(*world.server.addresses[0])]
        capsys.readouterr()
        await asyncio.to_thread(main, ["connect", "ca", "doctor", *flags], {"CONSUL_HTTP_TOKEN": MASTER})
        (line,) = [each for each in capsys.readouterr().out.splitlines() if "CallerAtLimit" in each]
        assert line.startswith("WARN")
        assert "host web-7 has been at the signing limit for 6" in line

        planned = read(await put(world, "/v1/connect/ca/distrust?plan"))["Rotation"]
        assert (planned["Leaves"], planned["ReissueSeconds"], await window(world)) == (3, 30, 30)
        await world.clock.advance(PAUSE + 1)
        assert await degraded(world, "/v1/status/ready") == {}


@pytest.mark.parametrize(
    ("loop", "other"), [({"sub": "a"}, {"sub": "b", "service": "web"}), ({"sub": ""}, {"sub": "", "service": "db"})]
)
async def test_a_login_at_the_limit_takes_no_leaf_from_another_one_of_its_auth_method(loop, other):
    async with guarded(config=LIMITED) as world:
        token, pem = await logins(world, **loop), csr(world, "web")
        assert not all([await is_signed(world, await token(), pem) for _ in range(4 * RATE)])

        assert await is_signed(world, (await token_of(world, **other))["SecretID"], csr(world, other["service"]))
