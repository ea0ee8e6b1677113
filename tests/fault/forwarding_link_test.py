"""The connection to the leader outlasts a busy peer, and ends soon when the network is cut."""

import asyncio
import socket
import subprocess
import sys
import time
from contextlib import asynccontextmanager

import pytest

from caserver.errors import CommitUnknown, NotLeader
from caserver.server.acl.permissions import Caller
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.node_identity import NodeIdentity
from caserver.server.node.channel import Channel
from caserver.server.node.frames import decode_answer, encode_request
from caserver.server.node.to_leader import SlowHandshake
from caserver.server.operations.cluster import ReadAt, ReadIndex
from tests.testkit.processes import netns
from tests.testkit.processes.cluster import LOOPBACK, ROOT

BUSY = 8  # seconds; longer than a cut connection lasts


@asynccontextmanager
async def channel(name, serve=None, peer=(LOOPBACK, 1), **options):
    started = Channel(
        NodeIdentity(Keyring([b"k" * 32]), name), address_of=lambda _: peer, bind=(LOOPBACK, 0), **options
    )
    await started.start(serve)
    try:
        yield started
    finally:
        await started.close(grace=0)


async def confirmation(address, **options):
    async with channel("n1", peer=address, **options) as follower:
        return decode_answer(
            await follower.send("n2", encode_request(Caller(), ReadIndex()), ReadIndex.operation.timeout)
        )


async def test_a_leader_whose_loop_is_held_still_confirms_its_follower():
    async def serve(_caller, _request):
        time.sleep(BUSY)  # noqa: ASYNC251 - it answers no ping meanwhile
        return ReadAt(7)

    async with channel("n2", serve) as leader:
        assert await asyncio.to_thread(asyncio.run, confirmation(leader.address)) == ReadAt(7)


async def test_a_peer_that_is_too_busy_for_a_handshake_differs_from_a_blocked_one():
    with socket.create_server(
        (LOOPBACK, 0), backlog=1
    ) as busy:  # the kernel accepts two connections, and drops all others
        for expected in (SlowHandshake, NotLeader):
            with pytest.raises(NotLeader) as raised:
                await confirmation(busy.getsockname())
            assert raised.type is expected


async def test_a_detour_that_stays_silent_is_followed_by_the_real_address():
    async def serve(_caller, _request):
        return ReadAt(7)

    async with channel("n2", serve) as leader:
        with socket.create_server(("127.0.0.4", leader.address[1])):
            assert await confirmation(leader.address, detour_of=lambda _: "127.0.0.4") == ReadAt(7)


def test_a_cut_network_ends_the_connection_before_the_timeout_of_a_request():
    if reason := netns.unavailable():
        pytest.skip(reason)

    done = subprocess.run([sys.executable, "-m", __name__], cwd=ROOT, capture_output=True, text=True, check=False)

    assert done.stdout == "ConnectionResetError\n", done.stderr


async def cut_during_a_request():
    """Print why the request has failed. This runs in a network namespace of its own."""

    def set_loopback(state):
        subprocess.run(["ip", "link", "set", "lo", state], check=True)

    async def serve(_caller, _request):
        set_loopback("down")
        return ReadAt(7)

    set_loopback("up")
    async with channel("n2", serve) as leader:
        try:
            await confirmation(leader.address)
        except CommitUnknown as exc:
            print(type(exc.__cause__).__name__)  # noqa: T201


if __name__ == "__main__":
    netns.reexecute()
    asyncio.run(cut_during_a_request())
