from __future__ import annotations

import gzip
import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from caserver.client.client import ANSWER_MAX, ClientError, UnexpectedResponse
from caserver.client.failures import ConnectionCode
from caserver.client.runtime import Runtime
from caserver.client.servers import FixedToken, Servers, TokenFile
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.client.authorities import Renewed
from tests.testkit.doubles.fake_ca import ROOTS, SIGN, FakeCA, Refusal, serving
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.doubles.scripted import scripted_server

GONE = "127.0.0.1:1"  # nothing listens there


@pytest.fixture
def cas() -> Iterator[list[tuple[FakeCA, str]]]:
    """Two servers with their addresses."""
    with ExitStack() as stack:
        yield [(ca, stack.enter_context(serving(ca))) for ca in (FakeCA(), FakeCA())]


def test_the_next_server_answers_when_one_fails(cas: list[tuple[FakeCA, str]]) -> None:
    (first, one), (second, two) = cas
    first.refusals = {ROOTS: Refusal(500, "No cluster leader")}
    servers = Servers([GONE, one, two])
    for _ in range(2):
        assert servers.call("GET", ROOTS).json()["Roots"]

    assert (len(first.asked), len(second.asked)) == (1, 2)


def test_the_last_failure_is_reported_after_each_server_was_asked_once(cas: list[tuple[FakeCA, str]]) -> None:
    (first, one), (second, two) = cas
    for ca in (first, second):
        ca.refusals = {ROOTS: Refusal(503, f"no quorum at {ca is second}")}
    with pytest.raises(UnexpectedResponse, match="no quorum at True"):
        Servers([one, two]).call("GET", ROOTS)

    assert (len(first.asked), len(second.asked)) == (1, 1)


@pytest.mark.parametrize("start", [0, 1])
@pytest.mark.parametrize("ask", [Servers.roots, lambda servers: servers.call("GET", ROOTS)], ids=["roots", "call"])
@pytest.mark.parametrize("code", [ConnectionCode.UNTRUSTED_CERTIFICATE, ConnectionCode.NOT_TLS, None])
def test_a_dead_address_does_not_hide_the_error_of_a_server_that_answers(tmp_path, code, ask, start):
    ca, tls = FakeCA(), None
    ca.refusals = {ROOTS: Refusal(503, "no quorum")}
    if code is ConnectionCode.UNTRUSTED_CERTIFICATE:
        pair, tls = WebCA(tmp_path).issue("server", hosts=("127.0.0.1",)), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(pair.cert, pair.key)
    with serving(ca, tls) as address:
        live = f"{'https' if code else 'http'}://{address.rpartition('/')[2]}"
        with pytest.raises(ClientError) as caught:
            ask(Servers([f"http://{GONE}", live], start=start))

    assert caught.value.code is code if code else "no quorum" in str(caught.value)


@pytest.mark.parametrize(
    "refusal", [Refusal(403, "Permission denied"), Refusal(429, "later", {"Retry-After": "7"}), Refusal(400, "no")]
)
def test_what_all_servers_would_refuse_is_asked_only_once(cas: list[tuple[FakeCA, str]], refusal: Refusal) -> None:
    (first, one), (second, two) = cas
    first.refusals = {ROOTS: refusal}
    with pytest.raises(UnexpectedResponse) as caught:
        Servers([one, two]).call("GET", ROOTS)

    assert caught.value.retry_after == (7 if refusal.status == 429 else None)
    assert not second.asked


def test_an_unknown_token_is_replaced_for_the_next_call(cas: list[tuple[FakeCA, str]]) -> None:
    ca, address = cas[0]
    servers = Servers([address], credentials=Renewed())
    ca.refusals = {ROOTS: Refusal(403, "rpc error making call: ACL not found")}
    with pytest.raises(UnexpectedResponse):
        servers.call("GET", ROOTS)
    ca.refusals = {}
    servers.call("GET", ROOTS)

    assert [token for _, _, token in ca.asked] == ["token 1", "token 2"]


def test_a_token_file_is_read_for_each_call(cas: list[tuple[FakeCA, str]], tmp_path: Path) -> None:
    ca, address = cas[0]
    file = tmp_path / "token"
    servers = Servers([address], credentials=TokenFile(file))
    with pytest.raises(ClientError, match="cannot read the ACL token"):
        servers.call("GET", ROOTS)
    for text in ("old\n", "new\n"):
        file.write_text(text)
        servers.call("GET", ROOTS)

    assert [token for _, _, token in ca.asked] == ["old", "new"]


def test_a_closed_client_sends_nothing(cas: list[tuple[FakeCA, str]]) -> None:
    ca, address = cas[0]
    servers = Servers([address], credentials=FixedToken(None))
    servers.close()
    with pytest.raises(ClientError, match="closed"):
        servers.call("GET", ROOTS)

    assert not ca.asked


