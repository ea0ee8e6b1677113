"""A long answer counts only while it waits, and a stop of the server lets it finish."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

from caserver.common.net.listening import Limits
from caserver.server.api.http.front import Entrance, Front
from tests.testkit.doubles.fakes import ManualClock

SIZE = 4 << 20


def answer(connection, _request):
    connection.answer_in_slices(b"head\n", (bytes(SIZE),), connection.front.unauthenticated, "a", is_last=False)
    yield


@asynccontextmanager
async def begun():
    """Yield the front and a client that has read only the head of its answer."""
    front = Front(answer, clock=ManualClock(), idle_seconds=60)
    listening = Entrance(front, ("127.0.0.1", 0), limits=Limits(10, 0), tls=None, exposed=False).listening
    await listening.start()
    reader, writer = await asyncio.open_connection(*listening.addresses[0])
    try:
        writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await reader.readline()
        assert front.unauthenticated.held > SIZE
        yield front, reader, writer
    finally:
        writer.transport.abort()
        listening.close()
        await front.close(0)


async def test_the_answer_of_a_client_that_is_gone_is_dropped():
    async with begun() as (front, _, writer):
        writer.transport.abort()
        await front.ended.wait()

        assert front.unauthenticated.held == 0


async def test_a_stop_of_the_server_lets_a_long_answer_finish():
    async with begun() as (front, reader, _):
        _, body = await asyncio.gather(front.close(60), reader.read())

        assert (len(body), front.unauthenticated.held) == (SIZE, 0)
