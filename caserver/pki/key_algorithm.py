"""Reads the algorithm of a private key in PKCS#8. Libraries report an unknown algorithm or form like a damaged key."""

from __future__ import annotations

import base64
from contextlib import suppress

from caserver.common.text import pem
from caserver.common.text.fields import Secret
from caserver.pki.der import SEQUENCE, elements, sequence
from caserver.pki.post_quantum.parameters import SETS, library_remedy

MAX_KEY_PEM_CHARS = 32 * 1024  # RSA-16384 in PEM has 13 KiB
_OID = slice(8, 17)  # in a SubjectPublicKeyInfo of ML-DSA
_MLDSA_BITS = {parameters.key_head[_OID]: parameters.bits for parameters in SETS.values()}
_EC = bytes.fromhex("2a8648ce3d0201")
_RSA = bytes.fromhex("2a864886f70d010101")


def _parts(key: Secret) -> tuple[bytes, bytes]:
    """Return the OID of the algorithm and the encoded key; both are empty unless the text is PKCS#8."""
    with suppress(ValueError):
        block = pem.only(key.reveal()[:MAX_KEY_PEM_CHARS], pem.KEY_LABELS, "private key")
        _, (tag, algorithm), (_, content), *_ = sequence(base64.b64decode(block.body))
        if tag == SEQUENCE:
            (_, oid), *_ = elements(algorithm)
            return oid, content
    return b"", b""


def names_other_algorithm(key: Secret) -> bool:
    """Return whether a key says that it is neither an EC nor an RSA key."""
    return _parts(key)[0] not in {b"", _EC, _RSA}


def mldsa_bits(key: Secret) -> int | None:
    """Return 44, 65 or 87 for an ML-DSA key in any form."""
    return _MLDSA_BITS.get(_parts(key)[0])


def mldsa_seed(key: Secret) -> bytes:
    """Return the seed of a key in the form "both" of RFC 9881, which OpenSSL writes; ValueError for another form."""
    (_, seed), _ = sequence(_parts(key)[1])
    return seed


def tls_problem(key: Secret | None) -> str:
    """Return cause and remedy if this process cannot use the algorithm of a key in TLS; otherwise an empty text."""
    if key is None or not mldsa_bits(key):
        return ""
    import ssl  # noqa: PLC0415 - loads slowly, and only a failure needs it

    if ssl.OPENSSL_VERSION_INFO >= (3, 5):
        return ""
    version = " ".join(ssl.OPENSSL_VERSION.split()[:2])
    return f"the key is an ML-DSA key, which {version} cannot use; give an EC or RSA key, or {library_remedy(version)}"
