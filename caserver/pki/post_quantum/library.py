"""The abilities of the OpenSSL that Python's ssl module uses in this process.

``cryptography`` has an OpenSSL of its own. So every process can make and verify ML-DSA certificates, but only some can use
them in TLS.
"""

from __future__ import annotations

import ssl
from datetime import UTC, datetime
from functools import cache

from msgspec import Struct

from caserver.common.key_types import MLDSA_KEYS
from caserver.pki.certificates import make_root
from caserver.pki.handshakes import handshake_failure
from caserver.pki.keys import pkcs8_pem


class TLSLibrary(Struct, frozen=True, forbid_unknown_fields=True):
    """The TLS library of one process."""

    version: str  # such as "OpenSSL 3.0.17"
    has_mldsa: bool


def own_library() -> TLSLibrary:
    """Return the library of this process."""
    return TLSLibrary(" ".join(ssl.OPENSSL_VERSION.split()[:2]), has_mldsa())


@cache
def has_mldsa() -> bool:
    """Return whether a handshake in memory succeeds with an ML-DSA certificate. A version would not show a disabled algorithm."""
    key, day = MLDSA_KEYS[44].from_seed_bytes(bytes(32)), datetime(2000, 1, 1, tzinfo=UTC)
    pem = make_root(key, trust_domain="test.invalid", common_name="test", serial=1, not_before=day, not_after=day)
    return handshake_failure(pem, pkcs8_pem(key), (pem,)) is None
