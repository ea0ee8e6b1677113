"""A closed connection is blamed on TLS only during a handshake, and gets advice on a proxy only if that can help."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from caserver.client.connect_errors import cause_of
from caserver.client.failures import ConnectionCode
from caserver.client.tunnel import Route
from caserver.common.net.proxy import Proxy
from tests.testkit.doubles.forward_proxy import REACHABLE, forward_proxy
from tests.testkit.operator.terminal import typed

RESET = ConnectionResetError(104, "Connection reset by peer")


@contextmanager
def closing_server(flags):
    """Yield the port of a server that hangs up at the first bytes. With MSG_PEEK they stay unread, which causes a reset."""

    def close_each():
        with suppress(OSError):
            while True:
                with listener.accept()[0] as connection:
                    connection.recv(1 << 16, flags)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        pool.submit(close_each)
        try:
            yield listener.getsockname()[1]
        finally:
            listener.shutdown(socket.SHUT_RDWR)


@pytest.mark.parametrize("flags", [0, socket.MSG_PEEK], ids=["closed", "reset"])
def test_a_server_that_closes_the_connection_is_not_blamed_on_the_ca_file(flags):
    with closing_server(flags) as port:
        printed = typed(["roots", f"-http-addr=https://127.0.0.1:{port}"], {})

    assert ("http_max_conns_per_client" in printed.text, "-ca-file" in printed.text) == (True, False)


def test_a_reset_before_any_handshake_is_a_failure_to_dial():
    """No server can cause this at will: its reset must arrive before ``connect`` returns."""
    cause = cause_of(RESET, Route(Proxy(), "ca.test", 8500, obstacle=""), "tcp ca.test:8500", "")

    assert (cause.code, cause.proxy, "set HTTPS_PROXY" in cause.remedy) == (ConnectionCode.UNREACHABLE, "unset", True)


def test_a_reset_handshake_says_why_the_proxy_was_not_used():
    with closing_server(socket.MSG_PEEK) as port, forward_proxy(port) as proxy:
        environ = {"HTTPS_PROXY": f"http://{proxy.address}", "NO_PROXY": REACHABLE}
        printed = typed(["roots", f"-http-addr=https://{REACHABLE}:{port}"], environ)

    assert "NO_PROXY names this host" in " ".join(printed.text.split())


def test_a_reset_handshake_gets_no_advice_to_set_a_proxy_because_the_direct_way_would_still_win():
    with closing_server(socket.MSG_PEEK) as port, forward_proxy(port) as proxy:
        words = ["roots", f"-http-addr=https://{REACHABLE}:{port}"]
        printed = typed(words, {})
        typed(words, {"HTTPS_PROXY": f"http://{proxy.address}"})

    assert ("set HTTPS_PROXY" in printed.text, proxy.heads) == (False, [])


def test_a_handshake_that_stalls_is_not_taken_for_a_server_that_is_down():
    route = Route(Proxy(), "ca.test", 8501, obstacle="")
    cause = cause_of(TimeoutError(), route, "tcp ca.test:8501", "", in_handshake=True)

    assert (cause.code, "the port is open" in cause.reason, cause.proxy) == (ConnectionCode.CONNECT_TIMEOUT, True, "")


@pytest.mark.slow
def test_a_command_names_the_causes_of_a_handshake_that_stalls():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        printed = typed(["roots", f"-http-addr=https://127.0.0.1:{silent.getsockname()[1]}"], {})

    assert ("(MTU)" in printed.text, "server runs" in printed.text) == (True, False), printed.text
