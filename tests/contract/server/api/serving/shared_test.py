"""Many reads share one reply, and those of one turn of the event loop are sent together."""

from __future__ import annotations

import asyncio
import dataclasses
from gzip import decompress
from itertools import product

import pytest
from msgspec.structs import replace

from caserver.common.net.listening import Limits
from caserver.common.text.fields import Secret
from caserver.server.api.call import Call
from caserver.server.api.handlers import agent, connect_ca
from caserver.server.api.http.front import Connection, Entrance, Front
from caserver.server.api.http.origin import Hosts, Restrictions
from caserver.server.api.options import Options
from caserver.server.api.serving.responder import Responder
from caserver.server.raft.ports import FROZEN_AFTER
from tests.testkit.api.acl_world import MASTER, guarded, made_token
from tests.testkit.api.connections import LOOPBACK, Wire
from tests.testkit.api.world import running

ROOTS = "/v1/connect/ca/roots"


class View:
    """A log whose state and leadership are those that a test returns."""

    def __init__(self, state, leadership):
        self._state, self._leadership = state, leadership

    state = property(lambda self: self._state())
    leadership = property(lambda self: self._leadership())


async def test_each_request_gets_its_own_form_of_the_roots():
    paths = [ROOTS + each for each in ("", "?pem=true", "?pem=false", "?pretty", "?servers")]
    async with running(dev=False) as world:
        for path, gzip in [*product([*paths, "/v1/agent/connect/ca/roots"], (False, True))] * 2:
            answer = await world.fetch("GET", path, {"Accept-Encoding": "gzip"} if gzip else {})

            body = decompress(answer.body) if gzip else answer.body
            assert body.startswith(b"-----" if "pem=true" in path else b"{\n" if "pretty" in path else b'{"')
            assert ("X-Caserver-Servers" in answer.headers) == ("servers" in path)
            assert ("X-Cache" in answer.headers) == ("agent" in path)


@pytest.mark.parametrize("ready", [agent.ready_roots, connect_ca.ready_roots])
async def test_a_server_whose_log_hangs_keeps_no_replies(ready):
    async with running(dev=False) as world:
        last = dataclasses.replace(world.log.leadership, seen_at=world.clock.monotonic())
        node, call = replace(world.node, log=View(lambda: world.log.state, lambda: last)), Call(Options(stale=True), "")
        assert ready(node, call).is_shared

        world.clock.jump(FROZEN_AFTER + 1)

        reply = ready(node, call)
        assert (reply.is_shared, reply.headers["X-Consul-Knownleader"]) == (False, "false")


async def test_a_state_from_before_the_lease_is_not_served():
    async with running(dev=False) as world:
        old, leases = world.log.state, [float("-inf")]
        await world.fetch("PUT", "/v1/connect/ca/rotate")

        def read_state():  # just after this read, the other thread catches up and gets its lease
            leases.append(float("inf"))
            return old

        log = View(read_state, lambda: dataclasses.replace(world.log.leadership, fresh_until=leases[-1]))
        assert connect_ca.ready_roots(replace(world.node, log=log), Call(Options(), "")) is None


class ClosingWire(Wire):
    """Drops what is written after ``close``, like TLS."""

    is_closed = False

    def write(self, data):
        if not self.is_closed:
            super().write(data)

    def close(self):
        self.is_closed = True

    abort = close

    def can_write_eof(self):
        return False


def sent(world, path):
    """Return the parts of a server with one connection, and a function that sends it a request."""
    responder = Responder(world.node, hosts=Hosts(), restrictions=Restrictions(), rate=0)
    front = Front(responder.begin, clock=world.clock, idle_seconds=3600)
    entrance = Entrance(front, ("127.0.0.1", 0), limits=Limits(connections=1, per_client=0), tls=None, exposed=False)
    connection, wire = Connection(front, entrance), ClosingWire(*LOOPBACK)
    connection.connection_made(wire)

    def send():
        request = f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()
        connection.get_buffer(-1)[: len(request)] = request
        connection.buffer_updated(len(request))

    return responder, connection, wire, send


@pytest.mark.parametrize("end", ["client", "server"])
async def test_a_request_that_waits_for_its_group_is_answered_before_the_connection_ends(end):
    async with running() as world:
        _, connection, wire, send = sent(world, f"{ROOTS}?stale")
        send()
        assert wire.answers.empty()
        if end == "server":
            await connection.front.close(0)
        elif not connection.eof_received():
            wire.close()
        connection.connection_lost(None)

        assert wire.answers.get_nowait().status == 200


async def test_a_blocking_query_does_not_wait_while_the_server_closes():
    async with running() as world:
        responder, connection, wire, send = sent(world, f"{ROOTS}?stale&index=1000000")
        await responder.close(0)
        send()

        async with asyncio.timeout(10):
            assert (await wire.answers.get()).status == 200
        connection.connection_lost(None)


async def test_the_name_of_a_holder_follows_its_token_address_and_own_name():
    async with guarded() as world:
        first, second = [await made_token(world) for _ in range(2)]

        def holder(token, address, **flags):
            return Call(Options(token=Secret(token["SecretID"]), flags=flags), f"{address}:9").holder(world.node)

        for token, address in [*product((first, second), ("192.0.2.1", "192.0.2.2"))] * 2:
            assert holder(token, address) == f"token {token['AccessorID']} at {address}"
            assert holder(token, address, holder="vm") == f"token {token['AccessorID']} on vm"

        await world.fetch("DELETE", f"/v1/acl/token/{first['AccessorID']}", {"X-Consul-Token": MASTER})

        assert holder(first, "192.0.2.1") == "address 192.0.2.1"
