"""Reads an ML-DSA key as OpenSSL writes it: with the seed and the expanded key. ``cryptography`` reads only a lone seed."""

from __future__ import annotations

import base64
from contextlib import suppress

from caserver.common.key_types import MLDSA_KEYS, MLDSAPrivateKey
from caserver.common.text import pem
from caserver.common.text.fields import Secret
from caserver.pki.der import sequence
from caserver.pki.post_quantum.parameters import SETS

_OID = slice(6, 17)  # in a SubjectPublicKeyInfo of ML-DSA, with tag and length


def key_from_seed(text: Secret) -> MLDSAPrivateKey | None:
    """Return the key of a PKCS#8 PEM in the form "both" of RFC 9881; None for any other text."""
    with suppress(ValueError, StopIteration):
        _, (_, algorithm), (_, both), *_ = sequence(base64.b64decode(pem.private_key(text.reveal()).split("-----")[2]))
        (_, seed), _ = sequence(both)
        bits = next(each.bits for each in SETS.values() if each.key_head[_OID] == algorithm)
        return MLDSA_KEYS[bits].from_seed_bytes(seed)
    return None
