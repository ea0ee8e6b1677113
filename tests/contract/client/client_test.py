from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from caserver.client import Client, ClientError, ClientSettings, UnexpectedResponse
from caserver.client.client import ConnectionCode, ConnectionFailed
from caserver.common.text.fields import Secret
from caserver.pki import tls
from tests.testkit.doubles.scripted import Scripted, scripted_server

ROOTS = "/v1/connect/ca/roots"


@pytest.fixture
def server() -> Iterator[Scripted]:
    with scripted_server() as script:
        yield script


def client(server: Scripted) -> Client:
    return Client(ClientSettings(address=server.address))


def test_a_call_sends_method_path_query_and_body(server: Scripted) -> None:
    client(server).call("PUT", "/v1/connect/ca/configuration", query={"stale": "", "dc": "a b"}, body=b"{}")

    (asked,) = server.asked
    assert (asked.method, asked.target, asked.body) == ("PUT", "/v1/connect/ca/configuration?dc=a+b&stale=", "{}")


def test_the_token_is_sent_in_consuls_header(server: Scripted) -> None:
    Client(ClientSettings(address=f"http://{server.address}", token=Secret("t0ken"))).call("GET", ROOTS)

    assert server.asked[0].headers["X-Consul-Token"] == "t0ken"


def test_without_a_token_there_is_no_header(server: Scripted) -> None:
    client(server).call("GET", ROOTS)

    assert "X-Consul-Token" not in server.asked[0].headers


@pytest.mark.parametrize(("path", "prefix"), [("/", ""), ("/ca", "/ca"), ("/a%20b/ü/", "/a%20b/%C3%BC")])
def test_the_path_of_the_address_precedes_every_request(server: Scripted, path: str, prefix: str) -> None:
    Client(ClientSettings(address=server.address + path)).roots(stale="")

    assert server.asked[0].target == f"{prefix}{ROOTS}?stale="


@pytest.mark.parametrize(("given", "sent"), [("", None), ("u", "Basic dTo="), ("u:s3cr3t:ü", "Basic dTpzM2NyM3Q6w7w=")])
def test_the_password_of_a_proxy_is_sent_beside_the_token(server: Scripted, given: str, sent: str | None) -> None:
    settings = ClientSettings.from_environ({"CONSUL_HTTP_ADDR": server.address, "CONSUL_HTTP_AUTH": given})
    Client(replace(settings, token=Secret("t0ken"))).roots()

    assert [server.asked[0].headers.get(name) for name in ("Authorization", "X-Consul-Token")] == [sent, "t0ken"]
    assert "s3cr3t" not in repr(settings)


def test_a_password_in_the_address_is_sent_and_never_shown(server: Scripted) -> None:
    Client(ClientSettings(address=f"http://u:s3cr3t%3A%C3%BC@{server.address.removeprefix('http://')}")).roots()

    assert server.asked[0].headers["Authorization"] == "Basic dTpzM2NyM3Q6w7w="
    with pytest.raises(ClientError, match='invalid address "ca1"'):
        Client(ClientSettings(address="https://u:s3cr3t/1@ca1"))


def test_a_failed_connection_says_that_a_missing_port_means_8500() -> None:
    with socket.socket() as reserved:  # it does not listen, so it refuses connections
        reserved.bind(("127.85.0.80", 8500))
        with pytest.raises(ConnectionFailed, match=r":8500: .* \(an address without a port means 8500, not 80\)"):
            Client(ClientSettings(address="http://127.85.0.80")).roots()


def test_a_refusal_has_the_text_of_consuls_client(server: Scripted) -> None:
    server.answers("No path to datacenter", 500)

    with pytest.raises(UnexpectedResponse) as caught:
        client(server).call("GET", ROOTS)

    assert str(caught.value) == "Unexpected response code: 500 (No path to datacenter)"
    assert caught.value.status == 500


