"""The abilities of the OpenSSL that Python's ssl module uses in this process.

``cryptography`` has an OpenSSL of its own. So every process can make and verify ML-DSA certificates, but only some can use
them in TLS.
"""

from __future__ import annotations

import ssl
from datetime import UTC, datetime
from functools import cache

from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import Struct

from caserver.common.key_types import MLDSA_KEYS, PrivateKey
from caserver.common.text.fields import Secret
from caserver.pki.certificates import make_root
from caserver.pki.handshakes import handshake_failure, negotiated_group
from caserver.pki.keys import pkcs8_pem
from caserver.pki.post_quantum.parameters import HYBRID_GROUP_ID


class TLSLibrary(Struct, frozen=True, forbid_unknown_fields=True):
    """The TLS library of one process."""

    version: str  # such as "OpenSSL 3.0.17"
    has_mldsa: bool
    has_mlkem: bool = False  # it negotiates X25519MLKEM768


def own_library() -> TLSLibrary:
    """Return the library of this process."""
    return TLSLibrary(" ".join(ssl.OPENSSL_VERSION.split()[:2]), has_mldsa(), has_mlkem())


@cache
def has_mldsa() -> bool:
    """Return whether a handshake in memory succeeds with an ML-DSA certificate. A version would not show a disabled algorithm."""
    return handshake_failure(*_identity(MLDSA_KEYS[44].from_seed_bytes(bytes(32)))) is None


@cache
def has_mlkem() -> bool:
    """Return whether a handshake in memory agrees on X25519MLKEM768. The system's openssl.cnf may have turned it off."""
    return negotiated_group(*_identity(ec.derive_private_key(1, ec.SECP256R1()))) == HYBRID_GROUP_ID


def _identity(key: PrivateKey) -> tuple[str, Secret, tuple[str]]:
    """Return chain, key and trust bundle for a handshake that never leaves this process."""
    day = datetime(2000, 1, 1, tzinfo=UTC)
    pem = make_root(key, trust_domain="test.invalid", common_name="test", serial=1, not_before=day, not_after=day)
    return pem, pkcs8_pem(key), (pem,)
