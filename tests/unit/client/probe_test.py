"""The probe with servers that refuse it early, hang up, or begin without TLS."""

import socket
import ssl
import struct
import threading
import time
from contextlib import contextmanager, suppress

import pytest
from cryptography import x509

from caserver.client.probe import Probe
from caserver.common.net.tls_errors import GreetsFirst
from caserver.common.text.fields import Secret
from caserver.pki.keys import pkcs8_pem
from tests.testkit.builders.company import Company
from tests.testkit.builders.mesh import NOW
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.keys import private_key


def test_an_early_alert_for_a_long_chain_is_not_lost(tmp_path):
    pair = WebCA(tmp_path).issue("web", hosts=("127.0.0.1",))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    context.verify_mode = ssl.CERT_REQUIRED
    context.maximum_version = ssl.TLSVersion.TLSv1_2  # the chain then arrives in one piece, so the refusal is early
    slow_key = private_key("rsa-4096")
    ballast = x509.UnrecognizedExtension(x509.ObjectIdentifier("2.999"), bytes(10_000))  # as long as with ML-DSA
    chain = Company.root(NOW).certify(
        x509.Name.from_rfc4514_string("CN=shop"), slow_key.public_key(), extensions=[(ballast, False)]
    )

    def refuse():
        with suppress(OSError):
            while True:
                plain, _ = listener.accept()
                plain.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # ends with a reset
                plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                with suppress(ssl.SSLError):
                    context.wrap_socket(plain, server_side=True)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        program = threading.Thread(target=refuse, daemon=True)
        program.start()
        probe = Probe(listener.getsockname())
        errors = [probe.shake("web", chain, pkcs8_pem(slow_key), waits=True).error for _ in range(3)]
        listener.shutdown(socket.SHUT_RDWR)
        program.join()

    assert [getattr(error, "reason", error) for error in errors] == ["TLSV1_ALERT_UNKNOWN_CA"] * 3


@contextmanager
def probing(answer):
    def serve():
        with suppress(OSError):  # the listener is shut down
            while True:
                with listener.accept()[0] as plain, suppress(OSError):
                    answer(plain)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        program = threading.Thread(target=serve, daemon=True)
        program.start()
        yield Probe(listener.getsockname())
        listener.shutdown(socket.SHUT_RDWR)
        program.join()


@pytest.mark.parametrize(
    ("greeting", "reply"),
    [
        (b"220 mail.test ESMTP\r\n", b""),
        (b"\x0e\0\0\0\x0a11.4-MariaDB\0", b""),
        pytest.param(b"", b"HTTP/1.1 400 Bad Request\r\n\r\n", marks=pytest.mark.slow),
        (b"", b""),
    ],
)
def test_a_greeting_is_told_from_other_ways_to_decline(greeting, reply):
    def answer(plain):
        plain.sendall(greeting)
        plain.recv(4096)
        plain.sendall(reply)

    with probing(answer) as probe:
        found = probe.shake(None)

    assert (found.is_declined, isinstance(found.error, GreetsFirst)) == (True, bool(greeting))


@pytest.mark.slow
def test_a_late_greeting_is_recognized():
    def answer(plain):
        time.sleep(1.2)  # MariaDB and mail servers first look up the name of their client
        plain.sendall(b"220 mail.test ESMTP\r\n")
        plain.recv(4096)

    with probing(answer) as probe:
        assert isinstance(probe.shake(None).error, GreetsFirst)


@pytest.mark.parametrize(("greeting", "expected"), [(b"220 mail.test ESMTP\r\n", 1), (b"", 0)])
def test_only_the_first_answer_without_tls_costs_a_silent_connection(greeting, expected):
    received = []

    def answer(plain):
        received.append(b"")
        plain.sendall(greeting)
        received[-1] = plain.recv(4096)

    with probing(answer) as probe:
        assert all(probe.shake(None).is_declined for _ in range(3))

    assert received.count(b"") == expected


@pytest.mark.parametrize(("is_postgresql", "later"), [(True, "request"), (False, "direct")])
def test_a_server_that_hangs_up_after_the_handshake_is_tried_once_as_postgresql(tmp_path, is_postgresql, later):
    pair = WebCA(tmp_path).issue("web", hosts=("127.0.0.1",))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    starts = []

    def answer(plain):
        starts.append("request" if plain.recv(1, socket.MSG_PEEK) == b"\0" else "direct")
        if is_postgresql and starts[-1] == "request":
            plain.recv(8)
            plain.sendall(b"S")
        context.wrap_socket(plain, server_side=True).close()

    with probing(answer) as probe:
        assert all(probe.shake("web", waits=True).chain for _ in range(3))

    assert starts == ["direct", "request", later, later]


def test_plain_text_after_a_handshake_is_not_taken_for_a_greeting(tmp_path):
    pair = WebCA(tmp_path).issue("web", hosts=("127.0.0.1",))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    connections = []

    def answer(plain):
        connections.append(plain)
        with context.wrap_socket(plain.dup(), server_side=True):
            plain.sendall(b"HTTP/1.1 503 Service Unavailable\r\n\r\n")

    with probing(answer) as probe:
        assert probe.shake("web", waits=True).chain

    assert len(connections) == 1


@pytest.mark.parametrize(
    ("protocols", "reply", "status"),
    [(["h2", "http/1.1"], b"HTTP/1.1 400 Bad\r\n\r\n", 400), (["http/1.1"], b"other\r\n", None), ([], b"", None)],
)
def test_only_a_server_that_agrees_to_http_gets_a_request(tmp_path, protocols, reply, status):
    pair = WebCA(tmp_path).issue("web", hosts=("127.0.0.1",))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    context.set_alpn_protocols(protocols)
    context.num_tickets = 0
    received, ended = [], threading.Event()

    def answer(plain):
        try:
            with context.wrap_socket(plain.dup(), server_side=True) as connection:
                received.append(connection.recv(1000))
                connection.sendall(reply)
        finally:
            ended.set()

    with probing(answer) as probe:
        assert probe.http_status("web.", pair.cert.read_text(), Secret(pair.key.read_text())) == status
        assert ended.wait(30)

    assert [each.startswith(b"HEAD / HTTP/1.1\r\nHost: web:") for each in received if each] == [True] * bool(protocols)


def test_listeners_of_this_machine_say_nothing_about_another_machine():
    with socket.create_server(("127.0.0.1", 0), reuse_port=True) as first:
        address = first.getsockname()
        with socket.create_server(address, reuse_port=True):
            assert Probe(address).is_shared()
            assert Probe(("localhost", address[1])).is_shared()
            assert not Probe(("192.0.2.1", address[1])).is_shared()  # it sends nothing there
        assert (Probe(address).is_shared(), Probe(address).is_shared(in_doubt=True)) == (False, True)