def test_a_redirect_is_not_followed(server: Scripted) -> None:
    server.answers("", 301)

    with pytest.raises(UnexpectedResponse, match="301"):
        client(server).call("GET", ROOTS)


def test_an_answer_that_is_not_json_is_an_error(server: Scripted) -> None:
    server.answers("<html>")

    with pytest.raises(ClientError, match="the answer is not JSON"):
        client(server).call("GET", ROOTS).json()


def test_a_refused_connection_suggests_a_remedy() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]

    with pytest.raises(ConnectionFailed) as caught:
        Client(ClientSettings(address=f"127.0.0.1:{port}")).call("GET", ROOTS)

    assert str(caught.value) == (
        f'Get "http://127.0.0.1:{port}/v1/connect/ca/roots": dial tcp 127.0.0.1:{port}: connect: connection refused'
    )
    assert "is an agent running there?" in caught.value.remedy


def test_a_write_that_times_out_suggests_a_check() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        api = Client(ClientSettings(address=f"127.0.0.1:{silent.getsockname()[1]}", read_timeout=0.05))

        with pytest.raises(ConnectionFailed, match=r"no answer within 0\.05 seconds") as caught:
            api.call("PUT", "/v1/connect/ca/configuration", body=b"{}")

    assert "check before you repeat it" in caught.value.remedy


@pytest.mark.parametrize(
    "token", ["s3cr3t-token\nsecond line", "s3cr3t\r\nX-Other: 1", "s3cr3t-tökén→x", "s3cr3t\x00", "s3cr3t\x7f"]
)
def test_an_invalid_token_is_refused_without_showing_it(server: Scripted, token: str) -> None:
    with pytest.raises(ClientError, match="the token has characters") as caught:
        Client(ClientSettings(address=server.address, token=Secret(token)))

    assert "s3cr3t" not in str(caught.value) + caught.value.remedy
    assert server.asked == []


@pytest.mark.parametrize("address", ["http://.example:85", "http://a..b:85", f"http://{'a' * 64}.example"])
def test_an_impossible_host_name_is_an_invalid_address(address: str) -> None:
    with pytest.raises(ClientError, match="invalid address") as caught:
        Client(ClientSettings(address=address, token=Secret("s3cr3t"))).call("GET", ROOTS)

    assert "s3cr3t" not in str(caught.value)


@pytest.mark.parametrize(
    "address",
    ["ftp://x", "127.0.0.1:port", "http://", "127.0.0.1:0", "", "http://[::1:85", "http://a b", "http://a\nb"],
)
def test_an_invalid_address_is_refused(address: str) -> None:
    with pytest.raises(ClientError, match="invalid address"):
        Client(ClientSettings(address=address))


@pytest.mark.parametrize("address", ["unix://", f"unix:///{'x' * 107}"])
def test_an_invalid_socket_path_is_refused(address: str) -> None:
    with pytest.raises(ClientError, match="invalid address") as caught:
        Client(ClientSettings(address=address))

    assert "unix:///path" in caught.value.remedy


def test_a_unix_socket_can_use_tls(tmp_path: Path) -> None:
    ca, context = _authority(tmp_path)
    path = tmp_path / "s"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        inside = ClientSettings(address=f"unix://{path}", https=True, ca_file=ca, tls_server_name="ca.example")
        with _answering(listener, context):
            assert Client(inside).call("GET", ROOTS).json() == {}


def test_a_missing_socket_is_named(tmp_path: Path) -> None:
    path = tmp_path / "s"
    with pytest.raises(ConnectionFailed) as caught:
        Client(ClientSettings(address=f"unix://{path}")).call("GET", ROOTS)

    assert f"dial unix {path}: connect: no such file or directory" in str(caught.value)


def test_https_to_a_plain_http_server_is_a_tls_error(server: Scripted) -> None:
    with pytest.raises(ConnectionFailed, match="tls: ") as caught:
        Client(ClientSettings(address=server.address, https=True)).call("GET", ROOTS)

    assert caught.value.code is ConnectionCode.NOT_TLS
    assert "HTTPS port" in caught.value.remedy


