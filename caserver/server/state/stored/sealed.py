"""A secret as the state stores it: encrypted, behind the ID of the key that has sealed it."""

from __future__ import annotations

from typing import NewType

KEY_ID_BYTES = 8
Sealed = NewType("Sealed", bytes)


def sealed_key_id(value: Sealed) -> str:
    """Return the ID of the key that sealed ``value``, in hex."""
    return value[:KEY_ID_BYTES].hex()
