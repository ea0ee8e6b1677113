"""Serial numbers of certificates."""

from __future__ import annotations

SERIAL_BYTES = 16


def serial_from(raw16: bytes) -> int:
    """Return a positive serial number of 127 bits, 126 of them random, made of 16 random bytes (RFC 5280 4.1.2.2)."""
    if len(raw16) != SERIAL_BYTES:
        raise ValueError("a serial number needs 16 random bytes")
    return int.from_bytes(raw16, "big") & (2**126 - 1) | 2**126
