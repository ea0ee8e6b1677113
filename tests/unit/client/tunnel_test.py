"""A client uses HTTPS_PROXY if it must, and a proxy never breaks a client that does not need it."""

import base64
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace

import pytest

from caserver.cli import main
from caserver.cli.setup.install_proxy import plan_proxy
from caserver.cli.setup.machine import Machine
from caserver.client import Client, ClientSettings, Secret
from caserver.client.authorities import PATH, Authorities
from caserver.client.client import NotConnected
from caserver.client.servers import Servers
from caserver.client.tunnel import Route
from caserver.common.net.proxy import Proxy
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.doubles.fake_ca import FakeCA, serving
from tests.testkit.doubles.forward_proxy import REACHABLE, REFUSING, forward_proxy

SILENT = "127.3"
TOKEN = "a-token-for-the-servers"


@contextmanager
def server_of(ca, web, *hosts):
    """Yield the port of a server."""
    pair, tls = web.issue("server", hosts=hosts), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(pair.cert, pair.key)
    with serving(ca, tls) as address:
        yield int(address.rpartition(":")[2])


@pytest.fixture
def ca():
    ca = FakeCA()
    ca.keeps_connections = True
    return ca


@pytest.fixture
def web(tmp_path):
    return WebCA(tmp_path)


@pytest.fixture
def port(ca, web):
    with server_of(ca, web, REACHABLE, REFUSING, SILENT, "ca.test") as port:
        yield port


@pytest.fixture
def proxy(port):
    with forward_proxy(port) as proxy:
        yield proxy


@pytest.fixture
def environ(web, port, proxy):
    return {
        "CONSUL_HTTP_ADDR": f"https://{REFUSING}:{port}",
        "CONSUL_CACERT": str(web.file),
        "CONSUL_HTTP_TOKEN": TOKEN,
        "https_proxy": f"http://someone:hid%40den@{proxy.address}",
    }


@pytest.fixture
def settings(environ):
    return replace(ClientSettings.from_environ(environ), token=Secret(TOKEN))


@pytest.fixture
def interceptor(proxy, tmp_path):
    """The server at which the proxy ends TLS itself."""
    own = FakeCA()
    own.routes[PATH] = lambda *_: b"<html>Please sign in</html>"
    with server_of(own, WebCA(tmp_path, "company", key_name="ec-521"), REACHABLE, REFUSING) as proxy.port:
        yield own


def failure(settings):
    with pytest.raises(NotConnected) as raised:
        Client(settings).roots()
    text = f"{raised.value}; {raised.value.remedy}"
    assert not any(each in f"{text} {settings}" for each in ("someone", "hid%40den", "hid@den"))
    return text


def test_the_proxy_gets_its_password_and_the_server_the_token(ca, proxy, port, settings):
    Client(settings).roots()

    (head,) = proxy.heads
    assert head.startswith(f"CONNECT {REFUSING}:{port} HTTP/1.1\r\n")
    assert f"Proxy-Authorization: Basic {base64.b64encode(b'someone:hid@den').decode()}" in head
    assert [token for *_, token in ca.asked] == [TOKEN]
    assert TOKEN.encode() not in head.encode() + proxy.carried


def test_blocking_queries_keep_their_tunnel(ca, proxy, environ):
    with closing(Servers.from_environ(environ)) as servers, ThreadPoolExecutor() as pool:
        first = servers.roots()
        waiting = pool.submit(servers.newer_roots, ca.index)
        ca.await_request("index=")
        ca.rotate()

        assert waiting.result().body != first.body
    assert len(proxy.heads) == 1


def test_a_server_that_can_be_reached_is_never_called_through_the_proxy(proxy, port, settings):
    Client(replace(settings, address=f"https://{REACHABLE}:{port}")).roots()
    Client(replace(settings, address=f"https://{REACHABLE}:{port}", proxy=Proxy("socks5://other"))).roots()

    assert proxy.heads == []


@pytest.mark.slow
def test_the_proxy_is_used_behind_a_firewall_that_drops_packets(port, settings):
    with socket.create_server(("127.0.0.3", port), backlog=0), socket.create_connection(("127.0.0.3", port)):
        assert Client(replace(settings, address=f"https://{SILENT}:{port}")).roots().json()["Roots"]


@pytest.mark.slow
def test_a_slow_server_is_reached_directly_after_the_handshake_in_a_tunnel_has_failed(proxy, port):
    address, peers = ("127.0.0.3", port), []
    with socket.create_server(address, backlog=0) as listener, socket.create_connection(address):

        def secure(connected):
            with connected:
                peers.append(connected.getpeername())
            if len(peers) == 1:
                listener.accept()[0].close()  # makes room for the direct connection
                raise ssl.SSLCertVerificationError

        Route(Proxy(proxy.address), "127.0.3", port, obstacle="").open(30, secure)

    assert peers == [proxy.server_address, address]


