"""Vault servers that send endless, huge or compressed answers do not block the worker threads."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
from collections.abc import Callable, Iterator

import pytest

from caserver.common.environment import SystemClock
from caserver.common.text.fields import Secret
from caserver.common.workers import ThreadWorkers
from caserver.errors import ProviderUnavailable
from caserver.server.providers.vault.answers import Answer
from caserver.server.providers.vault.endpoint import VaultServer
from caserver.server.providers.vault.lockout import Lockout
from caserver.server.providers.vault.session import VaultSession
from tests.testkit.doubles.scripted_tcp import GOOD, OK, Script, dripping, flooding, read_request, saying, serving
from tests.testkit.waiting import HANG_LIMIT

SHORT = 0.2  # seconds, for calls that must fail
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
SLOW_BODIES = {
    "body": dripping(OK + b"Content-Length: 1000000\r\n\r\n", b"x"),
    "body without a length": dripping(OK + b"Connection: close\r\n\r\n", b"x"),
    "chunks": dripping(CHUNKED, b"1\r\nx\r\n"),
    "body of a redirect": dripping(b"HTTP/1.1 307 X\r\nLocation: /\r\nContent-Length: 1000000\r\n\r\n", b"x"),
}


@pytest.fixture
def workers() -> Iterator[ThreadWorkers]:
    made = ThreadWorkers(len(SLOW_BODIES))
    yield made
    made.close()


@pytest.fixture
def session(workers: ThreadWorkers) -> Callable[..., VaultSession]:
    """Return a function that opens sessions with the same threads."""

    def session(address: str, *, pool_size: int = 1, **options: object) -> VaultSession:
        endpoint = VaultServer(address, token=Secret("s.sesame"), **options)  # type: ignore[arg-type]  # options of each test
        return VaultSession(endpoint, Lockout(SystemClock()), clock=SystemClock(), workers=workers, pool_size=pool_size)

    return session


async def all_at_once(session: Callable[..., VaultSession], count: int) -> list[Answer]:
    """Send requests that the server answers only together, so each one needs its own thread."""
    together = threading.Barrier(count)

    def script(connection: socket.socket, _: threading.Event) -> None:
        read_request(connection)
        together.wait(HANG_LIMIT)
        connection.sendall(GOOD)

    with serving(script) as address:
        good = session(address, pool_size=count)
        return await asyncio.gather(*(good.call("get", "x", deadline=HANG_LIMIT) for _ in range(count)))


async def test_slow_bodies_block_no_thread(session: Callable[..., VaultSession]) -> None:
    with contextlib.ExitStack() as servers:
        slow = [session(servers.enter_context(serving(script))) for script in SLOW_BODIES.values()]
        calls = (each.call("get", "x", deadline=SHORT) for each in slow)
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert [type(each) for each in results] == [ProviderUnavailable] * len(SLOW_BODIES)
        answers = await all_at_once(session, len(SLOW_BODIES))
    assert all(answer.ok for answer in answers)


@pytest.mark.parametrize(
    ("script", "problem"),
    [
        (flooding(OK + b"Connection: close\r\n\r\n"), "more than 8 MiB"),
        (flooding(b"HTTP/1.1 308 X\r\nLocation: /\r\nConnection: close\r\n\r\n"), "redirects"),
        (saying(OK + b"Content-Encoding: gzip\r\nContent-Length: 4\r\n\r\n\x1f\x8b\x08\x00"), "compresses"),
    ],
    ids=["huge answer", "huge redirect", "compressed answer"],
)
async def test_an_unusable_answer_is_refused(
    session: Callable[..., VaultSession], script: Script, problem: str
) -> None:
    with serving(script) as address:
        one = session(address)
        for _ in range(3):  # more often than the session has connections
            with pytest.raises(ProviderUnavailable, match=problem):
                await one.call("get", "x", deadline=HANG_LIMIT)


async def test_a_session_recovers_from_unusable_answers(session: Callable[..., VaultSession]) -> None:
    slow = SLOW_BODIES["body"]
    scripts = iter([slow, flooding(OK + b"\r\n"), saying(OK + b"Content-Encoding: br\r\n\r\n"), saying(GOOD)])

    def script(connection: socket.socket, over: threading.Event) -> None:
        next(scripts)(connection, over)

    with serving(script) as address:
        one = session(address)
        for deadline in (SHORT, HANG_LIMIT, HANG_LIMIT):
            with pytest.raises(ProviderUnavailable):
                await one.call("get", "x", deadline=deadline)
        assert (await one.call("get", "x", deadline=HANG_LIMIT)).data == {"x": "y"}


async def test_a_standby_is_asked_again_while_vault_elects_a_leader(session: Callable[..., VaultSession]) -> None:
    redirect = b"HTTP/1.1 307 X\r\nLocation: /\r\nContent-Length: 0\r\n\r\n"
    replies = iter([redirect, redirect, GOOD])

    def script(connection: socket.socket, over: threading.Event) -> None:
        saying(next(replies))(connection, over)

    with serving(script) as address:
        assert (await session(address).call("get", "x", deadline=HANG_LIMIT)).data == {"x": "y"}
