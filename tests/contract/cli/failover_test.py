"""Commands go on at the next server, and no write acts twice."""

import asyncio
import socket
import ssl
import threading
from contextlib import asynccontextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from caserver.cli import main
from caserver.cli.calls.failover import OneServer
from caserver.cli.frame.waiting import pause
from caserver.client import ClientSettings
from caserver.client.connection import Kept
from tests.testkit.api.acl_world import guarded, made_token
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.cli.at_leader import shell
from tests.testkit.doubles.scripted import scripted_server


@pytest.fixture
def lost():
    """An address that refuses connections."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield "{}:{}".format(*held.getsockname())


@asynccontextmanager
async def dying(world, *, passed=0):
    """Yield the address of a server that executes each request, and ends after ``passed`` bytes of the answer."""

    async def serve(reader, writer):
        answers, requests = await asyncio.open_connection(*world.server.addresses[0])

        async def forward():
            with suppress(ConnectionError):
                while piece := await reader.read(1 << 16):
                    requests.write(piece)

        forwarding = asyncio.create_task(forward())
        writer.write((await answers.readexactly(passed + 1))[:passed])
        forwarding.cancel()
        requests.close()
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield "{}:{}".format(*server.sockets[0].getsockname())


async def run(world, first, command):
    return await asyncio.to_thread(main, command.split(), shell(first, "{}:{}".format(*world.server.addresses[0])))


@pytest.mark.parametrize(
    "command",
    ["connect ca status", "connect ca rotate", "acl token create -service-identity=web", "operator keyring status"],
)
async def test_a_command_works_without_the_first_server(lost, command, capsys):
    async with guarded() as world:
        assert await run(world, lost, command) == 0

    assert capsys.readouterr().err.count(f"Warning: {lost} failed, trying") == 1


async def test_a_rotation_whose_server_dies_acts_once(capsys):
    async with guarded() as world, dying(world) as first:
        assert await run(world, first, "connect ca rotate") == 0
        assert len(world.log.state.roots) == 2
        assert f"-> {world.log.state.active_root.id}" in capsys.readouterr().out


async def test_a_deletion_whose_server_dies_succeeds():
    async with guarded() as world, dying(world) as first:
        accessor = (await made_token(world))["AccessorID"]
        assert await run(world, first, f"acl token delete -id={accessor}") == 0
        assert accessor not in world.log.state.acl.tokens


async def test_a_new_token_is_not_requested_twice(capsys):
    async with guarded() as world, dying(world) as first:
        before = len(world.log.state.acl.tokens)
        assert await run(world, first, "acl token create -service-identity=web") == 1
        assert len(world.log.state.acl.tokens) == before + 1

    assert "the change may have been made" in capsys.readouterr().err


@pytest.mark.parametrize("headers", [{}, {"X-Caserver-Level": "2"}])
def test_a_write_is_not_repeated_where_a_server_may_ignore_its_key(capsys, headers):
    with scripted_server() as first, scripted_server() as older:
        older.headers = headers
        first.answers("outcome unknown, read before repeating", 503)
        assert main(["connect", "ca", "allow", "web"], shell(first.address, older.address)) == 1

    assert [each.method for each in older.asked] == ["GET"]
    assert "the change may have been made" in capsys.readouterr().err


async def test_a_server_without_a_leader_is_left_also_for_a_new_token():
    with scripted_server() as first:
        first.answers("No cluster leader", 500)
        async with guarded() as world:
            assert await run(world, first.address, "acl token create -service-identity=web") == 0


async def test_a_snapshot_that_breaks_off_begins_anew(tmp_path):
    async with guarded() as world, dying(world, passed=700) as first:
        assert await run(world, first, f"snapshot save {tmp_path}/a.snap") == 0
        assert main(["snapshot", "inspect", f"{tmp_path}/a.snap"], {}) == 0


def test_a_refusal_is_final():
    with scripted_server() as first, scripted_server() as second:
        first.answers("Permission denied", 403)
        assert main(["connect", "ca", "rotate"], shell(first.address, second.address)) == 1

    assert second.asked == []


def test_an_error_of_a_server_explains_more_than_a_refused_connection(lost, capsys):
    with scripted_server() as second:
        second.answers("No cluster leader", 500)
        assert main(["connect", "ca", "roots"], shell(lost, second.address)) == 1

    assert capsys.readouterr().err.endswith("(No cluster leader)\nFind out why: caserver doctor\n")


@pytest.mark.parametrize("is_first", [True, False])
def test_an_untrusted_certificate_explains_more_than_a_refused_connection(lost, is_first, tmp_path, capsys):
    pair, context = WebCA(tmp_path).issue("server"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    with scripted_server(context) as running:
        servers = [f"https://{each}" for each in (running.address, lost)][:: 1 if is_first else -1]
        assert main(["roots", f"-ca-file={WebCA(tmp_path, 'other').file}"], shell(*servers)) == 1

    *_, cause, remedy = capsys.readouterr().err.splitlines()
    assert f"the HTTPS certificate of https://{running.address} is not trusted" in cause
    assert remedy.startswith("Name the CA")


async def test_a_lost_connection_explains_more_than_a_refused_one(lost, capsys):
    async with guarded() as world, dying(world) as second:
        assert await asyncio.to_thread(main, ["roots"], shell(lost, second)) == 1

    _warning, cause, *_ = capsys.readouterr().err.splitlines()
    assert second in cause


async def test_a_released_spelling_ends_with_the_first_failure_to_connect(lost, capsys):
    async with guarded() as world, dying(world) as second:
        assert await asyncio.to_thread(main, ["connect", "ca", "roots"], shell(lost, second)) == 1

    _warning, cause, *_ = capsys.readouterr().err.splitlines()
    assert lost in cause


@pytest.mark.parametrize("command", ["reload", "info", "members -http-addr={}"])
def test_a_command_for_one_server_stays_there(lost, command):
    with scripted_server() as second:
        assert main(command.format(lost).split(), shell(lost, second.address)) == 1

    assert second.asked == []


def test_an_address_that_is_not_listed_may_be_of_another_cluster(lost):
    with scripted_server() as listed:
        assert main(["connect", "ca", "rotate"], shell(listed.address) | {"CONSUL_HTTP_ADDR": lost}) == 1

    assert listed.asked == []


def test_only_a_read_right_after_another_one_uses_its_connection():
    """A write on a kept connection may be sent twice. After a pause, a machine that is gone would cost the long timeout."""
    ports = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            ports.append(self.client_address[1])
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

        do_PUT = do_GET  # noqa: N815 - http.server looks for this name

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.005}).start()
        settings = ClientSettings("{}:{}".format(*server.server_address))
        patient, usual = OneServer(settings, Kept()), OneServer(settings)
        for method in ("GET", "PUT", "GET"):
            patient.call(method, "/")
        usual.call("GET", "/")
        pause(0.2)  # the shortest pause of a command
        usual.call("GET", "/")
        server.shutdown()

    assert ports[0] == ports[2] != ports[1]
    assert ports[3] != ports[4]
