"""Certificates by which the servers of a cluster identify each other, derived from the cluster secret.

Each server signs its own certificate with the CA key of the current secret, and trusts the CA keys of all configured secrets.
Its name is in the URI ``spiffe://caserver.internal/node/<name>``; addresses prove nothing. The certificates never expire, so a
wrong clock cannot split the cluster. This CA is never a root of the mesh.
"""

from __future__ import annotations

import hashlib
import ssl
from contextlib import suppress
from datetime import UTC, datetime
from urllib.parse import quote, unquote

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from caserver.pki import tls
from caserver.pki.certificates import LEAF_EXTENDED_KEY_USAGE, LEAF_KEY_USAGE, ROOT_KEY_USAGE, to_pem
from caserver.pki.keys import pkcs8_pem
from caserver.server.keys.keyring import Keyring

URI_PREFIX = "spiffe://caserver.internal/node/"
_NOT_BEFORE = datetime(1970, 1, 1, tzinfo=UTC)
_NOT_AFTER = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)  # RFC 5280 4.1.2.5: no expiry
_SERIAL_BYTES = 16
_NODES = "caserver nodes"


def node_uri(node: str) -> str:
    """Return the URI in the certificate of a server."""
    return URI_PREFIX + quote(node, safe="")


class NodeIdentity:
    """The certificate of this server."""

    def __init__(self, keyring: Keyring, node: str) -> None:
        self.node = node
        authorities = [authority(_NODES, *each) for each in zip(keyring.ca_keys, keyring.key_ids, strict=True)]
        key = keyring.node_key(node)
        self._chain_pem = to_pem(_node_certificate(node, key, issuer=authorities[0], issuer_key=keyring.ca_keys[0]))
        self._key_pem = pkcs8_pem(key)
        self._authorities = authorities
        self._authorities_pem = tuple(to_pem(each) for each in authorities)

    def __repr__(self) -> str:
        return f"NodeIdentity({self.node!r})"

    def trusts(self, connection: ssl.SSLObject | ssl.SSLSocket | None) -> bool:
        """Whether a secret of this identity certified the peer. The handshake may be older than a change of the secrets."""
        der = None if connection is None else connection.getpeercert(binary_form=True)
        for each in self._authorities:
            with suppress(ValueError, TypeError, InvalidSignature):
                x509.load_der_x509_certificate(der or b"").verify_directly_issued_by(each)
                return True
        return False

    def server_context(self) -> ssl.SSLContext:
        """Create the TLS context for listening; peers need a certificate of the same cluster secret."""
        return tls.server_context(self._chain_pem, self._key_pem, ca_pems=self._authorities_pem)

    def client_context(self) -> ssl.SSLContext:
        """Create the TLS context for connecting; the caller must check ``certified_name``, because host names are ignored."""
        return tls.client_context(self._chain_pem, self._key_pem, ca_pems=self._authorities_pem)


def certified_name(connection: ssl.SSLObject | ssl.SSLSocket | None) -> str | None:
    """Return the name in the certificate of the connected server, after the handshake."""
    uri = tls.peer_uri(connection) if connection is not None else None
    if uri is None or not uri.startswith(URI_PREFIX):
        return None
    node = unquote(uri.removeprefix(URI_PREFIX))
    return node if uri == node_uri(node) else None


def authority(name: str, key: ec.EllipticCurvePrivateKey, key_id: str) -> x509.Certificate:
    """Return the certificate of a CA that never expires. The same arguments give the same bytes."""
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"{name} {key_id}")])
    return (
        _builder(subject, key.public_key(), issuer=subject, serial_of=f"authority {key_id}")
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(ROOT_KEY_USAGE, critical=True)
        .sign(key, hashes.SHA256(), ecdsa_deterministic=True)
    )


def _node_certificate(
    node: str, key: ec.EllipticCurvePrivateKey, *, issuer: x509.Certificate, issuer_key: ec.EllipticCurvePrivateKey
) -> x509.Certificate:
    # The name of a server can exceed the limit of 64 characters.
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "caserver node")])
    identifier = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    return (
        _builder(subject, key.public_key(), issuer=issuer.subject, serial_of=f"node {node}")
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(LEAF_KEY_USAGE, critical=True)
        .add_extension(LEAF_EXTENDED_KEY_USAGE, critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier), critical=False)
        .add_extension(x509.SubjectAlternativeName([x509.UniformResourceIdentifier(node_uri(node))]), critical=False)
        .sign(issuer_key, hashes.SHA256(), ecdsa_deterministic=True)
    )


def _builder(
    subject: x509.Name, key: ec.EllipticCurvePublicKey, *, issuer: x509.Name, serial_of: str
) -> x509.CertificateBuilder:
    # Serial numbers must only be unique for each issuer, so they are hashes of the names.
    serial = int.from_bytes(hashlib.sha256(serial_of.encode()).digest()[:_SERIAL_BYTES]) >> 1 or 1
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(serial)
        .not_valid_before(_NOT_BEFORE)
        .not_valid_after(_NOT_AFTER)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )
