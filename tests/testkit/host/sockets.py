"""Serves the gRPC sockets of a workload agent from identities in memory."""

from __future__ import annotations

import os
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from caserver.common.net.unix_socket import UnixSocket
from caserver.host.workload.attestation import ServedSocket, of_users
from caserver.host.workload.grpc_server import serve
from tests.testkit.doubles.identities import Host

HEADER = {"workload.spiffe.io": "true"}
ME, OTHER, STRANGER = os.geteuid(), 4711, 4712


@pytest.fixture
def path() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="caserver-") as directory:  # other users cannot enter ``tmp_path``
        Path(directory).chmod(0o755)
        yield Path(directory, "workload.sock")


@asynccontextmanager
async def serving(path: Path, host: Host, owners: dict[str, int]) -> AsyncIterator[None]:
    server = await serve(host, ServedSocket(UnixSocket(path, mode=0o666), of_users(owners)))
    try:
        yield
    finally:
        await server.close()
