"""A service that knows only py-spiffe and the socket of its agent. Its argument is JSON: ``socket``, ``peers`` and ``ports``.

It accepts requests by mutual TLS on one port, and with a JWT-SVID on another. Two further ports take plain requests, and
pass them on in these two ways.
"""

import json
import socket
import socketserver
import ssl
import sys
import tempfile
import threading

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from spiffe import JwtSource, JwtSvid, SpiffeId, WorkloadApiClient, X509Source

AUDIENCE = "mesh"
_LOOPBACK = "127.0.0.1"
_OK = b"HTTP/1.1 204 No Content\r\n\r\n"
_BEARER = b"Authorization: Bearer "


class Service:
    def __init__(self, address, peers):
        self._peers, self._agent = peers, WorkloadApiClient(address)
        self._x509, self._jwt = X509Source(self._agent), JwtSource(self._agent)

    def serve_tls(self, plain):
        with self._secured(plain, is_server=True) as connection:
            _head(connection)
            connection.sendall(_OK)

    def call_tls(self, plain, port):
        with socket.create_connection((_LOOPBACK, port)) as out, self._secured(out, is_server=False) as connection:
            connection.sendall(_head(plain))
            plain.sendall(_head(connection))

    def serve_jwt(self, plain):
        """Accept a token that the library or the agent accepts, but only if both agree."""
        token = _head(plain).partition(_BEARER)[2].split()[0].decode()
        verdicts = {self._is_valid(each, token) for each in (self._by_library, self._by_agent)}
        plain.sendall(_OK if all(verdicts) else b"HTTP/1.1 500 Split" if any(verdicts) else b"HTTP/1.1 401 Refused")

    def call_jwt(self, plain, port):
        request, token = _head(plain), self._jwt.fetch_svid({AUDIENCE}).token
        with socket.create_connection((_LOOPBACK, port)) as connection:
            connection.sendall(with_token(request, token))
            plain.sendall(_head(connection))

    def _by_library(self, token):
        domain = JwtSvid.parse_insecure(token, {AUDIENCE}).spiffe_id.trust_domain
        return JwtSvid.parse_and_validate(token, self._jwt.get_bundle_for_trust_domain(domain), {AUDIENCE})

    def _by_agent(self, token):
        return self._agent.validate_jwt_svid(token, AUDIENCE)

    def _is_valid(self, validate, token):
        try:
            return str(validate(token).spiffe_id) in self._peers
        except Exception as exc:  # noqa: BLE001 - the errors of py-spiffe have no common base
            sys.stderr.write(f"{validate.__name__}: {exc!r}\n")
            return False

    def _secured(self, plain, *, is_server):
        """Shake hands, and require a chain to a root in the bundle of the peer's own trust domain."""
        given = self._x509.get_x509_context()
        svid, bundles = given.default_svid, given.x509_bundle_set
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_REQUIRED
        for root in (root for bundle in bundles.bundles for root in bundle.x509_authorities):
            tls.load_verify_locations(cadata=root.public_bytes(Encoding.DER))
        with tempfile.NamedTemporaryFile(dir=".", buffering=0) as file:
            file.write(svid.private_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
            file.write(b"".join(each.public_bytes(Encoding.PEM) for each in svid.cert_chain))
            tls.load_cert_chain(file.name)
        connection = tls.wrap_socket(plain, server_side=is_server)
        (peer,) = (name for kind, name in connection.getpeercert()["subjectAltName"] if kind == "URI")
        root = connection.get_verified_chain()[-1]
        bundle = bundles.get_bundle_for_trust_domain(SpiffeId(peer).trust_domain)
        if not (peer in self._peers and bundle and x509.load_der_x509_certificate(root) in bundle.x509_authorities):
            connection.close()
            raise ConnectionError(f"refused {peer}")
        return connection


def with_token(request, token):
    return request.replace(b"\r\n", b"\r\n" + _BEARER + token.encode() + b"\r\n", 1)


def _head(connection):
    read = b""
    while b"\r\n\r\n" not in read and (more := connection.recv(65536)):
        read += more
    return read


def _listen(handle, port, *relay):
    def handler(connection, *_):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            handle(connection, *relay)
        except OSError as exc:
            sys.stderr.write(f"{handle.__name__}: {exc!r}\n")

    threading.Thread(target=socketserver.ThreadingTCPServer((_LOOPBACK, port), handler).serve_forever).start()


if __name__ == "__main__":
    settings = json.loads(sys.argv[1])
    service = Service(settings["socket"], settings["peers"])
    for name, ports in settings["ports"].items():
        _listen(getattr(service, name), *ports)
    threading.Event().wait()
