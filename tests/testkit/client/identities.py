"""Identities under an old and a new root, and handshakes between their TLS contexts."""

from __future__ import annotations

import ssl
import threading
from datetime import UTC, datetime
from ssl import PEM_cert_to_DER_cert

from cryptography import x509

from caserver.client.leaf import Identities, Leaf, TrustBundle, read_leaf
from caserver.common.text.fields import Secret
from tests.testkit.builders import mesh
from tests.testkit.keys import key_pem

START = datetime.now(UTC)
OLD, NEW = mesh.root("ec-256", start=START), mesh.root("ec-384", start=START)
OLD_NAME, NEW_NAME = "CN=root of ec-256", "CN=root of ec-384"
CROSSED = mesh.crossed(NEW, old=OLD, old_key="ec-256", start=START)
ONLY_OLD, ONLY_NEW, BOTH = (
    TrustBundle(mesh.TRUST_DOMAIN, tuple(map(PEM_cert_to_DER_cert, roots))) for roots in ((OLD,), (NEW,), (OLD, NEW))
)


def leaf(service: str, *, new: bool = False, start: datetime = START) -> Leaf:
    """Sign a leaf, below the new root with the cross-signed certificate."""
    template = mesh.order(service, start=start)
    chain = mesh.leaf(NEW, "ec-384", template) + CROSSED if new else mesh.leaf(OLD, "ec-256", template)
    return read_leaf(chain, Secret(key_pem(mesh.LEAF_KEY)))


class Published:
    """A source with the identities that the test publishes."""

    def __init__(self, *leaves: Leaf, bundle: TrustBundle = ONLY_OLD) -> None:
        self.identities = Identities(1, bundle, {each.service: each for each in leaves})
        self.closed = False
        self._changed = threading.Condition()

    def publish(self, *leaves: Leaf, bundle: TrustBundle | None = None) -> None:
        before = self.identities
        with self._changed:
            self.identities = Identities(
                before.version + 1,
                bundle or before.bundle,
                {**before.leaves, **{each.service: each for each in leaves}},
            )
            self._changed.notify_all()

    def wait(self, seen: int, timeout: float | None = None) -> Identities:
        with self._changed:
            self._changed.wait_for(lambda: self.identities.version > seen, timeout)
            return self.identities

    def problem(self, service: str) -> str:
        return "no server answers"

    def close(self) -> None:
        self.closed = True


def shake(
    client: ssl.SSLContext, server: ssl.SSLContext, session: ssl.SSLSession | None = None
) -> tuple[ssl.SSLObject, ssl.SSLObject]:
    """Complete a handshake in memory, and return the client's and the server's connection."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = (
        client.wrap_bio(to_client, to_server, server_hostname="localhost", session=session),
        server.wrap_bio(to_server, to_client, server_side=True),
    )
    waiting = list(sides)
    for _ in range(4):
        for side in tuple(waiting):
            try:
                side.do_handshake()
                waiting.remove(side)
            except ssl.SSLWantReadError:
                continue
    assert not waiting
    return sides


def issuer(connection: ssl.SSLObject | ssl.SSLSocket) -> str:
    certificate = connection.getpeercert(binary_form=True)
    assert certificate is not None
    return x509.load_der_x509_certificate(certificate).issuer.rfc4514_string()
