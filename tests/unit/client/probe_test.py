"""The probe hears a refusal, also if the program resets the connection while the probe still signs."""

import socket
import ssl
import struct
import threading
from contextlib import suppress

from cryptography import x509

from caserver.client.probe import Probe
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
