"""Keys derived from the cluster secrets: for sealing, server certificates, stored files, the audit trail and ACL bootstraps.

A cluster secret is 32 random bytes in base64 (``caserver keygen``). HKDF-SHA-256 with separate labels derives the keys. The first
secret of the list seals and signs; all of them open and verify, so a secret can be replaced while the cluster runs.

Only this folder uses the keys of a ``Keyring``; other rooms get the narrow objects that ``__init__.py`` lists.

A sealed value is ``key ID (8) | nonce (12) | ciphertext and tag`` with AES-256-GCM. Its purpose is authenticated, too: a sealed
token cannot be used as a sealed key.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
from collections.abc import Sequence

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from msgspec import Struct

from caserver.common.environment import Entropy
from caserver.errors import Corrupt
from caserver.server.keys.file_keys import FileKey, FileKeys
from caserver.server.state.stored.sealed import KEY_ID_BYTES, NONCE_BYTES, Sealed, sealed_key_id

SECRET_BYTES = 32
# Order of P-256 (FIPS 186-5).
_P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


def generate_secret(entropy: Entropy) -> str:
    """Return a new cluster secret as text."""
    return base64.b64encode(entropy.bytes(SECRET_BYTES)).decode()


def decode_secret(text: str) -> bytes:
    """Decode a cluster secret; ValueError without its value if it is invalid."""
    try:
        secret = base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError) as exc:
        raise ValueError("not base64; make one with `caserver keygen`") from exc
    if len(secret) != SECRET_BYTES:
        raise ValueError(f"holds {len(secret)} bytes, 32 are needed; make one with `caserver keygen`")
    return secret


class _Derived(Struct, frozen=True):
    key_id: bytes
    cipher: AESGCM
    ca_key: ec.EllipticCurvePrivateKey
    https_ca_key: ec.EllipticCurvePrivateKey
    node_seed: bytes
    audit_key: bytes
    bootstrap_seed: bytes
    file_seed: bytes
    content_seed: bytes

    __repr__ = object.__repr__  # hides the secrets


def _labelled(secret: bytes, label: bytes, length: int) -> bytes:
    return HKDF(algorithm=hashes.SHA256(), length=length, salt=None, info=b"caserver/v1/" + label).derive(secret)


def _p256_key(secret: bytes, label: bytes) -> ec.EllipticCurvePrivateKey:
    # 48 bytes modulo (n-1) have a bias below 2^-128 (FIPS 186-5 A.2.1).
    scalar = int.from_bytes(_labelled(secret, label, 48), "big") % (_P256_ORDER - 1) + 1
    return ec.derive_private_key(scalar, ec.SECP256R1())


def _derive(secret: bytes) -> _Derived:
    return _Derived(
        key_id=hashlib.sha256(_labelled(secret, b"key-id", 32)).digest()[:KEY_ID_BYTES],
        cipher=AESGCM(_labelled(secret, b"seal", 32)),
        ca_key=_p256_key(secret, b"internode-ca"),
        https_ca_key=_p256_key(secret, b"https-ca"),
        node_seed=_labelled(secret, b"internode-nodes", 32),
        audit_key=_labelled(secret, b"audit", 32),
        bootstrap_seed=_labelled(secret, b"acl-bootstrap", 32),
        file_seed=_labelled(secret, b"files", 32),
        content_seed=_labelled(secret, b"content", 32),
    )


class Keyring:
    """All keys of the configured cluster secrets; the first secret is the current one."""

    def __init__(self, secrets: Sequence[bytes]) -> None:
        if not secrets:
            raise ValueError("a keyring needs at least one cluster secret")
        self._all = tuple(_derive(secret) for secret in secrets)

    def adopt(self, other: Keyring) -> None:
        """Take the secrets of ``other``, for every holder of this keyring. Other threads see all old or all new ones."""
        self._all = other._all

    @property
    def key_ids(self) -> tuple[str, ...]:
        """IDs of all secrets in hex, current first."""
        return tuple(each.key_id.hex() for each in self._all)

    @property
    def ca_keys(self) -> tuple[ec.EllipticCurvePrivateKey, ...]:
        """CA keys for server certificates, current first."""
        return tuple(each.ca_key for each in self._all)

    @property
    def https_ca_keys(self) -> tuple[ec.EllipticCurvePrivateKey, ...]:
        """CA keys for HTTPS certificates, current first."""
        return tuple(each.https_ca_key for each in self._all)

    @property
    def audit_keys(self) -> dict[str, bytes]:
        """Keys of the audit trail by ID, current first."""
        return {each.key_id.hex(): each.audit_key for each in self._all}

    def node_key(self, node: str) -> ec.EllipticCurvePrivateKey:
        """Return the P-256 key for the certificate of one server."""
        return _p256_key(self._all[0].node_seed, b"node/" + node.encode())

    def bootstrap_secrets(self, bootstrap: str) -> tuple[str, ...]:
        """Return the secret of one ACL bootstrap for each cluster secret: 64 hex digits, current first."""
        return tuple(_labelled(each.bootstrap_seed, bootstrap.encode(), 32).hex() for each in self._all)

    def file_keys(self, file: str) -> FileKeys:
        """Return the keys for one kind of stored file."""
        label = b"file/" + file.encode()
        return FileKeys(file, [FileKey(each.key_id, _labelled(each.file_seed, label, 32)) for each in self._all])

    def derive(self, content: bytes, length: int) -> bytes:
        """Return secret bytes for ``content``, where all servers need the same ones and cannot draw them."""
        return _labelled(self._all[0].content_seed, hashlib.sha256(content).digest(), length)

    def seal(self, plaintext: bytes, *, purpose: str, nonce: bytes) -> Sealed:
        """Encrypt with the current key. ``nonce`` is 12 new random bytes; ``open`` needs the same ``purpose``."""
        if len(nonce) != NONCE_BYTES:
            raise ValueError("a nonce has 12 bytes")
        current = self._all[0]
        return Sealed(current.key_id + nonce + current.cipher.encrypt(nonce, plaintext, purpose.encode()))

    def open(self, value: Sealed, *, purpose: str) -> bytes:
        """Decrypt; Corrupt if the key is not configured, or the value was changed or has another purpose."""
        held = next((each for each in self._all if value.startswith(each.key_id)), None)
        if held is None:
            raise Corrupt(
                f"a stored secret is sealed with key {sealed_key_id(value)}, which is not among the configured "
                f"cluster_secret keys ({', '.join(self.key_ids)}); add the former secret to the cluster_secret list"
            )
        nonce = value[KEY_ID_BYTES : KEY_ID_BYTES + NONCE_BYTES]
        try:
            return held.cipher.decrypt(nonce, value[KEY_ID_BYTES + NONCE_BYTES :], purpose.encode())
        except (InvalidTag, ValueError) as exc:  # ValueError: truncated in the nonce
            raise Corrupt(
                f"a stored secret ({purpose}) does not open: it was changed, or sealed for another purpose"
            ) from exc
