"""Finds weak keys: those with less than 128 bits of security, which OpenSSL refuses at security level 3.

A verifier refuses such a key anywhere in its path, also in the root. A program that presents a chain refuses to load it if
any certificate has such a key, even one that no verifier needs. The key that has only signed the last certificate does not count.
"""

from __future__ import annotations

from collections.abc import Iterable

from caserver.pki.certificates import describe
from caserver.pki.sizes import KeyType

# OpenSSL 3 rounds its estimate for RSA, and so reaches 128 bits before 3072. Every ML-DSA key has at least 128 bits.
_LEAST_BITS = {"ec": 256, "rsa": 2671}


def is_weak(key: KeyType) -> bool:
    """Return whether a key has less than 128 bits of security."""
    kind, bits = key
    return bits < _LEAST_BITS.get(kind, 0)


def key_type_of(pem: str) -> KeyType:
    """Return the type and the size of the key that a certificate contains."""
    facts = describe(pem)
    return facts.key_type, facts.key_bits


def with_weak_keys(pems: Iterable[str]) -> list[str]:
    """Return the certificates that contain a weak key. A blank one does not exist yet, and is skipped."""
    return [pem for pem in pems if pem and is_weak(key_type_of(pem))]


def key_name(key: KeyType) -> str:
    """Name an EC or RSA key in a message, as "P-224" or "RSA 2048"."""
    kind, bits = key
    return f"P-{bits}" if kind == "ec" else f"RSA {bits}"
