"""The command that writes an auth method says why logins with it will fail, or are unsafe."""

import asyncio
import json
import socket
import ssl

import pytest

from caserver.server.internode.releases import Release
from tests.testkit.api.acl_world import guarded, put
from tests.testkit.api.logging_in import METHOD
from tests.testkit.api.machines import CLAIM, joined, jwt_of, log_in, put_rule
from tests.testkit.api.revoking import read
from tests.testkit.builders import jwts
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.cli import at_leader, auth_methods
from tests.testkit.doubles.scripted import scripted_server

world = auth_methods.world
write = auth_methods.write

run = at_leader.run


@pytest.fixture
def closed_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def keys_at(origin):
    return {"JWTValidationPubKeys": None, "JWKSURL": f"{origin}/keys?signature=hidden"}


async def test_a_closed_port_is_named_without_the_query_of_the_url(write, closed_port):
    (warning,) = await write("create m1", **keys_at(f"http://127.0.0.1:{closed_port}"))

    assert "so every login fails: cannot connect: Connection refused" in warning
    assert "hidden" not in warning
    assert await write("create m2") == []


async def test_each_write_fetches_the_keys_again(write):
    with scripted_server() as server:
        members = keys_at(f"http://{server.address}")
        server.answers('{"jwks_uri": "https://issuer.test/keys"}')
        (discovery,) = await write("create m1", **members)
        server.answers(json.dumps({"keys": [jwts.jwk("ec-256", "a")]}))
        assert await write("update m1", **members) == []
        server.answers("", 503)
        (outage,) = await write("update m1", **members)

    assert 'the discovery document of an issuer; use the URL in its "jwks_uri"' in discovery
    assert "only with earlier keys: the answer has status 503" in outage


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize("sends_alert", [True, False])
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_a_demand_for_a_client_certificate_is_named(write, tmp_path, version, sends_alert):
    authority = WebCA(tmp_path)
    pair = authority.issue("issuer", hosts=("127.0.0.1",))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    context.verify_mode = ssl.CERT_REQUIRED
    context.maximum_version = version

    async def refuse(reader, writer):
        incoming = ssl.MemoryBIO()
        outgoing = ssl.MemoryBIO()
        connection = context.wrap_bio(incoming, outgoing, server_side=True)
        while incoming.write(await reader.read(65536)):
            try:
                connection.do_handshake()
            except ssl.SSLWantReadError:
                writer.write(outgoing.read())
            except ssl.SSLError:
                writer.write(outgoing.read() if sends_alert else b"")
                break
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as server:
        members = keys_at(f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        (demand,) = await write("create m1", **members, JWKSCACert=authority.file.read_text())
        (unknown_ca,) = await write("update m1", **members)

    assert "asks for a client certificate" in demand
    assert ("JWKSCACert" in unknown_ca, "client certificate" in unknown_ca) == (True, False)


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize("order", [("cloud", "other"), ("other", "cloud")])
@pytest.mark.parametrize(
    ("other", "is_open"),
    [
        ({}, True),
        ({"MachineClaim": "sub"}, True),
        ({"MachineClaim": CLAIM}, False),
        ({"BoundAudiences": ["jobs"]}, False),
        ({"BoundIssuer": "https://other.test"}, False),
    ],
)
async def test_a_second_method_gets_a_warning_if_it_accepts_the_jwt_of_a_host(world, write, order, other, is_open):
    members = {"cloud": {"MachineClaim": CLAIM}, "other": other}
    first, second = [await write(f"create {name}", **members[name]) for name in order]
    for name in order:
        read(await put_rule(world, name))
    await joined(world)

    assert ((await log_in(world, jwt_of(world), "other")).status == 200) == is_open
    assert (first, len(second)) == ([], is_open)
    assert all(f"auth methods {order[1]} and {order[0]} " in warning for warning in second)


async def test_only_a_client_that_asks_gets_warnings_and_can_send_that_answer_back(world, closed_port):
    method = {"Name": "m1", "Type": "jwt", "Config": jwts.config(**keys_at(f"http://127.0.0.1:{closed_port}"))}
    answer = read(await put(world, f"{METHOD}?check", method))

    assert len(answer["Warnings"]) == 1
    assert "Warnings" not in read(await put(world, METHOD, answer))


async def test_an_older_leader_is_not_asked_for_a_check(closed_port):
    method = {"Name": "m1", "Type": "jwt", "Config": jwts.config(**keys_at(f"http://127.0.0.1:{closed_port}"))}
    async with guarded(dev=False, node="n2", releases={"n1": Release("0.4.0", 4)}) as world:
        (warning,) = read(await put(world, f"{METHOD}?check", method))["Warnings"]

    assert warning.startswith("JWKSURL was not checked")
