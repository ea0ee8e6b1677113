"""Calls that do not read their answers hold a bounded amount of the agent's memory."""

from __future__ import annotations

import tracemalloc

from caserver.client.model.bundles import Partner
from caserver.client.spiffe_messages import BUNDLES_PATH
from caserver.common.net.unix_socket import UnixSocket
from caserver.host.workload.attestation import ServedSocket, of_users
from caserver.host.workload.grpc_server import serve
from tests.testkit.doubles.identities import Host
from tests.testkit.host.sockets import (
    HEADER,
    ME,
    path,  # noqa: F401 - a fixture
    serving,
)
from tests.testkit.traffic.grpc_client import RawClient

SIZE = 1 << 20


async def test_calls_that_wait_for_the_same_bundles_share_them(path):  # noqa: F811
    host = Host("web")
    host.federate({"eu.example": Partner(("web",), (bytes(SIZE),))})
    async with serving(path, host, {"web": ME}):
        with RawClient(path) as slow, RawClient(path) as honest:
            tracemalloc.start()
            try:
                for _ in range(40):
                    await slow.begin(BUNDLES_PATH, HEADER)
                assert len(await honest.message(await honest.begin(BUNDLES_PATH, HEADER))) > SIZE
                held, _ = tracemalloc.get_traced_memory()
            finally:
                tracemalloc.stop()

    assert held < 8 * SIZE


async def test_an_answer_that_has_left_no_longer_counts(path):  # noqa: F811
    server = await serve(Host("web"), ServedSocket(UnixSocket(path), of_users({"web": ME})))
    try:
        with RawClient(path) as client:
            await client.message(await client.begin(BUNDLES_PATH, HEADER))

            assert server.readers.held == 0
    finally:
        await server.close()
