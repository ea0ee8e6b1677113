"""``doctor -tls`` advises no restart while the workload agent of the program only waits for its turn to reload it."""

import re
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
import pytest_asyncio

from caserver.pki.keys import pkcs8_pem
from tests.testkit.api.acl_world import get, made_token, put
from tests.testkit.api.revoking import read
from tests.testkit.operator.reading import Advice

SPREAD = 40  # seconds


@pytest_asyncio.fixture
async def db(place):
    return await place.fleet.checked("db-1", "db")


@contextmanager
def program_of(agent):
    """Yield the address of a program with the present files of an agent. It never reloads them."""
    Path("db.pem").write_text(agent.leaf + pkcs8_pem(agent.key).reveal())
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata="".join(agent.roots))
    context.load_cert_chain("db.pem")
    context.verify_mode, context.verify_flags = ssl.CERT_REQUIRED, ssl.VERIFY_DEFAULT

    def serve():  # a server of asyncio would send no alerts
        while True:
            with listener.accept()[0] as plain, suppress(OSError), context.wrap_socket(plain, server_side=True) as tls:
                tls.recv(1)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        pool.submit(serve)
        try:
            yield "{}:{}".format(*listener.getsockname())
        finally:
            listener.shutdown(socket.SHUT_RDWR)


def delay(agent):
    agent.obstacle, agent.extra = "RestartDue", {"DueIn": SPREAD}


async def first_ways(place, address):
    """Return the first way of each advice, for a client with a leaf of the active root."""
    leaf = read(await get(place.world, "/v1/agent/connect/ca/leaf/shop"))
    Path("own.pem").write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])  # noqa: ASYNC240
    code, text = await place.type(["doctor", f"-tls={address}", "-cert=own.pem", "-key=own.pem"])
    found = re.findall(r"(?m)^FAIL .*\n +-> (.+)", text)
    assert code == bool(found), text
    return [Advice("", each).ways[0] for each in found]


@pytest.mark.parametrize("change", ["rotate", "rotate -force-without-cross-signing", "distrust", "withdraw"])
async def test_the_first_advice_is_to_wait_for_a_planned_reload(place, db, change):
    old = place.fleet.state.active_root.id
    with program_of(db) as address:
        delay(db)
        if change in {"distrust", "withdraw"}:
            read(await put(place.world, "/v1/connect/ca/distrust"))
        else:
            await place.run(f"caserver {change}")
        await place.wait(10)
        if change == "withdraw":
            read(await put(place.world, f"/v1/connect/ca/withdraw?root={old}"))
            await place.wait(10)

        ways = await first_ways(place, address)

    assert ways
    for way in ways:
        assert (way.condition, SPREAD <= way.steps[0].seconds <= 2 * SPREAD) == ("", True), way.text
        assert "db on host db-1" in way.text


async def test_an_agent_that_has_not_reported_yet_is_awaited(place, db):
    with program_of(db) as address:
        read(await put(place.world, "/v1/connect/ca/rotate"))

        (way,) = await first_ways(place, address)

    assert way.steps[0].command == "caserver holders -wait"


@pytest.mark.parametrize("delayed", ["", "api"])
async def test_without_a_planned_reload_of_this_service_the_advice_is_a_restart(place, db, delayed):
    with program_of(db) as address:
        if delayed:
            delay(await place.fleet.checked("other", delayed))
        await place.run("caserver rotate")
        await place.wait(10)

        (way,) = await first_ways(place, address)

    assert (way.condition, way.text.startswith("restart it")) == ("", True)


async def test_a_caller_that_may_not_read_the_holders_is_told_no_cause(place, db):
    with program_of(db) as address:
        delay(db)
        await place.run("caserver rotate")
        await place.wait(10)
        place.token = (await made_token(place.world, ServiceIdentities=[{"ServiceName": "shop"}]))["SecretID"]

        (way,) = await first_ways(place, address)

    assert ("exec_spread" in way.condition, "restart" in way.text) == (True, False)
