"""Plain HTTP on all addresses serves secrets only to connections that stay on loopback."""

import pytest

from caserver.common.net.listening import Limits
from caserver.server.api.http.front import Connection, Entrance, Front
from caserver.server.api.http.origin import Hosts, Restrictions
from caserver.server.api.serving.responder import Responder
from tests.testkit.api.connections import LOOPBACK, Wire
from tests.testkit.api.world import running

CONFIGURATION = "/v1/connect/ca/configuration"
LEAF = "/v1/agent/connect/ca/leaf/web"
OTHERS = [
    ("192.0.2.7", "192.0.2.1"),
    ("192.0.2.1", "192.0.2.1"),
    ("192.0.2.7", "127.0.0.1"),  # forwarded by the kernel
    ("127.0.0.1", "192.0.2.1"),  # forwarded by a sidecar
    ("::ffff:192.0.2.7", "::ffff:192.0.2.1"),
    ("::1:2", "::1"),
]


def listener(world):
    """Return a function that sends the same bytes over a new connection to one exposed listener."""
    responder = Responder(world.node, hosts=Hosts(), restrictions=Restrictions(), rate=0)
    front = Front(responder.begin, clock=world.clock, idle_seconds=3600)
    entrance = Entrance(front, ("127.0.0.1", 0), limits=Limits(connections=1, per_client=0), tls=None, exposed=True)

    async def get(ends, path, method="GET"):
        connection, wire = Connection(front, entrance), Wire(*ends)
        connection.connection_made(wire)
        request = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()
        connection.get_buffer(-1)[: len(request)] = request
        connection.buffer_updated(len(request))
        answer = await wire.answers.get()
        connection.connection_lost(None)
        return answer

    return get


@pytest.mark.parametrize("ends", [LOOPBACK, ("127.0.0.9", "127.1.2.3"), ("::1", "::1"), ("::ffff:127.0.0.1",) * 2])
async def test_a_loopback_connection_gets_secrets(ends):
    async with running() as world:
        assert "PRIVATE KEY" in (await listener(world)(ends, LEAF)).text


@pytest.mark.parametrize(
    ("method", "path"), [("GET", CONFIGURATION), ("PUT", CONFIGURATION), ("PUT", "/v1/connect/ca/sign"), ("GET", LEAF)]
)
async def test_another_connection_gets_no_secret_and_changes_nothing(method, path):
    async with running() as world:
        get, index = listener(world), world.log.state.index
        refused, roots = await get(OTHERS[0], path, method), await get(OTHERS[0], "/v1/connect/ca/roots")

    assert (refused.status, roots.status, world.log.state.index) == (403, 200, index)
    assert 0 < refused.text.find("tls { auto = true }") < refused.text.find("allow_insecure_http = true")


@pytest.mark.parametrize("other", OTHERS)
async def test_a_repeated_read_is_judged_by_its_own_connection(other):
    async with running() as world:
        get = listener(world)
        statuses = [(await get(ends, LEAF)).status for ends in (LOOPBACK, LOOPBACK, LOOPBACK, other, other) * 2]

    assert statuses == [200, 200, 200, 403, 403] * 2
