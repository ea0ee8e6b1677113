"""The client of the Workload API against the sockets of the workload agent."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpclib.server
import pytest
from grpclib.const import Cardinality, Handler

from caserver.client.client import ClientError
from caserver.client.leaf import Identities
from caserver.client.spiffe_messages import SVID_PATH, DiscoveryResponse, X509SVIDRequest
from caserver.client.trust import Trust
from caserver.client.workload_api import WorkloadAPI
from caserver.common.net.unix_socket import UnixSocket
from caserver.host.workload.attestation import ServedSocket, of_users
from caserver.host.workload.grpc_server import Server, serve
from tests.testkit.builders.mesh import TRUST_DOMAIN
from tests.testkit.doubles.identities import Host
from tests.testkit.processes.cluster import wait_for
from tests.testkit.waiting import HANG_LIMIT


@pytest.fixture
def api(tmp_path: Path) -> Iterator[WorkloadAPI]:
    client = WorkloadAPI(f"unix://{tmp_path}/workload.sock")
    yield client
    client.close()
    client.close()  # does nothing


async def serving(tmp_path: Path, host: Host, *services: str) -> Server:
    where = UnixSocket(tmp_path / "workload.sock")
    return await serve(host, ServedSocket(where, of_users(dict.fromkeys(services, os.getuid()))))


async def newer(api: WorkloadAPI, than: Identities | None = None) -> Identities:
    seen = 0 if than is None else than.version
    found = await asyncio.to_thread(api.wait, seen, HANG_LIMIT)
    assert found.version > seen, api.problem("web")
    return found


async def test_identities_arrive_as_the_agent_has_them(tmp_path: Path, api: WorkloadAPI) -> None:
    host = Host("web", "db", "other")
    server = await serving(tmp_path, host, "web", "db")  # the client was there first

    first = await newer(api)
    assert first.leaves == {name: host.identities.leaves[name] for name in ("web", "db")}
    host.add_root()
    host.renew()
    second = await newer(api, first)

    assert second.bundle == host.identities.bundle
    assert second.leaves["web"] == host.identities.leaves["web"]
    assert (api.problem("web"), api.problem("other")) == ("", "the workload agent gives this process only db, web")
    await server.close()


async def test_a_restart_of_the_agent_goes_unnoticed(tmp_path: Path, api: WorkloadAPI) -> None:
    host = Host("web")
    server = await serving(tmp_path, host, "web")
    first = await newer(api)

    await server.close()
    server = await serving(tmp_path, host, "web")
    host.renew()

    assert (await newer(api, first)).leaves == host.identities.leaves
    await server.close()


async def test_an_agent_without_a_leaf_still_sends_new_roots(tmp_path: Path, api: WorkloadAPI) -> None:
    host = Host("web")
    server = await serving(tmp_path, host, "web")
    first = await newer(api)

    host.publish(Identities(trust=Trust(TRUST_DOMAIN)))
    host.add_root()
    second = await newer(api, first)

    assert (second.leaves, second.bundle) == (first.leaves, host.identities.bundle)
    await server.close()


async def test_an_agent_of_another_trust_domain_is_refused(tmp_path: Path) -> None:
    server = await serving(tmp_path, Host("web"), "web")
    api = WorkloadAPI(f"unix://{tmp_path}/workload.sock", "ours.consul")
    await asyncio.to_thread(wait_for, "a problem", lambda: "ours.consul" in api.problem("web") or None)

    assert not api.identities.leaves
    api.close()
    await server.close()


async def test_an_invalid_answer_does_not_end_the_renewal(tmp_path: Path, api: WorkloadAPI) -> None:
    async def answer(stream: grpclib.server.Stream[Any, Any]) -> None:
        await stream.recv_message()
        await stream.send_message(DiscoveryResponse(version_info="no certificate"))

    class Broken:
        def __mapping__(self) -> dict[str, Handler]:
            return {SVID_PATH: Handler(answer, Cardinality.UNARY_STREAM, X509SVIDRequest, DiscoveryResponse)}

    broken = grpclib.server.Server([Broken()])
    await broken.start(path=str(tmp_path / "workload.sock"))
    await asyncio.to_thread(wait_for, "a problem", lambda: "Error parsing message" in api.problem("web") or None)
    broken.close()
    await broken.wait_closed()
    server = await serving(tmp_path, Host("web"), "web")

    assert (await newer(api)).leaves
    await server.close()


async def test_a_refusal_is_explained_and_keeps_the_identities(tmp_path: Path, api: WorkloadAPI) -> None:
    host = Host("web")
    server = await serving(tmp_path, host, "web")
    first = await newer(api)

    await server.close()
    server = await serving(tmp_path, host)

    problem = await asyncio.to_thread(wait_for, "a refusal", lambda: _refusal(api.problem("web")))
    assert f"refused: no identity for user {os.getuid()}" in problem
    assert api.identities == first
    await server.close()


def _refusal(problem: str) -> str | None:
    return problem if "refused" in problem else None


@pytest.mark.parametrize("address", ["/run/workload.sock", "unix://workload.sock", "tcp://127.0.0.1:8080", ""])
def test_another_address_than_a_unix_socket_is_refused(address: str) -> None:
    with pytest.raises(ClientError, match="write it as unix:///absolute/path"):
        WorkloadAPI(address)


@pytest.mark.slow
async def test_closing_ends_the_thread_at_any_point_of_a_refused_call(tmp_path: Path) -> None:
    """A cancellation may meet the end of the call for the roots."""
    for _ in range(40):
        host = Host("web")
        server = await serving(tmp_path, host, "web")
        api = WorkloadAPI(f"unix://{tmp_path}/workload.sock")
        first = await newer(api)
        host.publish(Identities(trust=Trust(TRUST_DOMAIN)))
        host.add_root()
        await newer(api, first)
        closing = threading.Thread(target=api.close, daemon=True)
        closing.start()
        await asyncio.to_thread(closing.join, HANG_LIMIT)
        await server.close()

        assert not closing.is_alive()
