"""Requests that arrive together take their steps together."""

from __future__ import annotations

import asyncio

from caserver.common.net.listening import Limits
from caserver.server.api.http.front import GROUP, Connection, Entrance, Front
from tests.testkit.doubles.fakes import ManualClock, settle


class Client(asyncio.Transport):
    def __init__(self, server):
        super().__init__({"peername": ("127.0.0.1", 40000)})
        self.received, self.is_gone = b"", False
        self._connection = Connection(server.front, server.entrance)
        self._connection.connection_made(self)

    def get(self, *paths):
        data = "".join(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n" for path in paths).encode()
        self._connection.get_buffer(-1)[: len(data)] = data
        self._connection.buffer_updated(len(data))
        return self

    def write(self, data):
        self.received += data

    def abort(self):
        self.is_gone = True

    def is_closing(self):
        return self.is_gone

    def set_write_buffer_limits(self, high=None, low=None):
        pass


class Server:
    """Answers each request with its path, in two steps."""

    def __init__(self):
        self.steps = []
        self.front = Front(self._begin, clock=ManualClock(), idle_seconds=3600)
        limits = Limits(connections=1, per_client=0)
        self.entrance = Entrance(self.front, ("127.0.0.1", 0), limits=limits, tls=None, exposed=False)

    def _begin(self, connection, request):
        self.steps.append("check")
        yield
        if request.path == "/bug":
            raise ValueError("a bug")
        self.steps.append("answer")
        connection.answer(request.path.encode(), is_last=False)


async def test_a_group_is_answered_before_the_next_one_is_checked():
    server, paths = Server(), [f"/{number}" for number in range(GROUP + 1)]
    clients = [Client(server).get(path) for path in paths]
    await settle()

    assert server.steps == ["check"] * GROUP + ["answer"] * GROUP + ["check", "answer"]
    assert [each.received.decode() for each in clients] == paths


async def test_a_bug_ends_only_its_own_connection():
    server = Server()
    clients = [Client(server).get(path) for path in ("/a", "/bug", "/b")]
    await settle()

    assert [(each.received, each.is_gone) for each in clients] == [(b"/a", False), (b"", True), (b"/b", False)]


async def test_the_request_of_a_client_that_is_gone_does_not_begin():
    server = Server()
    Client(server).get("/a").abort()
    await settle()

    assert server.steps == []


async def test_the_only_client_waits_for_no_group():
    client = Client(Server()).get("/a")
    await settle()

    assert client.get("/b").received == b"/a/b"


async def test_requests_of_one_connection_keep_their_order():
    client = Client(Server()).get("/a", "/b").get("/c").get("/d", "/e")
    await settle()

    assert client.received == b"/a/b/c/d/e"
