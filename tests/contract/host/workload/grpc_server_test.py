"""The sockets of the workload agent with py-spiffe, and with clients that break the rules."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

from caserver.client.spiffe_messages import SVID_PATH, X509SVIDResponse
from caserver.common.net.unix_socket import UnixSocket
from caserver.host.workload.attestation import ServedSocket, of_everyone
from caserver.host.workload.grpc_server import CALLS_MAX, REQUESTS_MAX, serve
from tests.testkit.doubles.identities import Host
from tests.testkit.doubles.users import believing_to_be
from tests.testkit.host import sockets
from tests.testkit.host.sockets import HEADER, ME, OTHER, STRANGER, serving
from tests.testkit.traffic.grpc_client import PREFIX, RawClient

path = sockets.path

SECRETS = "/envoy.service.secret.v3.SecretDiscoveryService/StreamSecrets"
INVALID_ARGUMENT, PERMISSION_DENIED, UNIMPLEMENTED, UNAVAILABLE = 3, 7, 12, 14
STREAMS_MAX = 100  # of one connection
PATIENCE = 50  # turns of the event loop after which a server has stopped reading
FLOOD = 16 << 20  # bytes; the buffers of the kernel hold far less
needs_root = pytest.mark.skipif(ME != 0, reason="only root can act as other users")


@contextmanager
def acting_as(user: int) -> Iterator[None]:
    """Be another user; the kernel keeps the user of the time of ``connect``."""
    os.seteuid(user)
    try:
        yield
    finally:
        os.seteuid(ME)


def connected_as(user: int, path: Path, name: bytes = b"") -> RawClient:
    with acting_as(user):
        return RawClient(path, name=name)


async def services(client: RawClient) -> list[str]:
    answer = X509SVIDResponse.FromString(await client.message(await client.begin(SVID_PATH, HEADER)))
    return [svid.hint for svid in answer.svids]


async def refusal(client: RawClient, method: str = SVID_PATH, metadata: dict[str, str] = HEADER) -> int:
    return await client.status(await client.begin(method, metadata))


async def test_py_spiffe_gets_and_follows_its_identity(path: Path) -> None:
    from spiffe import WorkloadApiClient, X509Source

    host = Host("web", "db")
    async with serving(path, host, {"web": ME, "db": OTHER}):
        with await asyncio.to_thread(lambda: X509Source(WorkloadApiClient(f"unix://{path}"))) as source:
            changed = asyncio.Event()
            loop = asyncio.get_running_loop()
            source.subscribe_for_updates(partial(_tell, loop, changed))
            before = source.get_x509_context()
            host.add_root()
            host.renew()
            await changed.wait()
            after = source.get_x509_context()

    for context, chain in ((before, 1), (after, 2)):
        (svid,) = context.x509_svids
        assert str(svid.spiffe_id) == host.identities.leaves["web"].spiffe_id
        (bundle,) = context.x509_bundle_set.bundles
        assert len(svid.cert_chain) == len(bundle.x509_authorities) == chain


def _tell(loop: asyncio.AbstractEventLoop, event: asyncio.Event) -> None:
    loop.call_soon_threadsafe(event.set)


async def test_py_spiffe_gets_an_error_for_jwts(path: Path) -> None:
    from spiffe import WorkloadApiClient
    from spiffe.errors import PySpiffeError

    async with serving(path, Host("web"), {"web": ME}):
        client = WorkloadApiClient(f"unix://{path}")
        with pytest.raises(PySpiffeError, match="UNIMPLEMENTED"):
            await asyncio.to_thread(client.fetch_jwt_svid, {"audience"})
        client.close()


@needs_root
async def test_each_user_gets_only_its_own_services(path: Path) -> None:
    async with serving(path, Host("web", "db"), {"web": ME, "db": OTHER}):
        with RawClient(path) as mine, connected_as(OTHER, path) as others, connected_as(STRANGER, path) as stranger:
            assert await services(mine) == ["web"]
            assert await services(others) == ["db"]
            assert await refusal(stranger) == PERMISSION_DENIED


# The server takes no user as an argument: the kernel names the caller. Without root, both ends have the same user.
# So the next two tests change the user that ``os`` reports, to notice a server that takes its own user for the caller.
async def test_a_caller_does_not_count_as_the_user_of_the_agent(path: Path) -> None:
    async with serving(path, Host("web", "db"), {"web": ME, "db": OTHER}):
        with believing_to_be(OTHER), RawClient(path) as client:
            assert await services(client) == ["web"]


async def test_a_caller_without_a_service_is_refused(path: Path) -> None:
    async with serving(path, Host("web"), {"web": OTHER}):
        with believing_to_be(OTHER), RawClient(path) as client:
            assert await refusal(client, metadata=HEADER | {"uid": str(OTHER)}) == PERMISSION_DENIED


@needs_root
async def test_a_client_cannot_claim_to_be_another_user(path: Path) -> None:
    """Its address, its metadata and its requests say that it is the owner of the service."""
    host = Host("web")
    claims = HEADER | {
        ":authority": host.identities.leaves["web"].spiffe_id,
        "uid": str(ME),
        "x-forwarded-for": "uid=0",
    }
    async with serving(path, host, {"web": ME}):
        with connected_as(STRANGER, path, name=f"\0pid-1-uid-{ME}-gid-{ME}".encode()) as stranger:
            assert await refusal(stranger, metadata=claims) == PERMISSION_DENIED


@needs_root
async def test_whoever_can_open_the_socket_of_a_service_gets_it(path: Path) -> None:
    server = await serve(Host("web", "db"), ServedSocket(UnixSocket(path, mode=0o660, group=OTHER), of_everyone("db")))
    with pytest.raises(PermissionError):
        connected_as(STRANGER, path)
    with RawClient(path) as client:
        assert await services(client) == ["db"]
    await server.close()


async def test_a_stream_ends_when_the_mapping_is_taken_away(path: Path) -> None:
    host, owners = Host("web"), {"web": ME}
    async with serving(path, host, owners):
        with RawClient(path) as client:
            stream = await client.begin(SVID_PATH, HEADER)
            await client.message(stream)

            owners.clear()
            host.publish(host.identities)

            assert await client.status(stream) == PERMISSION_DENIED


async def test_errors_have_the_statuses_that_clients_expect(path: Path) -> None:
    async with serving(path, Host(), {"web": ME}):
        with RawClient(path) as client:
            assert await refusal(client, metadata={}) == INVALID_ARGUMENT
            assert await refusal(client) == UNAVAILABLE
            assert await refusal(client, "/SpiffeWorkloadAPI/FetchWITBundles") == UNIMPLEMENTED
            assert await refusal(client, SECRETS.replace("Stream", "Delta")) == UNIMPLEMENTED


async def test_no_request_fills_the_memory(path: Path) -> None:
    async with serving(path, Host("web"), {"web": ME}):
        with RawClient(path) as client:
            for method in (SECRETS, SVID_PATH):  # one reads its requests, the other does not
                stream = await client.begin(method, HEADER)
                await client.send(stream, PREFIX.pack(False, 2**31) + bytes(2 * REQUESTS_MAX))
            stream = await client.begin(SECRETS)

            assert await client.status(stream - 4) == INVALID_ARGUMENT


@pytest.mark.slow
async def test_a_client_that_does_not_read_cannot_cause_more_answers(path: Path) -> None:
    async with serving(path, Host("web"), {"web": ME}):
        with RawClient(path) as client:
            await client.flush()
            client.http.ping(b"12345678")
            pings, sent, refused = client.http.data_to_send() * 4096, 0, 0
            while refused < PATIENCE:
                try:
                    sent, refused = sent + client.socket.send(pings), 0
                except BlockingIOError:
                    refused += 1
                assert sent < FLOOD
                await asyncio.sleep(0)


@pytest.mark.slow
async def test_a_user_has_a_limited_number_of_calls(path: Path) -> None:
    async with serving(path, Host("web"), {"web": ME}):
        with ExitStack() as opened:
            clients = [opened.enter_context(RawClient(path)) for _ in range(CALLS_MAX // STREAMS_MAX + 1)]
            for number in range(CALLS_MAX):
                client = clients[number // STREAMS_MAX]
                await client.message(await client.begin(SVID_PATH, HEADER))

            assert await refusal(clients[-1]) == UNAVAILABLE


async def test_unknown_frames_and_headers_are_ignored(path: Path) -> None:
    async with serving(path, Host("web"), {"web": ME}):
        with RawClient(path) as client:
            await client.flush()
            await asyncio.get_running_loop().sock_sendall(client.socket, b"\0\0\0\x77\0\0\0\0\0")
            stream = await client.begin(SVID_PATH, HEADER | {"name": "\xff"})

            assert await client.message(stream)
