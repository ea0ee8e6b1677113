"""A host shares one connection between its calls and its blocking queries, and reads signs of life as repeated answers."""

import socket
import ssl
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing

import pytest

from caserver.client.client import ClientError, ClientSettings
from caserver.client.servers import Servers
from tests.testkit.builders.web_certs import WebCA

FIRST, LATER = "Mon, 23 Nov 2026 12:00:00 GMT", "Mon, 23 Nov 2026 12:00:25 GMT"
SIGN = f"HTTP/1.1 100 Continue\r\nDate: {LATER}\r\n\r\n".encode()
ANSWER = (
    f"HTTP/1.1 200 OK\r\nDate: {FIRST}\r\nX-Consul-Index: 7\r\nX-Caserver-Digest: d\r\nContent-Length: 2\r\n\r\n{{}}"
).encode()


class Site:
    """A client that has its first roots, and the end of its connection at a server that the test plays."""

    def __init__(self, stack: ExitStack, directory) -> None:
        self._stack, self._tls, web = stack, ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), WebCA(directory)
        pair = web.issue("server")
        self._tls.load_cert_chain(pair.cert, pair.key)
        self.ca_file, self.pool = web.file, stack.enter_context(ThreadPoolExecutor())
        self._listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._listener.settimeout(20)
        address = f"https://127.0.0.1:{self._listener.getsockname()[1]}"
        self.servers = stack.enter_context(closing(Servers([address], settings=ClientSettings(ca_file=web.file))))
        first = self.pool.submit(self.servers.roots)
        self.connection = self.accept()
        self.connection.recv(4096)
        self.connection.sendall(ANSWER)
        self.last, self.repeated = first.result(20), []

    def accept(self) -> ssl.SSLSocket:
        plain = self._listener.accept()[0]
        plain.settimeout(20)
        return self._stack.enter_context(self._tls.wrap_socket(plain, server_side=True))

    def query(self):
        """Start a blocking query; return its future and its request."""
        return self.pool.submit(self.servers.roots_after, self.last, self.repeated.append), self.connection.recv(4096)


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(stack, tmp_path)


def test_each_sign_repeats_the_last_answer_with_a_new_time(site):
    waiting, request = site.query()
    site.connection.sendall(SIGN + SIGN + ANSWER)

    assert waiting.result(20).headers["Date"] == site.last.headers["Date"] == FIRST
    assert [(each.headers["Date"], each.headers["X-Consul-Index"], each.body) for each in site.repeated] == [
        (LATER, "7", b"{}")
    ] * 2
    assert b"?digest=d&index=7&longest=1800s&wait=25s " in request
    assert b"Connection: caserver-signs" in request


def test_a_sign_must_pass_the_check_of_an_answer(site):
    def check(_):
        raise ClientError("a wrong clock")

    site.servers.check = check
    site.query()
    site.connection.sendall(SIGN)

    assert site.accept().recv(4096).startswith(b"GET /v1/connect/ca/roots HTTP")
    assert site.repeated == []


def test_a_ca_that_was_removed_from_its_file_is_not_trusted_by_the_next_sign(site, tmp_path):
    site.query()
    site.ca_file.write_text(WebCA(tmp_path, "other", key_name="ec-256").file.read_text())
    site.connection.sendall(SIGN)

    with pytest.raises(ssl.SSLError, match="UNKNOWN_CA"):
        site.accept()
    assert site.repeated == []


def test_an_expected_call_waits_for_the_connection_of_the_query(site):
    changed, _ = site.query()
    site.connection.sendall(ANSWER.replace(b"Index: 7", b"Index: 8"))  # so that the call bears a slow test
    changed.result(20)
    site.servers.expect(lambda: 1.4)
    _, request = site.query()
    calling = site.pool.submit(site.servers.call, "PUT", "/order")
    with pytest.raises(TimeoutError):
        calling.result(0.2)  # no event shows that the call waits
    site.connection.sendall(ANSWER)

    assert b"wait=1.4s" in request
    assert site.connection.recv(4096).startswith(b"PUT /order")


def test_a_call_that_is_refused_in_an_overload_keeps_its_connection(site):
    refused = site.pool.submit(site.servers.call, "PUT", "/order")
    site.connection.recv(4096)
    site.connection.sendall(b"HTTP/1.1 429 Too Many Requests\r\nRetry-After: 1\r\nContent-Length: 0\r\n\r\n")
    assert refused.exception(20).status == 429

    site.pool.submit(site.servers.call, "PUT", "/again")

    assert site.connection.recv(4096).startswith(b"PUT /again")


@pytest.mark.parametrize("has_changed", [False, True])
def test_after_a_change_of_the_roots_a_slow_answer_costs_no_connection(site, has_changed):
    query, _ = site.query()
    site.connection.sendall(ANSWER.replace(b"Index: 7", b"Index: 8") if has_changed else ANSWER)
    query.result(20)

    calling = site.pool.submit(site.servers.call, "PUT", "/report", timeout=0.05)
    site.connection.recv(4096)
    is_waiting = bool(wait([calling], 0.5 if has_changed else 20).not_done)  # no event shows that the call waits

    assert is_waiting == has_changed


def test_beside_a_call_that_is_stuck_a_query_only_looks_whether_the_server_hangs(site):
    site.pool.submit(site.servers.call, "PUT", "/report")
    site.connection.recv(4096)
    site.pool.submit(site.servers.roots_after, site.last, site.repeated.append)

    assert site.accept().recv(4096).startswith(b"GET /v1/connect/ca/roots?index=7&wait=1s ")


def test_an_unexpected_call_opens_a_connection(site):
    site.query()
    site.pool.submit(site.servers.call, "PUT", "/report")

    assert site.accept().recv(4096).startswith(b"PUT /report")