def test_the_wait_shrinks_after_the_timeout_of_a_proxy(cas: list[tuple[FakeCA, str]]) -> None:
    (first, one), (second, two) = cas
    servers = Servers([one, two])
    servers.roots()
    first.refusals = {ROOTS: Refusal(504, "Gateway Time-out")}
    for _ in range(2):
        servers.newer_roots(1)

    assert [ca.asked[-1][1].partition("wait=")[2] for ca in (first, second)] == ["25s", "12s"]


@pytest.mark.slow
def test_an_answer_above_the_limit_names_it(cas: list[tuple[FakeCA, str]]) -> None:
    ca, address = cas[0]
    ca.refusals = {ROOTS: Refusal(200, " " * (ANSWER_MAX + 1))}
    with pytest.raises(ClientError, match="larger than 64 MiB"):
        Servers([address]).call("GET", ROOTS)


def test_a_call_leaves_a_hanging_server_together_with_the_other_threads(cas):
    _, (_, healthy) = cas
    with socket.create_server(("127.0.0.1", 0)) as hanging, ThreadPoolExecutor() as pool:
        servers = Servers([f"127.0.0.1:{hanging.getsockname()[1]}", healthy])
        calling = pool.submit(servers.call, "GET", ROOTS, timeout=600)
        with hanging.accept()[0] as connection:
            connection.recv(1)
            servers.move_on()

            assert calling.result(20).json()["Roots"]


def test_a_refused_blocking_query_ends_no_other_call():
    """An overloaded server refuses to wait, but still signs."""

    def answer(status):
        return f"HTTP/1.1 {status} X\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{{}}".encode()

    def accept():
        connection = stack.enter_context(listener.accept()[0])
        connection.recv(4096)
        return connection

    with ThreadPoolExecutor() as pool, socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as stack:
        servers = Servers([f"127.0.0.1:{listener.getsockname()[1]}"])
        first = pool.submit(servers.roots)
        accept().sendall(answer(200))
        first.result(20)
        signing = pool.submit(servers.call, "PUT", SIGN)
        slow = accept()
        watching = pool.submit(servers.newer_roots, 1)
        for status in (503, 200):
            accept().sendall(answer(status))
        watching.result(20)
        slow.sendall(answer(200))

        assert signing.result(20).json() == {}


def test_a_server_that_was_slow_with_its_roots_gets_time_for_the_next_call(cas):
    """When a fleet starts, a login that leaves the queue of one server only waits again at the next one."""
    (first, one), (second, two) = cas
    servers, second.refusals = Servers([one, two]), {ROOTS: Refusal(503, "no leader")}
    with ThreadPoolExecutor() as pool:
        with first.changed:  # it cannot answer
            roots = pool.submit(servers.roots)
            second.await_request(ROOTS)
        roots.result()

    assert servers._timeout == 30


def test_a_server_whose_clock_is_ahead_does_not_decide_that_a_token_has_expired() -> None:
    clock = ManualClock(datetime(2026, 11, 23, 12, tzinfo=UTC))  # as that of both servers
    with scripted_server() as first, scripted_server() as second:
        first.answers("ACL not found", 403)
        servers = Servers([first.address, second.address], runtime=Runtime(clock=clock))
        with pytest.raises(UnexpectedResponse, match="ACL not found"):
            servers.call("PUT", SIGN)
        clock.set_wall(-3600)

        assert servers.call("PUT", SIGN).json() == {}


def test_a_client_returns_to_its_first_choice_once_that_answers_again(cas):
    (first, first_address), (second, second_address) = cas
    clock = ManualClock()
    servers = Servers([first_address, second_address], runtime=Runtime(clock))
    first.refusals = {ROOTS: Refusal(500, "No cluster leader")}
    servers.roots()

    def asked_after(seconds):
        clock.jump(seconds)
        before = len(first.asked), len(second.asked)
        servers.newer_roots(1)
        return len(first.asked) - before[0], len(second.asked) - before[1]

    assert [asked_after(seconds) for seconds in (0, 599, 1201, 0)] == [(0, 1), (0, 1), (1, 1), (0, 1)]
    first.refusals = {}
    assert [asked_after(seconds) for seconds in (1800, 0, 1800)] == [(1, 0)] * 3
    servers.call("GET", ROOTS)
    assert first.asked[-1][1] == ROOTS


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        (gzip.compress(b"{}"), ""),
        (gzip.compress(b"{}")[:-4], "damaged"),
        (b"{}", "damaged"),
        pytest.param(lambda: gzip.compress(bytes(ANSWER_MAX + 9), 1), "larger than", marks=pytest.mark.slow),
    ],
    ids=["whole", "cut short", "no gzip", "too large"],
)
def test_the_roots_may_be_compressed(body, problem):
    body = body() if callable(body) else body
    head = f"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: {len(body)}\r\n\r\n".encode()
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        ThreadPoolExecutor() as pool,
        closing(Servers([f"127.0.0.1:{listener.getsockname()[1]}"])) as servers,
    ):
        roots = pool.submit(servers.roots)
        with listener.accept()[0] as connection:
            assert b"Accept-Encoding: gzip\r\n" in connection.recv(4096)
            connection.sendall(head + body)

        assert problem in str(roots.exception(20)) if problem else roots.result(20).body == b"{}"