@pytest.mark.parametrize(
    ("answer", "problem"),
    [
        (b"HTTP/1.1 403 No\r\n\r\n", "the proxy answers with status 403; the proxy must allow CONNECT"),
        (b"HTTP/1.0 407 someone is unknown\r\n\r\n", "the proxy answers with status 407; write http://USER:PASSWORD@"),
        (b"SSH-2.0 someone\r\n", "the proxy does not answer in HTTP"),
        pytest.param(b"", "i/o timeout", marks=pytest.mark.slow),
    ],
)
def test_an_error_names_both_ways(proxy, settings, answer, problem):
    proxy.answer = answer

    assert f"connection refused; through HTTPS_PROXY {proxy.address}: {problem}" in failure(settings)


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"https_proxy": ""}, "if this host needs a proxy, set HTTPS_PROXY"),
        ({"NO_PROXY": REFUSING}, "HTTPS_PROXY is not used, because NO_PROXY names this host"),
        ({"CONSUL_HTTP_ADDR": f"http://{REFUSING}:PORT"}, "not used, because it could read plain HTTP"),
        ({"CONSUL_HTTP_SSL_VERIFY": "false"}, "not used, because it could pose as a server"),
        ({"https_proxy": "https://someone:hid%40den@127.0.0.1:PORT"}, "it must begin with http://"),
        ({"https_proxy": "http://someone:1/hid@den@127.0.0.1:PORT"}, "percent-encode the user and the password"),
        ({"https_proxy": "socks5://someone@127.0.0.1:PORT"}, "is not the address of an HTTP proxy"),
    ],
)
def test_an_error_says_why_no_proxy_was_used(proxy, port, environ, change, said):
    changed = {name: value.replace("PORT", str(port)) for name, value in change.items()}

    assert said in failure(ClientSettings.from_environ(environ | changed))
    assert proxy.heads == []


def test_a_proxy_that_intercepts_tls_gets_no_request(interceptor, settings):
    assert "if the proxy intercepts TLS" in failure(settings)
    assert interceptor.asked == []


def test_an_answer_of_the_proxy_is_not_taken_for_another_cluster(interceptor, settings):
    known = Authorities(HttpsCA(Keyring([bytes(32)])).listed("").certificates)

    with pytest.raises(NotConnected, match=r"through HTTPS_PROXY .* may intercept TLS"):
        known.of_server(replace(settings, ca_file=None))
    assert [token for *_, token in interceptor.asked] == [""]


@pytest.mark.parametrize("fault", ["dead", "refuses", "intercepts"])
def test_a_command_goes_on_at_the_next_server_whatever_the_proxy_does(ca, proxy, port, environ, fault, request):
    if fault == "dead":
        environ["https_proxy"] = f"{REFUSING}:{port}"
    elif fault == "refuses":
        proxy.answer = b"HTTP/1.1 403 No\r\n\r\n"
    else:
        request.getfixturevalue("interceptor")
    environ["CASERVER_HTTP_SERVERS"] = f"https://{REFUSING}:{port},https://{REACHABLE}:{port}"

    assert main(["connect", "ca", "roots", "-format=json"], environ) == 0
    assert ca.asked


def test_install_keeps_a_proxy_that_was_needed_for_root_alone(settings, tmp_path):
    Client(settings).roots()
    machine = Machine("caserver-workload", ["caserver"], root=tmp_path)

    plan_proxy(machine, Proxy('http://someone:a$"b@proxy:3128', ".corp"))
    for shown, step in machine.steps:
        assert "someone" not in shown
        step()

    folder = "/etc/systemd/system/caserver-workload.service.d"
    assert machine.read(f"{folder}/proxy.conf") == f"[Service]\nEnvironmentFile=-{folder}/proxy.env\n"
    assert machine.read(f"{folder}/proxy.env") == 'HTTPS_PROXY="http://someone:a\\$\\"b@proxy:3128"\nNO_PROXY=".corp"\n'
    assert machine.at(f"{folder}/proxy.env").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("certified", ["ca.test", "ca.test."])
def test_the_final_dot_of_a_name_does_not_count(ca, web, certified):
    with server_of(ca, web, certified) as port:
        settings = ClientSettings(f"https://127.0.0.1:{port}", ca_file=web.file, tls_server_name="ca.test.")

        assert Client(settings).roots().json()["Roots"]
        assert "mismatch" in failure(replace(settings, tls_server_name="other.test."))
