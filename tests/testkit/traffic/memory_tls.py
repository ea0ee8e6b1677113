"""Connects two TLS contexts in memory, and has certificates for them."""

from __future__ import annotations

import ssl

from caserver.pki import keys
from tests.testkit.builders import mesh
from tests.testkit.keys import private_key

_NO_CHECK_TIME = ssl.VerifyFlags(0x200000)
ROOT, OTHER_ROOT = mesh.root("ec-256"), mesh.root("rsa-2048")
LEAF = mesh.leaf(ROOT, "ec-256")
KEY = keys.pkcs8_pem(private_key(mesh.LEAF_KEY))
WEB = f"spiffe://{mesh.TRUST_DOMAIN}/ns/default/dc/dc1/svc/web"


def connected(server: ssl.SSLContext, client: ssl.SSLContext) -> tuple[ssl.SSLObject, ssl.SSLObject]:
    """Connect both sides in memory and return (server, client); the certificates of the tests are not valid today."""
    for context in (server, client):
        context.verify_flags |= _NO_CHECK_TIME
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ours = client.wrap_bio(to_client, to_server)
    theirs = server.wrap_bio(to_server, to_client, server_side=True)
    waiting = [ours, theirs]
    for _ in range(20):
        for end in list(waiting):
            try:
                end.do_handshake()
                waiting.remove(end)
            except ssl.SSLWantReadError:
                continue
        if not waiting:
            return theirs, ours
    raise AssertionError("the handshake did not end")
