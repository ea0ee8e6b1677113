"""A client whose machine vanishes sends no FIN. The server must notice that by its next sign of life.

The stories run in network namespaces of their own, where the test can take loopback down.
"""

import asyncio
import subprocess
import sys
from contextlib import asynccontextmanager

import pytest

from caserver.common.net.listening import Limits
from caserver.server.api.http.front import Entrance, Front
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.processes import netns
from tests.testkit.processes.cluster import ROOT
from tests.testkit.waiting import HANG_LIMIT

TIMEOUT = 0.3  # seconds for the acknowledgement of a sign
SIGN = b"HTTP/1.1 100 Continue\r\n\r\n"
SIZE = 16 << 20  # more than the buffers of both sockets


def block(connection, _request):
    connection.task = asyncio.create_task(asyncio.Event().wait())
    connection.send_sign(SIGN)
    yield


def set_link(state):
    subprocess.run(["ip", "link", "set", "lo", state], check=True)


@asynccontextmanager
async def waiting():
    """Yield both ends of a query that has got its first sign."""
    front = Front(block, clock=ManualClock(), idle_seconds=60, sign_timeout=TIMEOUT)
    listening = Entrance(
        front, ("127.0.0.1", 0), limits=Limits(10, 0, opening_seconds=60), tls=None, exposed=False
    ).listening
    await listening.start()
    reader, writer = await asyncio.open_connection(*listening.addresses[0])
    writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
    await reader.readexactly(len(SIGN))
    yield next(iter(front.connections)), reader
    writer.transport.abort()
    listening.close()


async def stories():
    set_link("up")
    async with waiting() as (slow, reader), waiting() as (idle, _):
        slow.answer_in_slices(b"", (bytes(SIZE),), slow.front.unauthenticated, "a", is_last=True)
        await asyncio.sleep(5 * TIMEOUT)  # nothing may happen
        assert len(await reader.read()) == SIZE
        assert idle.has_client()

        query = idle.task
        set_link("down")
        idle.send_sign(SIGN)

        await asyncio.wait([query], timeout=10)
        assert query.cancelled()


def test_an_unacknowledged_sign_ends_its_query_and_a_slow_reader_keeps_its_answer():
    if (reason := netns.unavailable()) is not None:
        pytest.skip(reason)

    done = subprocess.run(
        [sys.executable, "-m", __name__], cwd=ROOT, capture_output=True, text=True, timeout=HANG_LIMIT, check=False
    )

    assert (done.returncode, done.stderr) == (0, "")


if __name__ == "__main__":
    netns.reexecute()
    asyncio.run(stories())