def test_a_missing_ca_file_is_a_client_error(tmp_path: Path) -> None:
    with pytest.raises(ClientError, match="cannot set up TLS") as caught:
        Client(ClientSettings(address="https://127.0.0.1:1", ca_file=tmp_path / "none.pem")).call("GET", ROOTS)

    assert "caserver cluster https-ca" in caught.value.remedy


def test_a_tls_error_about_a_damaged_certificate_has_the_cause() -> None:
    damaged = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"

    with pytest.raises(ClientError) as caught:
        Client(ClientSettings(address="https://127.0.0.1:1", ca_pems=(damaged,))).call("GET", ROOTS)

    assert f"cannot set up TLS: {caught.value.__cause__}" in str(caught.value)


def test_tls_names_are_verified_against_the_given_ca(tmp_path: Path) -> None:
    ca, context = _authority(tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as listener, _answering(listener, context) as port:
        address = f"https://127.0.0.1:{port}"
        named = ClientSettings(address=address, ca_file=ca, tls_server_name="ca.example")

        assert Client(named).call("GET", ROOTS).json() == {}
        with pytest.raises(ConnectionFailed, match="x509: ") as caught:
            Client(ClientSettings(address=address, ca_file=ca)).call("GET", ROOTS)
        assert caught.value.code is ConnectionCode.UNTRUSTED_CERTIFICATE
        with pytest.raises(ConnectionFailed, match="x509: "):
            Client(ClientSettings(address=address, tls_server_name="ca.example")).call("GET", ROOTS)
        assert Client(ClientSettings(address=address, verify=False)).call("GET", ROOTS).json() == {}


def test_a_certificate_that_is_not_valid_yet_names_the_clock(tmp_path: Path) -> None:
    ca, context = _authority(tmp_path, since=2099)
    with socket.create_server(("127.0.0.1", 0)) as listener, _answering(listener, context) as port:
        settings = ClientSettings(address=f"https://127.0.0.1:{port}", ca_file=ca, tls_server_name="ca.example")
        with pytest.raises(ConnectionFailed, match="not yet valid by the clock of this host, which shows 20") as caught:
            Client(settings).call("GET", ROOTS)

    assert caught.value.remedy.startswith("set the wrong clock right")


def _authority(directory: Path, since: int = 2020) -> tuple[Path, ssl.SSLContext]:
    """Return a self-signed certificate for ``ca.example`` and a server context that uses it."""
    key = (Path(__file__).parents[2] / "testkit" / "keys" / "ec-256.pem").read_text()
    private = serialization.load_pem_private_key(key.encode(), password=None)
    assert isinstance(private, ec.EllipticCurvePrivateKey)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "ca.example")])
    certificate = (
        x509.CertificateBuilder(name, name, private.public_key(), 1)
        .not_valid_before(datetime(since, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(2100, 1, 1, tzinfo=UTC))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("ca.example")]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(private, hashes.SHA256())
    )
    pem = certificate.public_bytes(serialization.Encoding.PEM).decode()
    path = directory / "ca.pem"
    path.write_text(pem)
    return path, tls.server_context(pem, Secret(key), require_client=False)


@contextmanager
def _answering(listener: socket.socket, context: ssl.SSLContext) -> Iterator[int]:
    """Answer every TLS connection with an empty object until the block ends."""

    def serve() -> None:
        while True:
            connection, _ = listener.accept()
            if stopping.is_set():
                connection.close()
                return
            try:
                with context.wrap_socket(connection, server_side=True) as stream:
                    stream.recv(65536)
                    stream.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}")
            except OSError:
                connection.close()

    stopping = threading.Event()
    thread = threading.Thread(target=serve)
    thread.start()
    where = listener.getsockname()
    try:
        yield 0 if isinstance(where, str) else where[1]
    finally:
        stopping.set()
        with socket.socket(listener.family) as last:
            last.connect(where)
        thread.join()
