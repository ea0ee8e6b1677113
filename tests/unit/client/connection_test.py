"""Calls to the servers share a connection, so that a waiting fleet needs few TLS handshakes."""

import gc
import socket
import ssl
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from caserver.client.authorities import PATH, Authorities
from caserver.client.client import Client, ClientError, ClientSettings
from caserver.client.connection import Connection, Kept
from caserver.client.runtime import SYSTEM, Runtime
from caserver.client.servers import Servers
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.doubles.fake_ca import ROOTS, FakeCA, Refusal, serving


@pytest.fixture
def ca():
    ca = FakeCA()
    ca.keeps_connections = True
    return ca


@pytest.fixture
def address(ca, tmp_path):
    web, tls = WebCA(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    pair = web.issue("server")
    tls.load_cert_chain(pair.cert, pair.key)
    (tmp_path / "trusted.pem").write_text(web.file.read_text())
    with serving(ca, tls) as address:
        yield address


@pytest.fixture
def servers(address, tmp_path):
    with closing(Servers([address], settings=ClientSettings(ca_file=tmp_path / "trusted.pem"))) as servers:
        yield servers


def await_closed(ca, count):
    with ca.changed:
        assert ca.changed.wait_for(lambda: ca.closed == count, 20)


def test_forty_calls_share_a_connection(ca, servers):
    servers.roots()
    for _ in range(39):
        servers.newer_roots(1)
    assert ca.opened == 1

    servers.newer_roots(1)
    assert ca.opened == 2


def test_a_blocking_query_waits_for_the_connection_of_a_slow_call(ca, servers):
    servers.roots()
    with ThreadPoolExecutor() as pool:
        calling = pool.submit(servers.call, "GET", f"{ROOTS}?index={ca.index}")
        ca.await_request("index=")
        threading.Timer(0.05, ca.wake).start()  # no event shows that the query waits
        servers.newer_roots(1)
        calling.result()

    assert ca.opened == 1


def test_a_connection_that_the_server_has_closed_is_replaced_without_an_error(ca, servers):
    ca.keeps_connections = False
    for _ in range(3):
        assert servers.call("GET", ROOTS).json()["Roots"]

    assert len(ca.asked) == 3


def test_a_ca_that_was_removed_from_its_file_is_not_trusted_by_the_next_call(servers, tmp_path):
    servers.roots()
    (tmp_path / "trusted.pem").write_text(WebCA(tmp_path, "other", key_name="ec-256").file.read_text())

    with pytest.raises(ClientError, match="x509"):
        servers.newer_roots(1)


def test_a_waiting_host_holds_one_connection_and_none_after_its_end(ca, servers):
    servers.roots()
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(servers.newer_roots, ca.index)
        try:
            ca.await_request("index=")
            servers.call("GET", ROOTS)
            await_closed(ca, 1)
        finally:
            ca.wake()
        waiting.result()
    servers.close()

    await_closed(ca, 2)


@pytest.mark.parametrize("has_changed", [False, True])
def test_a_joined_host_asks_for_the_cas_only_if_the_server_names_others(ca, address, tmp_path, has_changed):
    ca.refusals, ca.headers = {PATH: Refusal(404, "")}, {"X-Caserver-Https-Ca": "other"} if has_changed else {}
    with closing(Servers([address], authorities=Authorities(((tmp_path / "trusted.pem").read_text(),)))) as servers:
        servers.roots()

    assert any(PATH in path for _, path, _ in ca.asked) == has_changed


def refuse(roots):
    raise ClientError("the roots of another CA")


@pytest.mark.parametrize("failure", ["refusal", "unacceptable roots", "suspension"])
def test_after_a_failure_a_load_balancer_can_choose_another_server(ca, servers, failure):
    ca.refusals = {ROOTS: Refusal(503, "no leader")} if failure == "refusal" else {}
    servers.check = refuse if failure == "unacceptable roots" else None
    with suppress(ClientError):
        servers.roots()
        servers.move_on()

    await_closed(ca, 1)


def test_an_interruption_ends_a_handshake():
    """Otherwise a busy server would shake hands with each client that another server has answered first."""
    with ThreadPoolExecutor() as pool, socket.create_server(("127.0.0.1", 0)) as listener:
        client = Client(ClientSettings(address=f"https://127.0.0.1:{listener.getsockname()[1]}"))
        calling = pool.submit(client.call, "GET", ROOTS)
        with listener.accept()[0] as silent:
            assert silent.recv(4096)
            client.interrupt()

            with pytest.raises(ClientError, match="interrupted") as caught:
                calling.result()

    assert caught.value.__cause__ is None  # after an SSLError, the caller would ask for other CAs


def test_a_query_that_ends_with_the_client_starts_no_thread(ca, address, tmp_path):
    started = []

    def start_thread(work, name):
        started.append(name)
        SYSTEM.start_thread(work, name)

    settings = ClientSettings(ca_file=tmp_path / "trusted.pem")
    servers = Servers([address], settings=settings, runtime=Runtime(start_thread=start_thread))
    servers.roots()
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(servers.newer_roots, ca.index)
        ca.await_request("index=")
        started.clear()
        servers.close()

        assert (isinstance(waiting.exception(), ClientError), started) == (True, [])


def test_a_kept_connection_is_closed_without_a_warning_when_its_owner_is_garbage():
    owner = [Kept()]
    owner.append(owner)  # as the traceback of a refused call holds a client
    gc.collect(0)  # the collector then meets the younger socket first
    connection = Connection("server", 1, socket_path=None, tls=None, server_name="", timeout=1)
    connection.sock, peer = socket.socketpair()
    owner[0].keep("key", connection)
    del owner, connection

    with peer, warnings.catch_warnings(record=True, action="always") as warned:
        gc.collect()

        assert (peer.recv(1, socket.MSG_DONTWAIT), warned) == (b"", [])
