"""Sizes of certificates in bytes of DER, and the room in a chain. Names and signatures vary a forecast by some bytes."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from functools import lru_cache
from itertools import accumulate

from cryptography.hazmat.primitives.serialization import Encoding

from caserver.pki.certificates import load_certificate
from caserver.pki.chain import CROSS_SIGNED_BYTES_MAX, CROSS_SIGNED_MAX
from caserver.pki.post_quantum.parameters import SETS, name_of

KeyType = tuple[str, int]  # such as ("ec", 256)

_P256 = ("ec", 256)
_CA, _LEAF = 385, 483  # without keys and signature; the leaf with a P-256 key
_KEYS = {("ec", 224): 80, ("ec", 256): 91, ("ec", 384): 120, ("ec", 521): 158, ("rsa", 2048): 294, ("rsa", 4096): 550}
_SIGNATURES = {("ec", 224): 63, ("ec", 256): 71, ("ec", 384): 103, ("ec", 521): 139}


def ca_bytes(key: KeyType, signer: KeyType) -> int:
    """Return the size of a CA certificate for ``key``, signed with a key of the type ``signer``."""
    return _CA + _key_bytes(key) + _signature_bytes(signer)


def leaf_bytes(signer: KeyType, key: KeyType = _P256) -> int:
    """Return the size of a leaf for ``key``."""
    return _LEAF + _key_bytes(key) - _key_bytes(_P256) + _signature_bytes(signer)


@lru_cache(maxsize=256)
def der_bytes(pem: str) -> int:
    """Return the size of a certificate."""
    return len(load_certificate(pem).public_bytes(Encoding.DER))


def within_limits(links: Sequence[str], *, after: Sequence[int] = ()) -> tuple[str, ...]:
    """Return as many of the first links as a chain has room for, ``after`` links of these sizes."""
    ends = list(accumulate(map(der_bytes, links), initial=sum(after)))[1:]
    return tuple(links[: min(CROSS_SIGNED_MAX - len(after), bisect_right(ends, CROSS_SIGNED_BYTES_MAX))])


def is_full(sizes: Sequence[int], further: int) -> bool:
    """Return whether a chain with links of these sizes has no room for a link of ``further`` bytes."""
    return len(sizes) >= CROSS_SIGNED_MAX or sum(sizes) + further > CROSS_SIGNED_BYTES_MAX


def _key_bytes(key: KeyType) -> int:
    return SETS[name].key_bytes if (name := name_of(*key)) else _KEYS.get(key, key[1] // 8 + 38)


def _signature_bytes(signer: KeyType) -> int:
    return SETS[name].signature_bytes if (name := name_of(*signer)) else _SIGNATURES.get(signer, signer[1] // 8)
