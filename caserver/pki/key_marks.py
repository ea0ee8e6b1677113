"""Marks: short digests of public keys. The serial number of a leaf ends with the mark of its key.

So the ledger knows the keys of its leaves without storing them, and a revocation can refuse a copied key. A serial number
keeps 78 random bits.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import sha256

from caserver.pki.serials import SERIAL_BYTES, serial_from

_MARK_BYTES = 6
_RANDOM_BYTES = SERIAL_BYTES - _MARK_BYTES


def marked_serials(public_keys: Sequence[bytes], random_bytes: Callable[[int], bytes]) -> tuple[int, ...]:
    """Return a new serial number for each key (SubjectPublicKeyInfo, DER)."""
    random = random_bytes(_RANDOM_BYTES * len(public_keys))
    starts = range(0, len(random), _RANDOM_BYTES)
    return tuple(
        [
            serial_from(random[at : at + _RANDOM_BYTES] + _digest(key))
            for at, key in zip(starts, public_keys, strict=True)
        ]
    )


def mark_of_key(public_key: bytes) -> int:
    """Return the mark of a key (SubjectPublicKeyInfo, DER)."""
    return int.from_bytes(_digest(public_key))


def mark_of_serial(serial: int) -> int:
    """Return the mark in a serial number. It fits no key if a former release or another provider chose the number."""
    return serial % (1 << 8 * _MARK_BYTES)


def _digest(public_key: bytes) -> bytes:
    return sha256(public_key).digest()[:_MARK_BYTES]
